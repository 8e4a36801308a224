//! Proposes the lessor's log entries: revocations, lease checkpoints and checkpoint clears.
//!
//! These entries need no request ID. The leader knows the index at which it appended each entry,
//! and any entry of its term at that index must be its own.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::{
    InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest, RequestHeader,
};
use quoin_raft::{Index, Term};
use quoin_store::Applied;

use super::{CHECKPOINTS_SINCE, Confirmation, ReadIndexWaiter, remaining};
use crate::{ClientWaiters, Node};

/// Maximum number of revocations that are proposed but not yet applied.
const REVOKES_MAX: usize = 512;
/// Maximum number of keys attached to leases with in-flight revocations. A lease with more keys is
/// revoked on its own.
const REVOKING_KEYS_MAX: usize = 4096;
/// The superuser on whose behalf expired leases are revoked.
const ROOT: &str = "root";
/// Maximum number of leases in one checkpoint entry, as in etcd.
const CHECKPOINT_LEASES_MAX: usize = 1000;

impl<C: ClientWaiters> Node<C> {
    /// Serves the pending lease lists and proposes the lease entries that are due. If Raft rejects
    /// a proposal, this pauses until the next tick.
    pub(crate) fn propose_for_leases(&mut self) {
        self.check_leadership();
        self.serve_lists();
        if self.leases.lessor.is_none() || self.now < self.leases.pause_until {
            return;
        }

        // Clears go first, because clients wait for them.
        self.propose_clearing();
        self.propose_checkpoint();

        match self.leases.confirmation {
            Confirmation::None => self.request_confirmation(),
            Confirmation::Requested => {}
            Confirmation::Confirmed => {
                // A confirmation covers only one scan of the deadlines. Leases that expire later
                // need a new one, because a paused leader may have been replaced since.
                self.leases.confirmation = Confirmation::None;
                self.propose_revokes();
            }
        }
    }

    /// Requests a leadership confirmation if a lease has expired and there is capacity to revoke
    /// it.
    fn request_confirmation(&mut self) {
        let Some((term, lessor)) = &self.leases.lessor else { return };
        let Some(first) = lessor.expired(self.now).next() else { return };
        // Without capacity, the confirmation would be stale before it could be used.
        if !self.has_capacity_for(self.key_count(first)) {
            return;
        }

        self.leases.confirmation = Confirmation::Requested;
        self.push_read(ReadIndexWaiter::Lessor(*term));
    }

    fn key_count(&self, id: i64) -> usize {
        self.store.lease(id).map_or(0, |lease| lease.key_count())
    }

    /// Returns whether revoking a lease with `keys` attached keys fits the in-flight limits, which
    /// keep revocations from starving other writes.
    fn has_capacity_for(&self, keys: usize) -> bool {
        let leases = &self.leases;
        let fits = leases.revoking_keys.saturating_add(keys) <= REVOKING_KEYS_MAX;
        // The first lease always fits, so a lease with more keys than the limit can still be
        // revoked.
        leases.revokes.is_empty() || (leases.revokes.len() < REVOKES_MAX && fits)
    }

    /// Proposes revocations of expired leases, oldest first, up to the in-flight limits.
    fn propose_revokes(&mut self) {
        let Some((_, lessor)) = &self.leases.lessor else { return };
        let capacity = REVOKES_MAX - self.leases.revokes.len();
        let mut keys = self.leases.revoking_keys;
        let mut batch = Vec::new();
        for id in lessor.expired(self.now).take(capacity) {
            let lease_keys = self.key_count(id);
            // One entry deletes all of a lease's keys, and puts wait while it is applied.
            let is_first = batch.is_empty() && self.leases.revokes.is_empty();
            if !is_first && keys.saturating_add(lease_keys) > REVOKING_KEYS_MAX {
                break;
            }
            keys = keys.saturating_add(lease_keys);
            batch.push((id, lease_keys));
        }

        // Revoke as root, because the keys may belong to any user. If the auth revision changes
        // first, apply rejects the entry and the revocation is retried.
        let auth = self.store.auth();
        let header = if auth.is_enabled() {
            RequestHeader { id: 0, username: ROOT.into(), auth_revision: auth.revision() }
        } else {
            RequestHeader::default()
        };
        let entries = batch.iter().map(|(id, _)| {
            let lease_revoke = Some(LeaseRevokeRequest { id: *id });
            let header = Some(header.clone());
            let request = InternalRaftRequest { header, lease_revoke, ..Default::default() };
            Bytes::from(request.encode_to_vec())
        });
        let Some(first) = self.propose_locally(entries.collect()) else { return };

        self.leases.revoking_keys = keys;
        let Some((_, lessor)) = &mut self.leases.lessor else { return };
        for (offset, (id, keys)) in (0..).zip(batch) {
            lessor.revoking(id);
            self.leases.revokes.push_back((first + offset, id, keys));
        }
        debug_assert!(
            self.leases.revokes.len() <= 1 || self.leases.revoking_keys <= REVOKING_KEYS_MAX,
            "only a lease that is revoked on its own exceeds the limit of keys"
        );
    }

