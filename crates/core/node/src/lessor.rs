//! Tracks lease deadlines on the leader.
//!
//! The caller passes the current time in ticks. The leases and their checkpointed remaining TTLs
//! are replicated in the store, but only the leader knows the deadlines. A lessor lasts for one
//! term: it is created when the leader applies the first entry of its term, and dropped when the
//! leader steps down.
//!
//! Invariants:
//! - A lease does not expire until its TTL has elapsed since its grant or last renewal.
//! - A lease is in the expiry queue unless its revocation has been proposed.
//! - If the log may hold a checkpoint of a lease's remaining TTL, a renewal must clear that
//!   checkpoint through the log first. Otherwise the next leader would expire the lease early.
//!
//! See `node::leases` for the proposals and the waiting clients.

use std::collections::{BTreeMap, BTreeSet};

mod clock;
#[cfg(test)]
mod tests;

pub(crate) use clock::LeaseClock;
use clock::NEVER;

/// Delay before retrying a rejected revocation, as in etcd.
const RETRY_S: i64 = 3;

/// The granted and remaining TTL of a lease, as tracked by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTime {
    /// The granted TTL in seconds.
    pub granted_s: i64,
    /// The remaining TTL in seconds, rounded down.
    pub remaining_s: i64,
}

/// The replicated state of a lease, used to initialize a new leader's lessor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InheritedLease {
    pub(crate) id: i64,
    pub(crate) ttl_s: i64,
    /// The remaining TTL at the last checkpoint, or 0 for the full TTL.
    pub(crate) remaining_s: i64,
}

/// The result of renewing a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewal {
    /// The lease was renewed to this TTL, in seconds.
    Done(i64),
    /// The lease was renewed, but the response must wait until a log entry clears its checkpoint.
    MustClear,
    /// The lease is past its deadline and will be revoked.
    Expired,
    /// There is no such lease.
    Unknown,
}

/// The deadlines of all leases.
#[derive(Debug)]
pub(crate) struct Lessor {
    clock: LeaseClock,
    timers: BTreeMap<i64, LeaseTimer>,
    /// Expiry queue of `(tick, lease ID)` pairs.
    due: BTreeSet<(u64, i64)>,
    /// Queue of `(tick, lease ID)` pairs for checkpointing remaining TTLs to the log.
    checkpoints: BTreeSet<(u64, i64)>,
}

/// The leader's timing state for one lease.
#[derive(Clone, Copy, Debug)]
struct LeaseTimer {
    ttl_s: i64,
    deadline: u64,
    /// The lease's tick in the expiry queue, or [`NEVER`] while its revocation is in flight.
    due_at: u64,
    /// The lease's tick in the checkpoint queue, or [`NEVER`].
    checkpoint_at: u64,
    /// Log index of the lease's latest checkpoint, or `None` if there is none or it was cleared.
    checkpoint_index: Option<u64>,
}

impl Lessor {
    /// Creates the lessor for a new leader. Each lease gets its remaining TTL from the log, plus
    /// `extension` ticks for its holder to find the new leader.
    pub(crate) fn promoted(
        clock: LeaseClock,
        now: u64,
        extension: u64,
        leases: impl Iterator<Item = InheritedLease>,
    ) -> Self {
        let timer = |lease: InheritedLease| {
            let ttl_s = clock.granted(lease.ttl_s);
            // A positive `remaining_s` is a checkpoint. It is safe to use, because the previous
            // leader had to clear the checkpoint before acknowledging any renewal.
            let has_checkpoint = lease.remaining_s > 0;
            let remaining_s = if has_checkpoint { lease.remaining_s.min(ttl_s) } else { ttl_s };
            let deadline = clock.deadline(now.saturating_add(extension), remaining_s);

            // The next leader trusts only checkpoints from this term, so rewrite inherited ones
            // now.
            let checkpoint_at =
                if has_checkpoint { now } else { clock.next_checkpoint(now, ttl_s, deadline) };
            let checkpoint_index = if has_checkpoint { Some(0) } else { None };
            (
                lease.id,
                LeaseTimer { ttl_s, deadline, due_at: deadline, checkpoint_at, checkpoint_index },
            )
        };

        // Leases arrive sorted by ID, and collecting sorted pairs is much faster than inserting
        // them.
        let timers: BTreeMap<i64, LeaseTimer> = leases.map(timer).collect();
        let due = timers.iter().map(|(id, timer)| (timer.due_at, *id)).collect();
        let checkpoints = timers.iter().map(|(id, timer)| (timer.checkpoint_at, *id));
        let checkpoints = checkpoints.filter(|(at, _)| *at != NEVER).collect();
        Self { clock, timers, due, checkpoints }
    }

