//! Applying one entry.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::alarm_request::AlarmAction;
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, LeaseCheckpointRequest, LeaseGrantRequest,
    LeaseRevokeRequest, RequestOp, TxnRequest,
};
use quoin_api::raftpb::ConfChange;

use crate::auth::{Access, Auth, AuthRequest, RequestUser};
use crate::cluster::Cluster;
use crate::kv::{Failure, Pending, Stored, Write, run_txn};
use crate::lease::LeaseChange;
use crate::membership::{Change, ClusterVersion, Downgrade};
use crate::pending::{Done, Found, PendingReply};
use crate::request::{Envelope, Request, is_known_to, may_read_values, read, read_of_cluster};
use crate::state_hash::STATE_POINT_EVERY;
use crate::store::{Applied, COLLECT_PER_ENTRY, EntryData, Fatal, Store};
use crate::tally::RequestKind;
use crate::view::CompactionHash;

impl Store {
    /// Applies the entry after the last one, whose reply no client waits for. After a [`Fatal`] the
    /// state is as before, unless it says otherwise.
    pub fn apply(&mut self, index: u64, term: u64, entry: EntryData<'_>) -> Result<Applied, Fatal> {
        self.apply_for(index, term, entry, |_| false)
    }

    /// The same, where `is_awaited` says whether a client waits for the reply to the request with
    /// an ID. It decides what is kept for the reply, and nothing about the state.
    pub fn apply_for(
        &mut self,
        index: u64,
        term: u64,
        entry: EntryData<'_>,
        is_awaited: impl FnOnce(u64) -> bool,
    ) -> Result<Applied, Fatal> {
        // A gap or a repetition means that the log belongs to another state than this one. Applying
        // it would make a member that differs from the others in silence.
        if self.applied.0.checked_add(1) != Some(index) {
            return Err(Fatal::OutOfOrder { index, applied: self.applied.0 });
        }
        let applied = match entry {
            EntryData::Normal(entry) if entry.is_empty() => {
                Applied::new(0, Ok(PendingReply::default()))
            }
            EntryData::Normal(entry) => self.apply_normal(index, entry, is_awaited)?,
            EntryData::ConfChange(entry) => self.apply_conf_change(index, entry, is_awaited)?,
        };
        // Also for an entry that was refused. Otherwise a restart would apply it again, to a later
        // state that might accept it.
        self.applied = (index, term);
        if index.is_multiple_of(STATE_POINT_EVERY) {
            self.note_state_point();
        }
        // A little with every entry, so that garbage cannot grow faster than it shrinks in a store
        // that is never idle.
        self.collect(COLLECT_PER_ENTRY);
        Ok(applied)
    }

    fn apply_normal(
        &mut self,
        index: u64,
        entry: &Bytes,
        is_awaited: impl FnOnce(u64) -> bool,
    ) -> Result<Applied, Fatal> {
        let Envelope { id: request_id, user, request } =
            read(entry).map_err(|problem| problem.at(index))?;
        let is_wanted = is_awaited(request_id);
        // Noted before the request is carried out, which takes it apart.
        let (kind, lease_change) = (kind(&request), lease_change(&request));
        let is_v2 = matches!(request, Request::V2(_));
        if self.auth.is_enabled() {
            self.note_lease_work(&user, &request);
        }
        let result = match request {
            Request::ClusterVersion(_) | Request::MemberAttributes(_) | Request::Downgrade(_) => {
                change_cluster(&mut self.cluster, index, request)?;
                Ok(Found::Nothing)
            }
            Request::V2(request) => Ok(Found::V2(Box::new(self.cluster.apply_v2(&request)))),
            Request::Nothing => Ok(Found::Nothing),
            Request::Auth(request) => self.run_auth(index, &user, request),
            // Alarms before rights, as in etcd: they decide the error if both stand in the way.
            request => match self.admit(&request).and_then(|()| self.authorize(&user, &request)) {
                Ok(()) => self.run(request, is_wanted),
                Err(refused) => Err(Failure::from(refused)),
            }
            .map_or_else(|failure| refusal(failure, index).map(Err), |found| Ok(Ok(found)))?,
        };
        // The lessor of this member must not count down a lease that was refused.
        let lease_change = lease_change.filter(|_| result.is_ok());
        self.count(kind, result.is_ok(), lease_change.as_ref());
        let result = result.map(|found| PendingReply::of(found, is_wanted));
        Ok(Applied { lease_change, is_v2, ..Applied::new(request_id, result) })
    }

