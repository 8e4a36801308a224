//! Applies a single log entry to the store.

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

use crate::auth::{Auth, AuthOperation, PermissionChecker, RequestUser};
use crate::check::is_txn_readonly;
use crate::cluster::ClusterMetadata;
use crate::history_id::HistoryChange;
use crate::kv::{KvError, PendingOp, RecordSource, WriteTxn, run_txn};
use crate::lease::LeaseChange;
use crate::membership::{ClusterVersion, Downgrade, MembershipChange};
use crate::pending::{ApplyOutput, PendingReply, SimpleResult};
use crate::request::{
    EntryRequest, Envelope, is_supported_by, may_read_values, read, read_cluster_request,
};
use crate::revision::MAX_REVISION;
use crate::state_hash::STATE_POINT_INTERVAL;
use crate::store::{Applied, AppliedEntry, COLLECT_PER_ENTRY, EntryData, Fatal, Store};
use crate::tally::RequestKind;
use crate::view::CompactionHash;

impl Store {
    /// Applies the next log entry, assuming that no client waits for the response. A [`Fatal`]
    /// error leaves the state unchanged unless its variant documents otherwise.
    pub fn apply(&mut self, index: u64, term: u64, entry: EntryData<'_>) -> Result<Applied, Fatal> {
        self.apply_for(index, term, entry, |_| false)
    }

    /// Applies the next log entry. `is_awaited` reports whether a client is waiting for the given
    /// request ID. That determines only whether a response is kept, and never affects the state.
    pub fn apply_for(
        &mut self,
        index: u64,
        term: u64,
        entry: EntryData<'_>,
        is_awaited: impl FnOnce(u64) -> bool,
    ) -> Result<Applied, Fatal> {
        // A gap or a repeated index means that the log does not match this state. Applying the
        // entry would make this member diverge silently.
        if self.applied.index.checked_add(1) != Some(index) {
            return Err(Fatal::OutOfOrder { index, applied: self.applied.index });
        }

        let applied = match entry {
            EntryData::Normal(entry) if entry.is_empty() => {
                Applied::new(0, Ok(PendingReply::default()))
            }
            EntryData::Normal(entry) => {
                let applied = self.apply_normal(index, entry, is_awaited)?;
                self.history_id = self.history_id_after(entry);
                applied
            }
            EntryData::ConfChange(entry) => self.apply_conf_change(index, entry, is_awaited)?,
        };

        // Advance even if the request was rejected. Otherwise a restart would apply it again, to a
        // later state that might accept it.
        self.applied = AppliedEntry { index, term };
        if index.is_multiple_of(STATE_POINT_INTERVAL) {
            self.note_state_point();
        }

        // Collect a little on every entry, so that garbage does not accumulate on a store that is
        // never idle.
        self.collect(COLLECT_PER_ENTRY);
        Ok(applied)
    }

    /// Decodes, authorizes and executes the request in a non-empty entry. A rejection is a normal
    /// outcome, returned in `Applied::result`.
    ///
    /// `is_awaited` reports whether a client of this member waits for the given request ID. If none
    /// does, no response is kept.
    fn apply_normal(
        &mut self,
        index: u64,
        entry: &Bytes,
        is_awaited: impl FnOnce(u64) -> bool,
    ) -> Result<Applied, Fatal> {
        let Envelope { id: request_id, user, request } =
            read(entry).map_err(|problem| problem.at(index))?;
        let needs_response = is_awaited(request_id);

        // Compute these first, because executing the request consumes it.
        let kind = kind(&request);
        let lease_change = lease_change(&request);
        let is_v2 = matches!(request, EntryRequest::V2(_));
        if self.auth.is_enabled() {
            self.note_lease_work(&user, &request);
        }

        let result = match request {
            EntryRequest::ClusterVersion(_)
            | EntryRequest::MemberAttributes(_)
            | EntryRequest::Downgrade(_) => {
                change_cluster(&mut self.cluster, index, request)?;
                Ok(ApplyOutput::Nothing)
            }
            EntryRequest::V2(request) => {
                Ok(ApplyOutput::V2(Box::new(self.cluster.apply_v2(&request))))
            }
            EntryRequest::Nothing => Ok(ApplyOutput::Nothing),
            EntryRequest::Auth(request) => self.run_auth(index, &user, request),
            // Check alarms before permissions, as etcd does. The order determines the error when
            // both checks fail.
            request => {
                let allowed =
                    self.check_alarms(&request).and_then(|()| self.authorize(&user, &request));
                let outcome = match allowed {
                    Ok(()) => self.run(request, needs_response),
                    Err(error) => Err(KvError::from(error)),
                };
                match outcome {
                    Ok(output) => Ok(output),
                    Err(failure) => Err(error_or_fatal(failure, index)?),
                }
            }
        };

        // Do not report a rejected lease request, or the lessor would track a lease that does not
        // exist.
        let lease_change = if result.is_ok() { lease_change } else { None };
        self.count(kind, result.is_ok(), lease_change.as_ref());
        let result = result.map(|output| PendingReply::of(output, needs_response));
        Ok(Applied { lease_change, is_v2, ..Applied::new(request_id, result) })
    }