    /// Starts tracking a newly granted lease.
    pub(crate) fn granted(&mut self, id: i64, ttl_s: i64, now: u64) {
        self.forget(id);

        let ttl_s = self.clock.granted(ttl_s);
        let deadline = self.clock.deadline(now, ttl_s);
        let mut timer = LeaseTimer {
            ttl_s,
            deadline,
            due_at: NEVER,
            checkpoint_at: NEVER,
            checkpoint_index: None,
        };

        queue(&mut self.due, &mut timer.due_at, deadline, id);
        let first = self.clock.next_checkpoint(now, ttl_s, deadline);
        queue(&mut self.checkpoints, &mut timer.checkpoint_at, first, id);
        self.timers.insert(id, timer);
    }

    /// Stops tracking a revoked lease.
    pub(crate) fn revoked(&mut self, id: i64) {
        self.forget(id);
    }

    fn forget(&mut self, id: i64) {
        if let Some(timer) = self.timers.remove(&id) {
            self.due.remove(&(timer.due_at, id));
            self.checkpoints.remove(&(timer.checkpoint_at, id));
        }
    }

    /// Records that the entry at `index` checkpointed `remaining_s` as the lease's remaining TTL.
    /// If the value is too low, for example because a previous leader proposed it, schedules a
    /// correction.
    pub(crate) fn checkpointed(&mut self, id: i64, remaining_s: i64, index: u64, now: u64) {
        let Some(timer) = self.timers.get_mut(&id) else { return };
        if remaining_s <= 0 {
            // A clearing entry cancels only checkpoints that precede it in the log.
            if timer.checkpoint_index.is_some_and(|checkpoint_index| checkpoint_index <= index) {
                timer.checkpoint_index = None;
            }
            return;
        }

        timer.checkpoint_index = timer.checkpoint_index.max(Some(index));
        if self.clock.remaining_ceil_s(timer.deadline, now) > remaining_s.saturating_add(1) {
            queue(&mut self.checkpoints, &mut timer.checkpoint_at, now, id);
        }
    }

    /// Resets a lease to its full TTL, unless it has expired.
    ///
    /// `MustClear` means that it was renewed, but the log may hold a shorter remaining TTL, which
    /// an entry must clear before the client gets its response.
    pub(crate) fn renew(&mut self, id: i64, now: u64) -> Renewal {
        let Some(timer) = self.timers.get_mut(&id) else { return Renewal::Unknown };
        // The revocation may already be in the log, so the client could lose its keys despite a
        // successful renewal.
        if timer.is_expired(now) {
            return Renewal::Expired;
        }

        timer.deadline = self.clock.deadline(now, timer.ttl_s);
        queue(&mut self.due, &mut timer.due_at, timer.deadline, id);
        let next = self.clock.checkpoint_after_renewal(now, timer.ttl_s, timer.deadline);
        queue(&mut self.checkpoints, &mut timer.checkpoint_at, next, id);

        if timer.checkpoint_index.is_some() {
            Renewal::MustClear
        } else {
            Renewal::Done(timer.ttl_s)
        }
    }

    /// Returns the granted and remaining TTL of a lease, or `None` if it does not exist.
    pub(crate) fn time(&self, id: i64, now: u64) -> Option<LeaseTime> {
        let timer = self.timers.get(&id)?;
        // Do not report the extension added on leader election.
        let remaining_s = self.clock.remaining_s(timer.deadline, now).min(timer.ttl_s);
        Some(LeaseTime { granted_s: timer.ttl_s, remaining_s })
    }

