//! Checks that retries never revive an old write. Linearizability alone would allow that, because a
//! write without a response may take effect at any later time.
//!
//! A fenced proposal commits only in the term of its attempt, so the term of an entry shows which
//! attempt succeeded. The rules are:
//! - Once a member can see that a client has left, it starts no attempt in a later term.
//! - A write never commits in a later term than a newer write of the same process.

use std::collections::BTreeMap;

use quoin_raft::{Entry, EntryKind, Term};

use super::watches::Incarnation;
use super::{CheckResult, ensure};
use crate::workload::LoggedRequest;

/// The writes of all clients, by request ID. The IDs of one process increase.
#[derive(Debug, Default)]
pub(crate) struct AttemptChecker {
    writes: BTreeMap<u64, AttemptedWrite>,
    /// The writes whose clients have left since their member's last turn.
    leaving: Vec<u64>,
}

#[derive(Debug)]
struct AttemptedWrite {
    process: Incarnation,
    /// The member's term after its first turn without the client.
    abandoned_in: Option<Term>,
    committed_in: Option<Term>,
}

impl AttemptChecker {
    /// Records that write `id` reached `process`.
    pub(crate) fn write_started(&mut self, id: u64, process: Incarnation) {
        self.writes.insert(id, AttemptedWrite { process, abandoned_in: None, committed_in: None });
    }

    /// Records that the client of request `id` has left. Ignores requests other than writes.
    pub(crate) fn client_left(&mut self, id: u64) {
        if self.writes.contains_key(&id) {
            self.leaving.push(id);
        }
    }

    /// Records that `process` has handled all of its inputs and is in `term`.
    pub(crate) fn turn_ended(&mut self, process: Incarnation, term: Term) {
        self.leaving.retain(|id| {
            let write = self.writes.get_mut(id).expect("only started writes are abandoned");
            if write.process == process {
                write.abandoned_in = Some(term);
            }
            write.process.member != process.member
        });
    }

    /// Checks the next committed entry.
    pub(crate) fn committed(&mut self, entry: &Entry) -> CheckResult {
        if entry.kind != EntryKind::Normal || entry.data.is_empty() {
            return Ok(());
        }
        self.write_committed(LoggedRequest::read(&entry.data)?.id(), entry.term)
    }

    fn write_committed(&mut self, id: u64, term: Term) -> CheckResult {
        let Some(write) = self.writes.get_mut(&id) else { return Ok(()) };
        write.committed_in = Some(term);
        ensure(write.abandoned_in.is_none_or(|last| term <= last), || {
            format!("request {id:x} was proposed in term {term}, after its client had left")
        })?;

        let process = write.process;
        let mut newer = self.writes.range(id..).take_while(|(_, it)| it.process == process);
        match newer.find(|(_, it)| it.committed_in.is_some_and(|earlier| earlier < term)) {
            Some((newer, _)) => {
                Err(format!("request {id:x} was retried after the newer {newer:x}").into())
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROCESS: Incarnation = Incarnation { member: 0, number: 1 };

    fn with_two_writes() -> AttemptChecker {
        let mut checker = AttemptChecker::default();
        checker.write_started(1, PROCESS);
        checker.write_started(2, PROCESS);
        checker
    }

    #[test]
    fn abandoned_write_commits_only_in_the_term_of_its_attempt() {
        let mut checker = with_two_writes();
        checker.client_left(1);
        checker.client_left(2);
        checker.turn_ended(PROCESS, Term(2));
        checker.turn_ended(PROCESS, Term(3));
        assert_eq!(checker.write_committed(1, Term(2)), Ok(()));
        assert!(checker.write_committed(2, Term(3)).is_err());
    }

    #[test]
    fn writes_are_reordered_only_within_a_term() {
        for (term, is_allowed) in [(2, true), (3, false)] {
            let mut checker = with_two_writes();
            assert_eq!(checker.write_committed(2, Term(2)), Ok(()));
            assert_eq!(checker.write_committed(1, Term(term)).is_ok(), is_allowed);
        }
    }
}