    /// Records an applied request and its lease change in the metric counters. `kind` is `None` for
    /// a request that is not counted.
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

    /// Applies only the membership and v2 store effects of a non-empty entry, ignoring all other
    /// requests.
    ///
    /// An import uses this to rebuild that state from etcd's log.
    pub(crate) fn apply_to_cluster(
        cluster: &mut ClusterMetadata,
        index: u64,
        entry: &Bytes,
    ) -> Result<(), Fatal> {
        match read_cluster_request(entry) {
            Ok(Some(request)) => change_cluster(cluster, index, request),
            Ok(None) => Ok(()),
            Err(problem) => Err(problem.at(index)),
        }
    }

    /// Returns whether etcd of the given version can apply the entry and remain in the cluster
    /// afterward.
    #[must_use]
    pub fn is_supported_by(entry: EntryData<'_>, version: ClusterVersion) -> bool {
        match entry {
            EntryData::Normal(entry) => entry.is_empty() || is_supported_by(entry, version),
            EntryData::ConfChange(_) => true,
        }
    }

    /// Returns the cluster version that a normal entry sets, if it sets a valid one.
    #[must_use]
    pub fn version_set_by(entry: &Bytes) -> Option<ClusterVersion> {
        let Ok(Some(EntryRequest::ClusterVersion(request))) = read_cluster_request(entry) else {
            return None;
        };
        request.ver.parse().ok()
    }

    /// Returns whether [`Self::apply`] can interpret the entry. Any other entry must be kept out of
    /// the log, because it would stop every member, again on each restart.
    #[must_use]
    pub fn can_apply(entry: EntryData<'_>) -> bool {
        match entry {
            EntryData::Normal(entry) if entry.is_empty() => true,
            EntryData::Normal(entry) => match read(entry).map(|envelope| envelope.request) {
                Ok(EntryRequest::ClusterVersion(request)) => {
                    request.ver.parse::<ClusterVersion>().is_ok()
                }
                Ok(_) => true,
                Err(_) => false,
            },
            EntryData::ConfChange(entry) => ConfChange::decode(entry.clone())
                .is_ok_and(|change| MembershipChange::read(&change).is_ok()),
        }
    }

    /// Returns an error result if the proposal depends on a stored value that this member cannot
    /// read. Such an entry must be kept out of the log, because applying it would stop the member
    /// on every start.
    #[must_use]
    pub fn reject_if_unreadable(&self, entry: &Bytes) -> Option<Applied> {
        if !may_read_values(entry) {
            return None;
        }

        let Envelope { id, user, request } = read(entry).ok()?;
        // If the user is not authorized, apply rejects the request without reading any value.
        self.authorize(&user, &request).ok()?;

        let readable = if let EntryRequest::Put(put) = &request {
            self.kv.reader().check_put_readable(put)
        } else if let EntryRequest::Txn(txn) = &request {
            self.kv.reader().check_txn_readable(txn)
        } else {
            Ok(())
        };
        if readable.is_ok() { None } else { Some(Applied::new(id, Err(Error::Corrupt))) }
    }

    /// Returns whether [`Self::reject_if_unreadable`] may read stored values for `entry`, in which
    /// case proposing it can block on the disk.
    #[must_use]
    pub fn checks_values(entry: &Bytes) -> bool {
        // The quick scan can mistake the value of a v2 request for a put.
        let is_kv = |envelope: Envelope| {
            matches!(envelope.request, EntryRequest::Put(_) | EntryRequest::Txn(_))
        };
        may_read_values(entry) && read(entry).is_ok_and(is_kv)
    }

