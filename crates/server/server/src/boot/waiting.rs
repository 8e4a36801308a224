//! Serves the ports of a member that waits for others before it can open its data.
//!
//! Its client ports are silent at first, as etcd's are, so that a normal start loses no connection.
//! After a second they respond to HTTP/1 with the reason, or the member would look hung.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use quoin_cluster::waiting::{WaitReason, client_handler};
use quoin_peer::{StartupHandler, serve_starting};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::listeners::PeerListeners;
use super::stop_source::unless_stopped;

const SILENCE: Duration = Duration::from_secs(1);

/// Returns a reason that does not change.
pub(super) fn because(reason: &str) -> WaitReason {
    watch::channel(reason.to_owned()).1
}

/// Awaits `work`, while the client ports report `reason`.
///
/// The peer ports reject at once whatever `handler` does not serve. Otherwise members that start at
/// the same time would wait for each other.
pub(super) fn wait<T>(
    listeners: &PeerListeners,
    runtime: &Runtime,
    handler: Option<StartupHandler>,
    reason: WaitReason,
    work: impl Future<Output = T>,
) -> io::Result<T> {
    runtime.block_on(async {
        let peers = serve_starting(listeners.open()?, handler);
        tokio::select! {
            result = unless_stopped(work) => result,
            never = peers => match never {},
            failed = serve_clients(listeners, reason) => failed.map(|never| match never {}),
        }
    })
}

async fn serve_clients(listeners: &PeerListeners, reason: WaitReason) -> io::Result<Infallible> {
    tokio::time::sleep(SILENCE).await;
    Ok(serve_starting(listeners.open_clients()?, Some(client_handler(reason))).await)
}
