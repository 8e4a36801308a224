//! A linearizability checker for the history of a single key. Used only in tests.
//!
//! The other checkers take the order of operations from the log or from revisions, both of which
//! come from the system under test. This checker uses only what clients observe: call times, return
//! times and returned values. It implements Lowe's variant of the Wing and Gong algorithm, which
//! walks through time and, at each return, keeps all states in which the returning operation has
//! taken effect.
//!
//! Every value is written at most once, which prunes the search:
//! - A value cannot be overwritten while an operation that observed it has yet to take effect.
//! - A put with no response took effect if its value was observed, and is irrelevant otherwise.
//! - Deletes that observe nothing are interchangeable, so the earliest to return is used first.
//!
//! Keys are checked independently. A linearizable history always passes, but a partially visible
//! multi-key transaction is not detected.

use std::collections::{BTreeMap, BTreeSet};

#[cfg(test)]
mod tests;

/// Maximum number of states explored per response.
const STATES_MAX: usize = 1 << 18;

/// The state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Content {
    /// The key does not exist. This is the initial state.
    Absent,
    /// A value, identified by a number that is unique among the puts to this key.
    Value(u64),
}

/// The atomic effect of one request on the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// When the request was sent, in any unit.
    pub called_at: u64,
    /// When the response arrived. If `None`, the operation may take effect at any later time, or
    /// never.
    pub returned_at: Option<u64>,
    /// The key's state before the operation, if the response reveals it.
    pub sees: Option<Content>,
    /// The key's state after the operation, or `None` for a read.
    pub writes: Option<Content>,
}

/// The reason a history failed the check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// No linearization explains this operation together with those that returned before it.
    Impossible(Operation),
    /// Too many operations were concurrent with this one, so the search was aborted.
    TooManyOrders(Operation),
}

/// Checks that the operations on one key are linearizable.
///
/// # Errors
/// Fails if no linearization exists, or if the search exceeds its state limit.
pub fn check(operations: &[Operation]) -> Result<(), Failure> {
    let mut search = Search::new(operations);
    // Calls sort before returns with the same time, so such operations count as concurrent.
    let calls = search.operations.iter().enumerate().map(|(at, it)| (it.called_at, false, at));
    let returns = search.operations.iter().enumerate();
    let returns = returns.filter_map(|(at, it)| Some((it.returned_at?, true, at)));
    let mut events: Vec<(u64, bool, usize)> = calls.chain(returns).collect();
    events.sort_unstable();
    let start = State { content: Content::Absent, early: BTreeSet::new() };
    let mut states = States::from([(start, 0)]);
    for (now, is_return, at) in events {
        search.now = now;
        if is_return {
            states = search.after_return(states, at)?;
            search.open.remove(&at);
        } else if search.operations[at].returned_at.is_some() {
            search.open.insert(at);
        } else {
            search.unanswered_deletions += 1;
        }
    }
    Ok(())
}

/// The result of one linearization of the operations so far.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    content: Content,
    /// In-flight operations that have already taken effect.
    early: BTreeSet<usize>,
}

/// Maps each state to the fewest deletes without a response that are needed to reach it.
type States = BTreeMap<State, usize>;

struct Search {
    /// The normalized operations. Only deletes can lack a return time.
    operations: Vec<Operation>,
    /// Indexes of the operations that observed each value.
    observers: BTreeMap<Content, Vec<usize>>,
    now: u64,
    /// In-flight operations: called but not yet returned.
    open: BTreeSet<usize>,
    /// Number of deletes called so far that never receive a response.
    unanswered_deletions: usize,
}

impl Search {
    fn new(given: &[Operation]) -> Self {
        let mut first_seen: BTreeMap<Content, u64> = BTreeMap::new();
        for (content, at) in given.iter().filter_map(|it| it.sees.zip(it.returned_at)) {
            first_seen.entry(content).and_modify(|first| *first = at.min(*first)).or_insert(at);
        }
        let settled = |operation: &Operation| {
            let returned_at = match (operation.returned_at, operation.writes) {
                (Some(_), _) => return Some(*operation),
                (None, Some(Content::Absent)) => None,
                // Drop a put whose value was observed before its call, so that its observer fails
                // the check.
                (None, value) => {
                    Some(*first_seen.get(&value?).filter(|at| **at >= operation.called_at)?)
                }
            };
            Some(Operation { returned_at, sees: None, ..*operation })
        };
        let operations: Vec<Operation> = given.iter().filter_map(settled).collect();
        let mut observers: BTreeMap<Content, Vec<usize>> = BTreeMap::new();
        for (at, operation) in operations.iter().enumerate() {
            if let Some(value @ Content::Value(_)) = operation.sees {
                observers.entry(value).or_default().push(at);
            }
        }
        Self { operations, observers, now: 0, open: BTreeSet::new(), unanswered_deletions: 0 }
    }

