//! Coalesces client watches onto shared upstream watches, called broadcasts.
//!
//! Client watches (receivers) on the same range share one broadcast where possible. A watch that
//! starts at a past revision gets its own broadcast until it catches up with another. A slow client
//! is also moved to its own broadcast, which starts once the client has drained its outbox.
//!
//! Invariants:
//! - A receiver gets every event from its `next_revision` on, exactly once and in order. A
//!   broadcast has never advanced past an event that one of its receivers still needs.
//! - Only receivers that may read the whole range are added (`watch` checks with the cluster). All
//!   receivers of a broadcast have the same token.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::{StreamExt as _, stream};
use http::uri::PathAndQuery;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_api::etcdserverpb::watch_create_request::FilterType;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::mvccpb::Event;
use quoin_api::mvccpb::event::EventType;
use quoin_api::namespace::Namespace;
use quoin_api::rpc::Rpc;
use quoin_client::{Error, ForwardedCall};
use quoin_metrics::Counter;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::sleep;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Status};

use crate::grpc::cache::ProxyKeyRange;
use crate::grpc::messages::{decode, encode};
use crate::grpc::outbox::WatchOutbox;
use crate::grpc::upstream::UpstreamClient;

pub(crate) const WATCH: &str = Rpc::Watch.path();
/// Delay before a failed upstream watch is reopened.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// A broadcast with at least this many receivers is never merged into another, as in etcd.
const MERGED_RECEIVERS_MAX: usize = 5;
/// The protobuf key of `WatchResponse.watch_id` (field 2, varint).
const WATCH_ID_FIELD: u8 = 2 << 3;
/// Maximum event bytes per fragment. Matches a member with the default `--max-request-bytes`.
const FRAGMENT_BYTES: usize = 2 << 20;
/// Maximum encoding overhead of one event in a response: a tag and a length.
const EVENT_OVERHEAD_BYTES: usize = 6;
/// Capacity of the upstream request queue. One progress response serves all requesters.
const REQUESTS_MAX: usize = 2;
/// The error that closes a client's stream if its token cannot reopen an upstream watch.
const TOKEN_EXPIRED: &str = "the auth token of this watch stream is no longer valid";
/// The watch ID of a response that is not for a specific watch.
pub(crate) const NO_WATCH: i64 = -1;

/// The key that groups broadcasts: only watches with equal values can share one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct WatchKey {
    pub(crate) range: ProxyKeyRange,
    /// Whether events include the previous key-value pair.
    pub(crate) prev_kv: bool,
    /// The clients' token. A member cancels a watch whose user loses the permission, and knows only
    /// one user per watch.
    pub(crate) token: Option<MetadataValue<Ascii>>,
}

/// Identifies a client watch: its stream ID and its watch ID on that stream.
pub(crate) type ReceiverId = (u64, i64);

/// The position and options of one client watch.
#[derive(Clone, Debug)]
pub(crate) struct ClientWatch {
    pub(crate) next_revision: i64,
    pub(crate) wants_progress: bool,
    pub(crate) wants_fragments: bool,
    pub(crate) filters: Vec<FilterType>,
    pub(crate) requires_leader: bool,
    pub(crate) outbox: Arc<WatchOutbox>,
}

/// One upstream watch and the client watches that it serves.
#[derive(Debug)]
struct Broadcast {
    /// The first revision whose events have not been delivered.
    next_revision: i64,
    /// The revision at which the upstream watch is opened or reopened. It may be a revision that
    /// was already delivered, whose events are then filtered out, because a server reports no
    /// progress for a watch that starts in the future.
    start_revision: i64,
    receivers: BTreeMap<ReceiverId, ClientWatch>,
    /// Whether the cluster has confirmed the watch. Receivers join only open broadcasts.
    is_open: bool,
    task: Option<AbortHandle>,
    /// The upstream request stream, used to send progress requests.
    requests: Option<mpsc::Sender<Bytes>>,
    /// Waiters for the revision up to which this broadcast has delivered all events.
    progress: Vec<oneshot::Sender<i64>>,
}

impl Broadcast {
    /// Sends a progress request upstream if the watch is open and has progress waiters.
    fn request_progress(&self) {
        let Some(requests) = self.requests.as_ref().filter(|_| self.is_open) else { return };
        if !self.progress.is_empty() {
            let ask = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
            requests.try_send(encode(&pb::WatchRequest { request_union: Some(ask) })).ok();
        }
    }
}

type BroadcastGroup = BTreeMap<u64, Broadcast>;

#[derive(Debug, Default)]
struct BroadcastTable {
    groups: HashMap<WatchKey, BroadcastGroup>,
    next_id: u64,
    last_header: pb::ResponseHeader,
}