    fn count(&mut self, kind: Option<RequestKind>, success: bool, change: Option<&LeaseChange>) {
        let tally = &mut self.kv.tally;
        if let Some(kind) = kind {
            tally.note_applied(kind, success);
        }
        match change {
            Some(LeaseChange::Granted { ttl_s, .. }) => tally.granted_ttls_s.push(*ttl_s),
            Some(LeaseChange::Revoked(_)) => tally.revoked += 1,
            Some(LeaseChange::Checkpointed(_)) | None => {}
        }
    }

    /// Applies what an entry that is not empty does to the members and to the store of the v2 API,
    /// and nothing else in it.
    pub(crate) fn apply_to_cluster(
        cluster: &mut Cluster,
        index: u64,
        entry: &Bytes,
    ) -> Result<(), Fatal> {
        match read_of_cluster(entry) {
            Ok(Some(request)) => change_cluster(cluster, index, request),
            Ok(None) => Ok(()),
            Err(problem) => Err(problem.at(index)),
        }
    }

    /// Whether [`Self::apply_to_cluster`] does something with an entry, or it cannot be understood.
    pub(crate) fn concerns_cluster(entry: &Bytes) -> bool {
        !matches!(read_of_cluster(entry), Ok(None))
    }

    /// Whether an etcd of this version can apply an entry, and may run in the cluster after it.
    #[must_use]
    pub fn is_known_to(entry: EntryData<'_>, version: ClusterVersion) -> bool {
        match entry {
            EntryData::Normal(entry) => entry.is_empty() || is_known_to(entry, version),
            EntryData::ConfChange(_) => true,
        }
    }

    /// Whether [`Self::apply`] understands an entry. One that it does not understand ends every
    /// member that meets it, now and at each restart, so it must not get into the log.
    #[must_use]
    pub fn can_apply(entry: EntryData<'_>) -> bool {
        match entry {
            EntryData::Normal(entry) if entry.is_empty() => true,
            EntryData::Normal(entry) => match read(entry).map(|it| it.request) {
                Ok(Request::ClusterVersion(request)) => {
                    request.ver.parse::<ClusterVersion>().is_ok()
                }
                Ok(_) => true,
                // An entry that cannot be read would stop every member that meets it.
                Err(_) => false,
            },
            EntryData::ConfChange(entry) => {
                ConfChange::decode(entry.clone()).is_ok_and(|change| Change::read(&change).is_ok())
            }
        }
    }

    /// The response for a proposal that depends on a value which this member cannot read. Such an
    /// entry must stay out of the log: applying it would stop the member at every start.
    #[must_use]
    pub fn refuse_unreadable(&self, entry: &Bytes) -> Option<Applied> {
        if !may_read_values(entry) {
            return None;
        }
        let Envelope { id, user, request } = read(entry).ok()?;
        // Apply reads nothing for such a user either.
        self.authorize(&user, &request).ok()?;
        let readable = if let Request::Put(put) = &request {
            self.kv.reader().check_put_readable(put)
        } else if let Request::Txn(txn) = &request {
            self.kv.reader().check_txn_readable(txn)
        } else {
            Ok(())
        };
        readable.is_err().then(|| Applied::new(id, Err(Error::Corrupt)))
    }

    /// An estimate of what replaying the entries applied by this store would cost beyond decoding
    /// them. One unit is about the cost of changing one key. It is not replicated state.
    #[must_use]
    pub fn replay_work(&self) -> u64 {
        self.kv.work
    }

    /// Counts the keys that authorizing a request walks: all those of each lease that it names.
    fn note_lease_work(&mut self, user: &RequestUser, request: &Request) {
        if Access::new(&self.auth, &self.leases, user).check_root().is_ok() {
            return;
        }
        let keys = |id| self.leases.get(id).map_or(0, |lease| lease.key_count() as u64);
        if let Request::Put(put) = request {
            self.kv.work += keys(put.lease);
        } else if let Request::Txn(txn) = request {
            self.kv.work += largest_lease(txn, &keys);
        }
    }

