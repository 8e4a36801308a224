//! Serves lease requests on the leader and tracks its lease proposals.
//!
//! The leader serves renewals and TTL queries from its [`Lessor`], normally without a log entry. It
//! first confirms its leadership with a read index round that starts after the request arrives, so
//! a partitioned or paused leader never responds. Revocations and lease checkpoints are ordinary
//! log entries.
//!
//! Invariants:
//! - A lessor's proposals are appended locally in the lessor's term, or dropped. They are never
//!   forwarded to another leader, which may know of later renewals.
//! - A revocation is proposed only after leadership is confirmed by a round that started after the
//!   lease expired. It is not proposed again until it has been applied or rejected.
//! - In-flight revocations are bounded by count and by attached keys, so they do not starve puts.
//! - Every waiter has a deadline in ticks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use prost::Message as _;
use quoin_api::etcdserverpb::InternalRaftRequest;
use quoin_raft::{Entry, Index, Raft, Role, Term};
use quoin_store::{Applied, ClusterVersion, LeaseChange};

use crate::lessor::{InheritedLease, LeaseClock, Lessor, Renewal};
use crate::{ClientWaiters, Completion, Node, RequestFailure};

mod propose;
mod remaining;
#[cfg(test)]
mod tests;

/// Maximum number of renewals waiting for a revocation or for a checkpoint to be cleared.
const PARKED_MAX: usize = 64 * 1024;
/// The first etcd version that supports lease checkpoints.
const CHECKPOINTS_SINCE: ClusterVersion = ClusterVersion { major: 3, minor: 4, patch: 0 };

/// A lease request that only the leader can serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseCall {
    /// Resets the lease with this ID to its full TTL.
    Renew(i64),
    /// Returns the remaining TTL of the lease with this ID.
    Time(i64),
}

/// A request that waits for a read index round to confirm leadership.
#[derive(Debug)]
pub(crate) enum ReadIndexWaiter<C: ClientWaiters> {
    /// A client's linearizable read.
    Client(C::Read),
    /// A lease renewal or TTL query.
    Lease(LeaseCall, C::Lease),
    /// The lessor of this term, which has expired leases to revoke.
    Lessor(Term),
    /// The member itself, which serves again once it has caught up.
    CatchUp,
    /// The member itself, which tests its `contact` with the cluster.
    Probe,
}

/// A renewal that waits for a log entry about its lease to be applied.
#[derive(Debug)]
struct ParkedRenewal<W> {
    id: i64,
    deadline: u64,
    waiter: W,
}

/// The node's local, unreplicated lease state.
#[derive(Debug)]
pub(crate) struct LeaseState<C: ClientWaiters> {
    clock: LeaseClock,
    /// The lessor and its term, while this node is the leader.
    lessor: Option<(Term, Lessor)>,
    /// Progress of the leadership confirmation that must precede revocations.
    confirmation: Confirmation,
    /// After a failed attempt, lease proposals are paused until this tick.
    pause_until: u64,
    /// In-flight revocations as `(log index, lease ID, attached key count)`.
    revokes: VecDeque<(Index, i64, usize)>,
    revoking_keys: usize,
    /// Log index of the in-flight lease checkpoint, if any.
    checkpoint: Option<Index>,
    /// Renewals that need their lease's checkpoint cleared, for which no entry is proposed yet.
    to_clear: Vec<ParkedRenewal<C::Lease>>,
    /// Renewals waiting for a proposed clearing entry, grouped by that entry's index.
    clearing: VecDeque<(Index, Vec<ParkedRenewal<C::Lease>>)>,
    /// Renewals of expired leases that wait for the revocation, by lease ID.
    awaiting_revoke: BTreeMap<i64, Vec<ParkedRenewal<C::Lease>>>,
    parked: usize,
    /// Pending list requests, which the next turn serves.
    lists: Vec<C::LeaseList>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Confirmation {
    None,
    Requested,
    Confirmed,
}

impl<C: ClientWaiters> LeaseState<C> {
    pub(crate) fn new(clock: LeaseClock) -> Self {
        Self {
            clock,
            lessor: None,
            confirmation: Confirmation::None,
            pause_until: 0,
            revokes: VecDeque::new(),
            revoking_keys: 0,
            checkpoint: None,
            to_clear: Vec::new(),
            clearing: VecDeque::new(),
            awaiting_revoke: BTreeMap::new(),
            parked: 0,
            lists: Vec::new(),
        }
    }

    /// Fails all parked renewals and list requests with `failure`, and returns their results.
    ///
    /// A renewal is parked while it waits for a log entry about its lease to be applied.
    pub(crate) fn fail_all(&mut self, failure: RequestFailure) -> Vec<Completion<C>> {
        let mut taken = std::mem::take(&mut self.to_clear);
        taken.extend(std::mem::take(&mut self.clearing).into_iter().flat_map(|(_, them)| them));
        taken.extend(std::mem::take(&mut self.awaiting_revoke).into_values().flatten());
        debug_assert_eq!(taken.len(), self.parked, "every parked renewal is counted");
        self.parked = 0;

        let mut completions = Vec::new();
        for parked in taken {
            completions.push(Completion::Lease(parked.waiter, Err(failure)));
        }
        for waiter in std::mem::take(&mut self.lists) {
            completions.push(Completion::LeaseList(waiter, Err(failure)));
        }
        completions
    }

