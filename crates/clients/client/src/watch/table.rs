//! The I/O-free state of one watch stream: which watches are active, and where each would resume.
//!
//! Invariants:
//! - Only one create request is in flight, because the response does not identify its request.
//! - The stored request of each watch always holds the revision to resume from.
//! - A fragmented response is reassembled before delivery, up to the maximum response size.
//!
//! See `watch` for the I/O.

use std::collections::{BTreeMap, VecDeque};

use prost::Message;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tonic::{Code, Status};

use crate::Error;

/// The watch ID in a response that applies to all watches, or that rejects a create request.
const ALL: i64 = -1;

/// An update delivered to a watch.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchUpdate {
    /// Events in revision order, or a progress notification without events.
    pub response: pb::WatchResponse,
    /// The error that terminates the watch, or `None` if the watch continues.
    pub error: Option<Error>,
}

/// An update and the channel to deliver it on.
#[derive(Debug)]
pub(super) struct PendingUpdate {
    pub(super) key: u64,
    pub(super) updates: mpsc::Sender<WatchUpdate>,
    pub(super) update: WatchUpdate,
}

#[derive(Debug)]
struct WatchEntry {
    request: pb::WatchCreateRequest,
    updates: mpsc::Sender<WatchUpdate>,
    /// The server-assigned watch ID, or `None` until the watch is created on the current stream.
    id: Option<i64>,
    /// The fragments of the current response, merged so far.
    fragments: Option<pb::WatchResponse>,
}

/// The state of all watches on one stream.
#[derive(Debug)]
pub(super) struct WatchTable {
    watches: BTreeMap<u64, WatchEntry>,
    /// Maps server-assigned watch IDs to keys of `watches`.
    keys: BTreeMap<i64, u64>,
    /// Watches waiting to be created. The create request of the first one is in flight.
    queue: VecDeque<u64>,
    requests: VecDeque<pb::WatchRequest>,
    /// Whether to send a progress request once all watches are created.
    progress_wanted: bool,
    /// The maximum size of a reassembled response, in bytes.
    limit: usize,
}

