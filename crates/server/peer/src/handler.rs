//! HTTP handlers of the peer port.
//!
//! The order of the checks, the status codes and the messages match etcd, because etcd peers act on
//! them. One rule is stricter: 403 makes the sender shut down, so it is returned only to a removed
//! sender, and never for a message addressed to the wrong member.

use std::sync::Arc;

use bytes::BytesMut;
use hyper::body::Incoming;
use hyper::header::{HeaderName, HeaderValue};
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use quoin_api::raftpb::Message;
use quoin_log::{LogRecord, record};
use quoin_tls::PeerCertificate;

use super::codec::{self, HEAD_BYTES, MessagePrefix, StreamKind};
use super::history::{HISTORY_MISMATCH, HISTORY_PATH, claimed_history};
use super::inbound::MessageRejected;
use super::response::{
    HttpRejection, PeerBody, json, method_not_allowed, no_content, not_found, probing,
};
use super::snapshot::{self, HeaderError, SnapshotBody, SnapshotForm, SnapshotOffer};
use super::transport::Transport;
use super::{headers, id_text, lease, limits, parse_id};

impl Transport {
    /// Serves a request from the peer listener, unless its sender has another history.
    pub(super) async fn handle(
        &self,
        request: Request<Incoming>,
        certificate: &PeerCertificate,
    ) -> Response<PeerBody> {
        let mut response = match self.check_history(&request) {
            Ok(()) => self.route(request, certificate).await,
            Err(rejection) => self.with_cluster_id(rejection.into_response()),
        };
        self.shared.history().add_header(response.headers_mut());
        response
    }

    fn check_history(&self, request: &Request<Incoming>) -> Result<(), HttpRejection> {
        let fields = request.headers();
        let is_admitted = self.shared.history().admits(claimed_history(fields).current);
        // A member of another cluster gets etcd's error from its handler.
        let is_foreign = fields
            .get(headers::CLUSTER_ID)
            .is_some_and(|cluster| cluster != self.shared.identity.cluster_id());
        if is_admitted || is_foreign || request.uri().path() == HISTORY_PATH {
            return Ok(());
        }

        if let Some(url) = headers::sender_url(fields) {
            self.shared.inbound.other_history(url);
            self.shared.inbound.dialed_by_stranger(url);
        }
        Err(HttpRejection::new(StatusCode::PRECONDITION_FAILED, HISTORY_MISMATCH))
    }

    async fn route(
        &self,
        request: Request<Incoming>,
        certificate: &PeerCertificate,
    ) -> Response<PeerBody> {
        let path = request.uri().path();
        match path {
            "/raft" => self.pipeline(request, certificate).await,
            snapshot::PATH => self.snapshot(SnapshotForm::Database, request, certificate).await,
            snapshot::TRANSFER_PATH if request.method() == Method::GET => self.offer(&request),
            snapshot::TRANSFER_PATH => {
                self.snapshot(SnapshotForm::Transfer, request, certificate).await
            }
            "/raft/probing" => probing(),
            lease::RENEW_PATH | lease::TIME_PATH => {
                lease::respond(&*self.shared.inbound, request).await
            }
            "/members" => self.members(&request),
            "/version" => self.versions(&request),
            _ if path.starts_with("/raft/stream/") => self.stream(&request, certificate),
            _ => {
                let handled = self.shared.inbound.request(request).await;
                handled.map_or_else(not_found, |response| response.map(PeerBody::from))
            }
        }
    }

    /// Handles `GET /raft/stream/...` by attaching an outgoing stream to the requesting peer.
    fn stream(
        &self,
        request: &Request<Incoming>,
        certificate: &PeerCertificate,
    ) -> Response<PeerBody> {
        if request.method() != Method::GET {
            return method_not_allowed(Method::GET);
        }
        let mut response =
            self.stream_checked(request, certificate).unwrap_or_else(HttpRejection::into_response);
        let headers = response.headers_mut();
        headers.insert(headers::SERVER_VERSION, self.shared.identity.version().clone());
        headers.insert(headers::EXTENSIONS, HeaderValue::from_static("1"));
        self.with_cluster_id(response)
    }