/// All broadcasts of the proxy, grouped by watched range.
#[derive(Debug)]
pub(crate) struct Broadcasts {
    upstream: Arc<UpstreamClient>,
    namespace: Namespace,
    /// Number of upstream responses saved by sharing watches.
    pub(crate) events_coalescing: Counter,
    table: Mutex<BroadcastTable>,
}

/// Resolves to the revision up to which a watch is current.
pub(crate) type ProgressReceiver = oneshot::Receiver<i64>;

/// Whether a broadcast's task should exit or continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BroadcastStep {
    Stop,
    Continue,
}

impl Broadcasts {
    pub(crate) fn new(upstream: Arc<UpstreamClient>, namespace: Namespace) -> Self {
        let events_coalescing = Counter::default();
        Self { upstream, namespace, events_coalescing, table: Mutex::default() }
    }

    /// Returns the number of upstream watches saved by coalescing.
    pub(crate) fn shared(&self) -> usize {
        let table = self.table.lock();
        let all = table.groups.values().flat_map(BTreeMap::values);
        all.map(|broadcast| broadcast.receivers.len().saturating_sub(1)).sum()
    }

    /// Returns the most recent header from the cluster, for responses that the proxy generates.
    pub(crate) fn last_header(&self) -> pb::ResponseHeader {
        self.table.lock().last_header
    }

    /// Adds a client watch and sends its `created` response. `header` comes from a read at the
    /// current revision. If `start` is `None`, the watch starts after that revision.
    pub(crate) fn add(
        self: &Arc<Self>,
        watched: &WatchKey,
        id: ReceiverId,
        mut receiver: ClientWatch,
        start: Option<i64>,
        header: pb::ResponseHeader,
    ) {
        let mut table = self.table.lock();
        table.last_header = header;
        let group = table.groups.entry(watched.clone()).or_default();
        receiver.next_revision = start.unwrap_or_else(|| header.revision.saturating_add(1));

        // A broadcast that is further ahead, including one that starts at a future revision, has
        // skipped events that this watch needs.
        let joinable = group.values_mut().filter(|broadcast| {
            broadcast.is_open && broadcast.next_revision <= receiver.next_revision
        });
        let joined = joinable.max_by_key(|broadcast| broadcast.next_revision);

        receiver.outbox.push_control(encode(&pb::WatchResponse {
            header: Some(header),
            watch_id: id.1,
            created: true,
            ..pb::WatchResponse::default()
        }));

        match joined {
            Some(broadcast) => {
                broadcast.receivers.insert(id, receiver);
            }
            None => {
                let start = start.unwrap_or(receiver.next_revision - 1);
                self.start_broadcast(&mut table, watched, BTreeMap::from([(id, receiver)]), start);
            }
        }
    }

    /// Requests the progress of a client watch. The result is a revision up to which all events
    /// have been queued for the client, unless its outbox was full.
    pub(crate) fn progress(&self, watched: &WatchKey, id: ReceiverId) -> Option<ProgressReceiver> {
        let mut table = self.table.lock();
        let mut group = table.groups.get_mut(watched)?.values_mut();
        let broadcast = group.find(|broadcast| broadcast.receivers.contains_key(&id))?;
        let (progress_tx, progress_rx) = oneshot::channel();
        broadcast.progress.push(progress_tx);
        broadcast.request_progress();
        Some(progress_rx)
    }

    /// Resends the progress request for a client watch if it is still pending.
    pub(crate) fn repeat_progress(&self, watched: &WatchKey, id: ReceiverId) {
        let table = self.table.lock();
        let Some(group) = table.groups.get(watched) else { return };
        let own = group.values().filter(|broadcast| broadcast.receivers.contains_key(&id));
        own.for_each(Broadcast::request_progress);
    }

    /// Returns the first revision that has not been delivered to a client watch.
    pub(crate) fn next_revision(&self, watched: &WatchKey, id: ReceiverId) -> Option<i64> {
        let table = self.table.lock();
        let mut receivers = table.groups.get(watched)?.values();
        receivers.find_map(|broadcast| Some(broadcast.receivers.get(&id)?.next_revision))
    }

