//! A linearizability checker that uses revisions to order operations.
//!
//! The store orders all writes by revision, and every response carries the revision at which it was
//! served. The order of operations is therefore known without a search, and the checker only
//! compares it with what the clients observed:
//!
//! - Each revision follows from the previous one by a single operation, with correct key metadata.
//! - Each acknowledged write appears at its revision exactly as requested, and shares that revision
//!   with no other write.
//! - Each write in the store belongs to a client operation, acknowledged or not.
//! - Each read returns the state at the revision in its response.
//! - An operation that starts after another has returned has at least the same revision; a write
//!   has a higher one.
//!
//! Together these imply that the run was linearizable. An operation without a response may or may
//! not have taken effect; if it did, its unique value identifies its revision. A deletion has no
//! value, so an unattributed deletion is matched with an unacknowledged delete of that key that was
//! invoked early enough.

use std::collections::BTreeMap;

use crate::history::{Call, Change, Entry, History, Nanos, Operation, Outcome, Seen};
use crate::{indicators, lockers, search, tenants};

/// Maximum number of violations to report.
const MAX_VIOLATIONS: usize = 20;

/// The keys that an operation writes, with their new values; `None` is a deletion.
type Effect<'a> = BTreeMap<&'a str, Option<&'a str>>;

/// Statistics of a run, so that a test can assert that the workload was not trivial.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Number of operations that received a response.
    pub answered: usize,
    /// Number of operations with an unknown outcome.
    pub unknown: usize,
    /// Number of writes that took effect although the client received no response.
    pub indeterminate_applied: usize,
    /// The last revision.
    pub revisions: i64,
}

/// Checks that a run is linearizable, both by revision order and with [`search`]. Skips the
/// revisions that only change the keys of [`tenants`] or [`lockers`].
///
/// # Errors
/// Returns the first 20 violations.
pub fn check(operations: &[Operation], history: &History) -> Result<Summary, Vec<String>> {
    let mut checker = Checker::new(operations, history);
    checker.replay();
    checker.answered();
    checker.unexplained();
    checker.real_time();
    checker.violations.extend(search::violations(operations));
    let unknown = operations.iter().filter(|op| op.outcome == Outcome::Unknown).count();
    let summary = Summary {
        answered: operations.len() - unknown,
        unknown,
        indeterminate_applied: checker.indeterminate_applied,
        revisions: history.last(),
    };
    if checker.violations.is_empty() { Ok(summary) } else { Err(checker.violations) }
}

struct Checker<'a> {
    operations: &'a [Operation],
    history: &'a History,
    floors: Floors,
    /// Maps a revision to the index of the acknowledged operation that wrote it.
    owners: BTreeMap<i64, usize>,
    indeterminate_applied: usize,
    violations: Vec<String>,
}

impl<'a> Checker<'a> {
    fn new(operations: &'a [Operation], history: &'a History) -> Self {
        Self {
            operations,
            history,
            floors: Floors::new(operations),
            owners: BTreeMap::new(),
            indeterminate_applied: 0,
            violations: Vec::new(),
        }
    }

    fn fail(&mut self, text: String) {
        if self.violations.len() < MAX_VIOLATIONS {
            self.violations.push(text);
        }
    }

    /// Checks that each revision changes a key and sets the correct create revision, mod revision
    /// and version.
    fn replay(&mut self) {
        let history = self.history;
        for (revision, change) in history.changes() {
            if change.is_empty() != (revision == 1) {
                self.fail(format!("revision {revision} changes {} keys", change.len()));
            }
            for (key, entry) in change {
                let old = history.entry(key, revision - 1);
                let Some(entry) = entry else {
                    if old.is_none() {
                        self.fail(format!("revision {revision}: {key} did not exist"));
                    }
                    continue;
                };
                let expected = Entry {
                    value: entry.value.clone(),
                    created: old.map_or(revision, |old| old.created),
                    modified: revision,
                    version: old.map_or(1, |old| old.version + 1),
                };
                if *entry != expected {
                    self.fail(format!(
                        "revision {revision}: {key} is {entry:?}, expected {expected:?}"
                    ));
                }
            }
        }
    }

    /// Checks every response against the store's history.
    fn answered(&mut self) {
        for (position, operation) in self.operations.iter().enumerate() {
            let Outcome::Done { revision, seen, .. } = &operation.outcome else { continue };
            match seen {
                Seen::Changed => self.acknowledged_change(position, operation, *revision),
                Seen::Found(entry) => self.acknowledged_read(operation, *revision, entry.as_ref()),
            }
        }
    }

    fn acknowledged_change(&mut self, position: usize, operation: &Operation, revision: i64) {
        let Some(found) = self.history.change(revision) else {
            return self.fail(format!("lost write: the store ends before {operation:?}"));
        };
        if values(found) != effect(&operation.call) {
            let text = format!("lost write: revision {revision} is {found:?}, not {operation:?}");
            return self.fail(text);
        }
        if !self.condition_held(&operation.call, revision) {
            self.fail(format!("the compare did not hold: {operation:?}"));
        }
        if let Some(other) = self.owners.insert(revision, position) {
            let other = &self.operations[other];
            self.fail(format!("one revision for two changes: {other:?} and {operation:?}"));
        }
    }