    /// Removes and returns the parked renewals that have timed out.
    fn take_expired(&mut self, now: u64) -> Vec<C::Lease> {
        let late = |parked: &mut ParkedRenewal<C::Lease>| parked.deadline <= now;
        let mut taken: Vec<ParkedRenewal<C::Lease>> = self.to_clear.extract_if(.., late).collect();
        for (_, parked) in &mut self.clearing {
            taken.extend(parked.extract_if(.., late));
        }
        for parked in self.awaiting_revoke.values_mut() {
            taken.extend(parked.extract_if(.., late));
        }
        self.awaiting_revoke.retain(|_, parked| !parked.is_empty());

        self.parked -= taken.len();
        taken.into_iter().map(|parked| parked.waiter).collect()
    }

    /// Removes and returns the renewals that wait for lease `id` to be revoked.
    fn take_revoked(&mut self, id: i64) -> Vec<C::Lease> {
        let taken = self.awaiting_revoke.remove(&id).unwrap_or_default();
        self.parked -= taken.len();
        taken.into_iter().map(|parked| parked.waiter).collect()
    }

    /// Drops the lessor and its in-flight state after losing leadership. Returns a
    /// `RequestFailure::NotLeader` result for each waiting request.
    fn step_down(&mut self) -> Vec<Completion<C>> {
        self.lessor = None;
        self.confirmation = Confirmation::None;
        self.pause_until = 0;
        self.revokes.clear();
        self.revoking_keys = 0;
        self.checkpoint = None;
        self.fail_all(RequestFailure::NotLeader)
    }
}

impl<C: ClientWaiters> Node<C> {
    /// Queues a lease renewal or TTL query. Fails with [`RequestFailure::NotLeader`] unless this
    /// node is the leader.
    pub fn lease(&mut self, call: LeaseCall, waiter: C::Lease) {
        if self.leases.lessor.is_none() {
            self.completions.push(Completion::Lease(waiter, Err(RequestFailure::NotLeader)));
            return;
        }

        // Confirm leadership first: a newer leader may already have revoked the lease.
        self.push_read(ReadIndexWaiter::Lease(call, waiter));
    }

    /// Queues a request for all lease IDs in expiry order. Only the leader knows that order, so
    /// other nodes fail the request.
    pub fn list_leases(&mut self, waiter: C::LeaseList) {
        if self.leases.lessor.is_none() {
            self.completions.push(Completion::LeaseList(waiter, Err(RequestFailure::NotLeader)));
            return;
        }
        self.leases.lists.push(waiter);
    }

    /// Serves all pending list requests from one shared list, because building it scans every
    /// lease.
    fn serve_lists(&mut self) {
        if self.leases.lists.is_empty() {
            return;
        }

        let leases: Result<Arc<[i64]>, RequestFailure> = match &self.leases.lessor {
            Some((_, lessor)) => Ok(lessor.by_deadline().into()),
            None => Err(RequestFailure::NotLeader),
        };
        for waiter in std::mem::take(&mut self.leases.lists) {
            self.completions.push(Completion::LeaseList(waiter, leases.clone()));
        }
    }

    /// Serves a lease request whose read index round has confirmed leadership.
    pub(crate) fn serve_lease(&mut self, call: LeaseCall, waiter: C::Lease) {
        let now = self.now;
        let Some((_, lessor)) = &mut self.leases.lessor else {
            self.completions.push(Completion::Lease(waiter, Err(RequestFailure::NotLeader)));
            return;
        };

        match call {
            LeaseCall::Time(id) => {
                let time = lessor.time(id, now);
                self.completions.push(Completion::Lease(waiter, Ok(time)));
            }
            LeaseCall::Renew(id) => {
                let deadline = now.saturating_add(self.options.request_timeout_ticks);
                self.renew(ParkedRenewal { id, deadline, waiter });
            }
        }
    }

    /// Renews a lease and responds, or parks the request until a log entry about the lease is
    /// applied. The result `Ok(None)` means that the lease does not exist.
    fn renew(&mut self, parked: ParkedRenewal<C::Lease>) {
        let Some((_, lessor)) = &mut self.leases.lessor else { return };
        let id = parked.id;
        let result = match lessor.renew(id, self.now) {
            Renewal::Done(_) => Ok(lessor.time(id, self.now)),
            Renewal::Unknown => Ok(None),
            // Parked requests hold memory until their entry is applied, which a full disk can delay
            // for a long time.
            Renewal::Expired | Renewal::MustClear if self.leases.parked >= PARKED_MAX => {
                Err(RequestFailure::Overloaded)
            }
            // The lease is gone only once its revocation is applied, so delay the response until
            // then.
            Renewal::Expired => {
                self.leases.parked += 1;
                self.leases.awaiting_revoke.entry(id).or_default().push(parked);
                return;
            }
            // The log holds a checkpoint with a shorter TTL. Clear it before responding, or a new
            // leader would expire the lease early.
            Renewal::MustClear => {
                self.leases.parked += 1;
                self.leases.to_clear.push(parked);
                return;
            }
        };
        self.completions.push(Completion::Lease(parked.waiter, result));
    }

