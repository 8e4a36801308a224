//! State shared by all tasks of the transport.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use quoin_log::{Level, LogRecord, RepeatFilter};
use tokio::runtime::Handle;

use super::TransportOptions;
use super::headers::LocalIdentity;
use super::history::HistoryGate;
use super::inbound::Inbound;

/// The local member's options, identity, callbacks and runtime.
pub(super) struct TransportContext {
    pub(super) options: TransportOptions,
    /// The current value of [`TransportOptions::stream_bytes`].
    pub(super) stream_bytes: AtomicUsize,
    pub(super) identity: LocalIdentity,
    pub(super) inbound: Arc<dyn Inbound>,
    pub(super) runtime: Handle,
    pub(super) warnings: RepeatFilter,
}

impl TransportContext {
    /// Returns the capacity of a stream's queue, in bytes of entries.
    pub(super) fn stream_bytes(&self) -> usize {
        self.stream_bytes.load(Ordering::Relaxed)
    }

    /// Logs `record`, unless it repeats a warning and no peer has connected since.
    pub(super) fn log(&self, record: &LogRecord) {
        if record.level != Level::Warn || self.warnings.admits(record, Instant::now()) {
            self.log_always(record);
        }
    }

    /// Logs an event that counts each time it happens.
    pub(super) fn log_always(&self, record: &LogRecord) {
        (self.options.log)(record);
    }

    pub(super) fn history(&self) -> &HistoryGate {
        self.options.dialer.history()
    }

    /// Returns the timeout for connecting to a peer.
    pub(super) fn dial_timeout(&self) -> Duration {
        // A peer that takes longer has already missed an election timeout.
        Duration::from_secs(1) + self.options.election_timeout
    }
}
