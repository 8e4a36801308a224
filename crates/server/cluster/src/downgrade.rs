//! Downgrades: the cluster's version goes down by one minor version, and then its members can be
//! replaced one by one by older ones.
//!
//! While a downgrade is under way the leader lowers the version (`publish`) and raises it no more.
//! It ends when every member says that it is of the older version, or when an operator cancels it.
//! Ours say the etcd that they are like, so a cluster of ours stays as it was told until then.
//!
//! Not here: what the version allows (`peer_versions`).

use std::sync::Arc;
use std::time::Duration;

use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Response, StatusCode};
use quoin_api::error::Error;
use quoin_api::etcdserverpb::InternalRaftRequest;
use quoin_api::membershippb::DowngradeInfoSetRequest;
use quoin_config::version;
use quoin_log as log;
use quoin_peer::{CLUSTER_ID, plain_text, wrong_method};
use quoin_runtime::Member;
use quoin_store::{ClusterVersion, Membership};
use tokio::time::Instant;

use crate::ask;
use crate::peer_versions::{Others, PeerVersions, minor};

/// Where members ask whether the cluster is being downgraded.
pub(crate) const PATH: &str = "/downgrade/enabled";
/// The first etcd that knows the entry which begins a downgrade. An older one would end by it.
const KNOWN_SINCE: ClusterVersion = ClusterVersion { major: 3, minor: 5, patch: 0 };
/// How often a member looks whether the cluster has reached the version that it is to go to.
const POLL: Duration = Duration::from_millis(500);

/// Returns the version that a downgrade goes to, if one is under way.
pub(crate) fn target(membership: &Membership) -> Option<ClusterVersion> {
    minor(membership.downgrade().target_version.as_deref()?)
}

/// Whether a member of one version can be replaced by one of the other: it is one minor version
/// older.
pub(crate) fn is_one_below(older: ClusterVersion, newer: ClusterVersion) -> bool {
    // The numbers are those of a client or a peer: the next one may not exist.
    older.major == newer.major && newer.minor.checked_sub(1) == Some(older.minor)
}

/// Checks that the cluster can go to a version, `3.6` or `3.6.0`. Returns its version now, as text.
///
/// # Errors
/// Returns etcd's reason.
pub async fn validate(member: &Member, wanted: &str) -> Result<String, Error> {
    check(member, parse(wanted)?).await
}

/// Begins a downgrade. Returns the cluster's version as it was before.
///
/// # Errors
/// As [`validate`], and if the entry is not committed in time.
pub async fn enable(member: &Member, wanted: &str) -> Result<String, Error> {
    let wanted = parse(wanted)?;
    let begun = async {
        let version = check(member, wanted).await?;
        set(member, true, wanted.to_string()).await?;
        Ok(version)
    };
    let begun: Result<String, Error> = begun.await;
    begun.inspect_err(|error| {
        log::warn!("reject downgrade request", "error" => error.to_string());
    })
}

/// Ends a downgrade that is not complete. As in etcd, whoever asks is not told of a failure.
/// Returns the cluster's version.
pub async fn cancel(member: &Member) -> String {
    let cancelled = async {
        member.linearize().await?;
        if target(member.view().membership()).is_none() {
            return Err(Error::NoDowngrade);
        }
        set(member, false, String::new()).await
    };
    if let Err(error) = cancelled.await {
        log::warn!("failed to cancel downgrade", "error" => error.to_string());
    }
    member.view().membership().version().map(text).unwrap_or_default()
}

fn parse(wanted: &str) -> Result<ClusterVersion, Error> {
    let parsed = minor(wanted).or_else(|| minor(&format!("{wanted}.0")));
    parsed.ok_or(Error::WrongDowngradeVersionFormat)
}

