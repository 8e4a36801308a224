//! Serves the ports of a member that waits for others before it can open its data.
//!
//! Its client ports are silent at first, as etcd's are, so that a normal start loses no connection.
//! After a second they respond to HTTP/1 with the reason, or the member would look hung.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quoin_cluster::startup::WaitingMember;
use quoin_cluster::waiting::{WaitReason, client_handler};
use quoin_datadir::plan::BlankRule;
use quoin_node::standing::DIAL_WAIT;
use quoin_node::startup::{StartCase, StartStep};
use quoin_peer::{StartupHandler, serve_starting};
use tokio::sync::watch;

use super::context::BootContext;
use super::listeners::PeerListeners;
use super::stop_source::unless_stopped;
use crate::network::has_remote_peer_url;

/// How long the client ports leave connections unaccepted.
const SILENCE: Duration = Duration::from_secs(1);

/// Returns a reason that does not change.
pub(super) fn because(reason: &str) -> WaitReason {
    let (_, receiver) = watch::channel(reason.to_owned());
    receiver
}

/// Surveys the other members until the start of `member` has a step other than a wait.
pub(super) fn for_step(
    context: &BootContext<'_>,
    member: &Arc<WaitingMember>,
) -> io::Result<StartStep> {
    // A node that lists only itself learns of members that were added later when they dial it.
    let is_sole_founder = matches!(member.case(),
        StartCase::Blank(node) if node.rule == BlankRule::New && node.peers.is_empty());
    let awaits_callers = is_sole_founder && has_remote_peer_url(context.config);

    let description = member.case().description();
    let (reasons, reason) = watch::channel(format!("{description}, and asks the other members"));
    let survey = async {
        if awaits_callers {
            tokio::time::sleep(DIAL_WAIT).await;
        }
        member.wait(context.dialer(), |reason| drop(reasons.send_replace(reason))).await
    };
    wait(context, Some(member.handler()), reason, survey)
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
            never = peers => never,
            Err(error) = serve_clients(listeners, reason) => Err(error),
        }
    })
}

async fn serve_clients(listeners: &PeerListeners, reason: WaitReason) -> io::Result<!> {
    tokio::time::sleep(SILENCE).await;

    let clients = listeners.open_clients()?;
    serve_starting(clients, Some(client_handler(reason))).await
}