    /// Returns an estimate of the cost of replaying the entries that this store has applied,
    /// excluding decoding. One unit is about the cost of changing one key. Not part of the
    /// replicated state.
    ///
    /// A checkpoint is triggered when this has grown enough, which bounds the time of a restart.
    #[must_use]
    pub fn replay_work(&self) -> u64 {
        self.kv.work
    }

    /// Adds the cost of authorizing a request to the replay work: for a non-root user,
    /// authorization scans all keys attached to the request's lease.
    ///
    /// Replay work estimates the cost of applying the log again, and triggers checkpoints.
    fn note_lease_work(&mut self, user: &RequestUser, request: &EntryRequest) {
        if PermissionChecker::new(&self.auth, &self.leases, user).check_root().is_ok() {
            return;
        }

        let keys = |id| self.leases.get(id).map_or(0, |lease| lease.key_count() as u64);
        if let EntryRequest::Put(put) = request {
            self.kv.work += keys(put.lease);
        } else if let EntryRequest::Txn(txn) = request {
            self.kv.work += largest_lease(txn, &keys);
        }
    }

    /// Rejects a request that an active `CORRUPT` or `NOSPACE` alarm forbids.
    fn check_alarms(&self, request: &EntryRequest) -> Result<(), Error> {
        let corrupt = self.alarms.corrupt();
        let (reads_or_writes, grows) = match request {
            EntryRequest::Put(_) | EntryRequest::LeaseGrant(_) => (true, true),
            EntryRequest::Txn(txn) => (true, puts(txn)),
            EntryRequest::Range(_)
            | EntryRequest::DeleteRange(_)
            | EntryRequest::Compaction(_)
            | EntryRequest::LeaseRevoke(_) => (true, false),
            EntryRequest::LeaseCheckpoint(_)
            | EntryRequest::Alarm(_)
            | EntryRequest::Auth(_)
            | EntryRequest::Nothing
            | EntryRequest::ClusterVersion(_)
            | EntryRequest::MemberAttributes(_)
            | EntryRequest::Downgrade(_)
            | EntryRequest::V2(_) => (false, false),
        };

        // Check `CORRUPT` before `NOSPACE`, as etcd does. The order determines the error when both
        // alarms are active.
        if corrupt && reads_or_writes {
            return Err(Error::Corrupt);
        }
        if grows && self.alarms.no_space() {
            return Err(Error::NoSpace);
        }
        Ok(())
    }

    /// Rejects a request that `user` is not permitted to make.
    fn authorize(&self, user: &RequestUser, request: &EntryRequest) -> Result<(), Error> {
        if !self.auth.is_enabled() {
            return Ok(());
        }

        let access = PermissionChecker::new(&self.auth, &self.leases, user);
        match request {
            EntryRequest::Range(request) => access.check_range(request),
            EntryRequest::Put(request) => access.check_put(request),
            EntryRequest::DeleteRange(request) => access.check_delete(request),
            EntryRequest::Txn(request) => access.check_txn(request),
            EntryRequest::LeaseRevoke(request) => access.check_lease_id(request.id),
            // As in etcd, these requests are authorized before they are proposed.
            EntryRequest::Compaction(_)
            | EntryRequest::LeaseGrant(_)
            | EntryRequest::LeaseCheckpoint(_)
            | EntryRequest::Alarm(_)
            | EntryRequest::ClusterVersion(_)
            | EntryRequest::MemberAttributes(_)
            | EntryRequest::Downgrade(_)
            | EntryRequest::Nothing => Ok(()),
            // The v2 API has its own users, and `run_auth` authorizes auth requests.
            EntryRequest::V2(_) | EntryRequest::Auth(_) => Ok(()),
        }
    }

    /// Authorizes and executes a request on users and roles.
    fn run_auth(
        &mut self,
        index: u64,
        user: &RequestUser,
        request: AuthOperation,
    ) -> Result<ApplyOutput, Error> {
        PermissionChecker::new(&self.auth, &self.leases, user).check_auth(&request)?;
        self.kv.work += self.auth.work(&request) as u64;

        let (reply, change) = Auth::run(&mut self.auth, index, request)?;
        self.auth_changes.extend(change);
        Ok(ApplyOutput::SimpleResult(self.kv.revision, SimpleResult::Auth(Box::new(reply))))
    }

