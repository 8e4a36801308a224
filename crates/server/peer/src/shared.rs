//! State shared by all tasks of the transport.

use std::sync::Arc;
use std::time::Duration;

use quoin_log::LogRecord;
use tokio::runtime::Handle;

use super::TransportOptions;
use super::headers::LocalIdentity;
use super::history::HistoryGate;
use super::inbound::Inbound;

/// The local member's options, identity, callbacks and runtime.
pub(super) struct TransportContext {
    pub(super) options: TransportOptions,
    pub(super) identity: LocalIdentity,
    pub(super) inbound: Arc<dyn Inbound>,
    pub(super) runtime: Handle,
}

impl TransportContext {
    pub(super) fn log(&self, record: &LogRecord) {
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
