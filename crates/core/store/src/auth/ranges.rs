//! Ranges of keys that were merged, so that a request may reach over several permissions.

use bytes::Bytes;
use quoin_api::authpb::Permission;
use quoin_api::authpb::permission::Type;

/// The end that stands for no end, in permissions and in requests.
const NO_END: &[u8] = &[0];

/// Ranges in order, which neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ranges(Vec<Range>);

/// The keys from `begin` on and before `end`, if there is one.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Range {
    begin: Bytes,
    end: Option<Bytes>,
}

impl Ranges {
    /// The keys that some of the permissions let their holder read.
    pub(super) fn reads<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        Self::of(permissions.filter(|it| is_of(it, Type::Read)))
    }

    /// The same for writing.
    pub(super) fn writes<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        Self::of(permissions.filter(|it| is_of(it, Type::Write)))
    }

    fn of<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        let ranges: Vec<Range> = permissions.filter_map(Range::of).collect();
        let merged = merge(ranges.iter().map(|range| (&range.begin, range.end.as_ref())).collect());
        let owned = |(begin, end): Borrowed<'_>| Range { begin: begin.clone(), end: end.cloned() };
        Self(merged.into_iter().map(owned).collect())
    }

    /// The union of `sets` as disjoint ranges, each as `key` and `range_end` of a request.
    pub(super) fn union<'a>(sets: impl Iterator<Item = &'a Self>) -> Vec<(&'a [u8], &'a [u8])> {
        let ranges = sets.flat_map(|set| &set.0);
        let merged = merge(ranges.map(|range| (&range.begin, range.end.as_ref())).collect());
        merged.into_iter().map(|(begin, end)| (&begin[..], end.map_or(NO_END, |end| end))).collect()
    }

    /// Whether the union of `sets` has all keys that a request names. `range_end` is as in
    /// requests: empty for one key, and a zero byte for no end.
    pub(super) fn cover<'a>(
        sets: &(impl Iterator<Item = &'a Self> + Clone),
        key: &[u8],
        range_end: &[u8],
    ) -> bool {
        // Each step moves to the end of another range, which bounds the loop.
        let mut from = key;
        while let Some(range) = sets.clone().find_map(|set| set.find(from)) {
            // For one key, or for an end that names no key, the first key decides, as in etcd.
            match range.end.as_deref() {
                Some(end) if range_end == NO_END || end < range_end => from = end,
                Some(_) | None => return true,
            }
        }
        false
    }

    /// The range that contains a key.
    fn find(&self, key: &[u8]) -> Option<&Range> {
        let after = self.0.partition_point(|range| range.begin <= *key);
        let range = &self.0[after.checked_sub(1)?];
        range.end.as_ref().is_none_or(|end| key < &end[..]).then_some(range)
    }
}

impl Range {
    /// The keys of a permission; nothing for one that has none.
    fn of(permission: &Permission) -> Option<Self> {
        let begin = permission.key.clone();
        let end = match &permission.range_end[..] {
            [] => Some([&begin[..], NO_END].concat().into()),
            NO_END => None,
            end if end <= &begin[..] => return None,
            _ => Some(permission.range_end.clone()),
        };
        Some(Self { begin, end })
    }
}

/// The beginning and the end of a [`Range`].
type Borrowed<'a> = (&'a Bytes, Option<&'a Bytes>);

/// Sorts ranges, and merges those that overlap or touch.
fn merge(mut ranges: Vec<Borrowed<'_>>) -> Vec<Borrowed<'_>> {
    ranges.sort_by_key(|(begin, _)| *begin);
    let mut merged: Vec<Borrowed<'_>> = Vec::with_capacity(ranges.len());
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
    merged
}

/// Whether a permission is at least of a kind.
fn is_of(permission: &Permission, kind: Type) -> bool {
    // A kind that is not known lets nobody do anything.
    let given = Type::try_from(permission.perm_type);
    given.is_ok_and(|given| given == Type::Readwrite || given == kind)
}

/// Whether one end comes before another, where none is the last.
fn is_before(left: Option<&Bytes>, right: Option<&Bytes>) -> bool {
    match (left, right) {
        (Some(left), Some(right)) => left < right,
        (Some(_), None) => true,
        (None, _) => false,
    }
}

/// Whether a permission can be granted for these keys.
pub(super) fn is_valid(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || range_end == NO_END || key < range_end)
}