    /// Executes a request. Saves the state needed for the response only if `needs_response` is set.
    fn run(&mut self, request: EntryRequest, needs_response: bool) -> Result<ApplyOutput, KvError> {
        // The revision numbers are exhausted.
        if self.kv.revision >= MAX_REVISION && may_change_keys(&request) {
            return Err(Error::NoSpace.into());
        }

        let pending = match request {
            EntryRequest::Range(request) => {
                let reader = self.kv.reader();
                reader.check_range(&request)?;
                if needs_response { reader.pending_range(&request) } else { PendingOp::Nothing }
            }
            EntryRequest::Put(request) => {
                let mut write = WriteTxn::begin(&mut self.kv, &mut self.leases);
                // Validate before the first change, because a rejected request must have no effect.
                write.check_put(&request)?;
                let pending = write.put(&request, needs_response)?;
                write.finish();
                pending
            }
            EntryRequest::DeleteRange(request) => {
                let mut write = WriteTxn::begin(&mut self.kv, &mut self.leases);
                let pending = write.delete_range(&request, needs_response);
                write.finish();
                pending
            }
            EntryRequest::Txn(request) => {
                let mut write = WriteTxn::begin(&mut self.kv, &mut self.leases);
                // Finish the write even on error, so that metrics count the comparisons of a
                // rejected transaction.
                let pending = run_txn(&mut write, &request, needs_response);
                write.finish();
                pending?
            }
            request => return self.run_other(request),
        };
        if !needs_response {
            return Ok(ApplyOutput::Nothing);
        }

        // Fast path: most responses are for plain puts and need no reference to the history.
        let is_plain_put =
            |operation: &PendingOp| matches!(operation, PendingOp::Put { previous: None, .. });
        if let PendingOp::Put { revision, previous: None } = pending {
            return Ok(ApplyOutput::SimpleResult(revision, SimpleResult::Put));
        }
        if let PendingOp::Txn { revision, succeeded, ref operations } = pending
            && operations.iter().all(is_plain_put)
        {
            return Ok(ApplyOutput::SimpleResult(
                revision,
                SimpleResult::Txn { succeeded, puts: operations.len() },
            ));
        }

        // Capture the history now, because garbage collection runs right after each entry.
        let history = self.kv.history.view().clone();
        let stored = RecordSource { history, compacted: self.kv.compacted };
        Ok(ApplyOutput::Keys(Box::new((pending, stored))))
    }

    /// Executes a compaction, lease or alarm request.
    fn run_other(&mut self, request: EntryRequest) -> Result<ApplyOutput, KvError> {
        let done = match request {
            EntryRequest::Compaction(request) => {
                // Keep the view from before the compaction: lagging watchers and the compaction
                // hash still need the compacted records.
                let before = self.view();
                self.kv.compact(request.revision)?;
                self.keep_pre_compaction_view(before.clone());
                self.compaction = Some(CompactionHash::new(before, request.revision));
                SimpleResult::Compaction
            }
            EntryRequest::LeaseGrant(request) => {
                self.leases.grant(request.id, request.ttl)?;
                SimpleResult::LeaseGrant { id: request.id, ttl_s: request.ttl }
            }
            EntryRequest::LeaseRevoke(request) => {
                // Remove the lease first, so that its keys need not be detached one by one. All
                // keys are deleted atomically, in one revision.
                let keys = self.leases.revoke(request.id)?;
                let mut write = WriteTxn::begin(&mut self.kv, &mut self.leases);
                for key in &keys {
                    write.delete_key(key);
                }
                write.finish();
                SimpleResult::LeaseRevoke
            }
            EntryRequest::LeaseCheckpoint(request) => {
                // `checkpoint` skips leases that were revoked in the meantime, so that it cannot
                // recreate them.
                for checkpoint in request.checkpoints {
                    self.leases.checkpoint(checkpoint.id, checkpoint.remaining_ttl);
                }
                SimpleResult::LeaseCheckpoint
            }
            EntryRequest::Alarm(request) => match self.run_alarm(request) {
                Some(done) => done,
                None => return Ok(ApplyOutput::Nothing),
            },
            EntryRequest::Range(_)
            | EntryRequest::Put(_)
            | EntryRequest::DeleteRange(_)
            | EntryRequest::Txn(_)
            | EntryRequest::ClusterVersion(_)
            | EntryRequest::MemberAttributes(_)
            | EntryRequest::Downgrade(_)
            | EntryRequest::Auth(_)
            | EntryRequest::V2(_)
            | EntryRequest::Nothing => return Ok(ApplyOutput::Nothing),
        };

        Ok(ApplyOutput::SimpleResult(self.kv.revision, done))
    }

