//! The status of one peer: its URLs, reachability and traffic counters.
//!
//! All tasks of a peer share one link. The link is active if the most recent operation on any of
//! its connections succeeded. A failed POST counts only while there is no message stream.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use hyper::HeaderMap;
use parking_lot::Mutex;
use quoin_api::raftpb::Message;
use quoin_log::{LogRecord, LogValue, record};
use tokio::sync::Notify;

use super::codec::StreamKind;
use super::inbound::MessageRejected;
use super::shared::TransportContext;
use super::traffic::{FollowerStats, PeerReport, PeerTraffic};
use super::urls::{PeerUrl, UrlError, UrlPicker};
use super::{codec, headers, id_text, limits};

/// The state that all tasks of one peer share.
pub(super) struct PeerLink {
    pub(super) id: u64,
    pub(super) shared: Arc<TransportContext>,
    /// Traffic counters. In an `Arc` because an incoming snapshot body also updates them.
    pub(super) traffic: Arc<PeerTraffic>,
    /// Notified when the peer opens a stream, which shows that it knows this member.
    pub(super) attached: Notify,
    /// Latency statistics of the appends sent to the peer.
    appends: Mutex<FollowerStats>,
    picker: Mutex<UrlPicker>,
    active_since: Mutex<Option<Instant>>,
    /// The number of open outgoing message streams. One that was replaced may close late.
    message_streams: AtomicUsize,
    probe_times: Mutex<ProbeTimes>,
    drops: Mutex<Drops>,
    /// Whether the process that last opened or accepted a stream announced the extensions.
    has_extensions: AtomicBool,
}

/// The round-trip times of the last two probes since the link became active, or zero.
#[derive(Clone, Copy, Debug, Default)]
struct ProbeTimes {
    previous: Duration,
    last: Duration,
}

/// Rate-limiting state for warnings about dropped messages.
#[derive(Debug, Default)]
struct Drops {
    logged_at: Option<Instant>,
    unlogged: u64,
}

impl PeerLink {
    pub(super) fn new(
        shared: Arc<TransportContext>,
        id: u64,
        urls: &[String],
    ) -> Result<Self, UrlError> {
        Ok(Self {
            id,
            shared,
            traffic: Arc::default(),
            attached: Notify::new(),
            appends: Mutex::default(),
            picker: Mutex::new(UrlPicker::new(urls)?),
            active_since: Mutex::new(None),
            message_streams: AtomicUsize::new(0),
            probe_times: Mutex::default(),
            drops: Mutex::default(),
            has_extensions: AtomicBool::new(false),
        })
    }

    /// Replaces the peer's URLs. Returns whether they changed.
    pub(super) fn update(&self, urls: &[String]) -> Result<bool, UrlError> {
        let new = UrlPicker::new(urls)?;
        let mut picker = self.picker.lock();

        // Keep the current picker if the URLs are unchanged; a reset could select a failing URL
        // again.
        if picker.has_urls_of(&new) {
            return Ok(false);
        }
        *picker = new;
        Ok(true)
    }

    pub(super) fn pick(&self) -> PeerUrl {
        self.picker.lock().pick()
    }

    pub(super) fn any_host(&self, test: impl Fn(&str) -> bool) -> bool {
        self.picker.lock().hosts().any(test)
    }

    pub(super) fn url_count(&self) -> usize {
        self.picker.lock().hosts().count()
    }

    /// Records whether the headers of a new stream announce the extensions.
    pub(super) fn note_extensions(&self, fields: &HeaderMap) {
        self.has_extensions.store(fields.contains_key(headers::EXTENSIONS), Ordering::Relaxed);
    }

    pub(super) fn has_extensions(&self) -> bool {
        self.has_extensions.load(Ordering::Relaxed)
    }

    pub(super) fn url_failed(&self, url: &PeerUrl) {
        self.picker.lock().unreachable(url);
    }

    pub(super) fn active_since(&self) -> Option<Instant> {
        *self.active_since.lock()
    }

    pub(super) fn record_probe(&self, time: Duration) {
        let mut times = self.probe_times.lock();
        times.previous = times.last;
        times.last = time;
    }

    /// Returns the shorter time of the last two probes, because a pause can prolong one.
    pub(super) fn round_trip(&self) -> Duration {
        let ProbeTimes { previous, last } = *self.probe_times.lock();
        previous.min(last)
    }

    /// Marks the peer as active after a successful operation.
    pub(super) fn activate(&self) {
        let mut since = self.active_since.lock();
        if since.is_some() {
            return;
        }
        *since = Some(Instant::now());
        // Release the lock before logging: the log may be slow, and other tasks read this state.
        drop(since);

        *self.probe_times.lock() = ProbeTimes::default();
        self.shared.warnings.reset();
        self.shared.log(&record!(Info, "peer became active", "peer-id" => id_text(self.id)));
    }

    /// Records that the peer has attached a stream. That shows that it is alive, even if this
    /// member cannot dial it.
    pub(super) fn stream_attached(&self, kind: StreamKind) {
        if kind == StreamKind::Message {
            self.message_streams.fetch_add(1, Ordering::Relaxed);
        }
        self.activate();
    }

    /// Records that an attached stream has closed.
    pub(super) fn stream_detached(&self, kind: StreamKind) {
        if kind == StreamKind::Message {
            let before = self.message_streams.fetch_sub(1, Ordering::Relaxed);
            assert!(before > 0, "only an attached stream closes");
        }
    }

    /// Marks the peer as inactive because a POST failed, unless it has a message stream attached.
    /// Messages then use that stream, so no later POST would mark it as active again.
    pub(super) fn post_failed(&self, source: &str, action: &str, reason: &dyn Display) {
        // The lock makes a stream that attaches after the check activate the link afterward.
        let mut since = self.active_since.lock();
        if self.message_streams.load(Ordering::Relaxed) > 0 {
            return;
        }
        let was_active = since.take().is_some();
        drop(since);

        self.report_inactive(was_active, source, action, reason);
    }

