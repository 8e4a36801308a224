//! Cluster downgrade: lowers the cluster version by one minor version, so that members can be
//! replaced one at a time with an older release.
//!
//! During a downgrade the leader lowers the cluster version (`publish`) and does not raise it
//! again. The downgrade completes when every member reports the target version, or stops when an
//! operator cancels it. quoin members report the etcd version that they emulate, so an all-quoin
//! cluster stays in the downgrade until then.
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
use quoin_store::{ClusterVersion, Membership};
use tokio::time::Instant;

use crate::peer_http::identify;
use crate::peer_versions::{VersionsByPeer, minor};
use crate::peer_view::PeerView;

/// The first etcd version that supports the downgrade log entry. Older versions crash when they
/// apply it.
const MIN_DOWNGRADE_VERSION: ClusterVersion = ClusterVersion { major: 3, minor: 5, patch: 0 };
/// Interval for polling whether the cluster version has reached the downgrade target.
const POLL: Duration = Duration::from_millis(500);

/// Returns the target version of the downgrade in progress, if any.
pub(crate) fn target(membership: &Membership) -> Option<ClusterVersion> {
    minor(membership.downgrade().target_version.as_deref()?)
}

/// Returns whether `older` is exactly one minor version below `newer`, which makes it a valid
/// downgrade target.
pub(crate) fn is_one_below(older: ClusterVersion, newer: ClusterVersion) -> bool {
    // The numbers come from a client or a peer, so `older.minor + 1` could overflow.
    older.major == newer.major && newer.minor.checked_sub(1) == Some(older.minor)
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

/// Cancels the downgrade in progress and returns the cluster version. As in etcd, a failure is
/// logged but not returned.
pub async fn cancel(member: &NodeHandle) -> String {
    let canceled = async {
        member.linearize().await?;
        if target(member.view().membership()).is_none() {
            return Err(Error::NoDowngrade);
        }
        set(member, false, String::new()).await
    };
    if let Err(error) = canceled.await {
        log::warn!("failed to cancel downgrade", "error" => error.to_string());
    }
    member.view().membership().version().map(text).unwrap_or_default()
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
    if !is_one_below(wanted, version) || version < MIN_DOWNGRADE_VERSION {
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
    use crate::peer_versions::PeerVersion;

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
        assert!(is_one_below(version(6), version(7)));
        assert!(!is_one_below(version(7), version(7)) && !is_one_below(version(5), version(7)));
        // An overflow on this version would crash each successive leader.
        assert!(!is_one_below(version(u64::MAX), version(7)));
        assert!(!is_one_below(version(u64::MAX), version(0)));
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
