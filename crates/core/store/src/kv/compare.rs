//! Evaluates the comparisons of a transaction.
//!
//! Comparisons run during apply on every member, and may cover large values and long ranges. The
//! first phase therefore uses only the index, for numeric targets and for values whose length
//! decides the result. The second phase runs only if nothing has failed, and reads each value once
//! for all comparisons on the same key range.
//!
//! Comparisons have no side effects, so reordering them affects only the cost, not the result.

use std::cmp::Ordering;

use bytes::Bytes;
use quoin_api::etcdserverpb::Compare;
use quoin_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};

use super::budget::{BudgetedReadError, ReadBudget};
use super::reader::{KeySpan, KvReader};
use super::{BATCH_BYTES, BATCH_KEYS};
use crate::file_error::CheckpointError;
use crate::index::{KeyMetadata, KeyState};
use crate::record::{self, RecordEncoder};
use crate::revision::Revision;
use crate::tree::Slot;

/// The result of evaluating a transaction's comparisons.
pub(super) struct CompareOutcome {
    pub(super) hold: bool,
    /// For metrics: the number of comparisons in the request up to the one that failed. If several
    /// would fail, this can exceed the count of etcd, which stops at the first.
    pub(super) evaluated: usize,
}

/// A comparison with its index in the request.
type Numbered<'a> = (usize, &'a Compare);

/// The result of evaluating a group of comparisons from the index alone.
enum IndexVerdict {
    Holds,
    /// The comparison at this index in the request fails.
    Fails(usize),
    /// The result depends on stored values, which must be read.
    Undecided,
}

/// Returns whether all comparisons of a transaction hold, and for metrics how many count as
/// evaluated. Fails with `BudgetedReadError::OverBudget` if that would exceed `budget`.
pub(super) fn compare_all(
    reader: KvReader<'_>,
    compares: &[Compare],
    budget: &mut ReadBudget,
) -> Result<CompareOutcome, BudgetedReadError> {
    let fails = |position: usize| Ok(CompareOutcome { hold: false, evaluated: position + 1 });
    let mut numbered: Vec<Numbered<'_>> = compares.iter().enumerate().collect();
    // Group comparisons by key range, so that each key is looked up and read once per group.
    numbered.sort_by_key(|&(_, compare)| (&compare.key, &compare.range_end));

    let mut undecided = Vec::new();
    for group in numbered.chunk_by(|(_, left), (_, right)| has_same_keys(left, right)) {
        match by_index(reader, group, budget)? {
            IndexVerdict::Holds => {}
            IndexVerdict::Fails(position) => return fails(position),
            IndexVerdict::Undecided => undecided.push(group),
        }
    }

    // Read values last, because a failed index-only comparison makes the reads unnecessary.
    for group in undecided {
        if let Some(position) = by_value(reader, group, budget)? {
            return fails(position);
        }
    }
    Ok(CompareOutcome { hold: true, evaluated: compares.len() })
}

fn has_same_keys(left: &Compare, right: &Compare) -> bool {
    left.key == right.key && left.range_end == right.range_end
}

/// Returns the key range that all comparisons of the non-empty `group` share.
fn span_of<'a>(group: &[Numbered<'a>]) -> KeySpan<'a> {
    let (_, first) = group[0];
    KeySpan::new(&first.key, &first.range_end)
}

