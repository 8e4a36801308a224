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
pub enum RegisterState {
    /// The key does not exist. This is the initial state.
    Absent,
    /// A value, identified by a number that is unique among the puts to this key.
    Value(u64),
}

/// The atomic effect of one request on the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyOperation {
    /// When the request was sent, in any unit.
    pub called_at: u64,
    /// When the response arrived. If `None`, the operation may take effect at any later time, or
    /// never.
    pub returned_at: Option<u64>,
    /// The key's state before the operation, if the response reveals it.
    pub observed: Option<RegisterState>,
    /// The key's state after the operation, or `None` for a read.
    pub writes: Option<RegisterState>,
}

/// The reason a history failed the check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinearizabilityError {
    /// No linearization explains this operation together with those that returned before it.
    Impossible(KeyOperation),
    /// Too many operations were concurrent with this one, so the search was aborted.
    TooManyOrders(KeyOperation),
}

/// Checks that the operations on one key are linearizable.
///
/// # Errors
/// Fails if no linearization exists, or if the search exceeds its state limit.
pub fn check(operations: &[KeyOperation]) -> Result<(), LinearizabilityError> {
    let mut search = LinearizationSearch::new(operations);

    // Calls sort before returns with the same time, so such operations count as concurrent.
    let calls = search.operations.iter().enumerate().map(|(at, it)| (it.called_at, false, at));
    let returns = search.operations.iter().enumerate();
    let returns = returns.filter_map(|(at, it)| Some((it.returned_at?, true, at)));
    let mut events: Vec<(u64, bool, usize)> = calls.chain(returns).collect();
    events.sort_unstable();

    let start = SearchState { content: RegisterState::Absent, linearized: BTreeSet::new() };
    let mut states = SearchStates::from([(start, 0)]);
    for (now, is_return, at) in events {
        search.now = now;
        if is_return {
            states = search.after_return(states, at)?;
            search.in_flight.remove(&at);
        } else if search.operations[at].returned_at.is_some() {
            search.in_flight.insert(at);
        } else {
            search.indeterminate_deletes += 1;
        }
    }
    Ok(())
}

/// The result of one linearization of the operations so far.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SearchState {
    content: RegisterState,
    /// In-flight operations that have already taken effect.
    linearized: BTreeSet<usize>,
}

/// Maps each state to the fewest deletes without a response that are needed to reach it.
type SearchStates = BTreeMap<SearchState, usize>;

struct LinearizationSearch {
    /// The normalized operations. Only deletes can lack a return time.
    operations: Vec<KeyOperation>,
    /// Indexes of the operations that observed each value.
    observers: BTreeMap<RegisterState, Vec<usize>>,
    now: u64,
    /// In-flight operations: called but not yet returned.
    in_flight: BTreeSet<usize>,
    /// Number of deletes called so far that never receive a response.
    indeterminate_deletes: usize,
}

impl LinearizationSearch {
    fn new(given: &[KeyOperation]) -> Self {
        let mut first_seen: BTreeMap<RegisterState, u64> = BTreeMap::new();
        for (content, at) in given.iter().filter_map(|it| it.observed.zip(it.returned_at)) {
            first_seen.entry(content).and_modify(|first| *first = at.min(*first)).or_insert(at);
        }

        let normalize = |operation: &KeyOperation| {
            let returned_at = match (operation.returned_at, operation.writes) {
                (Some(_), _) => return Some(*operation),
                (None, Some(RegisterState::Absent)) => None,
                // Drop a put whose value was observed before its call, so that its observer fails
                // the check.
                (None, value) => {
                    Some(*first_seen.get(&value?).filter(|at| **at >= operation.called_at)?)
                }
            };
            Some(KeyOperation { returned_at, observed: None, ..*operation })
        };
        let operations: Vec<KeyOperation> = given.iter().filter_map(normalize).collect();

        let mut observers: BTreeMap<RegisterState, Vec<usize>> = BTreeMap::new();
        for (at, operation) in operations.iter().enumerate() {
            if let Some(value @ RegisterState::Value(_)) = operation.observed {
                observers.entry(value).or_default().push(at);
            }
        }

        Self { operations, observers, now: 0, in_flight: BTreeSet::new(), indeterminate_deletes: 0 }
    }

