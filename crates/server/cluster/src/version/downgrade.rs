//! Cluster downgrade: lowers the cluster version by one minor version, so that members can be
//! replaced one at a time with an older release.
//!
//! During a downgrade the leader lowers the cluster version (`publish`) and does not raise it
//! again. The downgrade completes when every member reports the target version, or stops when an
//! operator cancels it. quoin members report the etcd version that they emulate, so an all-quoin
//! cluster stays in the downgrade until then.
//!
//! A held cluster version ([`VersionStep::Held`]) is like a downgrade that has reached its target,
//! and the same command cancels it. It is not stored or reported as a downgrade: etcd 3.4 crashes
//! on that entry, and etcd 3.5 cannot join a cluster that reports one.
//!
//! See `peer_versions` for the features that each version allows.

use std::sync::Arc;
use std::time::Duration;

use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Response, StatusCode};
use quoin_api::error::Error;
use quoin_api::etcdserverpb::InternalRaftRequest;
use quoin_api::membershippb::DowngradeInfoSetRequest;
use quoin_config::version;
use quoin_log as log;
use quoin_peer::{plain_text, wrong_method};
use quoin_runtime::NodeHandle;
use quoin_store::{ClusterVersion, Membership, VersionStep};
use tokio::time::Instant;

use crate::health::peer_view::PeerView;
use crate::transport::peer_http::identify;
use crate::version::peer_versions::{VersionsByPeer, minor};
use crate::version::publish;

/// The first etcd version that can be downgraded. etcd 3.4 crashes on the log entry, and etcd 3.5
/// refuses to start once it has applied it.
const MIN_DOWNGRADE_VERSION: ClusterVersion = ClusterVersion { major: 3, minor: 6, patch: 0 };
/// Interval for polling whether the cluster version has reached the downgrade target.
const POLL: Duration = Duration::from_millis(500);

/// The reason why a hold of the cluster version was not canceled.
#[derive(Debug)]
pub enum HoldError {
    /// The member with this ID has not reported its version.
    UnknownVersion(u64),
    /// The request to the cluster failed.
    Cluster(Error),
}

/// Returns the target version of the downgrade in progress, if any.
pub(crate) fn target(membership: &Membership) -> Option<ClusterVersion> {
    minor(membership.downgrade().target_version.as_deref()?)
}

/// Checks that the cluster can be downgraded to `wanted`, such as `3.6` or `3.6.0`. Returns the
/// current cluster version.
///
/// # Errors
/// Returns the same errors as etcd.
pub async fn validate(member: &NodeHandle, wanted: &str) -> Result<String, Error> {
    check(member, parse(wanted)?).await
}

/// Starts a downgrade. Returns the cluster version from before the downgrade.
///
/// # Errors
/// Same as [`validate`]. Also fails if the proposal times out.
pub async fn enable(member: &NodeHandle, wanted: &str) -> Result<String, Error> {
    let wanted = parse(wanted)?;
    let started = async {
        let version = check(member, wanted).await?;
        set(member, true, wanted.to_string()).await?;
        Ok(version)
    };
    let started: Result<String, Error> = started.await;
    started.inspect_err(|error| {
        log::warn!("reject downgrade request", "error" => error.to_string());
    })
}

/// Cancels the downgrade in progress, or else the hold. Returns the cluster version.
///
/// # Errors
/// Fails only if a hold cannot be canceled.
pub async fn cancel(peers: &PeerView) -> Result<String, HoldError> {
    let member = &peers.member;
    let is_held = {
        let view = member.view();
        let membership = view.membership();
        target(membership).is_none() && membership.version().is_some_and(ClusterVersion::is_held)
    };

    if is_held {
        cancel_hold(peers).await?;
    } else if let Err(error) = cancel_downgrade(member).await {
        // As in etcd, this failure is logged but not returned.
        log::warn!("failed to cancel downgrade", "error" => error.to_string());
    }
    Ok(member.view().membership().version().map(text).unwrap_or_default())
}

async fn cancel_downgrade(member: &NodeHandle) -> Result<(), Error> {
    member.linearize().await?;
    if target(member.view().membership()).is_none() {
        return Err(Error::NoDowngrade);
    }
    set(member, false, String::new()).await
}

/// Raises a held cluster version. Changes nothing while a member still runs that version.
async fn cancel_hold(peers: &PeerView) -> Result<(), HoldError> {
    let member = &peers.member;
    member.linearize().await.map_err(HoldError::Cluster)?;

    // A member that does not respond may be an etcd that could then never start again.
    let others = peers.ask_all().await.versions();
    if let Some((id, _)) = others.iter().find(|(_, program)| program.is_none()) {
        return Err(HoldError::UnknownVersion(*id));
    }

    match publish::due_step(member, &others) {
        VersionStep::Held(wanted) => {
            publish::set_cluster_version(member, &others, wanted).await.map_err(HoldError::Cluster)
        }
        VersionStep::Set(_) | VersionStep::Keep => Ok(()),
    }
}

/// Parses a target such as `3.6` or `3.6.0`, and sets its patch number to zero.
fn parse(wanted: &str) -> Result<ClusterVersion, Error> {
    let parsed = minor(wanted).or_else(|| minor(&format!("{wanted}.0")));
    parsed.ok_or(Error::WrongDowngradeVersionFormat)
}