    /// Proposes a checkpoint of the remaining TTLs that are due. Only one checkpoint is in flight
    /// at a time, which bounds the cost regardless of the number of leases.
    fn propose_checkpoint(&mut self) {
        if !self.options.lease_checkpoints {
            return;
        }

        let version = self.store.membership().version();
        // An older etcd crashes on an unknown entry, so the cluster version must support
        // checkpoints.
        if self.leases.checkpoint.is_some() || version.is_none_or(|it| it < CHECKPOINTS_SINCE) {
            return;
        }

        let Some((_, lessor)) = &mut self.leases.lessor else { return };
        if !lessor.wants_checkpoint(self.now) {
            return;
        }
        let taken = lessor.take_checkpoints(self.now, CHECKPOINT_LEASES_MAX);
        if taken.is_empty() {
            return;
        }

        let proposed = self.propose_locally(vec![checkpoint_entry(&taken, self.raft.term())]);
        self.leases.checkpoint = proposed;
        if let Some(index) = proposed
            && let Some((_, lessor)) = &mut self.leases.lessor
        {
            lessor.checkpoint_proposed(&taken, index.0);
        }
    }

    /// Proposes entries that clear the checkpoints of renewed leases.
    ///
    /// A checkpoint is a remaining TTL in the log, by which the next leader would expire the lease
    /// early. The renewals therefore complete only once the last of these entries is applied.
    fn propose_clearing(&mut self) {
        if self.leases.to_clear.is_empty() {
            return;
        }

        let mut ids: Vec<_> = self.leases.to_clear.iter().map(|parked| (parked.id, 0)).collect();
        // A client may have retried its renewal. One clear per lease serves all of its waiters.
        ids.sort_unstable();
        ids.dedup();

        let entry = |ids| checkpoint_entry(ids, self.raft.term());
        let entries: Vec<Bytes> = ids.chunks(CHECKPOINT_LEASES_MAX).map(entry).collect();
        let last_offset = entries.len() as u64 - 1;
        if let Some(first) = self.propose_locally(entries) {
            let parked = std::mem::take(&mut self.leases.to_clear);
            self.leases.clearing.push_back((first + last_offset, parked));
        }
    }

    /// Appends entries to this leader's own log, never forwarding them, and returns the index of
    /// the first. Returns `None` if nothing was appended. A rejection by Raft pauses lease
    /// proposals for one tick.
    fn propose_locally(&mut self, entries: Vec<Bytes>) -> Option<Index> {
        let count = entries.len() as u64;
        // The term may have changed since the caller checked. A follower would forward the entries
        // to a leader that may know of later renewals.
        self.check_leadership();
        let &(term, _) = self.leases.lessor.as_ref()?;
        if count == 0 {
            return None;
        }

        if self.raft.propose(entries).is_err() {
            self.leases.pause_until = self.now.saturating_add(1);
            return None;
        }

        // A leader appends proposals immediately and in order, so these are the last entries in its
        // log.
        let last = self.raft.last_entry();
        debug_assert_eq!(last.term, term, "a lessor's proposals are appended in its term");
        Some(Index(last.index.next().0 - count))
    }

    /// Completes the checkpoint, revocation or clear that this leader proposed at `index`, if any.
    pub(super) fn complete_proposal(&mut self, index: Index, applied: &Applied) {
        debug_assert!(
            self.leases.revokes.front().is_none_or(|(at, _, _)| *at >= index),
            "a revocation is in flight only until its entry is applied"
        );

        if self.leases.checkpoint == Some(index) {
            self.leases.checkpoint = None;
        }

        if self.leases.revokes.front().is_some_and(|(at, _, _)| *at == index)
            && let Some((_, id, keys)) = self.leases.revokes.pop_front()
        {
            self.leases.revoking_keys -= keys;
            self.complete_revoke(id, applied);
        }

        if self.leases.clearing.front().is_some_and(|(at, _)| *at == index)
            && let Some((_, parked)) = self.leases.clearing.pop_front()
        {
            self.leases.parked -= parked.len();
            for renewal in parked {
                self.renew(renewal);
            }
        }
    }

    /// Handles the result of an applied revocation. If it was rejected, for example because of an
    /// alarm, schedules a retry.
    fn complete_revoke(&mut self, id: i64, applied: &Applied) {
        let now = self.now;
        let Some((_, lessor)) = &mut self.leases.lessor else { return };
        match &applied.result {
            Ok(_) => self.counts.leases_expired += 1,
            Err(Error::LeaseNotFound) => {}
            Err(_) => lessor.revoke_rejected(id, now),
        }
    }
}

/// Encodes a lease checkpoint of `(lease ID, remaining seconds)` pairs by the leader of `term`.
/// Zero seconds clears a lease's checkpoint.
fn checkpoint_entry(left: &[(i64, i64)], term: Term) -> Bytes {
    let checkpoint = |(id, left_s): &(i64, i64)| LeaseCheckpoint {
        id: *id,
        remaining_ttl: remaining::encode(*left_s, term),
    };
    let checkpoints = left.iter().map(checkpoint).collect();
    let lease_checkpoint = Some(LeaseCheckpointRequest { checkpoints });
    entry(InternalRaftRequest { lease_checkpoint, ..InternalRaftRequest::default() })
}

/// Encodes a request without a request ID. etcd still requires a header.
fn entry(request: InternalRaftRequest) -> Bytes {
    let header = Some(RequestHeader::default());
    Bytes::from(InternalRaftRequest { header, ..request }.encode_to_vec())
}