/// Evaluates comparisons of the same key range without reading any value. The verdict is
/// `Undecided` if none fails but some value comparison is not settled by lengths alone.
fn by_index(
    reader: KvReader<'_>,
    group: &[Numbered<'_>],
    budget: &mut ReadBudget,
) -> Result<IndexVerdict, BudgetedReadError> {
    let mut keys = reader.live(span_of(group)).peekable();
    if keys.peek().is_none() {
        // As in etcd, the numeric fields of a missing key compare as 0, and every value comparison
        // on a missing key fails.
        let none = KeyMetadata::default();
        let fails =
            |compare: &Compare| is_by_value(compare) || !holds(compare, order_of(compare, &none));
        let failed = group.iter().find(|(_, compare)| fails(compare));
        return Ok(
            failed.map_or(IndexVerdict::Holds, |(position, _)| IndexVerdict::Fails(*position))
        );
    }

    let reads_values = group.iter().any(|(_, compare)| is_by_value(compare));
    let mut verdict = IndexVerdict::Holds;
    for key in keys {
        budget.charge_keys(1)?;
        let latest = key.latest();
        let lengths = if reads_values { Some(Lengths::of(reader, &key, &latest)) } else { None };
        for (position, compare) in group {
            let decided = if let Some(lengths) = &lengths
                && is_by_value(compare)
            {
                lengths.decide(compare)
            } else {
                Some(holds(compare, order_of(compare, &latest)))
            };
            match decided {
                Some(true) => {}
                Some(false) => return Ok(IndexVerdict::Fails(*position)),
                None => verdict = IndexVerdict::Undecided,
            }
        }
    }
    Ok(verdict)
}

/// Evaluates the value comparisons that the index could not decide. Returns the request index of a
/// failing comparison, if any.
fn by_value(
    reader: KvReader<'_>,
    group: &[Numbered<'_>],
    budget: &mut ReadBudget,
) -> Result<Option<usize>, BudgetedReadError> {
    // Scan the keys again instead of keeping them from the first phase, because there may be
    // millions.
    let mut keys = reader.live(span_of(group)).peekable();
    while keys.peek().is_some() {
        let batch = next_batch(reader, group, &mut keys, budget)?;
        let values: Vec<Bytes> = match reader.pairs(&revisions(&batch)) {
            Ok(pairs) => pairs.into_iter().map(|pair| pair.value).collect(),
            // A record of the batch is unreadable. Retry key by key, which may recover it.
            Err(_) => {
                let values = batch.iter().map(|key| read_or_recover_value(reader, group, key));
                values.collect::<Result<_, _>>()?
            }
        };

        for value in values {
            let fails = |compare: &Compare| {
                is_by_value(compare) && !holds(compare, value[..].cmp(value_of(compare)))
            };
            if let Some((position, _)) = group.iter().find(|(_, compare)| fails(compare)) {
                return Ok(Some(*position));
            }
        }
    }
    Ok(None)
}

/// Checks that every value that the comparisons may need is readable, regardless of which
/// comparison would fail first.
///
/// This runs before a proposal, because an unreadable value during apply stops the member.
pub(super) fn check_compared(
    reader: KvReader<'_>,
    compares: &[Compare],
) -> Result<(), CheckpointError> {
    let mut numbered: Vec<Numbered<'_>> =
        compares.iter().filter(|compare| is_by_value(compare)).enumerate().collect();
    numbered.sort_by_key(|&(_, compare)| (&compare.key, &compare.range_end));

    let mut budget = ReadBudget::UNLIMITED;
    for group in numbered.chunk_by(|(_, left), (_, right)| has_same_keys(left, right)) {
        let mut keys = reader.live(span_of(group)).peekable();
        while keys.peek().is_some() {
            let batch = next_batch(reader, group, &mut keys, &mut budget);
            reader.pairs(&revisions(&batch.expect("the budget is unlimited")))?;
        }
    }
    Ok(())
}

/// Returns the next batch of keys whose values must be read. Batching coalesces reads of adjacent
/// records while bounding memory for any range size.
fn next_batch<'a>(
    reader: KvReader<'_>,
    group: &[Numbered<'_>],
    keys: &mut impl Iterator<Item = Slot<'a, KeyState>>,
    budget: &mut ReadBudget,
) -> Result<Vec<Slot<'a, KeyState>>, BudgetedReadError> {
    let mut batch = Vec::new();
    let mut batch_bytes = 0;
    while batch.len() < BATCH_KEYS && batch_bytes < BATCH_BYTES {
        let Some(key) = keys.next() else { break };
        budget.charge_keys(1)?;

        let lengths = Lengths::of(reader, &key, &key.latest());
        let is_undecided =
            |compare: &Compare| is_by_value(compare) && lengths.decide(compare).is_none();
        if group.iter().any(|(_, compare)| is_undecided(compare)) {
            budget.charge_bytes(lengths.record)?;
            batch_bytes += lengths.record;
            batch.push(key);
        }
    }
    Ok(batch)
}

/// Returns the revision of each key's latest change, which identifies its record in the history.
fn revisions(keys: &[Slot<'_, KeyState>]) -> Vec<Revision> {
    keys.iter().map(|key| key.latest().modified).collect()
}

/// Returns the value of `key`. If the record is corrupt but its stored checksum matches a record
/// built from one of the comparison operands, returns that operand, which is as trustworthy as a
/// normal read. This allows replaying a successful compare-and-swap after the value that it
/// replaced became corrupt.
fn read_or_recover_value(
    reader: KvReader<'_>,
    group: &[Numbered<'_>],
    key: &Slot<'_, KeyState>,
) -> Result<Bytes, CheckpointError> {
    let KeyMetadata { created, modified, version, lease, .. } = key.latest();
    let error = match reader.pair(modified) {
        Ok(pair) => return Ok(pair.value),
        Err(error) => error,
    };

    let name = key.key();
    let mut encoder = RecordEncoder::default();
    let location = reader.history.location(modified);
    for (_, compare) in group {
        let operand = value_of(compare);
        let record = encoder.put(&name, [created, modified.main, version, lease], operand);
        if location.is_some_and(|location| location.has_checksum_of(&record)) {
            return Ok(Bytes::copy_from_slice(operand));
        }
    }
    Err(error)
}

fn is_by_value(compare: &Compare) -> bool {
    compare.target == CompareTarget::Value as i32
}

/// Returns the operand of a value comparison. An operand that is missing, or whose type does not
/// match the target, counts as the empty value.
fn value_of(compare: &Compare) -> &[u8] {
    if let Some(TargetUnion::Value(value)) = &compare.target_union { value } else { &[] }
}

/// The index data from which a value's length follows without I/O: the record length, the key
/// length and the numeric fields.
struct Lengths {
    record: usize,
    key: usize,
    numbers: [i64; 4],
}

impl Lengths {
    /// Gathers, without I/O, the sizes and numbers from which the length of the key's current value
    /// follows. That length often decides a value comparison.
    fn of(reader: KvReader<'_>, key: &Slot<'_, KeyState>, latest: &KeyMetadata) -> Self {
        let &KeyMetadata { created, modified, version, lease, .. } = latest;
        let record = reader.history.locate(modified).bytes;
        Self { record, key: key.key_len(), numbers: [created, modified.main, version, lease] }
    }

    /// Returns the result of a value comparison if lengths alone determine it, or `None` if the
    /// value must be read.
    fn decide(&self, compare: &Compare) -> Option<bool> {
        let operand = value_of(compare);
        // Record length grows monotonically with value length, so comparing record lengths is
        // equivalent to comparing value lengths.
        let with_value = |bytes| record::length(self.key, self.numbers, bytes);
        let order = self.record.cmp(&with_value(operand.len()));

        let wants_order = match CompareResult::try_from(compare.result) {
            Ok(CompareResult::Greater | CompareResult::Less) => true,
            Ok(CompareResult::Equal | CompareResult::NotEqual) | Err(_) => false,
        };
        // The empty value sorts before all others, and values of different lengths are unequal.
        let has_empty = operand.is_empty() || self.record == with_value(0);
        let is_decided = has_empty || (order.is_ne() && !wants_order);
        if is_decided { Some(holds(compare, order)) } else { None }
    }
}

/// Compares a numeric field of `key` with the operand, which defaults to 0. An unknown target
/// compares as equal.
fn order_of(compare: &Compare, key: &KeyMetadata) -> Ordering {
    let operand = compare.target_union.as_ref();
    let number = |pick: fn(&TargetUnion) -> Option<i64>| operand.and_then(pick).unwrap_or(0);
    match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Version) => key.version.cmp(&number(version_of)),
        Ok(CompareTarget::Create) => key.created.cmp(&number(create_of)),
        Ok(CompareTarget::Mod) => key.modified.main.cmp(&number(modified_of)),
        Ok(CompareTarget::Lease) => key.lease.cmp(&number(lease_of)),
        Ok(CompareTarget::Value) | Err(_) => Ordering::Equal,
    }
}

/// Returns whether `order` satisfies the comparison's operator. An unknown operator always holds.
fn holds(compare: &Compare, order: Ordering) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Err(_) => true,
    }
}

fn version_of(operand: &TargetUnion) -> Option<i64> {
    if let TargetUnion::Version(number) = operand { Some(*number) } else { None }
}

fn create_of(operand: &TargetUnion) -> Option<i64> {
    if let TargetUnion::CreateRevision(number) = operand { Some(*number) } else { None }
}

fn modified_of(operand: &TargetUnion) -> Option<i64> {
    if let TargetUnion::ModRevision(number) = operand { Some(*number) } else { None }
}

fn lease_of(operand: &TargetUnion) -> Option<i64> {
    if let TargetUnion::Lease(number) = operand { Some(*number) } else { None }
}