    /// Refuses what the alarms that are raised do not let through.
    fn admit(&self, request: &Request) -> Result<(), Error> {
        let corrupt = self.alarms.corrupt();
        let (reads_or_writes, grows) = match request {
            Request::Put(_) | Request::LeaseGrant(_) => (true, true),
            Request::Txn(txn) => (true, puts(txn)),
            Request::Range(_)
            | Request::DeleteRange(_)
            | Request::Compaction(_)
            | Request::LeaseRevoke(_) => (true, false),
            Request::LeaseCheckpoint(_)
            | Request::Alarm(_)
            | Request::Auth(_)
            | Request::Nothing
            | Request::ClusterVersion(_)
            | Request::MemberAttributes(_)
            | Request::Downgrade(_)
            | Request::V2(_) => (false, false),
        };
        // Damage before space: in etcd the check for it stands around the other one, and decides
        // the error when both alarms are raised.
        if corrupt && reads_or_writes {
            return Err(Error::Corrupt);
        }
        if grows && self.alarms.no_space() {
            return Err(Error::NoSpace);
        }
        Ok(())
    }

    /// Refuses what the user may not do.
    fn authorize(&self, user: &RequestUser, request: &Request) -> Result<(), Error> {
        if !self.auth.is_enabled() {
            return Ok(());
        }
        let access = Access::new(&self.auth, &self.leases, user);
        match request {
            Request::Range(request) => access.check_range(request),
            Request::Put(request) => access.check_put(request),
            Request::DeleteRange(request) => access.check_delete(request),
            Request::Txn(request) => access.check_txn(request),
            Request::LeaseRevoke(request) => access.check_lease_id(request.id),
            // Who may ask for these was decided before they came into the log, as in etcd.
            Request::Compaction(_)
            | Request::LeaseGrant(_)
            | Request::LeaseCheckpoint(_)
            | Request::Alarm(_)
            | Request::ClusterVersion(_)
            | Request::MemberAttributes(_)
            | Request::Downgrade(_)
            | Request::Nothing => Ok(()),
            // These have users of their own, or decide by themselves.
            Request::V2(_) | Request::Auth(_) => Ok(()),
        }
    }

    /// Carries out a request about users and roles.
    fn run_auth(
        &mut self,
        index: u64,
        user: &RequestUser,
        request: AuthRequest,
    ) -> Result<Found, Error> {
        Access::new(&self.auth, &self.leases, user).check_auth(&request)?;
        self.kv.work += self.auth.work(&request) as u64;
        let (reply, change) = Auth::run(&mut self.auth, index, request)?;
        self.auth_changes.extend(change);
        Ok(Found::Done(self.kv.revision, Done::Auth(Box::new(reply))))
    }

    /// Carries out a request. What its reply needs is kept if it is wanted.
    fn run(&mut self, request: Request, is_wanted: bool) -> Result<Found, Failure> {
        let pending = match request {
            Request::Range(request) => {
                let reader = self.kv.reader();
                reader.check_range(&request)?;
                if is_wanted { reader.pending_range(&request) } else { Pending::Nothing }
            }
            Request::Put(request) => {
                let mut write = Write::begin(&mut self.kv, &mut self.leases);
                // Checked as a whole before the first change, because a refused request must leave
                // nothing behind.
                write.check_put(&request)?;
                let pending = write.put(&request, is_wanted)?;
                write.finish();
                pending
            }
            Request::DeleteRange(request) => {
                let mut write = Write::begin(&mut self.kv, &mut self.leases);
                let pending = write.delete_range(&request, is_wanted);
                write.finish();
                pending
            }
            Request::Txn(request) => {
                let mut write = Write::begin(&mut self.kv, &mut self.leases);
                // Finished before the result is looked at. What a refused transaction has compared
                // was read all the same, and is counted.
                let pending = run_txn(&mut write, &request, is_wanted);
                write.finish();
                pending?
            }
            request => return self.run_other(request),
        };
        if !is_wanted {
            return Ok(Found::Nothing);
        }
        // Most replies are to plain puts, and need no hold on the history.
        let is_plain_put = |it: &Pending| matches!(it, Pending::Put { previous: None, .. });
        if let Pending::Put { revision, previous: None } = pending {
            return Ok(Found::Done(revision, Done::Put));
        }
        if let Pending::Txn { revision, succeeded, ref operations } = pending
            && operations.iter().all(is_plain_put)
        {
            return Ok(Found::Done(revision, Done::Txn { succeeded, puts: operations.len() }));
        }
        // Now, because the garbage of a compaction is collected right after an entry.
        let history = self.kv.history.view().clone();
        let stored = Stored { history, compacted: self.kv.compacted };
        Ok(Found::Keys(Box::new((pending, stored))))
    }

