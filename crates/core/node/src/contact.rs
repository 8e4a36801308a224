//! Notices that a member is out of touch with its cluster, and returns the requests that their
//! clients would send elsewhere.
//!
//! Heartbeats can pass a link that loses entries, so the member *probes* with a read index of its
//! own. The probe succeeds once the index is confirmed, and the member has the entries up to it or
//! receives further ones. It need not have applied them: a busy member is in touch.
//!
//! Invariants:
//! - A write that Raft has accepted is never returned.
//! - A member counts as in touch if no other could serve its clients: if the voters to which it was
//!   connected at its last contact are no quorum without it. Their endpoints may be dead hosts.
//! - Time is counted in ticks, which a paused or starved member does not make up for.

mod probing;

use quoin_raft::Index;

use crate::NodeOptions;

/// A probe may take this many heartbeats, plus twice its usual time.
const PATIENCE_HEARTBEATS: u64 = 3;
/// Most elections and handovers are over within this many election timeouts.
const STRANDED_TIMEOUTS: u64 = 2;

/// Whether a member can complete the requests that need a quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contact {
    /// No probe is overdue.
    #[default]
    InTouch,
    /// A probe is overdue, as it also is during an election. New writes could be lost.
    OutOfTouch,
    /// That has lasted for longer than an election. Clients should go to another member.
    Stranded,
}

/// The probes of one node.
#[derive(Debug, Default)]
pub(crate) struct ContactProbes {
    /// The first probe since the last successful one.
    unanswered: Option<ContactProbe>,
    /// Whether a probe is among the pending reads.
    is_pending: bool,
    succeeded_at: u64,
    /// Whether the connected voters are a quorum without this member, and whether they were at the
    /// last successful probe.
    has_alternative: bool,
    had_alternative: bool,
    /// The ticks that the last two probes have taken. The shorter time counts as usual, because an
    /// outage prolongs one.
    took: [u64; 2],
}

#[derive(Clone, Copy, Debug)]
struct ContactProbe {
    started_at: u64,
    /// The commit index at that time.
    commit: Index,
}

impl ContactProbes {
    pub(crate) fn contact(&self, now: u64, options: &NodeOptions) -> Contact {
        let Some(probe) = self.unanswered.filter(|_| self.had_alternative) else {
            return Contact::InTouch;
        };

        let usual = self.took[0].min(self.took[1]).min(options.request_timeout_ticks);
        let patience = PATIENCE_HEARTBEATS * u64::from(options.heartbeat_ticks) + 2 * usual;
        let stranded_ticks = STRANDED_TIMEOUTS * u64::from(options.election_ticks);

        match (now - probe.started_at).checked_sub(patience) {
            None => Contact::InTouch,
            Some(overdue) if overdue < stranded_ticks => Contact::OutOfTouch,
            Some(_) => Contact::Stranded,
        }
    }

    /// Returns true if a probe that is confirmed at `index` succeeds with this `commit` index.
    pub(crate) fn is_met(&self, index: Index, commit: Index) -> bool {
        commit >= index || self.unanswered.is_some_and(|probe| commit > probe.commit)
    }

    pub(crate) fn succeed(&mut self, now: u64) {
        let probe = self.unanswered.take().expect("a probe was pending");
        self.took = [self.took[1], now - probe.started_at];
        self.succeeded_at = now;
        self.had_alternative = self.has_alternative;
        self.is_pending = false;
    }

    /// Records that the probe was dropped. The next tick repeats it.
    pub(crate) fn fail(&mut self) {
        self.is_pending = false;
    }
}