    /// Executes an alarm request. Activating always returns the alarm; deactivating returns it only
    /// if it was active. Returns `None` for an unknown action.
    fn run_alarm(&mut self, request: AlarmRequest) -> Option<SimpleResult> {
        let AlarmRequest { action, member_id, alarm: kind } = request;
        let alarm = AlarmMember { member_id, alarm: kind };
        Some(match AlarmAction::try_from(action).ok()? {
            AlarmAction::Get => SimpleResult::Alarms { raised: Arc::clone(&self.alarms), kind },
            AlarmAction::Activate if kind == AlarmType::None as i32 => SimpleResult::Alarm(None),
            AlarmAction::Activate => {
                Arc::make_mut(&mut self.alarms).raise(alarm);
                SimpleResult::Alarm(Some(alarm))
            }
            AlarmAction::Deactivate => {
                let was_raised = Arc::make_mut(&mut self.alarms).clear(alarm);
                SimpleResult::Alarm(if was_raised { Some(alarm) } else { None })
            }
        })
    }

    /// Applies a membership change, and returns it in `Applied::conf_change` for Raft. The response
    /// is kept only if `is_awaited` is true for the request ID.
    fn apply_conf_change(
        &mut self,
        index: u64,
        entry: &Bytes,
        is_awaited: impl FnOnce(u64) -> bool,
    ) -> Result<Applied, Fatal> {
        let mut change = ConfChange::decode(entry.clone())
            .map_err(|error| Fatal::Undecodable { index, reason: error.to_string() })?;

        let outcome = self.cluster.apply_conf_change(&change);
        let verdict = outcome.map_err(|reason| Fatal::ConfChange { index, reason })?;
        // A `ConfChange` can also carry the ID that distinguishes this history from one that
        // stems from another founding, restore or forced start.
        if let Some(history) = HistoryChange::read(&change) {
            self.history_id = history.apply(self.history_id);
        }

        let needs_response = is_awaited(change.id);
        let output = ApplyOutput::Members(Arc::clone(self.cluster.membership()));
        let result = verdict.map(|()| PendingReply::of(output, needs_response));
        if result.is_err() {
            // As in etcd, turn a rejected change into a no-op by using node ID 0. Raft must still
            // see it applied, or it would never accept another membership change.
            change.node_id = 0;
        }
        let request_id = change.id;
        Ok(Applied { conf_change: Some(Box::new(change)), ..Applied::new(request_id, result) })
    }
}

/// Executes a cluster version, member attribute, downgrade or v2 request. Ignores all other
/// requests.
fn change_cluster(
    cluster: &mut ClusterMetadata,
    index: u64,
    request: EntryRequest,
) -> Result<(), Fatal> {
    match request {
        EntryRequest::ClusterVersion(request) => {
            let version = request.ver.parse().map_err(|()| {
                let what = format!("cluster version {:?}", request.ver);
                Fatal::Unsupported { index, what }
            })?;
            cluster.set_version(version);
        }
        EntryRequest::MemberAttributes(request) => {
            let attributes = request.member_attributes.unwrap_or_default();
            cluster.set_attributes(request.member_id, attributes.name, attributes.client_urls);
        }
        EntryRequest::Downgrade(request) => {
            // A request that cancels a downgrade still carries the old target version.
            let target_version = if request.enabled { Some(request.ver) } else { None };
            cluster.set_downgrade(Downgrade { target_version });
        }
        // Discard the result: it matters only to the client.
        EntryRequest::V2(request) => drop(cluster.apply_v2(&request)),
        EntryRequest::Nothing
        | EntryRequest::Range(_)
        | EntryRequest::Put(_)
        | EntryRequest::DeleteRange(_)
        | EntryRequest::Txn(_)
        | EntryRequest::Compaction(_)
        | EntryRequest::LeaseGrant(_)
        | EntryRequest::LeaseRevoke(_)
        | EntryRequest::LeaseCheckpoint(_)
        | EntryRequest::Alarm(_)
        | EntryRequest::Auth(_) => {}
    }
    Ok(())
}