    /// Carries out a request that is no operation on keys.
    fn run_other(&mut self, request: Request) -> Result<Found, Failure> {
        let done = match request {
            Request::Compaction(request) => {
                // Watchers that have not caught up still need what the compaction takes away, and
                // so does the hash by which members compare themselves.
                let before = self.view();
                self.kv.compact(request.revision)?;
                self.keep_pre_compaction_view(before.clone());
                self.compaction = Some(CompactionHash::new(before, request.revision));
                Done::Compaction
            }
            Request::LeaseGrant(request) => {
                self.leases.grant(request.id, request.ttl)?;
                Done::LeaseGrant { id: request.id, ttl_s: request.ttl }
            }
            Request::LeaseRevoke(request) => {
                // The lease goes first, so that its keys need not be detached one by one. All of
                // them are deleted in one revision: a client sees either all or none.
                let keys = self.leases.revoke(request.id)?;
                let mut write = Write::begin(&mut self.kv, &mut self.leases);
                keys.iter().for_each(|key| write.delete_key(key));
                write.finish();
                Done::LeaseRevoke
            }
            Request::LeaseCheckpoint(request) => {
                // A lease that was revoked in the meantime is passed over, or the checkpoint would
                // bring it back.
                for checkpoint in request.checkpoints {
                    self.leases.checkpoint(checkpoint.id, checkpoint.remaining_ttl);
                }
                Done::LeaseCheckpoint
            }
            Request::Alarm(request) => match self.run_alarm(request) {
                Some(done) => done,
                None => return Ok(Found::Nothing),
            },
            Request::Range(_)
            | Request::Put(_)
            | Request::DeleteRange(_)
            | Request::Txn(_)
            | Request::ClusterVersion(_)
            | Request::MemberAttributes(_)
            | Request::Downgrade(_)
            | Request::Auth(_)
            | Request::V2(_)
            | Request::Nothing => return Ok(Found::Nothing),
        };
        Ok(Found::Done(self.kv.revision, done))
    }

    /// Raising an alarm answers with it even if it was raised before; clearing answers with it
    /// only if it was. An action that does not exist has no answer.
    fn run_alarm(&mut self, request: AlarmRequest) -> Option<Done> {
        let AlarmRequest { action, member_id, alarm: kind } = request;
        let alarm = AlarmMember { member_id, alarm: kind };
        Some(match AlarmAction::try_from(action).ok()? {
            AlarmAction::Get => Done::Alarms { raised: Arc::clone(&self.alarms), kind },
            AlarmAction::Activate if kind == AlarmType::None as i32 => Done::Alarm(None),
            AlarmAction::Activate => {
                Arc::make_mut(&mut self.alarms).raise(alarm);
                Done::Alarm(Some(alarm))
            }
            AlarmAction::Deactivate => {
                let was_raised = Arc::make_mut(&mut self.alarms).clear(alarm);
                Done::Alarm(was_raised.then_some(alarm))
            }
        })
    }

    fn apply_conf_change(
        &mut self,
        index: u64,
        entry: &Bytes,
        is_awaited: impl FnOnce(u64) -> bool,
    ) -> Result<Applied, Fatal> {
        let mut change = ConfChange::decode(entry.clone())
            .map_err(|error| Fatal::Undecodable { index, reason: error.to_string() })?;
        let outcome = self.cluster.apply_conf_change(&change);
        let refused = outcome.map_err(|reason| Fatal::ConfChange { index, reason })?;
        let is_wanted = is_awaited(change.id);
        let found = Found::Members(Arc::clone(self.cluster.membership()));
        let result = refused.map(|()| PendingReply::of(found, is_wanted));
        if result.is_err() {
            // As in etcd. Raft has to learn that the change was applied, or it would never accept
            // another one; for member 0 it changes nothing.
            change.node_id = 0;
        }
        let request_id = change.id;
        Ok(Applied { conf_change: Some(Box::new(change)), ..Applied::new(request_id, result) })
    }
}

