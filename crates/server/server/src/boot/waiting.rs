//! Serves the ports of a member that waits for others before it can open its data.
//!
//! Its client ports are silent at first, as etcd's are, so that a normal start loses no connection.
//! After a second they respond to HTTP/1 with the reason, or the member would look hung.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use quoin_cluster::waiting::{WaitReason, client_handler};
use quoin_peer::{StartupHandler, serve_starting};
use tokio::sync::watch;

use super::context::BootContext;
use super::listeners::PeerListeners;
use super::stop_source::unless_stopped;

/// How long the client ports leave connections unaccepted.
const SILENCE: Duration = Duration::from_secs(1);

/// Returns a reason that does not change.
pub(super) fn because(reason: &str) -> WaitReason {
    let (_, receiver) = watch::channel(reason.to_owned());
    receiver
}

/// Awaits `work`, while the client ports report `reason`.
///
/// The peer ports reject at once whatever `handler` does not serve. Otherwise members that start at
/// the same time would wait for each other.
pub(super) fn wait<T>(
    context: &BootContext<'_>,
    handler: Option<StartupHandler>,
    reason: WaitReason,
    work: impl Future<Output = T>,
) -> io::Result<T> {
    let BootContext { listeners, runtime, .. } = *context;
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

    let clients = listeners.open_clients()?;
    Ok(serve_starting(clients, Some(client_handler(reason))).await)
}