async fn check(member: &Member, wanted: ClusterVersion) -> Result<String, Error> {
    if member.view().membership().version().is_none() {
        return Err(Error::ClusterVersionUnavailable);
    }
    // This member may not have heard yet of a downgrade that another one has begun.
    member.linearize().await?;
    let view = member.view();
    let version = view.membership().version().ok_or(Error::ClusterVersionUnavailable)?;
    if !is_one_below(wanted, version) || version < KNOWN_SINCE {
        return Err(Error::InvalidDowngradeTarget);
    }
    match target(view.membership()) {
        Some(_) => Err(Error::DowngradeInProgress),
        None => Ok(text(version)),
    }
}

async fn set(member: &Member, enabled: bool, ver: String) -> Result<(), Error> {
    let downgrade_info_set = Some(DowngradeInfoSetRequest { enabled, ver });
    let request = InternalRaftRequest { downgrade_info_set, ..InternalRaftRequest::default() };
    member.propose(request).await?.reply().map(drop)
}

fn text(version: ClusterVersion) -> String {
    format!("{}.{}", version.major, version.minor)
}

/// Says when older members can come, and ends the downgrade when all are older. The leader looks
/// every `period`, never if that is zero. Never ends.
pub async fn watch(peer_versions: Arc<PeerVersions>, period: Duration) {
    let member = &peer_versions.member;
    let mut announced = None;
    let mut next_look = Instant::now() + period;
    loop {
        tokio::time::sleep(POLL).await;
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
        if period.is_zero() || Instant::now() < next_look {
            continue;
        }
        next_look = Instant::now() + period;
        if let Some(target) = target
            && member.is_leader()
            && is_complete(target, minor(version::ETCD_VERSION), &peer_versions.ask(false).await)
        {
            log::info!("the cluster has been downgraded", "cluster-version" => target.to_string());
            if let Err(error) = set(member, false, String::new()).await {
                log::warn!("failed to cancel downgrade", "error" => error.to_string());
            }
        }
    }
}

/// Whether every member is of the older version. One that is silent may not be.
fn is_complete(target: ClusterVersion, own: Option<ClusterVersion>, others: &Others) -> bool {
    let others = others.values().map(|program| program.map(|program| program.version));
    std::iter::once(own).chain(others).all(|version| version == Some(target))
}

/// Tells another member whether the cluster is being downgraded.
pub(crate) async fn answer(member: &Member, method: &Method) -> Response<String> {
    if method != Method::GET {
        return wrong_method(Method::GET);
    }
    let confirmed = match member.is_whole() {
        true => member.linearize().await,
        // Who asks wants to know whether the cluster can count on this member (`rebuild`).
        false => Err(Error::Unhealthy),
    };
    let mut response = match confirmed {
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
    ask::set_id(&mut response, CLUSTER_ID, member.cluster_id);
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer_versions::Program;

    const fn version(minor: u64) -> ClusterVersion {
        ClusterVersion { major: 3, minor, patch: 0 }
    }

    #[test]
    fn a_target_is_one_minor_version() {
        for text in ["3.6", "3.6.0", "3.6.9", "3.6.0-rc.1"] {
            assert_eq!(parse(text), Ok(version(6)), "{text}");
        }
        for text in ["", "3", "a.b", "3.6.0.0", "-3.6"] {
            assert_eq!(parse(text), Err(Error::WrongDowngradeVersionFormat), "{text}");
        }
        assert!(is_one_below(version(6), version(7)));
        assert!(!is_one_below(version(7), version(7)) && !is_one_below(version(5), version(7)));
        // An entry with this version ended every member that led, one after the other.
        assert!(!is_one_below(version(u64::MAX), version(7)));
        assert!(!is_one_below(version(u64::MAX), version(0)));
    }

    #[test]
    fn a_downgrade_ends_when_all_are_older() {
        let member = |minor| Some(Program { version: version(minor), is_ours: false });
        let check = |own, others: &[Option<Program>]| {
            let others = (1..).zip(others.iter().copied()).collect();
            is_complete(version(7), Some(version(own)), &others)
        };
        assert!(check(7, &[]) && check(7, &[member(7), member(7)]));
        assert!(!check(8, &[member(7)]) && !check(7, &[member(7), member(8)]));
        assert!(!check(7, &[None]));
    }
}