    fn stream_checked(
        &self,
        request: &Request<Incoming>,
        certificate: &PeerCertificate,
    ) -> Result<Response<PeerBody>, HttpRejection> {
        self.check(request.headers())?;
        let refuse = |status, text| Err(HttpRejection::new(status, text));
        let (directory, name) = request.uri().path().rsplit_once('/').unwrap_or_default();
        let kind = match directory {
            path if path == StreamKind::Append.path() => StreamKind::Append,
            path if path == StreamKind::Message.path() => StreamKind::Message,
            _ => return refuse(StatusCode::NOT_FOUND, "invalid path"),
        };
        let Some(from) = parse_id(name) else {
            return refuse(StatusCode::NOT_FOUND, "invalid from");
        };
        // A removed member must get 410 and shut down. With the 404 below, it would retry forever.
        if self.shared.inbound.is_removed(from) {
            self.log_rejected("rejected stream from remote peer because it was removed", from);
            return refuse(StatusCode::GONE, "removed member");
        }
        let local = id_text(self.shared.options.node_id);
        if !self.is_peer(from) {
            // The sender may be a member, even the leader, whose addition is not in the local log
            // yet. Record its URLs so that Raft can respond to it.
            self.record_remote(Some(from), request.headers());
            if let Some(url) = headers::sender_url(request.headers()) {
                self.shared.inbound.dialed_by_stranger(url);
            }
            self.log_rejected("failed to find remote peer in cluster", from);
            return refuse(StatusCode::NOT_FOUND, "error sender not found");
        }
        // The sender is looking for another member that used to have this address.
        if headers::text(request.headers(), &headers::RAFT_TO) != local {
            self.log_rejected("ignored streaming request; ID mismatch", from);
            return refuse(StatusCode::PRECONDITION_FAILED, "to field mismatch");
        }
        // Authenticate the sender: the new stream replaces the member's current one and receives
        // all its entries.
        self.check_certificate(from, certificate)?;
        self.link(from).inspect(|link| link.note_extensions(request.headers()));
        match self.attach(from, kind, claimed_history(request.headers()).applied) {
            Some(body) => Ok(Response::new(PeerBody::Stream(Box::new(body)))),
            None => refuse(StatusCode::NOT_FOUND, "error sender not found"),
        }
    }

    /// Handles `POST /raft`, which delivers a single Raft message.
    async fn pipeline(
        &self,
        request: Request<Incoming>,
        certificate: &PeerCertificate,
    ) -> Response<PeerBody> {
        if request.method() != Method::POST {
            return method_not_allowed(Method::POST);
        }
        let response = match self.check(request.headers()) {
            Ok(()) => {
                self.record_remote(None, request.headers());
                self.message(request.into_body(), certificate).await
            }
            Err(refusal) => Err(refusal),
        };
        self.with_cluster_id(response.unwrap_or_else(HttpRejection::into_response))
    }

    async fn message(
        &self,
        body: Incoming,
        certificate: &PeerCertificate,
    ) -> Result<Response<PeerBody>, HttpRejection> {
        let bad = |text| HttpRejection::new(StatusCode::BAD_REQUEST, text);
        let body = self.read_message_body(body).await.map_err(|error| {
            self.log_failed("failed to read Raft message", error);
            bad("error reading raft message")
        })?;
        let message = codec::decode_body(&body).map_err(|error| {
            self.log_failed("failed to unmarshal Raft message", error.to_string());
            bad("error unmarshalling raft message")
        })?;
        if let Some(link) = self.link(message.from) {
            link.traffic.received(body.len() as u64);
        }
        self.check_addresses(&message)?;
        self.check_certificate(message.from, certificate)?;
        match self.shared.inbound.message(message) {
            Ok(()) => Ok(no_content()),
            Err(rejected @ (MessageRejected::QueueFull | MessageRejected::Failed(_))) => {
                self.log_failed("failed to process Raft message", rejected.to_string());
                let text = "error processing raft message";
                Err(HttpRejection::new(StatusCode::INTERNAL_SERVER_ERROR, text))
            }
        }
    }

    /// Handles `GET /raft/state-transfer`, which a leader sends before each snapshot.
    fn offer(&self, request: &Request<Incoming>) -> Response<PeerBody> {
        let offer = self.check(request.headers()).map(|()| self.shared.inbound.snapshot_offer());
        let response = offer.and_then(|offer| match offer {
            SnapshotOffer::Transfer(bytes) => Ok(Response::new(PeerBody::from(bytes))),
            SnapshotOffer::DatabaseOnly => Ok(not_found()),
            SnapshotOffer::Unavailable | SnapshotOffer::Unreachable => {
                let text = "another snapshot is being received";
                Err(HttpRejection::new(StatusCode::SERVICE_UNAVAILABLE, text))
            }
        });
        self.with_cluster_id(response.unwrap_or_else(HttpRejection::into_response))
    }

