//! What is known of one peer: its addresses, whether it can be reached, what went to and fro.
//!
//! All tasks of a peer share one link. It is active while the last thing that happened on any of
//! its connections was a success.

use std::fmt::Display;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quoin_api::raftpb::Message;
use quoin_log::{Record, record};

use super::inbound::Rejected;
use super::shared::Shared;
use super::traffic::{FollowerStats, PeerReport, Traffic};
use super::urls::{PeerUrl, UrlError, UrlPicker};
use super::{codec, id_text, limits, locked};

/// One peer, as its tasks know it.
pub(super) struct Link {
    pub(super) id: u64,
    pub(super) shared: Arc<Shared>,
    /// Shared with what is received from the peer for longer than a call.
    pub(super) traffic: Arc<Traffic>,
    /// The appends sent to the peer.
    appends: Mutex<FollowerStats>,
    picker: Mutex<UrlPicker>,
    active_since: Mutex<Option<Instant>>,
    drops: Mutex<Drops>,
}

/// Dropped messages, so that not each of them becomes a log line.
#[derive(Debug, Default)]
struct Drops {
    logged_at: Option<Instant>,
    unlogged: u64,
}

impl Link {
    pub(super) fn new(shared: Arc<Shared>, id: u64, urls: &[String]) -> Result<Self, UrlError> {
        Ok(Self {
            id,
            shared,
            traffic: Arc::default(),
            appends: Mutex::default(),
            picker: Mutex::new(UrlPicker::new(urls)?),
            active_since: Mutex::new(None),
            drops: Mutex::default(),
        })
    }

    /// Replaces the addresses; returns whether they are others.
    pub(super) fn update(&self, urls: &[String]) -> Result<bool, UrlError> {
        let new = UrlPicker::new(urls)?;
        let mut picker = locked(&self.picker);
        // Equal addresses must not start again with the first, which may be the one that fails.
        if picker.has_urls_of(&new) {
            return Ok(false);
        }
        *picker = new;
        Ok(true)
    }

    pub(super) fn pick(&self) -> PeerUrl {
        locked(&self.picker).pick()
    }

    pub(super) fn any_host(&self, test: impl Fn(&str) -> bool) -> bool {
        locked(&self.picker).hosts().any(test)
    }

    pub(super) fn url_failed(&self, url: &PeerUrl) {
        locked(&self.picker).unreachable(url);
    }

    pub(super) fn active_since(&self) -> Option<Instant> {
        *locked(&self.active_since)
    }

    /// Notes that the peer was reached.
    pub(super) fn activate(&self) {
        let mut since = locked(&self.active_since);
        if since.is_some() {
            return;
        }
        // The lock is released before the line is written: the log may be slow, and other tasks ask
        // whether the peer is there.
        *since = Some(Instant::now());
        drop(since);
        let id = id_text(self.id);
        self.shared.log(&record!(Info, "peer became active", "peer-id" => id));
    }

    /// Notes that the peer could not be reached: `action` failed on the connection `source`.
    pub(super) fn deactivate(&self, source: &str, action: &str, reason: &dyn Display) {
        let was_active = locked(&self.active_since).take().is_some();
        let error = format!("failed to {action} {:x} on {source} ({reason})", self.id);
        let id = id_text(self.id);
        // A dead peer is dialed ten times a second, and each attempt ends here: only the first is
        // news.
        let record = if was_active {
            // Counted once for each loss, as etcd does, not for each attempt that fails after it.
            self.traffic.disconnected();
            record!(Warn, "peer became inactive (message send to peer failed)", "peer-id" => id)
        } else {
            record!(Debug, "peer deactivated again", "peer-id" => id)
        };
        self.shared.log(&record.with("error", error));
    }

