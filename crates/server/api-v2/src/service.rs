//! The state shared by the v2 handlers, and their common paths for reading bodies and proposing.

use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Once};

use bytes::Bytes;
use http::Method;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http_body_util::BodyExt;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::Request as V2Request;
use quoin_cluster::{MemberChanges, PeerView, StateMonitor, V2Rejection};
use quoin_config::Config;
use quoin_metrics::Counter;
use quoin_peer::Transport;
use quoin_response_budget::ResponseBudget;
use quoin_runtime::NodeHandle;
use quoin_store::{EntryReply, V2Event, V2Outcome};
use tokio::sync::Semaphore;

use crate::error::{KeyError, KeyErrorCode};
use crate::form::{ContentType, Form};
use crate::listing::{self, V2ReadResult};
use crate::watch::V2Watchers;

/// Maximum number of concurrent password hashes. Each takes about 100 ms of CPU time.
const CONCURRENT_HASHES_MAX: usize = 2;

/// Body bytes allowed per byte of the request size limit: percent-encoding can triple the size.
const BODY_BYTES_PER_BYTE: usize = 3;
/// Additional body bytes allowed for the other form fields.
const BODY_OVERHEAD_BYTES: usize = 64 << 10;
/// Maximum size of a form, as in etcd.
const FORM_BYTES_MAX: usize = 10 << 20;

/// The v2 API of one member.
pub struct V2Service {
    pub(crate) member: Arc<NodeHandle>,
    pub(crate) peers: Arc<PeerView>,
    pub(crate) config: Arc<Config>,
    pub(crate) watchers: Arc<V2Watchers>,
    pub(crate) transport: Arc<Transport>,
    pub(crate) changes: MemberChanges,
    pub(crate) response_budget: Arc<ResponseBudget>,
    monitor: Arc<StateMonitor>,
    reads: LocalReadCounters,
    /// Limits concurrent password hashing.
    pub(crate) hashing: Arc<Semaphore>,
    /// Limits concurrent listings of large directories.
    pub(crate) listing: Arc<Semaphore>,
    pub(crate) has_auth_directories: AtomicBool,
    pub(crate) exemption_warning: Once,
}

/// Counts local reads, which bypass Raft and so are missing from the store's statistics.
#[derive(Default)]
struct LocalReadCounters {
    success: Counter,
    fail: Counter,
}

/// The result of a successful v2 request.
#[derive(Debug)]
pub(crate) enum V2Output {
    /// The event that a write produced.
    Event(Arc<V2Event>),
    /// The result of a read.
    Read(V2ReadResult),
}

impl V2Service {
    /// Creates the v2 API for the member in `peers`.
    pub fn new(
        peers: Arc<PeerView>,
        config: Arc<Config>,
        watchers: Arc<V2Watchers>,
        transport: Arc<Transport>,
        changes: MemberChanges,
        response_budget: Arc<ResponseBudget>,
        monitor: Arc<StateMonitor>,
    ) -> Self {
        let v2 = Self {
            member: Arc::clone(&peers.member),
            peers,
            config,
            watchers,
            transport,
            changes,
            response_budget,
            monitor,
            reads: LocalReadCounters::default(),
            hashing: Arc::new(Semaphore::new(CONCURRENT_HASHES_MAX)),
            listing: Arc::new(Semaphore::new(listing::CONCURRENT_LISTINGS_MAX)),
            has_auth_directories: AtomicBool::new(false),
            exemption_warning: Once::new(),
        };
        // Logs the warning at startup, before any client relies on the exemption.
        v2.requires_v3_login();
        v2
    }

    /// Parses the form fields of a request from its query and body.
    pub(crate) async fn form<B>(&self, parts: &Parts, body: Pin<&mut B>) -> Result<Form, KeyError>
    where
        B: hyper::body::Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        let mut kind = ContentType { is_form: false, error: None };
        let mut bytes = None;
        if matches!(parts.method, Method::POST | Method::PUT) {
            let header = parts.headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
            kind = ContentType::parse(&String::from_utf8_lossy(header.unwrap_or_default()));
            if kind.is_form {
                bytes = Some(self.body(body).await?);
            }
        }
        let form = Form::parse(bytes.as_deref(), parts.uri.query());
        let form = form.map_err(|reason| KeyError::request(KeyErrorCode::InvalidForm, reason));
        match kind.error {
            Some(reason) => Err(KeyError::request(KeyErrorCode::InvalidForm, reason)),
            None => form,
        }
    }

    /// Reads a request body, up to the size limit.
    pub(crate) async fn body<B>(&self, mut body: Pin<&mut B>) -> Result<Bytes, KeyError>
    where
        B: hyper::body::Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        let bytes_max = self.member.limits.request_bytes.saturating_mul(BODY_BYTES_PER_BYTE);
        let bytes_max = bytes_max.saturating_add(BODY_OVERHEAD_BYTES).min(FORM_BYTES_MAX);
        let mut read = Vec::new();
        while let Some(frame) = body.as_mut().frame().await {
            let frame = frame
                .map_err(|error| KeyError::request(KeyErrorCode::InvalidForm, error.to_string()))?;
            let Ok(data) = frame.into_data() else { continue };
            if read.len() + data.len() > bytes_max {
                return Err(KeyError::raft(Error::RequestTooLarge));
            }
            read.extend_from_slice(&data);
        }
        Ok(Bytes::from(read))
    }

    /// Proposes a request and waits until this member has applied it.
    ///
    /// Fails with error code 300 while any member runs etcd 3.6 or later, which cannot apply v2
    /// requests, or while this member lacks v2 keys that etcd has dropped. That includes quorum
    /// reads.
    pub(crate) async fn propose(&self, request: V2Request) -> Result<V2Output, KeyError> {
        if let Some(V2Rejection { reason, .. }) = self.peers.v2_rejection_after_poll().await {
            return Err(KeyError::request(KeyErrorCode::RaftInternal, reason));
        }
        if self.monitor.has_stale_v2().await {
            let reason = "etcdserver: this member's v2 store is stale; use another member";
            return Err(KeyError::request(KeyErrorCode::RaftInternal, reason.to_owned()));
        }
        let (path, recursive) = (request.path.clone(), request.recursive);
        let applied = self.member.propose_v2(request).await.map_err(KeyError::raft)?;
        let unexpected = || KeyError::raft(Error::UnknownMethod);
        match applied.reply().map_err(KeyError::raft)? {
            EntryReply::V2(Ok(V2Outcome::Event(event))) => Ok(V2Output::Event(event)),
            EntryReply::V2(Ok(V2Outcome::Read)) => {
                self.list(&path, recursive).await.map(V2Output::Read)
            }
            EntryReply::V2(Ok(V2Outcome::None)) => Err(unexpected()),
            EntryReply::V2(Err(error)) => Err(error.into()),
            _ => Err(unexpected()),
        }
    }

    pub(crate) fn count_read(&self, succeeded: bool) {
        let counter = if succeeded { &self.reads.success } else { &self.reads.fail };
        counter.add(1);
    }

    /// Returns the numbers of successful and failed local reads.
    pub(crate) fn local_reads(&self) -> (u64, u64) {
        (self.reads.success.load(), self.reads.fail.load())
    }
}
