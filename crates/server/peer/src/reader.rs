//! The receiving side of a stream: dials the peer, requests the stream, and delivers its messages
//! to the local member.
//!
//! Each stream has one task, which runs until the peer is removed. It redials whenever the stream
//! closes, normally once per [`limits::REDIAL_INTERVAL`]. If all of the peer's addresses then
//! refuse the connection, it reports once that the peer's process is gone. See `backoff` for a peer
//! that rejects the stream.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::body::{Bytes, Incoming};
use hyper::header::HeaderValue;
use hyper::{Method, Response, StatusCode};
use quoin_log::{LogRecord, record};
use tokio::time::{Instant, sleep_until};

use super::backoff::RejectionBackoff;
use super::codec::{FrameError, StreamDecoder, StreamFrame, StreamKind};
use super::dial::{self, PeerConnection, PeerRequestError, ReadTimeout};
use super::history::{HISTORY_MISMATCH, claimed_history};
use super::link::PeerLink;
use super::urls::PeerUrl;
use super::{headers, id_text, limits};

/// An exiting process may close a stream before its listener, so the first dial can still connect.
/// This many dials follow each other quickly.
const QUICK_DIALS_MAX: usize = 8;
const QUICK_DIAL_INTERVAL: Duration = Duration::from_millis(5);

/// Keeps one stream from a peer open, redialing as needed. Never returns.
pub(super) async fn run(link: Arc<PeerLink>, kind: StreamKind) {
    let reader = StreamReader { link, kind };
    // The number of quick dials left after a stream broke.
    let mut quick_dials = 0;
    // The number of consecutive dials that were refused.
    let mut refusals = 0;
    let mut backoff = RejectionBackoff::default();

    loop {
        // Measure from the start of the attempt, so that a long-lived stream is redialed
        // immediately.
        let mut next_dial = Instant::now() + limits::REDIAL_INTERVAL;
        // Subscribe before the dial, so that a stream that the peer opens meanwhile counts.
        let peer_attached = reader.link.attached.notified();

        let attempt = reader.attach().await;
        match attempt {
            Attempt::Streamed => {
                quick_dials = QUICK_DIALS_MAX;
                refusals = 0;
            }
            Attempt::Refused => refusals += 1,
            Attempt::Rejected | Attempt::Failed => refusals = 0,
        }

        // Each failed dial moves on to the peer's next URL.
        if quick_dials > 0 && refusals >= reader.link.url_count() {
            reader.link.shared.inbound.peer_down(reader.link.id);
            quick_dials = 0;
        } else if quick_dials > 0 {
            if quick_dials < QUICK_DIALS_MAX {
                next_dial = Instant::now() + QUICK_DIAL_INTERVAL;
            }
            quick_dials -= 1;
        }

        if attempt == Attempt::Rejected && quick_dials == 0 {
            backoff.wait(peer_attached).await;
        } else {
            backoff.reset();
        }
        sleep_until(next_dial).await;
    }
}

/// The outcome of one dial.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    /// The stream was established, and has since closed or failed.
    Streamed,
    /// Nothing listens at the address.
    Refused,
    /// The peer responded with an error.
    Rejected,
    /// The dial failed for another reason, such as a timeout.
    Failed,
}

/// Dials and reads one stream of one peer.
struct StreamReader {
    link: Arc<PeerLink>,
    kind: StreamKind,
}