    /// Marks the peer as inactive because `action` failed on the stream named `source`.
    pub(super) fn deactivate(&self, source: &str, action: &str, reason: &dyn Display) {
        let was_active = self.active_since.lock().take().is_some();
        self.report_inactive(was_active, source, action, reason);
    }

    fn report_inactive(&self, was_active: bool, source: &str, action: &str, reason: &dyn Display) {
        let error = format!("failed to {action} {:x} on {source} ({reason})", self.id);
        let id = id_text(self.id);

        // A dead peer is redialed ten times per second, so warn only about the first failure.
        let record = if was_active {
            // As in etcd, count each disconnect once, not each failed attempt after it.
            self.traffic.disconnected();
            record!(Warn, "peer became inactive (message send to peer failed)", "peer-id" => id)
        } else {
            record!(Debug, "peer deactivated again", "peer-id" => id)
        };
        self.shared.log(&record.with("error", error));
    }

    /// Delivers a message received on a stream to the local member.
    pub(super) fn deliver(&self, message: Message) {
        let kind = codec::type_name(&message);
        let from = message.from;

        // Check each message, because the sender may have been removed since the stream was opened.
        if self.shared.inbound.is_removed(from) {
            self.rejected_incoming(kind, "cannot process message from removed member".to_owned());
            return;
        }
        if message.to != self.shared.options.node_id {
            self.rejected_incoming(kind, "cannot process message to mismatch member".to_owned());
            return;
        }

        match self.shared.inbound.message(message) {
            Ok(()) => {}
            // Raft retransmits lost messages, so a full queue does not close the stream.
            Err(MessageRejected::QueueFull) => self.dropped_incoming(kind, from),
            Err(MessageRejected::Failed(error)) => self.rejected_incoming(kind, error),
        }
    }

    fn rejected_incoming(&self, kind: &'static str, error: String) {
        self.traffic.failed_to_receive();
        self.log_drop(record!(
            Warn, "failed to process Raft message",
            "message-type" => kind,
            "error" => error,
        ));
    }

    fn dropped_incoming(&self, kind: &'static str, from: u64) {
        self.traffic.failed_to_receive();
        self.log_drop(record!(
            Warn,
            "dropped internal Raft message since receiving buffer is full (overloaded network)",
            "message-type" => kind,
            "from" => id_text(from),
            "remote-peer-active" => self.active_since().is_some(),
        ));
    }

    /// Logs that an outgoing message was dropped because the queue named `path` is full.
    pub(super) fn dropped_outgoing(&self, kind: &'static str, path: &'static str) {
        self.log_drop(record!(
            Warn,
            "dropped internal Raft message since sending buffer is full",
            "message-type" => kind,
            "from" => id_text(self.shared.options.node_id),
            "remote-peer-name" => path,
            "remote-peer-active" => self.active_since().is_some(),
        ));
    }

    /// Records a message that could not be sent and reports the failure to Raft.
    pub(super) fn report_send_failure(&self, was_snapshot: bool) {
        self.traffic.failed_to_send();
        // The leader pipelines appends. Without this report, it would keep sending past the lost
        // one.
        self.shared.inbound.unreachable(self.id);
        if was_snapshot {
            // The leader pauses replication to a peer while it believes that a snapshot is in
            // flight.
            self.shared.inbound.snapshot_status(self.id, false);
        }
    }

    /// Records the latency of a sent append, or a failure if `took` is `None`.
    pub(super) fn append_sent(&self, took: Option<Duration>) {
        let mut appends = self.appends.lock();
        match took {
            Some(took) => appends.sent(took),
            None => appends.failures += 1,
        }
    }

    pub(super) fn follower_stats(&self) -> FollowerStats {
        *self.appends.lock()
    }

    pub(super) fn report(&self) -> PeerReport {
        self.traffic.report(self.id, self.active_since())
    }

    /// Logs `record` with the local and remote member IDs added before any `error` field.
    pub(super) fn log(&self, record: LogRecord) {
        self.shared.log(&self.with_ids(record));
    }

    fn with_ids(&self, record: LogRecord) -> LogRecord {
        let record = with_field(record, "local-member-id", id_text(self.shared.options.node_id));
        with_field(record, "remote-peer-id", id_text(self.id))
    }

    /// Logs `record` with only the remote member ID added before any `error` field.
    pub(super) fn log_peer(&self, record: LogRecord) {
        self.shared.log(&with_field(record, "remote-peer-id", id_text(self.id)));
    }

    /// Logs a dropped message, with rate limiting, because a full queue drops thousands in a row.
    fn log_drop(&self, record: LogRecord) {
        let mut drops = self.drops.lock();
        let now = Instant::now();
        if drops.logged_at.is_some_and(|at| now - at < limits::DROP_LOG_INTERVAL) {
            drops.unlogged += 1;
            return;
        }
        drops.logged_at = Some(now);
        let unlogged = std::mem::take(&mut drops.unlogged);
        drop(drops);

        let record = with_field(record, "dropped-since-last-log", unlogged);
        // Each record counts new drops, even if it equals the previous one.
        self.shared.log_always(&self.with_ids(record));
    }
}

/// Adds a field to `record`, but keeps `error` as the last field, as in etcd.
fn with_field(mut record: LogRecord, key: &'static str, value: impl Into<LogValue>) -> LogRecord {
    let error = record.fields.pop_if(|(name, _)| *name == "error");
    record = record.with(key, value);
    record.fields.extend(error);
    record
}