    /// Hands a message that arrived to the member.
    pub(super) fn deliver(&self, message: Message) {
        let kind = codec::type_name(&message);
        let (from, to) = (message.from, message.to);
        let inbound = &self.shared.inbound;
        // A stream was checked when it was opened, and members may have been removed since.
        let error = if inbound.is_removed(from) {
            "cannot process message from removed member".to_owned()
        } else if to != self.shared.options.node_id {
            "cannot process message to mismatch member".to_owned()
        } else {
            match inbound.message(message) {
                Ok(()) => return,
                // Consensus repeats what matters, so a full queue is no reason to end the stream.
                Err(Rejected::QueueFull) => return self.dropped_on_arrival(kind, from),
                Err(Rejected::Failed(error)) => error,
            }
        };
        self.traffic.failed_to_receive();
        self.log_drop(record!(
            Warn, "failed to process Raft message",
            "message-type" => kind,
            "error" => error,
        ));
    }

    fn dropped_on_arrival(&self, kind: &'static str, from: u64) {
        self.traffic.failed_to_receive();
        self.log_drop(record!(
            Warn,
            "dropped internal Raft message since receiving buffer is full (overloaded network)",
            "message-type" => kind,
            "from" => id_text(from),
            "remote-peer-active" => self.active_since().is_some(),
        ));
    }

    /// Notes that a message found the queue called `path` full.
    pub(super) fn dropped_on_departure(&self, kind: &'static str, path: &'static str) {
        self.log_drop(record!(
            Warn,
            "dropped internal Raft message since sending buffer is full",
            "message-type" => kind,
            "from" => id_text(self.shared.options.node_id),
            "remote-peer-name" => path,
            "remote-peer-active" => self.active_since().is_some(),
        ));
    }

    /// Notes that a message could not be sent: consensus hears of it.
    pub(super) fn lost(&self, was_snapshot: bool) {
        self.traffic.failed_to_send();
        // The leader sends appends ahead of the answers. Without this report it would go on so
        // behind the one that is lost.
        self.shared.inbound.unreachable(self.id);
        if was_snapshot {
            // The leader sends nothing else to a peer while it believes that a state is on its way.
            self.shared.inbound.snapshot_status(self.id, false);
        }
    }

    /// Notes that an append was sent, or not.
    pub(super) fn append_sent(&self, took: Option<Duration>) {
        let mut appends = locked(&self.appends);
        match took {
            Some(took) => appends.sent(took),
            None => appends.failures += 1,
        }
    }

    pub(super) fn follower_stats(&self) -> FollowerStats {
        *locked(&self.appends)
    }

    pub(super) fn report(&self) -> PeerReport {
        self.traffic.report(self.id, self.active_since())
    }

    /// Logs a line that names both ends, and an error, if there is one, behind them.
    pub(super) fn log(&self, mut record: Record) {
        // The error stands last, where etcd has it and people look for it.
        let error = record.fields.pop_if(|(key, _)| *key == "error");
        let (local, remote) = (id_text(self.shared.options.node_id), id_text(self.id));
        record = record.with("local-member-id", local).with("remote-peer-id", remote);
        record.fields.extend(error);
        self.shared.log(&record);
    }

    /// Logs a line that names the peer alone, and an error, if there is one, behind it.
    pub(super) fn log_peer(&self, mut record: Record) {
        let error = record.fields.pop_if(|(key, _)| *key == "error");
        record = record.with("remote-peer-id", id_text(self.id));
        record.fields.extend(error);
        self.shared.log(&record);
    }

    /// Logs that a message was dropped, once in a while: a queue that is full stays full for
    /// thousands of messages.
    fn log_drop(&self, mut record: Record) {
        let mut drops = locked(&self.drops);
        let now = Instant::now();
        if drops.logged_at.is_some_and(|at| now - at < limits::DROP_LOG_INTERVAL) {
            drops.unlogged += 1;
            return;
        }
        drops.logged_at = Some(now);
        let unlogged = std::mem::take(&mut drops.unlogged);
        drop(drops);
        let error = record.fields.pop_if(|(key, _)| *key == "error");
        record = record.with("dropped-since-last-log", unlogged);
        record.fields.extend(error);
        self.log(record);
    }
}