    /// Returns the states reachable from `before` in which operation `at` has taken effect.
    fn after_return(
        &self,
        before: SearchStates,
        at: usize,
    ) -> Result<SearchStates, LinearizabilityError> {
        let mut seen = SearchStates::new();
        let mut after = SearchStates::new();
        let mut stack: Vec<(SearchState, usize)> = before.into_iter().collect();
        while let Some((mut state, used)) = stack.pop() {
            // A read changes nothing, so linearizing it as soon as it matches loses no solution.
            let reads = self.pending(&state).filter(|it| self.reads(*it, state.content));
            let reads: Vec<usize> = reads.collect();
            state.linearized.extend(reads);

            if state.linearized.remove(&at) {
                keep_fewest(&mut after, state, used);
            } else if keep_fewest(&mut seen, state.clone(), used) {
                stack.extend(self.steps(&state, used));
            }
            if seen.len() > STATES_MAX {
                return Err(LinearizabilityError::TooManyOrders(self.operations[at]));
            }
        }

        if after.is_empty() {
            Err(LinearizabilityError::Impossible(self.operations[at]))
        } else {
            Ok(after)
        }
    }

    /// Returns the states reachable with one more write.
    fn steps(&self, state: &SearchState, used: usize) -> Vec<(SearchState, usize)> {
        let mut steps = Vec::new();
        let (deletions, others): (Vec<usize>, Vec<usize>) = self.pending(state).partition(|at| {
            let operation = &self.operations[*at];
            operation.observed.is_none() && operation.writes == Some(RegisterState::Absent)
        });
        let deletion = deletions.into_iter().min_by_key(|at| self.operations[*at].returned_at);

        for at in others.into_iter().chain(deletion) {
            let KeyOperation { observed, writes, .. } = self.operations[at];
            if let Some(content) = writes
                && observed.is_none_or(|seen| seen == state.content)
                && self.may_overwrite(state, Some(at))
            {
                let mut linearized = state.linearized.clone();
                if observed.is_none() {
                    linearized.extend(self.hidden(state));
                }
                linearized.insert(at);
                steps.push((SearchState { content, linearized }, used));
            }
        }

        let is_wanted = |at: usize| self.operations[at].observed == Some(RegisterState::Absent);
        if used < self.indeterminate_deletes
            && self.pending(state).any(is_wanted)
            && self.may_overwrite(state, None)
        {
            let linearized = state.linearized.iter().copied().chain(self.hidden(state)).collect();
            steps.push((SearchState { content: RegisterState::Absent, linearized }, used + 1));
        }
        steps
    }

    /// Returns whether every observer of the current value, other than `writer`, has taken effect.
    fn may_overwrite(&self, state: &SearchState, writer: Option<usize>) -> bool {
        self.observers_of(state.content).iter().all(|at| {
            let has_returned =
                self.operations[*at].called_at <= self.now && !self.in_flight.contains(at);
            has_returned || state.linearized.contains(at) || writer == Some(*at)
        })
    }

    /// Returns the in-flight blind puts whose values were observed only by in-flight reads, along
    /// with those reads.
    ///
    /// All of them can be linearized just before another blind write, which hides their effect.
    /// That is never worse than deferring them, and it avoids trying every subset.
    fn hidden(&self, state: &SearchState) -> Vec<usize> {
        let mut hidden = Vec::new();
        for at in self.pending(state) {
            let KeyOperation {
                observed: None, writes: Some(value @ RegisterState::Value(_)), ..
            } = self.operations[at]
            else {
                continue;
            };
            let observers = self.observers_of(value);
            if observers.iter().all(|it| self.in_flight.contains(it) && self.reads(*it, value)) {
                hidden.push(at);
                hidden.extend(observers);
            }
        }
        hidden
    }

    /// Returns whether operation `at` is a read that is consistent with `content`.
    fn reads(&self, at: usize, content: RegisterState) -> bool {
        let KeyOperation { observed, writes, .. } = self.operations[at];
        writes.is_none() && observed.is_none_or(|seen| seen == content)
    }

    fn observers_of(&self, content: RegisterState) -> &[usize] {
        self.observers.get(&content).map_or(&[], Vec::as_slice)
    }

    /// Returns the in-flight operations that have not taken effect in `state`.
    fn pending<'a>(&'a self, state: &'a SearchState) -> impl Iterator<Item = usize> + 'a {
        self.in_flight.difference(&state.linearized).copied()
    }
}

/// Inserts `state`. Returns false if it was already reached with at most `used` deletes.
fn keep_fewest(states: &mut SearchStates, state: SearchState, used: usize) -> bool {
    let fewest = states.entry(state).or_insert(usize::MAX);
    let is_better = used < *fewest;
    *fewest = used.min(*fewest);
    is_better
}
