//! The inputs that the steps of startup share until the member has opened its data.

use std::sync::Arc;

use quoin_config::Config;
use quoin_datadir::DataDir;
use quoin_peer::Dialer;
use quoin_vfs::FileSystem;
use tokio::runtime::Runtime;

use super::host::Storage;
use super::listeners::Listeners;

/// The settings, files and sockets of a member that is starting.
#[derive(Clone, Copy)]
pub(super) struct BootContext<'a> {
    pub(super) config: &'a Config,
    pub(super) storage: &'a Storage,
    pub(super) fs: &'a Arc<dyn FileSystem>,
    pub(super) dir: &'a DataDir,
    pub(super) listeners: &'a Listeners,
    /// Runs the steps that wait for other members.
    pub(super) runtime: &'a Runtime,
}

impl BootContext<'_> {
    /// Returns the dialer for connections to other members.
    pub(super) fn dialer(&self) -> &Dialer {
        &self.listeners.peer.tls.dialer
    }
}
