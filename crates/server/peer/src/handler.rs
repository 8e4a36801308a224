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

        let attached = self.attach_stream(request, certificate);
        let mut response = attached.unwrap_or_else(HttpRejection::into_response);

        let headers = response.headers_mut();
        headers.insert(headers::SERVER_VERSION, self.shared.identity.version().clone());
        headers.insert(headers::EXTENSIONS, HeaderValue::from_static("1"));
        self.with_cluster_id(response)
    }

    fn attach_stream(
        &self,
        request: &Request<Incoming>,
        certificate: &PeerCertificate,
    ) -> Result<Response<PeerBody>, HttpRejection> {
        let fields = request.headers();
        self.check_identity(fields)?;
        let (kind, from) = parse_stream_path(request.uri().path())?;
        self.check_stream_addresses(from, fields)?;
        // Authenticate the sender: the new stream replaces the member's current one and receives
        // all its entries.
        self.check_certificate(from, certificate)?;

        if let Some(link) = self.link(from) {
            link.note_extensions(fields);
        }
        let history = claimed_history(fields).applied;
        let body = self.attach(from, kind, history).ok_or_else(sender_not_found)?;
        Ok(Response::new(PeerBody::Stream(Box::new(body))))
    }

    /// Rejects a stream request that is not from a peer, or is addressed to another member.
    fn check_stream_addresses(&self, from: u64, fields: &HeaderMap) -> Result<(), HttpRejection> {
        // A removed member must get 410 and shut down. With the 404 below, it would retry forever.
        if self.shared.inbound.is_removed(from) {
            self.log_rejected("rejected stream from remote peer because it was removed", from);
            return Err(HttpRejection::new(StatusCode::GONE, "removed member"));
        }

        if !self.is_peer(from) {
            // The sender may be a member, even the leader, whose addition is not in the local log
            // yet. Record its URLs so that Raft can respond to it.
            self.record_remote(from, fields);
            if let Some(url) = headers::sender_url(fields) {
                self.shared.inbound.dialed_by_stranger(url);
            }
            self.log_rejected("failed to find remote peer in cluster", from);
            return Err(sender_not_found());
        }

        // The sender is looking for another member that used to have this address.
        if headers::text(fields, &headers::RAFT_TO) != id_text(self.shared.options.node_id) {
            self.log_rejected("ignored streaming request; ID mismatch", from);
            return Err(HttpRejection::new(StatusCode::PRECONDITION_FAILED, "to field mismatch"));
        }
        Ok(())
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

        let received = self.receive_message(request, certificate).await;
        self.with_cluster_id(received.unwrap_or_else(HttpRejection::into_response))
    }

    async fn receive_message(
        &self,
        request: Request<Incoming>,
        certificate: &PeerCertificate,
    ) -> Result<Response<PeerBody>, HttpRejection> {
        self.admit_post(request.headers())?;

        let body = self.read_message_body(request.into_body()).await.map_err(|error| {
            self.log_failed("failed to read Raft message", error);
            HttpRejection::new(StatusCode::BAD_REQUEST, "error reading raft message")
        })?;
        let message = codec::decode_body(&body).map_err(|error| {
            self.log_failed("failed to unmarshal Raft message", error.to_string());
            HttpRejection::new(StatusCode::BAD_REQUEST, "error unmarshalling raft message")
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
                Err(processing_failed())
            }
        }
    }

    /// Handles `GET /raft/state-transfer`, which a leader sends before each snapshot.
    fn offer(&self, request: &Request<Incoming>) -> Response<PeerBody> {
        if let Err(rejection) = self.check_identity(request.headers()) {
            return self.with_cluster_id(rejection.into_response());
        }

        let response = match self.shared.inbound.snapshot_offer() {
            SnapshotOffer::Transfer(bytes) => Response::new(PeerBody::from(bytes)),
            SnapshotOffer::DatabaseOnly => not_found(),
            SnapshotOffer::Unavailable | SnapshotOffer::Unreachable => {
                let text = "another snapshot is being received";
                HttpRejection::new(StatusCode::SERVICE_UNAVAILABLE, text).into_response()
            }
        };
        self.with_cluster_id(response)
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

        let received = self.receive_snapshot(form, request, certificate).await;
        self.with_cluster_id(received.unwrap_or_else(HttpRejection::into_response))
    }

    async fn receive_snapshot(
        &self,
        form: SnapshotForm,
        request: Request<Incoming>,
        certificate: &PeerCertificate,
    ) -> Result<Response<PeerBody>, HttpRejection> {
        self.admit_post(request.headers())?;
        let body = request.into_body();

        // Limit concurrency, because each snapshot writes a full database to disk. The sender
        // retries.
        let Ok(_permit) = self.snapshots_received.try_acquire() else {
            let text = "too many snapshots are being received";
            return Err(HttpRejection::new(StatusCode::SERVICE_UNAVAILABLE, text));
        };

        let (header, body) = self.open_snapshot(form, body).await?;
        // Check before reading the database, which can take minutes.
        self.check_addresses(&header)?;
        self.check_certificate(header.from, certificate)?;

        self.save_snapshot(header, body).await?;
        Ok(no_content())
    }

    /// Reads the `MsgSnap` at the start of an upload. Returns it with the unread state.
    async fn open_snapshot(
        &self,
        form: SnapshotForm,
        body: Incoming,
    ) -> Result<(Message, SnapshotBody), HttpRejection> {
        let inbound = &self.shared.inbound;
        // Do not treat a removed member as unknown: it must get the 403 that reports its removal.
        let is_unknown_sender = |from| !inbound.is_known(from) && !inbound.is_removed(from);

        let (header, body) = match SnapshotBody::open(form, body, is_unknown_sender).await {
            Ok(opened) => opened,
            Err(HeaderError::UnknownSender(from)) => {
                self.log_rejected("rejected snapshot from a sender that is not a member", from);
                // The local membership may be stale. Start a lookup, so that a retry can succeed.
                inbound.unknown_sender(from);
                return Err(processing_failed());
            }
            Err(error @ (HeaderError::Frame(_) | HeaderError::Read(_))) => {
                self.log_failed("failed to decode Raft message", error.to_string());
                let text = format!("failed to decode raft message ({error})");
                return Err(HttpRejection::new(StatusCode::BAD_REQUEST, text));
            }
        };

        if !codec::is_snapshot(&header) {
            self.log_failed("unexpected Raft message type", codec::type_name(&header).to_owned());
            return Err(HttpRejection::new(StatusCode::BAD_REQUEST, "wrong raft message type"));
        }
        Ok((header, body))
    }

    /// Passes a snapshot to the local member, and waits until it is durable.
    async fn save_snapshot(
        &self,
        header: Message,
        body: SnapshotBody,
    ) -> Result<(), HttpRejection> {
        let from = header.from;
        let index = snapshot::index(&header);
        let log_progress = |record: LogRecord| {
            let record = record
                .with("local-member-id", id_text(self.shared.options.node_id))
                .with("remote-snapshot-sender-id", id_text(from))
                .with("incoming-snapshot-index", index);
            self.shared.log(&record);
        };
        log_progress(record!(Info, "receiving database snapshot"));

        let traffic = self.link(from).map(|link| Arc::clone(&link.traffic));
        let body = body.counted_by(traffic);
        if let Err(error) = self.shared.inbound.snapshot(header, body).await {
            self.log_failed("failed to save incoming database snapshot", error.clone());
            return Err(HttpRejection::new(StatusCode::INTERNAL_SERVER_ERROR, error));
        }

        log_progress(record!(Info, "received and saved database snapshot"));
        Ok(())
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

    /// Checks the identity of a POST's sender, and records its URLs if it is unknown.
    fn admit_post(&self, fields: &HeaderMap) -> Result<(), HttpRejection> {
        self.check_identity(fields)?;

        if let Some(from) = parse_id(headers::text(fields, &headers::SERVER_FROM)) {
            self.record_remote(from, fields);
        }
        Ok(())
    }

    /// Rejects a sender from another cluster or with an incompatible version.
    fn check_identity(&self, fields: &HeaderMap) -> Result<(), HttpRejection> {
        let Err(mismatch) = self.shared.identity.check(fields) else { return Ok(()) };

        let text = match mismatch {
            headers::IdentityMismatch::MinorVersion => "failed version compatibility check",
            headers::IdentityMismatch::ClusterId => "request cluster ID mismatch",
        };
        let stated = |name: &HeaderName| headers::text(fields, name).to_owned();
        self.shared.log(&record!(
            Warn, text,
            "local-member-id" => id_text(self.shared.options.node_id),
            "local-member-cluster-id" => id_text(self.shared.options.cluster_id),
            "remote-peer-server-name" => stated(&headers::SERVER_FROM),
            "remote-peer-server-version" => stated(&headers::SERVER_VERSION),
            "remote-peer-cluster-id" => stated(&headers::CLUSTER_ID),
            "error" => mismatch.text(),
        ));
        Err(HttpRejection::new(StatusCode::PRECONDITION_FAILED, mismatch.text()))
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
        if !self.shared.options.verifies_sender {
            return Ok(());
        }
        if let Some(link) = self.link(from)
            && link.any_host(|host| certificate.is_valid_for(host))
        {
            return Ok(());
        }

        let warning = "rejected a sender whose certificate is not valid for its peer URLs";
        self.log_rejected(warning, from);
        // Not 403, which the sender would interpret as its removal from the cluster.
        let text = "the certificate does not match the sender";
        Err(HttpRejection::new(StatusCode::UNAUTHORIZED, text))
    }

    /// Records the peer URLs in the request headers of an unknown sender, so that Raft can respond
    /// to it.
    fn record_remote(&self, from: u64, fields: &HeaderMap) {
        if !fields.contains_key(headers::PEER_URLS) {
            return;
        }
        // Removed members get no responses, and the URLs of known peers are never overridden.
        if self.shared.inbound.is_removed(from) || self.link(from).is_some() {
            return;
        }

        let urls = headers::text(fields, &headers::PEER_URLS);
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

        loop {
            let next = snapshot::next_chunk(&mut body).await.map_err(|error| error.to_string())?;
            let Some(chunk) = next else { return Ok(buffer) };

            if buffer.len() < HEAD_BYTES {
                // The prefix may span chunks, so combine the buffered bytes with the new chunk.
                let missing = (HEAD_BYTES - buffer.len()).min(chunk.len());
                let prefix = [&buffer[..], &chunk[..missing]].concat();
                limit = self.message_limit(&prefix);
            }

            if (buffer.len() + chunk.len()) as u64 > limit {
                return Err(format!("more than {limit} bytes"));
            }
            buffer.extend_from_slice(&chunk);
        }
    }

    /// Returns the size limit of a posted message. `prefix` has at most [`HEAD_BYTES`].
    fn message_limit(&self, prefix: &[u8]) -> u64 {
        let head = MessagePrefix::parse(prefix);
        let is_complete = prefix.len() == HEAD_BYTES;

        // Use a lower limit for unknown senders, because any host that reaches the port could
        // otherwise pin memory.
        if is_complete && !self.shared.inbound.is_known(head.from) {
            return head.limit().min(limits::UNKNOWN_SENDER_MESSAGE_BYTES);
        }
        head.limit()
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

/// Returns the stream type and the sender's ID in the path of a stream request.
fn parse_stream_path(path: &str) -> Result<(StreamKind, u64), HttpRejection> {
    let (directory, name) = path.rsplit_once('/').unwrap_or_default();
    let kind = if directory == StreamKind::Append.path() {
        StreamKind::Append
    } else if directory == StreamKind::Message.path() {
        StreamKind::Message
    } else {
        return Err(HttpRejection::new(StatusCode::NOT_FOUND, "invalid path"));
    };

    let Some(from) = parse_id(name) else {
        return Err(HttpRejection::new(StatusCode::NOT_FOUND, "invalid from"));
    };
    Ok((kind, from))
}

fn sender_not_found() -> HttpRejection {
    HttpRejection::new(StatusCode::NOT_FOUND, "error sender not found")
}

fn processing_failed() -> HttpRejection {
    HttpRejection::new(StatusCode::INTERNAL_SERVER_ERROR, "error processing raft message")
}