/// An error in opening a stream from a peer.
#[derive(Debug, thiserror::Error)]
enum AttachError {
    #[error("{0}")]
    Dial(#[from] PeerRequestError),
    #[error("unsupported stream type")]
    Unsupported,
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    #[error("peer {peer:x} failed to find local node {local:x}")]
    Unknown { peer: u64, local: u64 },
    #[error("{}", headers::INCOMPATIBLE_VERSION)]
    Version,
    #[error("{}", headers::CLUSTER_ID_MISMATCH)]
    ClusterId,
    #[error("{HISTORY_MISMATCH}")]
    History,
    #[error("unhandled error {0:?} when precondition failed")]
    Precondition(String),
    #[error("unhandled http status {0}")]
    Status(u16),
}

impl AttachError {
    fn outcome(&self) -> Attempt {
        match self {
            Self::Dial(PeerRequestError::Connect(error)) if error.is_refused() => Attempt::Refused,
            Self::Dial(_) => Attempt::Failed,
            Self::Unsupported
            | Self::Removed
            | Self::Unknown { .. }
            | Self::Version
            | Self::ClusterId
            | Self::History
            | Self::Precondition(_)
            | Self::Status(_) => Attempt::Rejected,
        }
    }
}

/// The reason why an established stream stopped.
#[derive(Debug, thiserror::Error)]
enum StreamEnd {
    /// The peer closed the stream cleanly.
    #[error("EOF")]
    Closed,
    #[error("{0}")]
    Broken(PeerRequestError),
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{HISTORY_MISMATCH}")]
    History,
}

impl StreamReader {
    /// Opens the stream and reads from it until it closes or fails.
    async fn attach(&self) -> Attempt {
        let url = self.link.pick();
        let opened = self.open(&url).await;
        let (mut connection, response) = match opened {
            Ok(opened) => opened,
            Err(error) => {
                // The next attempt uses the peer's next URL, if it has several.
                self.link.url_failed(&url);
                // `Unsupported` means that the peer is reachable, but too old for this stream type.
                if !matches!(error, AttachError::Unsupported) {
                    self.link.deactivate(self.kind.name(), "dial", &error);
                }
                return error.outcome();
            }
        };

        self.link.activate();
        let established = record!(Info, "established TCP streaming connection with remote peer");
        self.link.log(self.with_stream_type(established));

        let end = self.read(&mut connection, response).await;
        let lost = record!(Warn, "lost TCP streaming connection with remote peer");
        self.link.log(self.with_stream_type(lost).with("error", end.to_string()));
        match end {
            // After a clean close, the peer is either stopping or has replaced the stream. The next
            // dial determines whether it is still active.
            StreamEnd::Closed => {}
            StreamEnd::Broken(_) | StreamEnd::Frame(_) | StreamEnd::History => {
                self.link.deactivate(self.kind.name(), "read", &end);
            }
        }
        Attempt::Streamed
    }

    /// Requests the stream at `url`. Returns the response whose body is the stream.
    async fn open(
        &self,
        url: &PeerUrl,
    ) -> Result<(PeerConnection, Response<Incoming>), AttachError> {
        let shared = &*self.link.shared;
        let path = format!("{}/{:x}", self.kind.path(), shared.options.node_id);
        let empty = dial::fixed(Bytes::new());
        let mut request = dial::request(shared, url, Method::GET, &path, empty);

        // Name the expected member: addresses get reused, and a different member must not feed the
        // local log.
        let to = HeaderValue::try_from(id_text(self.link.id));
        let fields = request.headers_mut();
        fields.insert(headers::RAFT_TO, to.expect("hex digits are a valid header value"));
        fields.insert(headers::EXTENSIONS, HeaderValue::from_static("1"));

        // An idle stream carries heartbeats, so a read timeout means that the link is dead.
        let mut connection = dial::connect(shared, url, ReadTimeout::Enabled).await?;
        let PeerConnection { sender, driver } = &mut connection;
        let response =
            dial::drive(driver, async { Ok(sender.send_request(request).await?) }).await?;

        let is_own_cluster =
            response.headers().get(headers::CLUSTER_ID) == Some(shared.identity.cluster_id());
        let peer_history = claimed_history(response.headers()).current;
        if is_own_cluster && !shared.history().admits(peer_history) {
            shared.inbound.peer_has_other_history(self.link.id);
            return Err(AttachError::History);
        }

        // Check the version before the status: a 404 from a server without stream support does not
        // mean that it does not know this member.
        if !headers::has_streams(response.headers()) {
            return Err(AttachError::Unsupported);
        }
        if response.status() != StatusCode::OK {
            let rejection = self.read_rejection(&mut connection, response).await?;
            return Err(rejection);
        }

        self.link.note_extensions(response.headers());
        Ok((connection, response))
    }