/// Returns the request's kind for metrics, or `None` if it is not counted.
fn kind(request: &EntryRequest) -> Option<RequestKind> {
    Some(match request {
        EntryRequest::ClusterVersion(_) => RequestKind::ClusterVersionSet,
        EntryRequest::MemberAttributes(_) => RequestKind::ClusterMemberAttrSet,
        EntryRequest::Downgrade(_) => RequestKind::DowngradeInfoSet,
        EntryRequest::Nothing | EntryRequest::Auth(_) | EntryRequest::V2(_) => return None,
        EntryRequest::Range(_) => RequestKind::Range,
        EntryRequest::Put(_) => RequestKind::Put,
        EntryRequest::DeleteRange(_) => RequestKind::DeleteRange,
        EntryRequest::Txn(_) => RequestKind::Txn,
        EntryRequest::Compaction(_) => RequestKind::Compaction,
        EntryRequest::LeaseGrant(_) => RequestKind::LeaseGrant,
        EntryRequest::LeaseRevoke(_) => RequestKind::LeaseRevoke,
        EntryRequest::LeaseCheckpoint(_) => RequestKind::LeaseCheckpoint,
        EntryRequest::Alarm(_) => RequestKind::Alarm,
    })
}

/// Returns the change that the request makes to the lease table if it succeeds.
fn lease_change(request: &EntryRequest) -> Option<LeaseChange> {
    match request {
        EntryRequest::LeaseGrant(LeaseGrantRequest { id, ttl }) => {
            Some(LeaseChange::Granted { id: *id, ttl_s: *ttl })
        }
        EntryRequest::LeaseRevoke(LeaseRevokeRequest { id }) => Some(LeaseChange::Revoked(*id)),
        EntryRequest::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints }) => {
            let remaining = checkpoints.iter().map(|lease| (lease.id, lease.remaining_ttl));
            Some(LeaseChange::Checkpointed(remaining.collect()))
        }
        EntryRequest::ClusterVersion(_)
        | EntryRequest::MemberAttributes(_)
        | EntryRequest::Downgrade(_)
        | EntryRequest::Nothing
        | EntryRequest::Range(_)
        | EntryRequest::Put(_)
        | EntryRequest::DeleteRange(_)
        | EntryRequest::Txn(_)
        | EntryRequest::Compaction(_)
        | EntryRequest::Alarm(_)
        | EntryRequest::Auth(_)
        | EntryRequest::V2(_) => None,
    }
}

/// Converts a failure to the client's error if it is deterministic, or to `Fatal` if it is local to
/// this member.
fn error_or_fatal(failure: KvError, index: u64) -> Result<Error, Fatal> {
    match failure {
        KvError::Rejected(error) => Ok(error),
        KvError::Unreadable(error) => Err(Fatal::Unreadable { index, reason: error.to_string() }),
    }
}

/// Returns the largest key count among the leases that the transaction's puts reference.
///
/// `keys` maps a lease ID to its key count. The result estimates the cost of authorization.
fn largest_lease(txn: &TxnRequest, keys: &impl Fn(i64) -> u64) -> u64 {
    let key_count = |operation: &RequestOp| match &operation.request {
        Some(Operation::RequestPut(put)) => keys(put.lease),
        Some(Operation::RequestTxn(inner)) => largest_lease(inner, keys),
        Some(Operation::RequestRange(_) | Operation::RequestDeleteRange(_)) | None => 0,
    };
    txn.success.iter().chain(&txn.failure).map(key_count).max().unwrap_or(0)
}

/// Returns whether the request may need a new revision.
fn may_change_keys(request: &EntryRequest) -> bool {
    match request {
        EntryRequest::Put(_) | EntryRequest::DeleteRange(_) | EntryRequest::LeaseRevoke(_) => true,
        EntryRequest::Txn(txn) => !is_txn_readonly(txn),
        EntryRequest::Range(_)
        | EntryRequest::Compaction(_)
        | EntryRequest::LeaseGrant(_)
        | EntryRequest::LeaseCheckpoint(_)
        | EntryRequest::Alarm(_)
        | EntryRequest::Auth(_)
        | EntryRequest::Nothing
        | EntryRequest::ClusterVersion(_)
        | EntryRequest::MemberAttributes(_)
        | EntryRequest::Downgrade(_)
        | EntryRequest::V2(_) => false,
    }
}

/// Returns whether any branch of the transaction contains a put.
fn puts(txn: &TxnRequest) -> bool {
    let puts_key = |operation: &RequestOp| match &operation.request {
        Some(Operation::RequestPut(_)) => true,
        Some(Operation::RequestTxn(inner)) => puts(inner),
        Some(Operation::RequestRange(_) | Operation::RequestDeleteRange(_)) | None => false,
    };
    // Check both branches, because etcd makes this decision before it evaluates the comparisons.
    txn.success.iter().chain(&txn.failure).any(puts_key)
}
