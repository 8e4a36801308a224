//! What a client asks: to create a watcher, to cancel one, to be sent the progress of all.

use std::ops::Not as _;

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::watch_create_request::FilterType;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

use super::WatchHub;
use super::intervals::End;
use super::matcher::Keys;
use super::slots::Slot;
use super::stream::IdState;
use super::watcher::{CancelReason, WatchStreamId, Watcher, WatcherOptions};

/// The ID in the response to a request that created nothing.
const NO_WATCHER: i64 = -1;
/// The ID in a request that leaves the choice to the server.
const ANY_ID: i64 = 0;

const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const TOO_MANY: &str = "etcdserver: too many watchers";

impl WatchHub {
    /// Does what a client asks. The newest view must have been published, so that a watcher that
    /// names no start begins after everything that its client knows.
    pub fn request(&mut self, id: WatchStreamId, request: WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(id, create),
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(id, cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => {
                // The client may have written up to this revision, and asks whether its watchers
                // have seen that. An older answer would say nothing.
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
            // An empty request, or one of a later release.
            None => {}
        }
    }

    fn create(&mut self, id: WatchStreamId, request: WatchCreateRequest) {
        let revision = self.newest().revision();
        match self.add_watcher(id, &request) {
            Ok((watch_id, slot)) => {
                let response =
                    WatchResponse { watch_id, created: true, ..WatchResponse::default() };
                self.send_control(id, revision, response);
                // As in etcd, the watcher is created first and cancelled then: clients wait for the
                // first response before they look at the second.
                let compacted = self.newest().compact_revision();
                if request.start_revision > 0 && request.start_revision < compacted {
                    self.cancel_watcher(slot, CancelReason::Compacted(compacted));
                }
            }
            Err(reason) => self.refuse(id, reason),
        }
    }

    /// Answers that a watcher was not created, and why.
    pub fn refuse(&mut self, id: WatchStreamId, reason: &str) {
        let response = WatchResponse {
            watch_id: NO_WATCHER,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..WatchResponse::default()
        };
        self.send_control(id, self.newest().revision(), response);
    }

    /// Adds a watcher, or says why not.
    fn add_watcher(
        &mut self,
        id: WatchStreamId,
        request: &WatchCreateRequest,
    ) -> Result<(i64, Slot), &'static str> {
        let start = request.start_revision;
        if start < 0 {
            return Err(Error::Compacted.message());
        }
        let keys = keys_of(request)?;
        let (revision, dispatched) = (self.newest().revision(), self.dispatched());
        let limits = &self.options.limits;
        let has_room = self.watchers.len() < limits.watchers;
        let stream = &mut self.streams[id.0];
        if stream.watchers.len() >= limits.stream_watchers || !has_room {
            return Err(TOO_MANY);
        }
        let watch_id = if request.watch_id == ANY_ID {
            // The client may have chosen some of these IDs itself.
            while stream.watchers.contains_key(&stream.next_id) {
                stream.next_id += 1;
            }
            stream.next_id += 1;
            stream.next_id - 1
        } else if stream.watchers.contains_key(&request.watch_id) {
            return Err(DUPLICATE_ID);
        } else {
            request.watch_id
        };
        if start > revision {
            stream.future.insert((start, watch_id));
        }
        // A revision that is being dispatched in slices counts as past: the synced watchers that
        // get it are fixed. One that begins there reads it from the history.
        let watcher = Watcher {
            stream: id,
            id: watch_id,
            keys,
            next: if start == 0 { revision.saturating_add(1) } else { start },
            last_due: 0,
            is_unsynced: start > 0 && start <= dispatched,
            is_idle: true,
            options: options_of(request),
        };
        let slot = Slot::try_from(self.watchers.insert(watcher)).expect("watchers are bounded");
        stream.watchers.insert(watch_id, IdState::Active(slot));
        let watcher = &self.watchers[slot as usize];
        if watcher.is_unsynced {
            stream.unsynced.insert(watcher, slot);
        } else {
            self.synced.insert(&watcher.keys, slot);
        }
        Ok((watch_id, slot))
    }

    fn cancel(&mut self, id: WatchStreamId, watch_id: i64) {
        match self.streams[id.0].watchers.remove(&watch_id) {
            Some(IdState::Active(slot)) => drop(self.remove_watcher(slot)),
            Some(IdState::Canceled) => {}
            None => return,
        }
        let revision = self.newest().revision();
        let response = WatchResponse { watch_id, canceled: true, ..WatchResponse::default() };
        self.send_control(id, revision, response);
        self.send_progress(id);
    }
}

/// Returns the keys that a request names. They are copied, because a slice of a request keeps all
/// of it in memory.
fn keys_of(request: &WatchCreateRequest) -> Result<Keys, &'static str> {
    // As in etcd, no key means the smallest one, and the end 0 means that there is none.
    let smallest: &[u8] = &[0];
    let key = if request.key.is_empty() { smallest } else { &request.key };
    let end = match &request.range_end[..] {
        [] => return Ok(Keys::One(Bytes::copy_from_slice(key))),
        [0] => End::Never,
        end if key < end => End::Before(Bytes::copy_from_slice(end)),
        _ => return Err(EMPTY_RANGE),
    };
    Ok(Keys::Range(Bytes::copy_from_slice(key), end))
}

fn options_of(request: &WatchCreateRequest) -> WatcherOptions {
    let filters = |filter: FilterType| request.filters.contains(&(filter as i32));
    WatcherOptions {
        puts: filters(FilterType::Noput).not(),
        deletes: filters(FilterType::Nodelete).not(),
        previous: request.prev_kv,
        fragments: request.fragment,
        progress: request.progress_notify,
    }
}