    /// Reads a peer's error response and converts it to an error. A 410 also reports this member's
    /// removal.
    async fn read_rejection(
        &self,
        connection: &mut PeerConnection,
        response: Response<Incoming>,
    ) -> Result<AttachError, PeerRequestError> {
        let status = response.status();
        let remote_cluster = headers::text(response.headers(), &headers::CLUSTER_ID).to_owned();
        let body = dial::drive(&mut connection.driver, dial::read_body(response)).await?;

        let text = String::from_utf8_lossy(&body);
        let shared = &self.link.shared;
        Ok(match (status, text.trim_end_matches('\n')) {
            (StatusCode::GONE, _) => {
                shared.inbound.removed_by(self.link.id);
                AttachError::Removed
            }
            (StatusCode::NOT_FOUND, _) => {
                AttachError::Unknown { peer: self.link.id, local: shared.options.node_id }
            }
            (StatusCode::PRECONDITION_FAILED, headers::INCOMPATIBLE_VERSION) => {
                self.link.log(record!(
                    Warn,
                    "request sent was ignored by remote peer due to server version incompatibility",
                    "error" => headers::INCOMPATIBLE_VERSION,
                ));
                AttachError::Version
            }
            (StatusCode::PRECONDITION_FAILED, headers::CLUSTER_ID_MISMATCH) => {
                self.log_cluster_mismatch(remote_cluster);
                AttachError::ClusterId
            }
            (StatusCode::PRECONDITION_FAILED, other) => AttachError::Precondition(other.to_owned()),
            (other, _) => AttachError::Status(other.as_u16()),
        })
    }

    /// Reads and delivers messages until the stream closes or fails, and returns the reason.
    async fn read(
        &self,
        connection: &mut PeerConnection,
        response: Response<Incoming>,
    ) -> StreamEnd {
        let history = claimed_history(response.headers()).applied;
        let mut body = response.into_body();
        let local = self.link.shared.options.node_id;
        let mut decoder = StreamDecoder::new(self.kind, local, self.link.id);

        let work = async {
            while let Some(frame) = body.frame().await {
                // Ignore trailers.
                let Ok(bytes) = frame?.into_data() else { continue };
                if !self.link.shared.history().admits(history) {
                    return Ok(StreamEnd::History);
                }

                self.link.traffic.received(bytes.len() as u64);
                decoder.push(&bytes);
                if let Err(error) = self.deliver_all(&mut decoder) {
                    // The framing is lost, so the stream cannot continue.
                    return Ok(StreamEnd::Frame(error));
                }
            }
            Ok(StreamEnd::Closed)
        };
        dial::drive(&mut connection.driver, work).await.unwrap_or_else(StreamEnd::Broken)
    }

    /// Delivers all complete messages in `decoder` to the local member.
    fn deliver_all(&self, decoder: &mut StreamDecoder) -> Result<(), FrameError> {
        while let Some(frame) = decoder.next_frame()? {
            match frame {
                StreamFrame::Heartbeat => {}
                StreamFrame::Message(message) => self.link.deliver(message),
            }
        }
        Ok(())
    }

    fn with_stream_type(&self, record: LogRecord) -> LogRecord {
        record.with("stream-reader-type", self.kind.name())
    }

    fn log_cluster_mismatch(&self, remote_cluster: String) {
        self.link.log(record!(
            Warn, "request sent was ignored by remote peer due to cluster ID mismatch",
            "remote-peer-cluster-id" => remote_cluster,
            "local-member-cluster-id" => id_text(self.link.shared.options.cluster_id),
            "error" => headers::CLUSTER_ID_MISMATCH,
        ));
    }
}