    /// Returns the states reachable from `before` in which operation `at` has taken effect.
    fn after_return(&self, before: States, at: usize) -> Result<States, Failure> {
        let (mut seen, mut after) = (States::new(), States::new());
        let mut stack: Vec<(State, usize)> = before.into_iter().collect();
        while let Some((mut state, used)) = stack.pop() {
            // A read changes nothing, so linearizing it as soon as it matches loses no solution.
            let reads = self.pending(&state).filter(|it| self.reads(*it, state.content));
            let reads: Vec<usize> = reads.collect();
            state.early.extend(reads);
            if state.early.remove(&at) {
                keep_fewest(&mut after, state, used);
            } else if keep_fewest(&mut seen, state.clone(), used) {
                stack.extend(self.steps(&state, used));
            }
            if seen.len() > STATES_MAX {
                return Err(Failure::TooManyOrders(self.operations[at]));
            }
        }
        if after.is_empty() { Err(Failure::Impossible(self.operations[at])) } else { Ok(after) }
    }

    /// Returns the states reachable with one more write.
    fn steps(&self, state: &State, used: usize) -> Vec<(State, usize)> {
        let mut steps = Vec::new();
        let (deletions, others): (Vec<usize>, Vec<usize>) = self.pending(state).partition(|at| {
            let operation = &self.operations[*at];
            operation.sees.is_none() && operation.writes == Some(Content::Absent)
        });
        let deletion = deletions.into_iter().min_by_key(|at| self.operations[*at].returned_at);
        for at in others.into_iter().chain(deletion) {
            let Operation { sees, writes, .. } = self.operations[at];
            if let Some(content) = writes
                && sees.is_none_or(|seen| seen == state.content)
                && self.may_overwrite(state, Some(at))
            {
                let mut early = state.early.clone();
                if sees.is_none() {
                    early.extend(self.hidden(state));
                }
                early.insert(at);
                steps.push((State { content, early }, used));
            }
        }
        let is_wanted = |at: usize| self.operations[at].sees == Some(Content::Absent);
        if used < self.unanswered_deletions
            && self.pending(state).any(is_wanted)
            && self.may_overwrite(state, None)
        {
            let early = state.early.iter().copied().chain(self.hidden(state)).collect();
            steps.push((State { content: Content::Absent, early }, used + 1));
        }
        steps
    }

    /// Returns whether every observer of the current value, other than `writer`, has taken effect.
    fn may_overwrite(&self, state: &State, writer: Option<usize>) -> bool {
        self.observers_of(state.content).iter().all(|at| {
            let has_returned =
                self.operations[*at].called_at <= self.now && !self.open.contains(at);
            has_returned || state.early.contains(at) || writer == Some(*at)
        })
    }

    /// Returns the in-flight blind puts whose values were observed only by in-flight reads, along
    /// with those reads.
    ///
    /// All of them can be linearized just before another blind write, which hides their effect.
    /// That is never worse than deferring them, and it avoids trying every subset.
    fn hidden(&self, state: &State) -> Vec<usize> {
        let mut hidden = Vec::new();
        for at in self.pending(state) {
            let Operation { sees: None, writes: Some(value @ Content::Value(_)), .. } =
                self.operations[at]
            else {
                continue;
            };
            let observers = self.observers_of(value);
            if observers.iter().all(|it| self.open.contains(it) && self.reads(*it, value)) {
                hidden.push(at);
                hidden.extend(observers);
            }
        }
        hidden
    }

    /// Returns whether operation `at` is a read that is consistent with `content`.
    fn reads(&self, at: usize, content: Content) -> bool {
        let Operation { sees, writes, .. } = self.operations[at];
        writes.is_none() && sees.is_none_or(|seen| seen == content)
    }

    fn observers_of(&self, content: Content) -> &[usize] {
        self.observers.get(&content).map_or(&[], Vec::as_slice)
    }

    /// Returns the in-flight operations that have not taken effect in `state`.
    fn pending<'a>(&'a self, state: &'a State) -> impl Iterator<Item = usize> + 'a {
        self.open.difference(&state.early).copied()
    }
}

/// Inserts `state`. Returns false if it was already reached with at most `used` deletes.
fn keep_fewest(states: &mut States, state: State, used: usize) -> bool {
    let fewest = states.entry(state).or_insert(usize::MAX);
    let is_better = used < *fewest;
    *fewest = used.min(*fewest);
    is_better
}