    /// Records that a read index round confirmed the leadership of `term`, so that the next turn
    /// may propose the revocation of expired leases.
    pub(crate) fn lessor_confirmed(&mut self, term: Term) {
        let of_this_term = self.leases.lessor.as_ref().is_some_and(|(of, _)| *of == term);
        if of_this_term && self.leases.confirmation == Confirmation::Requested {
            self.leases.confirmation = Confirmation::Confirmed;
        }
    }

    /// Records that the leadership confirmation for the lessor of `term` failed. The lessor retries
    /// after one tick.
    pub(crate) fn lessor_unconfirmed(&mut self, term: Term) {
        if self.leases.lessor.as_ref().is_some_and(|(of, _)| *of == term) {
            self.leases.confirmation = Confirmation::None;
            self.leases.pause_until = self.now.saturating_add(1);
        }
    }

    /// Times out the renewals that wait for a log entry. Does not expire leases.
    pub(crate) fn tick_leases(&mut self) {
        for waiter in self.leases.take_expired(self.now) {
            self.completions.push(Completion::Lease(waiter, Err(RequestFailure::Timeout)));
        }
    }

    /// Drops the lessor if this node is no longer the leader of the lessor's term.
    pub(crate) fn check_leadership(&mut self) {
        let Some((term, _)) = self.leases.lessor else { return };
        if self.raft.role() == Role::Leader && self.raft.term() == term {
            return;
        }

        let completions = self.leases.step_down();
        self.completions.extend(completions);
    }

    /// Updates the lease state after `entry` was applied. `previous` is the term of the preceding
    /// entry.
    pub(crate) fn applied_to_leases(&mut self, entry: &Entry, previous: Term, applied: &Applied) {
        if self.leases.lessor.is_none() {
            self.promote(entry, previous);
            return;
        }
        self.note_lease_change(entry.index, applied.lease_change.as_ref());
        self.complete_proposal(entry.index, applied);
    }

    /// Creates the lessor once this leader applies an entry of its own term. At that point it has
    /// applied everything that earlier leaders committed.
    fn promote(&mut self, entry: &Entry, previous: Term) {
        let term = self.raft.term();
        // Any renewal that the previous leader logged precedes the first entry of this term.
        if self.raft.role() != Role::Leader || entry.term != term {
            return;
        }

        // Clients could not renew without a leader. Give them one election timeout to find this
        // one.
        let extension = u64::from(self.options.election_ticks);
        let grants = self.store.leases().map(|lease| InheritedLease {
            id: lease.id,
            ttl_s: lease.ttl_s,
            remaining_s: remaining::inherited(lease.remaining_ttl_s, previous),
        });
        let lessor = Lessor::promoted(self.leases.clock, self.now, extension, grants);
        self.leases.lessor = Some((term, lessor));
    }

    /// Mirrors in the leader's lease deadlines what the entry applied at `index` changed.
    fn note_lease_change(&mut self, index: Index, change: Option<&LeaseChange>) {
        let now = self.now;
        let Some((_, lessor)) = &mut self.leases.lessor else { return };
        match change {
            None => {}
            Some(LeaseChange::Granted { id, ttl_s }) => lessor.granted(*id, *ttl_s, now),
            Some(LeaseChange::Revoked(id)) => {
                lessor.revoked(*id);
                // These renewals arrived after expiry. The lease is now definitely gone.
                for waiter in self.leases.take_revoked(*id) {
                    self.completions.push(Completion::Lease(waiter, Ok(None)));
                }
            }
            Some(LeaseChange::Checkpointed(checkpoints)) => {
                for (id, value) in checkpoints {
                    lessor.checkpointed(*id, remaining::seconds(*value), index.0, now);
                }
            }
        }
    }
}

/// Returns the leases that the committed entries after `applied` may grant or revoke.
pub(crate) fn changing_leases(raft: &Raft, applied: Index) -> BTreeSet<i64> {
    let mut leases = BTreeSet::new();
    let entries = raft.entries_from(applied.next(), u64::MAX);
    for entry in entries.into_iter().take_while(|entry| entry.index <= raft.commit()) {
        let Ok(request) = InternalRaftRequest::decode(entry.data) else { continue };
        leases.extend(request.lease_grant.map(|grant| grant.id));
        leases.extend(request.lease_revoke.map(|revoke| revoke.id));
    }
    leases
}