/// Carries out a request that is about what the cluster has agreed on.
fn change_cluster(cluster: &mut Cluster, index: u64, request: Request) -> Result<(), Fatal> {
    match request {
        Request::ClusterVersion(request) => {
            let version = request.ver.parse().map_err(|()| {
                let what = format!("cluster version {:?}", request.ver);
                Fatal::NotUnderstood { index, what }
            })?;
            cluster.set_version(version);
        }
        Request::MemberAttributes(request) => {
            let attributes = request.member_attributes.unwrap_or_default();
            let (name, urls) = (attributes.name, attributes.client_urls);
            cluster.set_attributes(request.member_id, name, urls);
        }
        Request::Downgrade(request) => {
            // The old target of a downgrade that was cancelled is still in the request.
            let target_version = request.enabled.then_some(request.ver);
            cluster.set_downgrade(Downgrade { target_version });
        }
        // Only the client learns whether its request was refused.
        Request::V2(request) => drop(cluster.apply_v2(&request)),
        Request::Nothing
        | Request::Range(_)
        | Request::Put(_)
        | Request::DeleteRange(_)
        | Request::Txn(_)
        | Request::Compaction(_)
        | Request::LeaseGrant(_)
        | Request::LeaseRevoke(_)
        | Request::LeaseCheckpoint(_)
        | Request::Alarm(_)
        | Request::Auth(_) => {}
    }
    Ok(())
}

/// What a request is counted as.
fn kind(request: &Request) -> Option<RequestKind> {
    Some(match request {
        Request::ClusterVersion(_) => RequestKind::ClusterVersionSet,
        Request::MemberAttributes(_) => RequestKind::ClusterMemberAttrSet,
        Request::Downgrade(_) => RequestKind::DowngradeInfoSet,
        Request::Nothing | Request::Auth(_) | Request::V2(_) => return None,
        Request::Range(_) => RequestKind::Range,
        Request::Put(_) => RequestKind::Put,
        Request::DeleteRange(_) => RequestKind::DeleteRange,
        Request::Txn(_) => RequestKind::Txn,
        Request::Compaction(_) => RequestKind::Compaction,
        Request::LeaseGrant(_) => RequestKind::LeaseGrant,
        Request::LeaseRevoke(_) => RequestKind::LeaseRevoke,
        Request::LeaseCheckpoint(_) => RequestKind::LeaseCheckpoint,
        Request::Alarm(_) => RequestKind::Alarm,
    })
}

/// What a request does to leases if it succeeds.
fn lease_change(request: &Request) -> Option<LeaseChange> {
    match request {
        Request::LeaseGrant(LeaseGrantRequest { id, ttl }) => {
            Some(LeaseChange::Granted { id: *id, ttl_s: *ttl })
        }
        Request::LeaseRevoke(LeaseRevokeRequest { id }) => Some(LeaseChange::Revoked(*id)),
        Request::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints }) => {
            let remaining = checkpoints.iter().map(|it| (it.id, it.remaining_ttl));
            Some(LeaseChange::Checkpointed(remaining.collect()))
        }
        Request::ClusterVersion(_)
        | Request::MemberAttributes(_)
        | Request::Downgrade(_)
        | Request::Nothing
        | Request::Range(_)
        | Request::Put(_)
        | Request::DeleteRange(_)
        | Request::Txn(_)
        | Request::Compaction(_)
        | Request::Alarm(_)
        | Request::Auth(_)
        | Request::V2(_) => None,
    }
}

/// What the entry is answered with; the end of this member if the reason is its own.
fn refusal(failure: Failure, index: u64) -> Result<Error, Fatal> {
    match failure {
        Failure::Refused(error) => Ok(error),
        Failure::Unreadable(error) => Err(Fatal::Unreadable { index, reason: error.to_string() }),
    }
}

/// The most keys of any lease that a transaction names.
fn largest_lease(txn: &TxnRequest, keys: &impl Fn(i64) -> u64) -> u64 {
    let of = |operation: &RequestOp| match &operation.request {
        Some(Operation::RequestPut(put)) => keys(put.lease),
        Some(Operation::RequestTxn(inner)) => largest_lease(inner, keys),
        Some(Operation::RequestRange(_) | Operation::RequestDeleteRange(_)) | None => 0,
    };
    txn.success.iter().chain(&txn.failure).map(of).max().unwrap_or(0)
}

/// Whether some branch of a transaction puts a key.
fn puts(txn: &TxnRequest) -> bool {
    let puts_key = |operation: &RequestOp| match &operation.request {
        Some(Operation::RequestPut(_)) => true,
        Some(Operation::RequestTxn(inner)) => puts(inner),
        Some(Operation::RequestRange(_) | Operation::RequestDeleteRange(_)) | None => false,
    };
    // Either branch counts, since etcd decides this before it compares.
    txn.success.iter().chain(&txn.failure).any(puts_key)
}