    /// Handles the POST that delivers a snapshot message and its state.
    async fn snapshot(
        &self,
        form: SnapshotForm,
        request: Request<Incoming>,
        certificate: &PeerCertificate,
    ) -> Response<PeerBody> {
        if request.method() != Method::POST {
            return method_not_allowed(Method::POST);
        }
        let response = match self.check(request.headers()) {
            Ok(()) => {
                self.record_remote(None, request.headers());
                self.database(form, request.into_body(), certificate).await
            }
            Err(refusal) => Err(refusal),
        };
        self.with_cluster_id(response.unwrap_or_else(HttpRejection::into_response))
    }

    async fn database(
        &self,
        form: SnapshotForm,
        body: Incoming,
        certificate: &PeerCertificate,
    ) -> Result<Response<PeerBody>, HttpRejection> {
        // Limit concurrency, because each snapshot writes a full database to disk. The sender
        // retries.
        let Ok(_permit) = self.snapshots_received.try_acquire() else {
            let text = "too many snapshots are being received";
            return Err(HttpRejection::new(StatusCode::SERVICE_UNAVAILABLE, text));
        };
        let inbound = &self.shared.inbound;
        // Do not treat a removed member as unknown: it must get the 403 that reports its removal.
        let is_unknown_sender = |from| !inbound.is_known(from) && !inbound.is_removed(from);
        let opened = SnapshotBody::open(form, body, is_unknown_sender).await;
        let (header, body) = opened.map_err(|error| {
            if let HeaderError::UnknownSender(from) = error {
                self.log_rejected("rejected snapshot from a sender that is not a member", from);
                // The local membership may be stale. Start a lookup, so that a retry can succeed.
                self.shared.inbound.unknown_sender(from);
                let text = "error processing raft message";
                return HttpRejection::new(StatusCode::INTERNAL_SERVER_ERROR, text);
            }
            self.log_failed("failed to decode Raft message", error.to_string());
            let text = format!("failed to decode raft message ({error})");
            HttpRejection::new(StatusCode::BAD_REQUEST, text)
        })?;
        if !codec::is_snapshot(&header) {
            self.log_failed("unexpected Raft message type", codec::type_name(&header).to_owned());
            return Err(HttpRejection::new(StatusCode::BAD_REQUEST, "wrong raft message type"));
        }
        // Check before reading the database, which can take minutes.
        self.check_addresses(&header)?;
        self.check_certificate(header.from, certificate)?;
        let (from, index) = (header.from, snapshot::index(&header));
        let log_progress = |record: LogRecord| {
            let local = id_text(self.shared.options.node_id);
            let record = record.with("local-member-id", local);
            let record = record.with("remote-snapshot-sender-id", id_text(from));
            self.shared.log(&record.with("incoming-snapshot-index", index));
        };
        log_progress(record!(Info, "receiving database snapshot"));
        let body = body.counted_by(self.link(from).map(|link| Arc::clone(&link.traffic)));
        match self.shared.inbound.snapshot(header, body).await {
            Ok(()) => {
                log_progress(record!(Info, "received and saved database snapshot"));
                Ok(no_content())
            }
            Err(error) => {
                self.log_failed("failed to save incoming database snapshot", error.clone());
                Err(HttpRejection::new(StatusCode::INTERNAL_SERVER_ERROR, error))
            }
        }
    }

    fn members(&self, request: &Request<Incoming>) -> Response<PeerBody> {
        if request.method() != Method::GET {
            return method_not_allowed(Method::GET);
        }
        let members = self.shared.inbound.members() + "\n";
        self.with_cluster_id(json(members))
    }

    fn versions(&self, request: &Request<Incoming>) -> Response<PeerBody> {
        if request.method() != Method::GET {
            return method_not_allowed(Method::GET);
        }
        let mut response = json(self.shared.inbound.versions());
        let version = HeaderValue::from_static(env!("CARGO_PKG_VERSION"));
        response.headers_mut().insert(headers::QUOIN_VERSION, version);
        response
    }

    /// Rejects a sender from another cluster or with an incompatible version.
    fn check(&self, headers: &HeaderMap) -> Result<(), HttpRejection> {
        self.shared.identity.check(headers).map_err(|mismatch| {
            let text = match mismatch {
                headers::IdentityMismatch::MinorVersion => "failed version compatibility check",
                headers::IdentityMismatch::ClusterId => "request cluster ID mismatch",
            };
            let stated = |name: &HeaderName| headers::text(headers, name).to_owned();
            self.shared.log(&record!(
                Warn, text,
                "local-member-id" => id_text(self.shared.options.node_id),
                "local-member-cluster-id" => id_text(self.shared.options.cluster_id),
                "remote-peer-server-name" => stated(&headers::SERVER_FROM),
                "remote-peer-server-version" => stated(&headers::SERVER_VERSION),
                "remote-peer-cluster-id" => stated(&headers::CLUSTER_ID),
                "error" => mismatch.text(),
            ));
            HttpRejection::new(StatusCode::PRECONDITION_FAILED, mismatch.text())
        })
    }

