//! Merged key ranges, which let a single request span several permissions.

use bytes::Bytes;
use quoin_api::authpb::Permission;
use quoin_api::authpb::permission::Type;

/// The `range_end` that means "no upper bound", in both permissions and requests.
const UNBOUNDED_END: &[u8] = &[0];

/// Sorted key ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PermissionRanges(Vec<PermissionRange>);

/// The key range `[begin, end)`. It has no upper bound if `end` is `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct PermissionRange {
    begin: Bytes,
    end: Option<Bytes>,
}

impl PermissionRanges {
    /// Returns the ranges that `permissions` make readable.
    pub(super) fn reads<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        Self::of(permissions.filter(|permission| grants(permission, Type::Read)))
    }

    /// Returns the ranges that `permissions` make writable.
    pub(super) fn writes<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        Self::of(permissions.filter(|permission| grants(permission, Type::Write)))
    }

    fn of<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        let ranges: Vec<PermissionRange> = permissions.filter_map(PermissionRange::of).collect();
        let merged = merge(ranges.iter().map(|range| (&range.begin, range.end.as_ref())).collect());
        let owned = |(begin, end): BorrowedRange<'_>| PermissionRange {
            begin: begin.clone(),
            end: end.cloned(),
        };
        Self(merged.into_iter().map(owned).collect())
    }

    /// Returns the union of `sets` as disjoint `(key, range_end)` pairs.
    pub(super) fn union<'a>(sets: impl Iterator<Item = &'a Self>) -> Vec<(&'a [u8], &'a [u8])> {
        let ranges = sets.flat_map(|set| &set.0);
        let merged = merge(ranges.map(|range| (&range.begin, range.end.as_ref())).collect());
        merged
            .into_iter()
            .map(|(begin, end)| (&begin[..], end.map_or(UNBOUNDED_END, |end| end)))
            .collect()
    }

    /// Returns whether the union of `sets` contains the entire requested range. As in requests, an
    /// empty `range_end` means a single key, and a zero byte means no upper bound.
    pub(super) fn cover<'a>(
        sets: &(impl Iterator<Item = &'a Self> + Clone),
        key: &[u8],
        range_end: &[u8],
    ) -> bool {
        // Each iteration advances past one range, so the loop terminates.
        let mut from = key;
        while let Some(range) = sets.clone().find_map(|set| set.find(from)) {
            // As in etcd, a single-key or empty range is covered if its start key is.
            match range.end.as_deref() {
                Some(end) if range_end == UNBOUNDED_END || end < range_end => from = end,
                Some(_) | None => return true,
            }
        }
        false
    }

    /// Returns the range that contains `key`.
    fn find(&self, key: &[u8]) -> Option<&PermissionRange> {
        let after = self.0.partition_point(|range| range.begin <= *key);
        let range = &self.0[after.checked_sub(1)?];
        if range.end.as_ref().is_none_or(|end| key < &end[..]) { Some(range) } else { None }
    }
}

impl PermissionRange {
    /// Returns the key range of `permission`, or `None` if that range is empty.
    fn of(permission: &Permission) -> Option<Self> {
        let begin = permission.key.clone();
        // An empty end means a single key, whose exclusive end is the key followed by a zero byte.
        let end = match &permission.range_end[..] {
            [] => Some([&begin[..], UNBOUNDED_END].concat().into()),
            UNBOUNDED_END => None,
            end if end <= &begin[..] => return None,
            _ => Some(permission.range_end.clone()),
        };
        Some(Self { begin, end })
    }
}

/// The borrowed bounds of a [`PermissionRange`].
type BorrowedRange<'a> = (&'a Bytes, Option<&'a Bytes>);

/// Sorts ranges, and merges those that overlap or touch.
fn merge(mut ranges: Vec<BorrowedRange<'_>>) -> Vec<BorrowedRange<'_>> {
    ranges.sort_by_key(|(begin, _)| *begin);
    let mut merged: Vec<BorrowedRange<'_>> = Vec::with_capacity(ranges.len());
    for (begin, end) in ranges {
        match merged.last_mut() {
            Some((_, last)) if last.is_none_or(|last| begin <= last) => {
                if is_before(*last, end) {
                    *last = end;
                }
            }
            _ => merged.push((begin, end)),
        }
    }

    debug_assert!(
        merged.is_sorted_by(|(_, end), (begin, _)| is_before(*end, Some(begin))),
        "merged ranges neither overlap nor touch"
    );
    merged
}

/// Returns whether `permission` grants access of type `kind`.
fn grants(permission: &Permission, kind: Type) -> bool {
    // An unknown permission type grants nothing.
    let given = Type::try_from(permission.perm_type);
    given.is_ok_and(|given| given == Type::Readwrite || given == kind)
}

/// Returns whether range end `left` is less than `right`, where `None` is unbounded.
fn is_before(left: Option<&Bytes>, right: Option<&Bytes>) -> bool {
    match (left, right) {
        (Some(left), Some(right)) => left < right,
        (Some(_), None) => true,
        (None, _) => false,
    }
}

/// Returns whether `key` and `range_end` form a valid range for a permission.
pub(super) fn is_valid(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || range_end == UNBOUNDED_END || key < range_end)
}