    fn acknowledged_read(&mut self, operation: &Operation, revision: i64, seen: Option<&Entry>) {
        let (key, must_fail) = match &operation.call {
            Call::Get { key } => (key, None),
            Call::Delete { key } => (key, seen.is_some().then_some("deleted nothing")),
            Call::Swap { key, modified, .. } => {
                let held = seen.map_or(0, |entry| entry.modified) == *modified;
                (key, held.then_some("took the wrong branch"))
            }
            Call::Put { key, .. } => (key, Some("put nothing")),
        };
        if let Some(reason) = must_fail {
            self.fail(format!("{reason}: {operation:?}"));
        }
        if revision > self.history.last() {
            return self.fail(format!("the store ends before {operation:?}"));
        }
        let stored = self.history.entry(key, revision);
        if stored != seen {
            self.fail(format!("wrong value: the store has {stored:?}, but {operation:?}"));
        }
    }

    fn condition_held(&self, call: &Call, revision: i64) -> bool {
        let Call::Swap { key, modified, .. } = call else { return true };
        let before = self.history.entry(key, revision - 1);
        before.map_or(0, |entry| entry.modified) == *modified
    }

    /// Attributes each remaining revision to an operation that received no response.
    fn unexplained(&mut self) {
        let history = self.history;
        let mut open = IndeterminateOps::new(self.operations, &self.floors);
        for (revision, change) in history.changes().skip(1) {
            let is_under = |prefix| change.keys().all(|key| key.starts_with(prefix));
            if is_under(tenants::PREFIX)
                || is_under(lockers::PREFIX)
                || is_under(indicators::KEY)
                || self.owners.contains_key(&revision)
            {
                continue;
            }
            let owner = open.take_owner(&values(change), revision);
            if owner.is_some_and(|operation| self.condition_held(&operation.call, revision)) {
                self.indeterminate_applied += 1;
            } else {
                self.fail(format!("revision {revision} matches no operation: {change:?}"));
            }
        }
    }

    /// Checks that revision order is consistent with real-time order.
    fn real_time(&mut self) {
        for operation in self.operations {
            let Outcome::Done { revision, seen, .. } = &operation.outcome else { continue };
            let floor = self.floors.before(operation.called_at);
            let right = match seen {
                Seen::Changed => *revision > floor,
                Seen::Found(_) => *revision >= floor,
            };
            if !right {
                self.fail(format!("stale: revision {floor} was seen before {operation:?}"));
            }
        }
    }
}

/// Operations that received no response, indexed by the effect they would have had.
///
/// Each value has a single writer. Deletes of the same key are interchangeable: a delete that could
/// have happened at one revision could also have happened at any later one, so the order in which
/// they are matched does not matter.
struct IndeterminateOps<'a> {
    /// Each operation is paired with the highest revision observed by any client when it was
    /// invoked. Sorted by that revision, descending.
    operations: BTreeMap<Effect<'a>, Vec<(i64, &'a Operation)>>,
}

impl<'a> IndeterminateOps<'a> {
    fn new(operations: &'a [Operation], floors: &Floors) -> Self {
        let mut open: BTreeMap<Effect<'a>, Vec<(i64, &Operation)>> = BTreeMap::new();
        for operation in operations.iter().filter(|op| op.outcome == Outcome::Unknown) {
            let floor = floors.before(operation.called_at);
            open.entry(effect(&operation.call)).or_default().push((floor, operation));
        }
        for alike in open.values_mut() {
            alike.sort_by_key(|(floor, _)| std::cmp::Reverse(*floor));
        }
        Self { operations: open }
    }

    /// Removes and returns an operation that could have produced `effect` at `revision`.
    fn take_owner(&mut self, effect: &Effect<'a>, revision: i64) -> Option<&'a Operation> {
        let alike = self.operations.get_mut(effect)?;
        let (_, operation) = alike.pop_if(|(floor, _)| *floor < revision)?;
        Some(operation)
    }
}

/// The highest revision observed by any client, as a function of time.
struct Floors {
    /// Sorted by time; the revisions never decrease.
    seen: Vec<(Nanos, i64)>,
}

impl Floors {
    fn new(operations: &[Operation]) -> Self {
        let mut seen: Vec<(Nanos, i64)> = Vec::new();
        for operation in operations {
            if let Outcome::Done { returned_at, revision, .. } = operation.outcome {
                seen.push((returned_at, revision));
            }
        }
        seen.sort_unstable();
        let mut highest = 0;
        for (_, revision) in &mut seen {
            highest = highest.max(*revision);
            *revision = highest;
        }
        Self { seen }
    }

    fn before(&self, time: Nanos) -> i64 {
        let count = self.seen.partition_point(|(returned_at, _)| *returned_at < time);
        self.seen[..count].last().map_or(0, |(_, revision)| *revision)
    }
}

/// Returns the writes that `call` makes if it takes effect.
fn effect(call: &Call) -> Effect<'_> {
    match call {
        Call::Put { key, value } => Effect::from([(key.as_str(), Some(value.as_str()))]),
        Call::Delete { key } => Effect::from([(key.as_str(), None)]),
        Call::Swap { key, twin, value, .. } => {
            Effect::from([key, twin].map(|key| (key.as_str(), Some(value.as_str()))))
        }
        Call::Get { .. } => Effect::new(),
    }
}

fn values(change: &Change) -> Effect<'_> {
    let mut values = Effect::new();
    for (key, entry) in change {
        values.insert(key, entry.as_ref().map(|entry| entry.value.as_str()));
    }
    values
}

#[cfg(test)]
mod tests;
