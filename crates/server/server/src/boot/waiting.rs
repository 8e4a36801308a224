//! Serves the ports of a member that waits for others before it can open its data.
//!
//! Its client ports are silent at first, as etcd's are, so that a normal start loses no connection.
//! After a second they close. The log, the service manager and the metrics URLs have the reason.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quoin_cluster::startup::WaitingMember;
use quoin_cluster::waiting::{WaitReason, metrics_handler};
use quoin_datadir::plan::BlankRule;
use quoin_node::standing::DIAL_WAIT;
use quoin_node::startup::{StartCase, StartStep};
use quoin_peer::{StartupHandler, serve_starting};
use tokio::sync::watch;

use super::context::BootContext;
use super::listeners::Listeners;
use super::stop_source::unless_stopped;
use crate::network::has_remote_peer_url;
use crate::notify::StatusLine;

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
        let report = |reason: String| {
            reasons.send_if_modified(|last| std::mem::replace(last, reason.clone()) != reason);
        };
        member.wait(context.dialer(), report).await
    };
    wait(context, Some(member.handler()), reason, survey)
}

/// Awaits `work`, and meanwhile reports `reason`.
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
        let peers = serve_starting(listeners.peer.open()?, handler);
        tokio::select! {
            result = unless_stopped(work) => result,
            never = peers => never,
            Err(error) = show_wait(listeners, reason) => Err(error),
        }
    })
}

async fn show_wait(listeners: &Listeners, reason: WaitReason) -> io::Result<!> {
    tokio::time::sleep(SILENCE).await;
    listeners.client.borrow_mut().close()?;

    let metrics = serve_starting(listeners.open_metrics()?, Some(metrics_handler(reason.clone())));
    tokio::select! {
        never = metrics => never,
        never = notify_manager(reason) => never,
    }
}

/// Shows each reason in the service manager's status.
async fn notify_manager(mut reason: WaitReason) -> ! {
    let mut status = StatusLine::from_env();
    loop {
        status.show(&format!("waiting to start: {}", *reason.borrow_and_update()));
        if reason.changed().await.is_err() {
            std::future::pending().await
        }
    }
}
