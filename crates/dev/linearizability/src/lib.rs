//! Is there an order of the operations on one key that explains what each of them saw? Never
//! shipped.
//!
//! The other checkers take that order from the log or from revisions, which come from the system
//! under test. This one knows only what clients know: when they asked, when they had the response,
//! and the values in it. It searches, as Wing and Gong's algorithm does, in Lowe's form: it walks
//! through time, and at each response keeps all states in which that operation has taken effect.
//!
//! Each value is written once, which cuts the search short:
//! - A value is not overwritten while an operation that saw it is still to take effect.
//! - A put without a response has happened if its value was seen, and does not matter if not.
//! - Deletions that see nothing are alike, so the one that returns first is used first.
//!
//! Not here: several keys at once. If a history is linearizable then so is that of each key, but a
//! transaction that is seen in part passes here.

use std::collections::{BTreeMap, BTreeSet};

#[cfg(test)]
mod tests;

/// States that are looked at for one response.
const STATES_MAX: usize = 1 << 18;

/// What a key holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Content {
    /// The key does not exist, as in the beginning.
    Absent,
    /// A value, by a number that no other put to this key has.
    Value(u64),
}

/// What one request did to the key, in one atomic step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// When it was sent, in any unit.
    pub called_at: u64,
    /// When its response came. Without one it may take effect at any later time, or never.
    pub returned_at: Option<u64>,
    /// What the key held before it, if the response says so.
    pub sees: Option<Content>,
    /// What the key holds after it, if it writes.
    pub writes: Option<Content>,
}

/// Why a history does not pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// No order explains this operation together with those that returned before it.
    Impossible(Operation),
    /// So many operations are open beside this one that the search was given up.
    TooManyOrders(Operation),
}

/// Searches for an order of the operations on one key.
///
/// # Errors
/// If there is none, or if none was found within the bound.
pub fn check(operations: &[Operation]) -> Result<(), Failure> {
    let mut search = Search::new(operations);
    // At equal times calls come first: such operations count as concurrent.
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

/// Where one order of the operations so far has led.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    content: Content,
    /// The open operations that have taken effect.
    early: BTreeSet<usize>,
}

/// Each state with the fewest unanswered deletions that are used up on the way there.
type States = BTreeMap<State, usize>;

struct Search {
    /// Only deletions are without a time of return.
    operations: Vec<Operation>,
    /// The operations that saw each value.
    observers: BTreeMap<Content, Vec<usize>>,
    now: u64,
    /// The operations that were called and have not returned yet.
    open: BTreeSet<usize>,
    /// How many were called so far.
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
                // One that was seen before its call is left out, and its observer fails.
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

    /// Returns all states that follow from some in which the operation `at` has taken effect.
    fn after_return(&self, before: States, at: usize) -> Result<States, Failure> {
        let (mut seen, mut after) = (States::new(), States::new());
        let mut stack: Vec<(State, usize)> = before.into_iter().collect();
        while let Some((mut state, used)) = stack.pop() {
            // A read changes nothing, so no order is lost by taking it as soon as it fits.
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

    /// Returns the states after one more write.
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

    /// Whether all operations that saw the present value have taken effect, but for the writer.
    fn may_overwrite(&self, state: &State, writer: Option<usize>) -> bool {
        self.observers_of(state.content).iter().all(|at| {
            let has_returned =
                self.operations[*at].called_at <= self.now && !self.open.contains(at);
            has_returned || state.early.contains(at) || writer == Some(*at)
        })
    }

    /// Returns the open puts that see nothing and whose values only open reads saw, with those
    /// reads. Right before a write that sees nothing they all fit and leave no trace. That is never
    /// worse than to keep them for later, and saves trying each subset of them.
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

    /// Whether an operation writes nothing and fits a key that holds this.
    fn reads(&self, at: usize, content: Content) -> bool {
        let Operation { sees, writes, .. } = self.operations[at];
        writes.is_none() && sees.is_none_or(|seen| seen == content)
    }

    fn observers_of(&self, content: Content) -> &[usize] {
        self.observers.get(&content).map_or(&[], Vec::as_slice)
    }

    /// The open operations that have not taken effect in a state.
    fn pending<'a>(&'a self, state: &'a State) -> impl Iterator<Item = usize> + 'a {
        self.open.difference(&state.early).copied()
    }
}

/// Adds a state. Returns false if it was there with no more deletions used up.
fn keep_fewest(states: &mut States, state: State, used: usize) -> bool {
    let fewest = states.entry(state).or_insert(usize::MAX);
    let is_better = used < *fewest;
    *fewest = used.min(*fewest);
    is_better
}