impl WatchTable {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            watches: BTreeMap::new(),
            keys: BTreeMap::new(),
            queue: VecDeque::new(),
            requests: VecDeque::new(),
            progress_wanted: false,
            limit,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }

    pub(super) fn add(
        &mut self,
        key: u64,
        request: pb::WatchCreateRequest,
        updates: mpsc::Sender<WatchUpdate>,
    ) {
        self.watches.insert(key, WatchEntry { request, updates, id: None, fragments: None });
        self.queue.push_back(key);
        if self.queue.len() == 1 {
            self.create_first();
        }
    }

    /// Removes a watch whose handle was dropped, and cancels it on the server. A watch with a
    /// create request in flight stays in `queue`, so that the response still matches it.
    pub(super) fn remove(&mut self, key: u64) {
        if let Some(WatchEntry { id: Some(id), .. }) = self.watches.remove(&key) {
            self.keys.remove(&id);
            self.cancel(id);
        }
    }

    /// Requests a progress notification. The request is deferred until all watches are created,
    /// because the response reaches only existing watches.
    pub(super) fn request_progress(&mut self) {
        self.progress_wanted = !self.is_empty();
        self.flush_progress_request();
    }

    fn flush_progress_request(&mut self) {
        if self.progress_wanted && self.queue.is_empty() {
            self.progress_wanted = false;
            let progress = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
            self.enqueue_request(progress);
        }
    }

    /// Resets the state for a new stream and queues all watches for creation.
    pub(super) fn reset_for_new_stream(&mut self) {
        self.keys.clear();
        self.requests.clear();
        for entry in self.watches.values_mut() {
            (entry.id, entry.fragments) = (None, None);
        }
        self.queue = self.watches.keys().copied().collect();
        self.create_first();
    }

    /// Returns the next request to send, if any.
    pub(super) fn next_request(&mut self) -> Option<pb::WatchRequest> {
        self.requests.pop_front()
    }

    /// Removes all watches and returns a final update with `error` for each. A watch that would
    /// resume before the revision `compacted` gets a compaction instead.
    pub(super) fn cancel_all(&mut self, error: &Error, compacted: i64) -> Vec<PendingUpdate> {
        self.queue.clear();
        self.keys.clear();
        let end = |(key, entry): (u64, WatchEntry)| {
            let is_compacted = (1..compacted).contains(&entry.request.start_revision);
            let error =
                if is_compacted { Error::Server(EtcdError::Compacted) } else { error.clone() };
            let response = pb::WatchResponse {
                header: Some(pb::ResponseHeader::default()),
                canceled: true,
                compact_revision: if is_compacted { compacted } else { 0 },
                ..pb::WatchResponse::default()
            };
            let update = WatchUpdate { response, error: Some(error) };
            PendingUpdate { key, updates: entry.updates, update }
        };
        std::mem::take(&mut self.watches).into_iter().map(end).collect()
    }

    /// Handles a response from the server and returns the updates to deliver.
    pub(super) fn accept(&mut self, response: pb::WatchResponse) -> Vec<PendingUpdate> {
        if response.created {
            return self.created(response).into_iter().collect();
        }
        if response.canceled {
            let key = self.keys.remove(&response.watch_id);
            return key.and_then(|key| self.end(key, response)).into_iter().collect();
        }
        if response.watch_id == ALL && response.events.is_empty() {
            let keys: Vec<u64> = self.keys.values().copied().collect();
            return keys.into_iter().filter_map(|key| self.update(key, response.clone())).collect();
        }
        // An unknown ID belongs to a watch that was canceled while events were in flight.
        let key = self.keys.get(&response.watch_id).copied();
        key.and_then(|key| self.update(key, response)).into_iter().collect()
    }

    fn created(&mut self, response: pb::WatchResponse) -> Option<PendingUpdate> {
        let key = self.queue.pop_front()?;
        let mut end = None;
        if response.canceled || response.watch_id == ALL {
            end = self.end(key, response);
        } else if let Some(entry) = self.watches.get_mut(&key) {
            entry.id = Some(response.watch_id);
            // Pin the start revision, so that a watch from "now" resumes at the same point after a
            // reconnect.
            if entry.request.start_revision == 0 {
                entry.request.start_revision = revision(&response).saturating_add(1);
            }
            self.keys.insert(response.watch_id, key);
        } else {
            self.cancel(response.watch_id);
        }
        self.create_first();
        end
    }

    /// Removes a watch that the server canceled, and returns its final update.
    fn end(&mut self, key: u64, response: pb::WatchResponse) -> Option<PendingUpdate> {
        let entry = self.watches.remove(&key)?;
        let error = if response.compact_revision != 0 {
            Error::Server(EtcdError::Compacted)
        } else if response.cancel_reason.is_empty() {
            // Before etcd 3.4, servers sent no cancel reason, and the only cause other than
            // compaction was a future revision.
            Error::Server(EtcdError::FutureRevision)
        } else {
            let reason = response.cancel_reason.as_str();
            let refused = || Status::failed_precondition(reason).into();
            Error::from_wire_text(reason).unwrap_or_else(refused)
        };
        let update = WatchUpdate { response, error: Some(error) };
        Some(PendingUpdate { key, updates: entry.updates, update })
    }

    /// Records the progress of one watch and returns its update. Returns `None` while more
    /// fragments are expected.
    fn update(&mut self, key: u64, response: pb::WatchResponse) -> Option<PendingUpdate> {
        let entry = self.watches.get_mut(&key)?;
        let is_fragment = response.fragment;
        let response = match entry.fragments.take() {
            None => response,
            Some(mut fragments) => {
                fragments.events.extend(response.events);
                fragments.fragment = is_fragment;
                fragments
            }
        };

        if is_fragment {
            let size = response.encoded_len();
            if size > self.limit {
                return self.cancel_oversized(key, response, size);
            }
            entry.fragments = Some(response);
            return None;
        }

        let last = response.events.last().and_then(|event| event.kv.as_ref());
        // A progress notification advances the watch like an event at the header's revision.
        let seen = last.map_or_else(|| revision(&response), |pair| pair.mod_revision);
        // Never move the start revision backward: the watch may start at a future revision.
        let next = seen.saturating_add(1).max(entry.request.start_revision);
        entry.request.start_revision = next;

        let updates = entry.updates.clone();
        Some(PendingUpdate { key, updates, update: WatchUpdate { response, error: None } })
    }

    /// Cancels a watch whose reassembled response exceeds the size limit.
    fn cancel_oversized(
        &mut self,
        key: u64,
        fragments: pb::WatchResponse,
        size: usize,
    ) -> Option<PendingUpdate> {
        let updates = self.watches.get(&key)?.updates.clone();
        self.remove(key);
        let message = format!("grpc: received message larger than max ({size} vs. {})", self.limit);
        let error = Error::Status { code: Code::ResourceExhausted, message };
        let response = pb::WatchResponse { canceled: true, events: Vec::new(), ..fragments };
        Some(PendingUpdate { key, updates, update: WatchUpdate { response, error: Some(error) } })
    }

    /// Queues the create request of the first waiting watch, skipping watches that were removed.
    fn create_first(&mut self) {
        while let Some(key) = self.queue.front() {
            if let Some(entry) = self.watches.get(key) {
                let create = RequestUnion::CreateRequest(entry.request.clone());
                return self.enqueue_request(create);
            }
            self.queue.pop_front();
        }
        self.flush_progress_request();
    }

    fn cancel(&mut self, watch_id: i64) {
        self.enqueue_request(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
    }

    fn enqueue_request(&mut self, request: RequestUnion) {
        self.requests.push_back(pb::WatchRequest { request_union: Some(request) });
    }
}

fn revision(response: &pb::WatchResponse) -> i64 {
    response.header.map_or(0, |header| header.revision)
}

#[cfg(test)]
mod tests;