    /// Rejects a message that is from a removed member or addressed to another member.
    fn check_addresses(&self, message: &Message) -> Result<(), HttpRejection> {
        if self.shared.inbound.is_removed(message.from) {
            self.log_rejected("rejected Raft message from removed member", message.from);
            let text = "cannot process message from removed member";
            return Err(HttpRejection::new(StatusCode::FORBIDDEN, text));
        }
        if message.to != self.shared.options.node_id {
            self.log_rejected("rejected Raft message to mismatch member", message.from);
            return Err(HttpRejection::new(StatusCode::PRECONDITION_FAILED, "to field mismatch"));
        }
        Ok(())
    }

    /// If sender verification is on, rejects a sender whose certificate is not valid for any host
    /// in the peer URLs of member `from`.
    fn check_certificate(
        &self,
        from: u64,
        certificate: &PeerCertificate,
    ) -> Result<(), HttpRejection> {
        if !self.shared.options.verifies_sender
            || self
                .link(from)
                .is_some_and(|link| link.any_host(|host| certificate.is_valid_for(host)))
        {
            return Ok(());
        }
        self.log_rejected(
            "rejected a sender whose certificate is not valid for its peer URLs",
            from,
        );
        // Not 403, which the sender would interpret as its removal from the cluster.
        Err(HttpRejection::new(
            StatusCode::UNAUTHORIZED,
            "the certificate does not match the sender",
        ))
    }

    /// Records the peer URLs in the request headers of an unknown sender, so that Raft can respond
    /// to it.
    fn record_remote(&self, from: Option<u64>, headers: &HeaderMap) {
        let from = from.or_else(|| parse_id(headers::text(headers, &headers::SERVER_FROM)));
        let (Some(from), Some(urls)) = (from, headers.get(headers::PEER_URLS)) else { return };
        // Removed members get no responses, and the URLs of known peers are never overridden.
        if self.shared.inbound.is_removed(from) || self.link(from).is_some() {
            return;
        }
        let urls = urls.to_str().unwrap_or_default();
        let urls: Vec<String> = urls.split(',').map(str::to_owned).collect();
        if let Err(error) = self.add_remote(from, &urls) {
            self.log_failed("ignored the addresses of an unknown peer", error.to_string());
        }
    }

    /// Reads the body of a pipeline POST, which holds one message. Applies the size limit for the
    /// message's type and sender as soon as the first bytes reveal them.
    async fn read_message_body(&self, mut body: Incoming) -> Result<BytesMut, String> {
        let mut buffer = BytesMut::new();
        let mut limit = limits::SHORT_MESSAGE_BYTES;
        let mut is_head_read = false;
        while let Some(chunk) = snapshot::next_chunk(&mut body).await.map_err(|e| e.to_string())? {
            if !is_head_read {
                // The prefix may span chunks, so combine the buffered bytes with the new chunk.
                let missing = HEAD_BYTES.saturating_sub(buffer.len()).min(chunk.len());
                let head = [&buffer[..], &chunk[..missing]].concat();
                let head = MessagePrefix::parse(&head[..head.len().min(HEAD_BYTES)]);
                is_head_read = buffer.len() + chunk.len() >= HEAD_BYTES;
                limit = head.limit();
                if is_head_read && !self.shared.inbound.is_known(head.from) {
                    // Use a lower limit for unknown senders, because any host that reaches the port
                    // could otherwise pin memory.
                    limit = limit.min(limits::UNKNOWN_SENDER_MESSAGE_BYTES);
                }
            }
            if (buffer.len() + chunk.len()) as u64 > limit {
                return Err(format!("more than {limit} bytes"));
            }
            buffer.extend_from_slice(&chunk);
        }
        Ok(buffer)
    }

    fn with_cluster_id(&self, mut response: Response<PeerBody>) -> Response<PeerBody> {
        let value = self.shared.identity.cluster_id().clone();
        response.headers_mut().insert(headers::CLUSTER_ID, value);
        response
    }

    fn log_rejected(&self, text: &'static str, from: u64) {
        self.shared.log(&record!(
            Warn, text,
            "local-member-id" => id_text(self.shared.options.node_id),
            "remote-peer-id-from" => id_text(from),
            "cluster-id" => id_text(self.shared.options.cluster_id),
        ));
    }

    fn log_failed(&self, text: &'static str, error: String) {
        self.shared.log(&record!(
            Warn, text,
            "local-member-id" => id_text(self.shared.options.node_id),
            "error" => error,
        ));
    }
}