    /// Starts a new broadcast for `receivers`.
    fn start_broadcast(
        self: &Arc<Self>,
        table: &mut BroadcastTable,
        watched: &WatchKey,
        receivers: BTreeMap<ReceiverId, ClientWatch>,
        start_revision: i64,
    ) {
        let id = table.next_id;
        table.next_id += 1;
        let next_revision = earliest(&receivers);
        let task = tokio::spawn(Arc::clone(self).run(watched.clone(), id));
        let task = Some(task.abort_handle());
        let (requests, progress) = (None, Vec::new());
        let broadcast = Broadcast {
            next_revision,
            start_revision,
            receivers,
            is_open: false,
            task,
            requests,
            progress,
        };
        table.groups.entry(watched.clone()).or_default().insert(id, broadcast);
    }

    /// Removes a client watch, and stops its broadcast if no receivers remain.
    pub(crate) fn remove(&self, watched: &WatchKey, id: ReceiverId) {
        let mut table = self.table.lock();
        let Some(group) = table.groups.get_mut(watched) else { return };
        let found = group.iter_mut().find_map(|(number, broadcast)| {
            broadcast.receivers.remove(&id).map(|_| (*number, broadcast.receivers.is_empty()))
        });
        let Some((number, true)) = found else { return };
        if let Some(task) = group.remove(&number).and_then(|broadcast| broadcast.task) {
            task.abort();
        }
        if group.is_empty() {
            table.groups.remove(watched);
        }
    }

