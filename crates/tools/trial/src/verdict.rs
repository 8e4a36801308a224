//! The results of a trial. Their serialized form is the command's JSON output.

use std::collections::BTreeSet;

use quoin_store::View;
use serde::Serialize;

use crate::preflight::Preflight;

/// The users, and the roles, that one round reads in detail. Each read is an entry in etcd's log.
pub(crate) const DETAILS_PER_ROUND: usize = 10;

/// Later gaps are only counted, so that a trial of weeks needs bounded memory.
const GAPS_LISTED_MAX: usize = 100;

/// The limits of every trial, whatever its result.
const NOT_PROVEN: [&str; 5] = [
    "quoin took no part in Raft and served no client, so replication, failover, lease expiry and \
     latency were not tested",
    "responses, passwords and v2 keys were not compared",
    "the clients' certificates were not checked; quoin rejects RSA keys below 2,048 bits",
    "requests that this cluster did not receive were not tested",
    "the other members' flags, certificates and disks were not checked; run a trial on each host",
];

/// The results so far.
#[derive(Debug, Default, Serialize)]
pub struct Verdict {
    /// The reason why the trial could not compare until its end.
    pub error: Option<String>,
    /// The member whose log was read.
    pub member: TriedMember,
    pub(crate) seconds: u64,
    /// Every revision from the first snapshot up to this one is compared, or in a gap.
    pub(crate) last_revision: i64,
    pub(crate) compared: Compared,
    pub(crate) differences: Vec<Difference>,
    pub(crate) gaps: Vec<Gap>,
    /// The number of gaps, including those that are not listed.
    pub(crate) gap_count: u64,
    #[serde(skip)]
    pub(crate) is_gap_open: bool,
    /// The parts of the state that a member's API did not show in the last round.
    #[serde(skip)]
    pub(crate) hidden: BTreeSet<&'static str>,
    /// The findings about the migration.
    pub preflight: Preflight,
    pub(crate) needs: Option<Needs>,
}

/// The summary of a verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// There was no difference and no preflight error.
    Passed,
    /// There is a difference, or the preflight has an error.
    Failed,
    /// The trial could not compare until its end.
    Inconclusive,
}

/// The member whose log the trial reads.
#[derive(Debug, Default, Serialize)]
pub struct TriedMember {
    /// The member's name.
    pub name: String,
    pub(crate) id: String,
    pub(crate) version: String,
}

/// How much was compared.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Compared {
    pub(crate) snapshots: u64,
    pub(crate) revisions: u64,
    pub(crate) events: u64,
    /// A key counts once in each pass.
    pub(crate) keys: u64,
    /// The complete passes over all keys.
    pub(crate) key_passes: u64,
    /// The rounds that compared the following tables, whose sizes are those of the last round.
    pub(crate) rounds: u64,
    pub(crate) leases: usize,
    pub(crate) users: usize,
    pub(crate) roles: usize,
    pub(crate) members: usize,
}

/// One thing on which quoin and etcd disagree.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Difference {
    /// `event`, `key`, `lease`, `user`, `role`, `member`, `auth`, `store`, `v2`, `entry` or
    /// `snapshot`.
    pub(crate) kind: &'static str,
    /// The key, name or ID, in printable form.
    pub(crate) name: String,
    pub(crate) revision: i64,
    pub(crate) etcd: String,
    pub(crate) quoin: String,
}

/// Revisions whose events were not compared.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Gap {
    pub(crate) after_revision: i64,
    /// The revision after which the comparison continued, if it did.
    pub(crate) through_revision: Option<i64>,
    pub(crate) reason: String,
}

/// The disk and memory that the data takes in quoin.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Needs {
    pub(crate) keys: usize,
    /// The size of the trial's store files.
    pub(crate) store_bytes: u64,
    /// The space for those files, `member/snap/db` and the WAL.
    pub(crate) disk_bytes: u64,
    /// The trial's own memory plus a member's cache, if the system reports it.
    pub(crate) memory_bytes: Option<u64>,
}

impl Compared {
    /// Counts a round whose tables have matched those of `view`.
    pub(crate) fn add_round(&mut self, view: &View) {
        let membership = view.membership();
        self.rounds += 1;
        self.leases = view.leases().count();
        self.users = view.auth().users().count();
        self.roles = view.auth().roles().count();
        self.members = membership.members().count() + membership.deferred_learners().len();
    }
}

impl Verdict {
    /// Returns the conclusion from all results.
    pub fn outcome(&self) -> Outcome {
        if !self.differences.is_empty() || self.preflight.has_error() {
            Outcome::Failed
        } else if self.error.is_some() {
            Outcome::Inconclusive
        } else {
            Outcome::Passed
        }
    }

    /// Returns what this trial has left out, and then the limits of every trial.
    pub(crate) fn not_proven(&self) -> Vec<String> {
        let hidden = self.hidden.iter();
        let mut lines: Vec<String> =
            hidden.map(|part| format!("not every member's API shows {part}")).collect();

        let Compared { users, roles, rounds, .. } = self.compared;
        let detailed = DETAILS_PER_ROUND.saturating_mul(rounds as usize);
        if users.max(roles) > detailed {
            lines.push(format!(
                "only {detailed} users and roles each were compared beyond their names"
            ));
        }

        lines.extend(self.preflight.unchecked_logins());
        lines.extend(NOT_PROVEN.map(str::to_owned));
        lines
    }

    /// Returns the verdict as one line of JSON.
    pub fn json(&self) -> String {
        #[derive(Serialize)]
        struct Complete<'a> {
            result: Outcome,
            #[serde(flatten)]
            verdict: &'a Verdict,
            not_proven: Vec<String>,
        }

        let not_proven = self.not_proven();
        let complete = Complete { result: self.outcome(), verdict: self, not_proven };
        serde_json::to_string(&complete).expect("every map has text keys") + "\n"
    }

    /// Records that the revisions after the last one are not compared, unless a gap is still open.
    pub(crate) fn open_gap(&mut self, reason: &str) {
        if self.is_gap_open {
            return;
        }

        self.is_gap_open = true;
        self.gap_count += 1;
        if self.gaps.len() < GAPS_LISTED_MAX {
            let after_revision = self.last_revision;
            let reason = reason.to_owned();
            self.gaps.push(Gap { after_revision, through_revision: None, reason });
        }
    }

    /// Records that the comparison continues after `revision`, which closes an open gap.
    pub(crate) fn continue_after(&mut self, revision: i64) {
        self.last_revision = revision;
        self.is_gap_open = false;
        if let Some(gap) = self.gaps.last_mut() {
            gap.through_revision.get_or_insert(revision);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_stays_open_through_failed_snapshots_and_the_list_is_bounded() {
        let mut verdict = Verdict::default();
        verdict.continue_after(5);
        verdict.open_gap("purged");
        verdict.open_gap("unreachable");
        verdict.continue_after(9);
        verdict.continue_after(12);
        let gap = Gap { after_revision: 5, through_revision: Some(9), reason: "purged".to_owned() };
        assert_eq!(verdict.gaps, [gap]);

        for revision in 20..220 {
            verdict.open_gap("compacted");
            verdict.open_gap("compacted");
            verdict.continue_after(revision);
        }
        assert_eq!((verdict.gaps.len(), verdict.gap_count), (GAPS_LISTED_MAX, 201));
        assert_eq!(verdict.outcome(), Outcome::Passed);
    }
}