/// Checks that a downgrade to `wanted` may start. Returns the current cluster version, like `3.7`.
async fn check(member: &NodeHandle, wanted: ClusterVersion) -> Result<String, Error> {
    if member.view().membership().version().is_none() {
        return Err(Error::ClusterVersionUnavailable);
    }

    // Catch up first: another member may have just started a downgrade.
    member.linearize().await?;
    let view = member.view();
    let version = view.membership().version().ok_or(Error::ClusterVersionUnavailable)?;
    if !wanted.is_one_below(version) || version < MIN_DOWNGRADE_VERSION {
        return Err(Error::InvalidDowngradeTarget);
    }

    match target(view.membership()) {
        Some(_) => Err(Error::DowngradeInProgress),
        None => Ok(text(version)),
    }
}

/// Proposes the start of a downgrade to version `ver`, or its end if `enabled` is false.
async fn set(member: &NodeHandle, enabled: bool, ver: String) -> Result<(), Error> {
    let downgrade_info_set = Some(DowngradeInfoSetRequest { enabled, ver });
    let request = InternalRaftRequest { downgrade_info_set, ..InternalRaftRequest::default() };
    member.propose(request).await?.reply().map(drop)
}

fn text(version: ClusterVersion) -> String {
    format!("{}.{}", version.major, version.minor)
}

/// Monitors a downgrade: logs when the cluster is ready for older members, and completes the
/// downgrade once all members run the target version. The leader checks for completion every
/// `period`; zero disables that check. Never returns.
pub async fn monitor(peers: Arc<PeerView>, period: Duration) {
    let member = &peers.member;
    let mut announced = None;
    let mut next_check = Instant::now() + period;
    let mut poller = member.view_changes.poller(POLL);
    loop {
        let is_downgrading = target(member.peek().membership()).is_some();
        poller.next(is_downgrading).await;

        let (target, version) = {
            let view = member.peek();
            (target(view.membership()), view.membership().version())
        };
        let reached = target.filter(|target| version == Some(*target));
        if let Some(target) = reached
            && announced != reached
        {
            log::info!("The server is ready to downgrade", "target-version" => target.to_string(),
                "server-version" => version::ETCD_VERSION);
        }
        announced = reached;

        if period.is_zero() || Instant::now() < next_check {
            continue;
        }
        next_check = Instant::now() + period;

        if let Some(target) = target
            && member.is_leader()
            && is_complete(target, minor(version::ETCD_VERSION), &peers.ask_all().await.versions())
        {
            log::info!("the cluster has been downgraded", "cluster-version" => target.to_string());
            // As in etcd, a completed downgrade ends with the entry that cancels one.
            if let Err(error) = set(member, false, String::new()).await {
                log::warn!("failed to cancel downgrade", "error" => error.to_string());
            }
        }
    }
}

/// Returns whether every member runs the target version. An unreachable member makes this false.
fn is_complete(
    target: ClusterVersion,
    own: Option<ClusterVersion>,
    others: &VersionsByPeer,
) -> bool {
    let others = others.values().map(|program| program.map(|program| program.version));
    std::iter::once(own).chain(others).all(|version| version == Some(target))
}

/// Handles a peer's `GET /downgrade/enabled`, which reports whether a downgrade is in progress.
pub(crate) async fn reply(member: &NodeHandle, method: &Method) -> Response<String> {
    if method != Method::GET {
        return wrong_method(Method::GET);
    }

    // A peer uses this endpoint as a health check, so a member that is rebuilding, or about to,
    // must fail it.
    let confirmed =
        if member.is_intact() { member.linearize().await } else { Err(Error::Unhealthy) };

    let response = match confirmed {
        Ok(()) => {
            let is_enabled = target(member.view().membership()).is_some();
            let mut response = Response::new(is_enabled.to_string());
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
            response
        }
        Err(error) => {
            let text = format!("failed linearized read: {error}");
            plain_text(StatusCode::INTERNAL_SERVER_ERROR, &text)
        }
    };

    identify(response, member.cluster_id, None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::peer_versions::PeerVersion;

    const fn version(minor: u64) -> ClusterVersion {
        ClusterVersion { major: 3, minor, patch: 0 }
    }

    #[test]
    fn target_must_be_one_minor_version_below() {
        for text in ["3.6", "3.6.0", "3.6.9", "3.6.0-rc.1"] {
            assert_eq!(parse(text), Ok(version(6)), "{text}");
        }
        for text in ["", "3", "a.b", "3.6.0.0", "-3.6"] {
            assert_eq!(parse(text), Err(Error::WrongDowngradeVersionFormat), "{text}");
        }
    }

    #[test]
    fn downgrade_completes_when_all_members_run_target() {
        let member = |minor| Some(PeerVersion { version: version(minor), is_quoin: false });
        let check = |own, others: &[Option<PeerVersion>]| {
            let others = (1..).zip(others.iter().copied()).collect();
            is_complete(version(7), Some(version(own)), &others)
        };
        assert!(check(7, &[]) && check(7, &[member(7), member(7)]));
        assert!(!check(8, &[member(7)]) && !check(7, &[member(7), member(8)]));
        assert!(!check(7, &[None]));
    }
}
