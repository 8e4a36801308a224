//! What the handlers of the v2 API share: the member, and the one way to change or read its store.
//!
//! Not here: what a path asks for.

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
use quoin_cluster::{MemberChanges, PeerVersions};
use quoin_config::Config;
use quoin_metrics::Counter;
use quoin_peer::Transport;
use quoin_response_budget::ResponseBudget;
use quoin_runtime::Member;
use quoin_store::{EntryReply, V2Event, V2Outcome};
use tokio::sync::Semaphore;

use crate::auth;
use crate::error::{Code, KeyError};
use crate::form::{ContentType, Form};
use crate::listing::{self, Reading};
use crate::watch::Watchers;

/// Bytes of a body for each byte that a request may have: a form writes a byte as three.
const BODY_BYTES_PER_BYTE: usize = 3;
/// Bytes of a body beyond that, for the other fields.
const BODY_OVERHEAD_BYTES: usize = 64 << 10;
/// Bytes that a form may have in etcd.
const FORM_BYTES_MAX: usize = 10 << 20;

/// The v2 API of one member.
pub struct V2 {
    pub(crate) member: Arc<Member>,
    pub(crate) peer_versions: Arc<PeerVersions>,
    pub(crate) config: Arc<Config>,
    pub(crate) watchers: Arc<Watchers>,
    pub(crate) transport: Arc<Transport>,
    pub(crate) changes: MemberChanges,
    pub(crate) room: Arc<ResponseBudget>,
    reads: Reads,
    /// Held while a password is hashed.
    pub(crate) hashing: Semaphore,
    /// Held while a directory is listed.
    pub(crate) listing: Arc<Semaphore>,
    pub(crate) has_auth_directories: AtomicBool,
    pub(crate) exemption_warning: Once,
}

/// Reads that were answered by this member alone, which the store does not count.
#[derive(Default)]
struct Reads {
    success: Counter,
    fail: Counter,
}

/// What became of a request.
#[derive(Debug)]
pub(crate) enum Done {
    /// It changed something.
    Event(Arc<V2Event>),
    /// It read something.
    Read(Reading),
}

impl V2 {
    /// The API of the member that `peer_versions` know. Nobody has asked it anything yet.
    pub fn new(
        peer_versions: Arc<PeerVersions>,
        config: Arc<Config>,
        watchers: Arc<Watchers>,
        transport: Arc<Transport>,
        changes: MemberChanges,
        room: Arc<ResponseBudget>,
    ) -> Self {
        let v2 = Self {
            member: Arc::clone(&peer_versions.member),
            peer_versions,
            config,
            watchers,
            transport,
            changes,
            room,
            reads: Reads::default(),
            hashing: Semaphore::new(auth::HASHES_AT_ONCE),
            listing: Arc::new(Semaphore::new(listing::LISTINGS_AT_ONCE)),
            has_auth_directories: AtomicBool::new(false),
            exemption_warning: Once::new(),
        };
        // Logs the warning at startup, before any client relies on the exemption.
        v2.requires_v3_login();
        v2
    }

    /// Reads the fields of a request.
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
        let form = form.map_err(|reason| KeyError::request(Code::InvalidForm, reason));
        match kind.error {
            Some(reason) => Err(KeyError::request(Code::InvalidForm, reason)),
            None => form,
        }
    }

    /// Reads the body of a request.
    pub(crate) async fn body<B>(&self, mut body: Pin<&mut B>) -> Result<Bytes, KeyError>
    where
        B: hyper::body::Body<Data = Bytes>,
        B::Error: std::fmt::Display,
    {
        let bytes_max = self.member.limits.request_bytes.saturating_mul(BODY_BYTES_PER_BYTE);
        let bytes_max = bytes_max.saturating_add(BODY_OVERHEAD_BYTES).min(FORM_BYTES_MAX);
        let mut read = Vec::new();
        while let Some(frame) = body.as_mut().frame().await {
            let frame =
                frame.map_err(|error| KeyError::request(Code::InvalidForm, error.to_string()))?;
            let Ok(data) = frame.into_data() else { continue };
            if read.len() + data.len() > bytes_max {
                return Err(KeyError::raft(Error::RequestTooLarge));
            }
            read.extend_from_slice(&data);
        }
        Ok(Bytes::from(read))
    }

    /// Proposes a request and waits until it is applied here. While a member is in the cluster that
    /// cannot apply requests of the v2 API, an etcd 3.6 or later, writes and quorum reads are
    /// answered 300 with the reason as the cause.
    pub(crate) async fn carry_out(&self, request: V2Request) -> Result<Done, KeyError> {
        if let Some(reason) = self.peer_versions.refusal_heard().await {
            return Err(KeyError::request(Code::RaftInternal, reason));
        }
        let (path, recursive) = (request.path.clone(), request.recursive);
        let applied = self.member.propose_v2(request).await.map_err(KeyError::raft)?;
        let unexpected = || KeyError::raft(Error::UnknownMethod);
        match applied.reply().map_err(KeyError::raft)? {
            EntryReply::V2(Ok(V2Outcome::Event(event))) => Ok(Done::Event(event)),
            EntryReply::V2(Ok(V2Outcome::Read)) => {
                self.list(&path, recursive).await.map(Done::Read)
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

    /// How often reads of this member alone succeeded and failed.
    pub(crate) fn local_reads(&self) -> (u64, u64) {
        (self.reads.success.load(), self.reads.fail.load())
    }
}
