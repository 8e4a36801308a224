//! What every task of the transport knows.

use std::sync::Arc;
use std::time::Duration;

use quoin_log::Record;
use tokio::runtime::Handle;

use super::Options;
use super::headers::Identity;
use super::inbound::Inbound;

/// This member, as its transport knows it.
pub(super) struct Shared {
    pub(super) options: Options,
    pub(super) identity: Identity,
    pub(super) inbound: Arc<dyn Inbound>,
    pub(super) runtime: Handle,
}

impl Shared {
    pub(super) fn log(&self, record: &Record) {
        (self.options.log)(record);
    }

    /// Time that connecting to a peer may take.
    pub(super) fn dial_timeout(&self) -> Duration {
        // A peer that is this late has missed an election in any case.
        Duration::from_secs(1) + self.options.election_timeout
    }
}
