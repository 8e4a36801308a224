//! Serves one client's watch stream.
//!
//! Before creating a watch, the proxy reads its range with the client's token. The read checks the
//! client's permission and returns the current revision. Watches are exempt from rate limits, so if
//! a limit rejects the read, the proxy uses a short-lived upstream watch for both purposes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::uri::PathAndQuery;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb as pb;
use quoin_api::etcdserverpb::watch_create_request::FilterType;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::rpc::Rpc;
use quoin_client::{Error, ForwardedCall, Responses};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status, Streaming};

use crate::grpc::broadcasts::{ClientWatch, NO_WATCH, ProgressReceiver, WATCH, WatchKey};
use crate::grpc::cache::ProxyKeyRange;
use crate::grpc::messages::{decode, encode};
use crate::grpc::outbox::WatchOutbox;
use crate::grpc::proxy::GrpcProxy;

const RANGE: &str = Rpc::Range.path();
/// Timeout of the linearizable read of the current revision. A serializable read is the fallback.
const CURRENT_REVISION_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for creating the short-lived probe watch.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval for resending a progress request, which etcd ignores while a watch lags.
const PROGRESS_REPEAT: Duration = Duration::from_millis(200);
/// Maximum number of watches per stream.
const WATCHES_MAX: usize = 1 << 17;

/// The ID of the next client stream.
static NEXT_STREAM: AtomicU64 = AtomicU64::new(0);

/// A client's watch stream and its watches.
struct ProxyWatchStream {
    proxy: Arc<GrpcProxy>,
    call: ForwardedCall,
    number: u64,
    outbox: Arc<WatchOutbox>,
    watches: BTreeMap<i64, WatchKey>,
    next_id: i64,
    /// The task that is responding to a progress request, if any.
    progress: Option<JoinHandle<()>>,
}

impl GrpcProxy {
    /// Spawns a task that serves a client's watch stream, and returns the response stream.
    pub(crate) fn watch(
        self: &Arc<Self>,
        call: ForwardedCall,
        requests: Streaming<Bytes>,
    ) -> Responses {
        let (outbox, responses) = WatchOutbox::open();
        let number = NEXT_STREAM.fetch_add(1, Ordering::Relaxed);
        let (proxy, watches) = (Arc::clone(self), BTreeMap::new());
        let (next_id, progress) = (0, None);
        let stream = ProxyWatchStream { proxy, call, number, outbox, watches, next_id, progress };
        tokio::spawn(stream.run(requests));
        responses
    }
}

impl ProxyWatchStream {
    async fn run(mut self, mut requests: Streaming<Bytes>) {
        let outbox = Arc::clone(&self.outbox);
        loop {
            // Backpressure: stop reading requests while the client is not reading responses.
            outbox.wait_for_capacity().await;
            let request = tokio::select! {
                request = requests.message() => request,
                () = outbox.closed() => return,
            };
            let served = match request {
                Ok(Some(request)) => self.serve(&request).await,
                // The client closed its sending side; its watches continue.
                Ok(None) => return outbox.closed().await,
                Err(status) => Err(status),
            };
            if let Err(status) = served {
                return outbox.fail(status);
            }
        }
    }

