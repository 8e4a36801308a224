//! Handles the create, cancel and progress requests of a watch stream.

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::watch_create_request::FilterType;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

use super::WatchHub;
use super::backlog::has_changed_since;
use super::intervals::UpperBound;
use super::matcher::WatchedKeys;
use super::slots::WatcherSlot;
use super::stream::IdState;
use super::watcher::{CancelReason, WatchStreamId, WatcherOptions, WatcherState};

/// The watch ID in the response to a failed create request.
const NO_WATCHER: i64 = -1;
/// The watch ID by which a client asks the server to assign one.
const ANY_ID: i64 = 0;

/// The reason for which a create request leaves no running watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchRejection {
    /// The start revision is negative or has been compacted.
    Compacted,
    /// The range end is not after the key.
    EmptyRange,
    /// The stream has a watcher with the requested ID.
    DuplicateId,
    /// The stream or the hub is at its limit.
    TooManyWatchers,
}

impl WatchRejection {
    /// Returns the cancel reason that the client receives.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Compacted => Error::Compacted.message(),
            Self::EmptyRange => "mvcc: watcher range is empty",
            Self::DuplicateId => "mvcc: duplicate watch ID provided on the WatchStream",
            Self::TooManyWatchers => "etcdserver: too many watchers",
        }
    }
}