    /// Returns the expired leases with no revocation in flight, oldest first.
    ///
    /// Does not remove them: revocation must go through Raft.
    pub(crate) fn expired(&self, now: u64) -> impl Iterator<Item = i64> + '_ {
        self.due.iter().take_while(move |(at, _)| *at <= now).map(|(_, id)| *id)
    }

    /// Records that the lease's revocation was proposed.
    pub(crate) fn revoking(&mut self, id: i64) {
        if let Some(timer) = self.timers.get_mut(&id) {
            queue(&mut self.due, &mut timer.due_at, NEVER, id);
        }
    }

    /// Records that the lease's revocation was rejected, and schedules a retry.
    pub(crate) fn revoke_rejected(&mut self, id: i64, now: u64) {
        if let Some(timer) = self.timers.get_mut(&id) {
            let again = now.saturating_add(self.clock.ticks(RETRY_S));
            queue(&mut self.due, &mut timer.due_at, again, id);
        }
    }

    /// Returns true if a lease is due for [`Lessor::take_checkpoints`].
    pub(crate) fn wants_checkpoint(&self, now: u64) -> bool {
        self.checkpoints.first().is_some_and(|(at, _)| *at <= now)
    }

    /// Takes up to `limit` due checkpoints as `(lease ID, remaining seconds)` pairs. Zero seconds
    /// clears the lease's checkpoint.
    pub(crate) fn take_checkpoints(&mut self, now: u64, limit: usize) -> Vec<(i64, i64)> {
        let mut taken = Vec::new();
        while taken.len() < limit {
            let Some(&(at, id)) = self.checkpoints.first() else { break };
            if at > now {
                break;
            }
            self.checkpoints.pop_first();
            let timer = self.timers.get_mut(&id).expect("every queued lease has a timer");
            timer.checkpoint_at = NEVER;

            // An expired lease is about to be revoked and needs no checkpoint.
            if timer.is_expired(now) {
                continue;
            }
            let remaining_s = self.clock.remaining_ceil_s(timer.deadline, now);
            if remaining_s >= timer.ttl_s {
                // The full TTL remains, after an election extension or a renewal. Clear any stale
                // checkpoint.
                if timer.checkpoint_index.is_some() {
                    taken.push((id, 0));
                }
            } else if remaining_s > 0 {
                taken.push((id, remaining_s));
            }

            let next = self.clock.next_checkpoint(now, timer.ttl_s, timer.deadline);
            queue(&mut self.checkpoints, &mut timer.checkpoint_at, next, id);
        }
        taken
    }

    /// Records that the checkpoints from [`Lessor::take_checkpoints`] were appended to the log at
    /// `index`.
    ///
    /// A renewal must clear them from this point on, even before they are applied.
    pub(crate) fn checkpoint_proposed(&mut self, taken: &[(i64, i64)], index: u64) {
        for (id, remaining_s) in taken {
            if let Some(timer) = self.timers.get_mut(id)
                && *remaining_s > 0
            {
                timer.checkpoint_index = Some(index);
            }
        }
    }

    /// Returns all lease IDs in expiry order, starting with those being revoked.
    pub(crate) fn by_deadline(&self) -> Vec<i64> {
        let revoking = self.timers.iter().filter(|(_, timer)| timer.due_at == NEVER);
        revoking.map(|(id, _)| *id).chain(self.due.iter().map(|(_, id)| *id)).collect()
    }
}

impl LeaseTimer {
    /// Returns true if the lease's revocation is in flight (`due_at` is `NEVER`), or its deadline
    /// has passed.
    fn is_expired(&self, now: u64) -> bool {
        self.due_at == NEVER || self.deadline <= now
    }
}

/// Reschedules lease `id` in `queue` from tick `queued_at` to tick `to`, and updates `queued_at`.
/// Either tick may be `NEVER`, meaning not queued.
fn queue(queue: &mut BTreeSet<(u64, i64)>, queued_at: &mut u64, to: u64, id: i64) {
    if *queued_at != NEVER {
        let was_queued = queue.remove(&(*queued_at, id));
        debug_assert!(was_queued, "a lease is queued at the tick that its timer records");
    }
    if to != NEVER {
        queue.insert((to, id));
    }
    *queued_at = to;
}