    async fn serve(&mut self, request: &Bytes) -> Result<(), Status> {
        match decode::<pb::WatchRequest>(request)?.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                if let Err(reason) = self.create(create).await? {
                    self.respond(pb::WatchResponse {
                        watch_id: NO_WATCH,
                        created: true,
                        canceled: true,
                        cancel_reason: reason,
                        ..pb::WatchResponse::default()
                    });
                }
            }
            Some(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })) => {
                // A watch canceled by compaction keeps its ID until this request, as on a member.
                if let Some(watched) = self.watches.remove(&watch_id) {
                    self.proxy.broadcasts.remove(&watched, (self.number, watch_id));
                    let canceled = true;
                    self.respond(pb::WatchResponse { watch_id, canceled, ..Default::default() });
                }
            }
            Some(RequestUnion::ProgressRequest(_)) => self.handle_progress_request(),
            None => {}
        }
        Ok(())
    }

    /// Handles a progress request: queries the broadcast of every watch and responds with the
    /// lowest revision.
    fn handle_progress_request(&mut self) {
        // Requests that arrive while one is pending share its response.
        if self.progress.as_ref().is_some_and(|outcome| !outcome.is_finished()) {
            return;
        }

        let number = self.number;
        let outbox = Arc::clone(&self.outbox);
        let broadcasts = Arc::clone(&self.proxy.broadcasts);
        let watches = self.watches.clone();
        let ask = |(&id, of)| Some((id, broadcasts.progress(of, (number, id))?));
        let requested: Vec<(i64, ProgressReceiver)> = watches.iter().filter_map(ask).collect();
        if requested.is_empty() {
            return;
        }

        self.progress = Some(tokio::spawn(async move {
            let mut revision = i64::MAX;
            for (id, mut progress) in requested {
                let outcome = loop {
                    match timeout(PROGRESS_REPEAT, &mut progress).await {
                        Ok(outcome) => break outcome,
                        Err(_) => broadcasts.repeat_progress(&watches[&id], (number, id)),
                    }
                };
                // A watch that was canceled in the meantime does not limit the revision.
                revision = revision.min(outcome.unwrap_or(i64::MAX));
            }

            // A watch whose outbox was full may be behind its broadcast.
            let next =
                watches.iter().filter_map(|(id, of)| broadcasts.next_revision(of, (number, *id)));
            revision = revision.min(next.min().unwrap_or(i64::MAX).saturating_sub(1));

            if revision < i64::MAX - 1 {
                let header = Some(pb::ResponseHeader { revision, ..broadcasts.last_header() });
                let response =
                    pb::WatchResponse { header, watch_id: NO_WATCH, ..Default::default() };
                outbox.push_control(encode(&response));
            }
        }));
    }

    fn respond(&self, response: pb::WatchResponse) {
        let header = Some(self.proxy.broadcasts.last_header());
        self.outbox.push_control(encode(&pb::WatchResponse { header, ..response }));
    }

    /// Creates a watch. The inner error is a cancel reason for this watch; the outer error fails
    /// the whole stream.
    async fn create(
        &mut self,
        mut create: pb::WatchCreateRequest,
    ) -> Result<Result<(), String>, Status> {
        if create.key.is_empty() {
            create.key = Bytes::from_static(b"\0");
        }
        let is_open = create.range_end[..] == *b"\0";
        if !create.range_end.is_empty() && !is_open && create.key >= create.range_end {
            return Ok(Err("mvcc: watcher range is empty".to_owned()));
        }
        if create.start_revision < 0 {
            return Ok(Err(EtcdError::Compacted.message().to_owned()));
        }

        if self.watches.len() >= WATCHES_MAX {
            return Err(EtcdError::TooManyRequests.into());
        }
        let id = match create.watch_id {
            0 => self.free_id(),
            id if self.watches.contains_key(&id) => {
                let text = "mvcc: duplicate watch ID provided on the WatchStream";
                return Ok(Err(text.to_owned()));
            }
            id => id,
        };

        self.proxy.namespace.add_prefix(&mut create.key, &mut create.range_end);
        let range = ProxyKeyRange { key: create.key, end: create.range_end };
        let now = match self.read_current_revision(&range).await {
            Err(status) if status.message() == EtcdError::TooManyRequests.message() => {
                match self.probe(&range).await {
                    Ok(created) if created.canceled => return Ok(Err(created.cancel_reason)),
                    created => created.map(|created| created.header.unwrap_or_default()),
                }
            }
            now => now,
        };

        let header = match now {
            Ok(header) => header,
            Err(status) => {
                let error = Error::from(status.clone());
                if error == Error::Server(EtcdError::NoLeader) && self.call.requires_leader {
                    return Err(status);
                }
                return Ok(Err(error.wire_text()));
            }
        };

        let filters = create.filters.into_iter();
        let watched = WatchKey { range, prev_kv: create.prev_kv, token: self.call.token.clone() };
        let receiver = ClientWatch {
            next_revision: 0,
            wants_progress: create.progress_notify,
            wants_fragments: create.fragment,
            filters: filters.filter_map(|filter| FilterType::try_from(filter).ok()).collect(),
            requires_leader: self.call.requires_leader,
            outbox: Arc::clone(&self.outbox),
        };

        let start = Some(create.start_revision).filter(|start| *start > 0);
        let broadcasts = &self.proxy.broadcasts;
        broadcasts.add(&watched, (self.number, id), receiver, start, header);
        self.watches.insert(id, watched);
        Ok(Ok(()))
    }

    fn free_id(&mut self) -> i64 {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    /// Reads `range` with the client's token to check permission and get the current revision.
    async fn read_current_revision(
        &self,
        range: &ProxyKeyRange,
    ) -> Result<pb::ResponseHeader, Status> {
        let request = pb::RangeRequest {
            key: range.key.clone(),
            range_end: range.end.clone(),
            limit: 1,
            count_only: true,
            ..pb::RangeRequest::default()
        };

        let call = ForwardedCall {
            path: PathAndQuery::from_static(RANGE),
            deadline: Some(Instant::now() + CURRENT_REVISION_TIMEOUT),
            ..self.call.clone()
        };

        let requested = self.proxy.forward(&call, encode(&request)).await;
        let outcome = match requested {
            // Watches work without a leader, so fall back to a serializable read.
            Err(status) if is_transient(&status) && !self.call.requires_leader => {
                let request = pb::RangeRequest { serializable: true, ..request };
                let call = ForwardedCall { deadline: None, ..call };
                self.proxy.forward(&call, encode(&request)).await?
            }
            requested => requested?,
        };
        Ok(decode::<pb::RangeResponse>(&outcome)?.header.unwrap_or_default())
    }

    /// Creates a watch on `range` with the client's token and returns the first response. Dropping
    /// the stream cancels the watch.
    async fn probe(&self, range: &ProxyKeyRange) -> Result<pb::WatchResponse, Status> {
        let (key, range_end) = (range.key.clone(), range.end.clone());
        let create = pb::WatchCreateRequest { key, range_end, ..Default::default() };
        let request_union = Some(RequestUnion::CreateRequest(create));
        let requests = stream::iter([encode(&pb::WatchRequest { request_union })]);
        let path = PathAndQuery::from_static(WATCH);
        let call = ForwardedCall { path, deadline: None, ..self.call.clone() };
        let created = async {
            let mut responses =
                self.proxy.upstream.client().forward_stream(&call, requests).await?;
            decode(&responses.next().await.ok_or(EtcdError::WatchCanceled)??)
        };
        timeout(PROBE_TIMEOUT, created).await.map_err(|_| EtcdError::Timeout)?
    }
}

/// Returns whether the error is transient: the RPC was unavailable, timed out or was canceled.
fn is_transient(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled)
}

impl Drop for ProxyWatchStream {
    fn drop(&mut self) {
        if let Some(progress) = &self.progress {
            progress.abort();
        }
        for (id, watched) in &self.watches {
            self.proxy.broadcasts.remove(watched, (self.number, *id));
        }
    }
}