    /// Runs one broadcast, reopening its upstream watch after failures.
    async fn run(self: Arc<Self>, watched: WatchKey, id: u64) {
        loop {
            let first = self.with(&watched, id, |broadcast| {
                broadcast.is_open = false;
                let is_only = broadcast.receivers.len() == 1;
                let first = broadcast.receivers.iter().next();
                let start = broadcast.start_revision;
                first.map(|(id, receiver)| (*id, receiver.clone(), start, is_only))
            });
            let Some(Some((first_id, first, start, is_only))) = first else { return };

            // Only a sole receiver applies backpressure. A slow receiver of a shared broadcast is
            // split off instead.
            if is_only {
                first.outbox.wait_for_capacity().await;
            }

            let next = match self.watch_upstream(&watched, id, start).await {
                Ok(next) => next,
                Err(status) => self.handle_failure(&watched, id, first_id, status),
            };
            if next == BroadcastStep::Stop {
                return;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    fn with<T>(
        &self,
        watched: &WatchKey,
        id: u64,
        work: impl FnOnce(&mut Broadcast) -> T,
    ) -> Option<T> {
        self.table.lock().groups.get_mut(watched)?.get_mut(&id).map(work)
    }

    /// Opens the upstream watch and delivers its responses until it fails or is no longer needed.
    async fn watch_upstream(
        self: &Arc<Self>,
        watched: &WatchKey,
        id: u64,
        start_revision: i64,
    ) -> Result<BroadcastStep, Status> {
        let create = pb::WatchCreateRequest {
            key: watched.range.key.clone(),
            range_end: watched.range.end.clone(),
            start_revision,
            progress_notify: true,
            prev_kv: watched.prev_kv,
            ..pb::WatchCreateRequest::default()
        };
        let create = Some(RequestUnion::CreateRequest(create));
        let create = encode(&pb::WatchRequest { request_union: create });

        let (request_tx, mut requests) = mpsc::channel(REQUESTS_MAX);
        let requests = stream::poll_fn(move |context| requests.poll_recv(context));
        request_tx.try_send(create).ok();
        self.with(watched, id, |broadcast| broadcast.requests = Some(request_tx));

        let call = ForwardedCall {
            path: PathAndQuery::from_static(WATCH),
            token: watched.token.clone(),
            deadline: None,
            requires_leader: true,
            is_read: true,
        };
        let mut responses = self.upstream.client().forward_stream(&call, requests).await?;

        while let Some(response) = responses.next().await {
            let response: pb::WatchResponse = decode(&response?)?;
            if response.canceled {
                return self.canceled(watched, id, &response);
            }
            if response.created {
                self.with(watched, id, |broadcast| {
                    broadcast.is_open = true;
                    broadcast.request_progress();
                });
            } else if self.deliver(watched, id, response) == BroadcastStep::Stop {
                return Ok(BroadcastStep::Stop);
            }
        }
        Ok(BroadcastStep::Continue)
    }

    /// Delivers an upstream response to all receivers, splits off slow ones and tries to merge the
    /// broadcast.
    fn deliver(
        self: &Arc<Self>,
        watched: &WatchKey,
        id: u64,
        mut response: pb::WatchResponse,
    ) -> BroadcastStep {
        response.events.iter_mut().for_each(|event| self.namespace.strip_prefix_from_event(event));
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        let header = response.header.unwrap_or_default();
        // In a response with events, the header revision may be ahead of the last event.
        let seen = last.map_or(header.revision, |pair| pair.mod_revision);
        // A requested progress response goes only to the streams that requested it.
        let is_progress_response = response.watch_id == NO_WATCH;
        response.watch_id = 0;
        let shared = encode(&response);

        let mut table = self.table.lock();
        table.last_header = header;
        let Some(group) = table.groups.get_mut(watched) else { return BroadcastStep::Stop };
        let Some(broadcast) = group.get_mut(&id) else { return BroadcastStep::Stop };
        broadcast.next_revision = broadcast.next_revision.max(seen.saturating_add(1));
        broadcast.start_revision = broadcast.start_revision.max(seen);
        let mut slow = Vec::new();
        for (id, receiver) in &mut broadcast.receivers {
            if is_progress_response || receiver.send(&response, &shared, id.1) {
                receiver.next_revision = receiver.next_revision.max(seen.saturating_add(1));
            } else {
                slow.push(*id);
            }
        }
        if response.events.is_empty() {
            for progress in broadcast.progress.drain(..) {
                progress.send(header.revision).ok();
            }
        }
        let others = broadcast.receivers.len().saturating_sub(1);
        self.events_coalescing.add(others as u64);
        // Each receiver with a full outbox gets its own broadcast, which resumes at its position.
        let slow: Vec<_> = slow
            .into_iter()
            .filter_map(|id| broadcast.receivers.remove(&id).map(|receiver| (id, receiver)))
            .collect();
        let next = if broadcast.receivers.is_empty() || self.merge(group, id) {
            group.remove(&id);
            BroadcastStep::Stop
        } else {
            BroadcastStep::Continue
        };
        for (id, receiver) in slow {
            let start = receiver.next_revision;
            self.start_broadcast(&mut table, watched, BTreeMap::from([(id, receiver)]), start);
        }

        // In a burst the next response follows at once, and would starve the other broadcasts.
        MutexGuard::unlock_fair(table);
        next
    }

    /// Moves the receivers of broadcast `id` to an open broadcast that is not ahead of it. Returns
    /// whether it did.
    fn merge(&self, group: &mut BroadcastGroup, id: u64) -> bool {
        let Some(broadcast) = group.get(&id) else { return false };
        if broadcast.receivers.len() >= MERGED_RECEIVERS_MAX {
            return false;
        }
        let next_revision = broadcast.next_revision;
        let other = group.iter().find(|(other, broadcast)| {
            **other != id && broadcast.is_open && broadcast.next_revision <= next_revision
        });
        let Some(other) = other.map(|(other, _)| *other) else { return false };
        let Some(merged) = group.remove(&id) else { return false };
        if let Some(other) = group.get_mut(&other) {
            other.receivers.extend(merged.receivers);
            other.progress.extend(merged.progress);
            other.request_progress();
        }
        true
    }

    /// Handles an upstream cancellation. After a compaction, cancels the receivers that need
    /// compacted revisions. Returns any other reason as an error.
    fn canceled(
        &self,
        watched: &WatchKey,
        id: u64,
        response: &pb::WatchResponse,
    ) -> Result<BroadcastStep, Status> {
        let compacted = response.compact_revision;
        if compacted == 0 {
            // The reason is only text, so match on it. These errors concern only the token that
            // opened the upstream watch.
            let reason = response.cancel_reason.as_str();
            let own = [
                EtcdError::PermissionDenied,
                EtcdError::InvalidAuthToken,
                EtcdError::AuthOldRevision,
                EtcdError::UserEmpty,
            ];
            let known = own.into_iter().find(|error| reason.contains(error.message()));
            return Err(known.map_or_else(|| Status::failed_precondition(reason), Status::from));
        }
        self.cancel_receivers(watched, id, |_, receiver| {
            let is_lost = receiver.next_revision < compacted;
            is_lost.then(|| pb::WatchResponse { created: false, ..response.clone() })
        });
        Ok(BroadcastStep::Continue)
    }

    /// Handles a failed upstream watch by canceling the receivers that caused the failure or cannot
    /// tolerate it.
    fn handle_failure(
        &self,
        watched: &WatchKey,
        id: u64,
        first: ReceiverId,
        status: Status,
    ) -> BroadcastStep {
        let error = Error::from(status.clone());
        let header = Some(self.last_header());
        let canceled = |text: &str| pb::WatchResponse {
            header,
            canceled: true,
            cancel_reason: text.to_owned(),
            ..pb::WatchResponse::default()
        };

        if error == Error::Server(EtcdError::NoLeader) {
            self.cancel_receivers(watched, id, |_, receiver| {
                receiver.requires_leader.then(|| {
                    receiver.outbox.fail(status.clone());
                    canceled(status.message())
                })
            });
            return BroadcastStep::Continue;
        }

        // A member checks a token only when it creates a watch, so the client must be able to log
        // in again and resume, as it does when it loses its connection to a member.
        if matches!(error, Error::Server(EtcdError::InvalidAuthToken | EtcdError::AuthOldRevision))
        {
            self.cancel_receivers(watched, id, |id, receiver| {
                (id == first).then(|| {
                    receiver.outbox.fail(Status::unavailable(TOKEN_EXPIRED));
                    canceled(TOKEN_EXPIRED)
                })
            });
            return BroadcastStep::Continue;
        }

        let text = error.wire_text();
        match status.code() {
            Code::Unavailable | Code::Internal | Code::Cancelled | Code::Unknown => {}
            // Cancel only the receiver whose token was used; the next one may have a valid token.
            Code::Unauthenticated | Code::PermissionDenied | Code::InvalidArgument => {
                self.cancel_receivers(watched, id, |id, _| (id == first).then(|| canceled(&text)));
            }
            _ => self.cancel_receivers(watched, id, |_, _| Some(canceled(&text))),
        }
        BroadcastStep::Continue
    }

    /// Removes each receiver for which `final_response` returns a response, and sends it that
    /// response.
    fn cancel_receivers(
        &self,
        watched: &WatchKey,
        id: u64,
        final_response: impl Fn(ReceiverId, &ClientWatch) -> Option<pb::WatchResponse>,
    ) {
        let mut table = self.table.lock();
        let Some(group) = table.groups.get_mut(watched) else { return };
        let Some(broadcast) = group.get_mut(&id) else { return };
        broadcast.receivers.retain(|id, receiver| {
            let Some(response) = final_response(*id, receiver) else { return true };
            receiver.outbox.push_control(encode(&pb::WatchResponse { watch_id: id.1, ..response }));
            false
        });
        broadcast.next_revision = earliest(&broadcast.receivers);
        broadcast.start_revision = broadcast.next_revision;
        if broadcast.receivers.is_empty() {
            group.remove(&id);
            if group.is_empty() {
                table.groups.remove(watched);
            }
        }
    }
}

fn earliest(receivers: &BTreeMap<ReceiverId, ClientWatch>) -> i64 {
    receivers.values().map(|receiver| receiver.next_revision).min().unwrap_or(0)
}

impl ClientWatch {
    /// Queues the part of an upstream response that this watch needs, if any. `shared` is the
    /// encoded response without a watch ID. Returns false if the client's outbox is full.
    fn send(&self, response: &pb::WatchResponse, shared: &Bytes, id: i64) -> bool {
        let is_wanted = |event: &Event| {
            let filter = match event.r#type() {
                EventType::Put => FilterType::Noput,
                EventType::Delete => FilterType::Nodelete,
            };
            let revision = event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
            revision >= self.next_revision && !self.filters.contains(&filter)
        };

        if response.events.is_empty() {
            let revision = response.header.map_or(0, |header| header.revision);
            let is_due = self.wants_progress && revision.saturating_add(1) >= self.next_revision;
            return !is_due || self.outbox.push(&[for_watch(shared, id)]);
        }

        let bytes_max = if self.wants_fragments { FRAGMENT_BYTES } else { usize::MAX };
        if shared.len() <= bytes_max && response.events.iter().all(is_wanted) {
            return self.outbox.push(&[for_watch(shared, id)]);
        }

        let header = response.header;
        let mut part = pb::WatchResponse { header, watch_id: id, ..Default::default() };
        let mut messages = Vec::new();
        let mut bytes = 0;
        for event in response.events.iter().filter(|event| is_wanted(event)) {
            let size = event.encoded_len() + EVENT_OVERHEAD_BYTES;
            if bytes > 0 && bytes + size > bytes_max {
                let events = std::mem::take(&mut part.events);
                let full = pb::WatchResponse { events, fragment: true, ..part.clone() };
                messages.push(encode(&full));
                bytes = 0;
            }
            part.events.push(event.clone());
            bytes += size;
        }

        if part.events.is_empty() {
            return true;
        }
        messages.push(encode(&part));
        self.outbox.push(&messages)
    }
}

/// Appends a watch ID to an encoded response. Protobuf allows fields in any order.
fn for_watch(shared: &Bytes, id: i64) -> Bytes {
    if id == 0 {
        return shared.clone();
    }
    let mut message = BytesMut::with_capacity(shared.len() + 11);
    message.put_slice(shared);
    message.put_u8(WATCH_ID_FIELD);
    prost::encoding::encode_varint(id as u64, &mut message);
    message.freeze()
}