impl WatchHub {
    /// Handles a client's watch request. Publish the newest view first, so that a watcher without a
    /// start revision starts after every write that its client has seen.
    /// Returns the reason if it rejects a new watcher.
    pub fn request(&mut self, id: WatchStreamId, request: WatchRequest) -> Option<WatchRejection> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => return self.create(id, create),
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(id, cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => {
                // The client may have written up to this revision and wants to know whether its
                // watchers have reached it, so the response must not report an older one.
                let newest = self.newest().revision();
                let stream = &mut self.streams[id.0];
                let has_watchers =
                    stream.watchers.values().any(|state| matches!(state, IdState::Active(_)));
                if has_watchers {
                    stream.progress_since = Some(newest);
                    self.progress_waiting.insert(id);
                    self.send_progress(id);
                }
            }
            // Ignore empty requests and request types from newer releases.
            None => {}
        }
        None
    }

    /// Handles a create request and queues its responses. Returns `None` if the watcher is running,
    /// or else the reason why it is not.
    fn create(&mut self, id: WatchStreamId, request: WatchCreateRequest) -> Option<WatchRejection> {
        let revision = self.newest().revision();
        match self.add_watcher(id, &request) {
            Ok((watch_id, slot)) => {
                let response =
                    WatchResponse { watch_id, created: true, ..WatchResponse::default() };
                self.send_control(id, revision, response);

                // As in etcd, confirm the creation before canceling: clients wait for the created
                // response first.
                let compacted = self.newest().compact_revision();
                if request.start_revision > 0 && request.start_revision < compacted {
                    self.cancel_watcher(slot, CancelReason::Compacted(compacted));
                    return Some(WatchRejection::Compacted);
                }
                // The caller may have checked the permission on an older view.
                if !self.may_read(slot, self.newest()) {
                    self.deny(slot);
                }
                None
            }
            Err(rejection) => {
                self.reject_create(id, rejection.reason());
                Some(rejection)
            }
        }
    }

    /// Queues a response that rejects a create request with the given reason.
    pub fn reject_create(&mut self, id: WatchStreamId, reason: &str) {
        let response = WatchResponse {
            watch_id: NO_WATCHER,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..WatchResponse::default()
        };
        self.send_control(id, self.newest().revision(), response);
    }

    /// Creates a watcher and returns its watch ID and slot, or the reason for rejecting the
    /// request.
    fn add_watcher(
        &mut self,
        id: WatchStreamId,
        request: &WatchCreateRequest,
    ) -> Result<(i64, WatcherSlot), WatchRejection> {
        let start = request.start_revision;
        if start < 0 {
            return Err(WatchRejection::Compacted);
        }
        let keys = keys_of(request)?;

        let revision = self.newest().revision();
        // A partly dispatched large revision counts as past, because its set of recipients is
        // fixed. A watcher that starts there catches up from the history.
        let starts_in_past = start > 0 && start <= self.dispatched();
        let is_lagging = starts_in_past && has_changed_since(self.newest(), &keys, start);

        let limits = &self.options.limits;
        let below_hub_limit = self.watchers.len() < limits.watchers;
        let stream = &mut self.streams[id.0];
        if stream.watchers.len() >= limits.stream_watchers || !below_hub_limit {
            return Err(WatchRejection::TooManyWatchers);
        }

        let watch_id = if request.watch_id == ANY_ID {
            // Skip IDs that the client assigned itself.
            let mut unused =
                (stream.next_id..i64::MAX).filter(|id| !stream.watchers.contains_key(id));
            let watch_id = unused.next().ok_or(WatchRejection::TooManyWatchers)?;
            stream.next_id = watch_id.saturating_add(1);
            watch_id
        } else if stream.watchers.contains_key(&request.watch_id) {
            return Err(WatchRejection::DuplicateId);
        } else {
            request.watch_id
        };

        // The stream reports no progress for a watcher until its start revision is reached.
        if start > revision {
            stream.future.insert((start, watch_id));
        }
        let watcher = WatcherState {
            stream: id,
            id: watch_id,
            keys,
            next: if start == 0 { revision.saturating_add(1) } else { start },
            resumes_at: if start == 0 { revision } else { start },
            last_due: 0,
            is_lagging,
            is_idle: true,
            options: options_of(request),
        };

        let slot = WatcherSlot::try_from(self.watchers.insert(watcher))
            .expect("the number of watchers is limited");
        stream.watchers.insert(watch_id, IdState::Active(slot));
        let watcher = &self.watchers[slot as usize];
        if watcher.is_lagging {
            stream.lagging.insert(watcher, slot);
        } else {
            self.current.insert(&watcher.keys, slot);
        }
        Ok((watch_id, slot))
    }

    /// Handles a client's cancel request. It also frees and confirms an ID that the server has
    /// already canceled, and ignores an unknown one.
    fn cancel(&mut self, id: WatchStreamId, watch_id: i64) {
        match self.streams[id.0].watchers.remove(&watch_id) {
            Some(IdState::Active(slot)) => drop(self.remove_watcher(slot)),
            Some(IdState::Canceled) => {}
            None => return,
        }

        let revision = self.newest().revision();
        let response = WatchResponse { watch_id, canceled: true, ..WatchResponse::default() };
        self.send_control(id, revision, response);
        // This watcher may have been the one that delayed a progress response.
        self.send_progress(id);
    }
}

/// Returns the key or range to watch. Copies the keys, because a slice would keep the whole request
/// in memory.
fn keys_of(request: &WatchCreateRequest) -> Result<WatchedKeys, WatchRejection> {
    // As in etcd, an empty key means the smallest key, and a range end of one zero byte means
    // unbounded.
    let smallest: &[u8] = &[0];
    let key = if request.key.is_empty() { smallest } else { &request.key };
    let end = match &request.range_end[..] {
        [] => return Ok(WatchedKeys::One(Bytes::copy_from_slice(key))),
        [0] => UpperBound::Unbounded,
        end if key < end => UpperBound::Excluded(Bytes::copy_from_slice(end)),
        _ => return Err(WatchRejection::EmptyRange),
    };
    Ok(WatchedKeys::Range(Bytes::copy_from_slice(key), end))
}

fn options_of(request: &WatchCreateRequest) -> WatcherOptions {
    let filters = |filter: FilterType| request.filters.contains(&(filter as i32));
    WatcherOptions {
        puts: !filters(FilterType::Noput),
        deletes: !filters(FilterType::Nodelete),
        previous: request.prev_kv,
        fragments: request.fragment,
        progress: request.progress_notify,
    }
}
