//! Decides which log entries the members can apply, from their reported versions.
//!
//! etcd releases differ in the log entries that they can apply, and crash on an unsupported entry.
//! A member therefore checks its peers' versions before it proposes one of these:
//!
//! | entry | etcd 3.4 | 3.5 | 3.6 | 3.7 | quoin |
//! |---|---|---|---|---|---|
//! | member attributes or cluster version, as a v2 request | ok | ok | ok | crash | ok |
//! | the same, as an `InternalRaftRequest` | crash | ok | ok | ok | ok |
//! | a client's v2 request | ok | ok | crash | crash | ok |
//!
//! quoin also reports an etcd version, and identifies itself with an extra response header.
//!
//! `peer_view` collects the versions.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

use quoin_config::version;
use quoin_runtime::NodeHandle;
use quoin_store::{ClusterVersion, View};

use crate::health::member_report::MemberReport;
use crate::transport::peer_http::VersionBody;

/// From this cluster version on, no member needs v2 requests for member attributes or the cluster
/// version.
const RAFT_REQUESTS_SINCE: ClusterVersion = ClusterVersion { major: 3, minor: 5, patch: 0 };
/// The first etcd version that crashes when it applies a client's v2 request.
const V2_CLIENTS_UNTIL: ClusterVersion = ClusterVersion { major: 3, minor: 6, patch: 0 };
/// The first etcd version that crashes when it applies any v2 request.
const V2_REQUESTS_UNTIL: ClusterVersion = ClusterVersion { major: 3, minor: 7, patch: 0 };

/// The server version and implementation that a peer runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerVersion {
    /// The reported etcd version, with the patch number set to zero.
    pub(crate) version: ClusterVersion,
    /// Whether the peer is quoin, which supports the v2 API at any reported version.
    pub(crate) is_quoin: bool,
}

/// The type of log entry used to publish member attributes or the cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PublishFormat {
    /// A v2 API request.
    V2Request,
    /// An `InternalRaftRequest`.
    RaftRequest,
}

/// The version of each peer, by member ID. `None` if unknown.
pub(crate) type VersionsByPeer = BTreeMap<u64, Option<PeerVersion>>;

/// The reason why a client's v2 request must not be proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2Rejection {
    /// The error message for the client.
    pub reason: String,
    /// Whether the only obstacle is a peer of unknown version, which may turn out to support v2
    /// requests.
    pub is_version_unknown: bool,
}

impl PeerVersion {
    /// Returns the version in a peer's report, if it is valid.
    pub(crate) fn of(report: &MemberReport) -> Option<Self> {
        let is_quoin = !report.state.quoin_version.is_empty();
        Some(Self { version: minor(&report.state.version)?, is_quoin })
    }
}

/// Returns the entry type that all members can apply, if the cluster version alone determines it.
///
/// The entry publishes member attributes or the cluster version. Below 3.5, its type also depends
/// on the peers' versions.
pub(crate) fn form_by_version(version: Option<ClusterVersion>) -> Option<PublishFormat> {
    if version? >= RAFT_REQUESTS_SINCE { Some(PublishFormat::RaftRequest) } else { None }
}

/// Returns the entry type that all members can apply. Returns `None` if that is unknown until the
/// cluster version is decided or all peers have responded.
///
/// The entry publishes member attributes or the cluster version. etcd 3.4 crashes on it as an
/// `InternalRaftRequest`, and etcd 3.7 as a v2 request. quoin applies both.
pub(crate) fn form(
    version: Option<ClusterVersion>,
    others: &VersionsByPeer,
) -> Option<PublishFormat> {
    if let Some(form) = form_by_version(version) {
        return Some(form);
    }

    let mut known = others.values().flatten().filter(|program| !program.is_quoin);
    if known.clone().any(|program| program.version >= V2_REQUESTS_UNTIL) {
        return Some(PublishFormat::RaftRequest);
    }
    if known.any(|program| program.version < RAFT_REQUESTS_SINCE) {
        return Some(PublishFormat::V2Request);
    }

    match version {
        // A member that needs v2 requests has decided this cluster version, and may return.
        Some(version) if version > ClusterVersion::UNDECIDED => Some(PublishFormat::V2Request),
        // The cluster is bootstrapping. No known member needs v2 requests, and a missing member
        // could be etcd 3.7, which crashes on them.
        Some(_) => Some(PublishFormat::RaftRequest),
        None if others.values().all(Option::is_some) => Some(PublishFormat::RaftRequest),
        None => None,
    }
}

/// Returns whether a peer may be etcd 3.4, while the cluster version is undecided.
///
/// A peer that has never started does not count, because every new cluster has one for a while.
pub(crate) fn may_run_etcd_3_4(others: &VersionsByPeer, has_started: impl Fn(u64) -> bool) -> bool {
    others.iter().any(|(id, program)| match program {
        Some(program) => program.version.allows_etcd_3_4(),
        None => has_started(*id),
    })
}

/// Returns the reason to reject a client's v2 request if a member cannot, or might not be able to,
/// apply it.
///
/// `version` is the cluster version, and `is_used` is whether a client has written to the v2 store.
pub(crate) fn v2_rejection(
    version: Option<ClusterVersion>,
    is_used: bool,
    others: &VersionsByPeer,
) -> Option<V2Rejection> {
    // Assume that unreachable peers support v2 requests in two cases: the cluster version is below
    // 3.6, which members that support them decided, or the cluster has already applied some.
    let assume_support = is_used || version.is_some_and(|version| version < V2_CLIENTS_UNTIL);
    let refused = |id: u64, what: &dyn Display| {
        format!(
            "etcdserver: v2 requests are refused while member {id:x} ({what}) cannot apply them"
        )
    };

    let mut unknown_peer = None;
    for (id, program) in others {
        match program {
            Some(program) if program.is_quoin || program.version < V2_CLIENTS_UNTIL => {}
            // This rejection is final: no other peer's version can change it.
            Some(program) => {
                return Some(V2Rejection {
                    reason: refused(*id, program),
                    is_version_unknown: false,
                });
            }
            None if assume_support => {}
            None => unknown_peer = unknown_peer.or(Some(*id)),
        }
    }

    let reason = refused(unknown_peer?, &"of unknown version");
    Some(V2Rejection { reason, is_version_unknown: true })
}

impl Display for PeerVersion {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        write!(out, "etcd {}.{}", self.version.major, self.version.minor)
    }
}

/// Returns the body of `/version`.
pub fn versions(member: &NodeHandle) -> String {
    let cluster = member.view().membership().version();
    let versions = VersionBody {
        etcdserver: version::ETCD_VERSION.to_owned(),
        etcdcluster: cluster.map_or_else(|| "not_decided".to_owned(), |it| it.to_string()),
        storage: storage_version(&member.view()).unwrap_or_else(|| "unknown".to_owned()),
        ..VersionBody::default()
    };
    serde_json::to_string(&versions).expect("strings serialize to JSON")
}

/// Returns the storage version as etcd reports it. From 3.6 on, it is persisted and follows the
/// cluster version. Below 3.6, any store that has applied an entry counts as 3.5.
pub fn storage_version(view: &View) -> Option<String> {
    const WRITTEN_SINCE: ClusterVersion = ClusterVersion { major: 3, minor: 6, patch: 0 };
    match view.membership().version() {
        Some(version) if version >= WRITTEN_SINCE => {
            Some(format!("{}.{}.0", version.major, version.minor))
        }
        Some(_) | None if view.applied().index == 0 => None,
        Some(_) | None => Some("3.5.0".to_owned()),
    }
}

/// Returns the lowest version among all members, or `None` if a peer did not respond.
pub(crate) fn lowest(others: &VersionsByPeer) -> Option<ClusterVersion> {
    let mut lowest = ClusterVersion::NEWEST;
    for program in others.values() {
        lowest = lowest.min((*program)?.version);
    }
    Some(lowest)
}

/// Parses a server version into the cluster version that it allows, which ignores the patch number
/// and any suffix.
pub(crate) fn minor(version: &str) -> Option<ClusterVersion> {
    let release = version.split(['-', '+']).next()?;
    let version: ClusterVersion = release.parse().ok()?;
    Some(ClusterVersion { patch: 0, ..version })
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUOIN: Option<&str> = Some("ours");

    /// Builds peers with IDs from 1. Each is `ours` (quoin), an etcd version, or `None` (never
    /// responded).
    fn others(peer_versions: &[Option<&str>]) -> VersionsByPeer {
        let program = |text: &str| match text {
            "ours" => PeerVersion { version: minor("3.7.1").expect("a version"), is_quoin: true },
            text => PeerVersion { version: minor(text).expect("a version"), is_quoin: false },
        };
        (1..).zip(peer_versions).map(|(id, text)| (id, text.map(program))).collect()
    }

    fn check_form(
        version: Option<&str>,
        peer_versions: &[Option<&str>],
        expected: Option<PublishFormat>,
    ) {
        let version = version.map(|text| text.parse().expect("a version"));
        assert_eq!(
            form(version, &others(peer_versions)),
            expected,
            "{version:?} {peer_versions:?}"
        );
    }

    #[test]
    fn a_silent_peer_may_be_etcd_3_4_only_if_it_has_started() {
        for (peer, has_started, expected) in [
            (Some("3.4.23"), true, true),
            (Some("3.5.33"), true, false),
            (QUOIN, true, false),
            (None, true, true),
            (None, false, false),
        ] {
            let found = may_run_etcd_3_4(&others(&[QUOIN, peer]), |_| has_started);
            assert_eq!(found, expected, "{peer:?} {has_started}");
        }
    }

    #[test]
    fn cluster_of_3_4_publishes_with_v2_requests() {
        let (old, new) = (Some(PublishFormat::V2Request), Some(PublishFormat::RaftRequest));
        let v34 = Some("3.4.0");
        check_form(v34, &[Some("3.4.23"), Some("3.4.23")], old);
        check_form(v34, &[QUOIN, Some("3.4.23")], old);
        // The unreachable peer may be the etcd 3.4 that holds the cluster version down.
        check_form(v34, &[QUOIN, None], old);
        // The upgrade to a later cluster version also uses a v2 request, so that a returning etcd
        // 3.4 can apply it and exit cleanly.
        check_form(v34, &[QUOIN, QUOIN], old);
        check_form(v34, &[QUOIN, Some("3.6.14")], old);
        check_form(v34, &[QUOIN, Some("3.7.1")], new);
        check_form(Some("3.5.0"), &[QUOIN, Some("3.5.33")], new);
        check_form(Some("3.7.0"), &[QUOIN, None], new);
    }

    #[test]
    fn new_cluster_picks_entry_type_from_peer_versions() {
        let (old, new) = (Some(PublishFormat::V2Request), Some(PublishFormat::RaftRequest));
        check_form(None, &[], new);
        check_form(None, &[QUOIN, QUOIN], new);
        check_form(None, &[QUOIN, Some("3.7.1")], new);
        check_form(None, &[None, Some("3.4.23")], old);
        check_form(None, &[None, Some("3.7.1")], new);
        check_form(None, &[QUOIN, None], None);
        // The cluster was bootstrapped while a member was missing.
        check_form(Some("3.0.0"), &[QUOIN, None], new);
        check_form(Some("3.0.0"), &[None, Some("3.4.23")], old);
    }

    fn check_rejection(
        version: Option<&str>,
        is_used: bool,
        peer_versions: &[Option<&str>],
        expected: Option<&str>,
    ) {
        let version = version.map(|text| text.parse().expect("a version"));
        let refused = v2_rejection(version, is_used, &others(peer_versions));
        let refused = refused.map(|rejection| {
            assert_eq!(rejection.is_version_unknown, rejection.reason.contains("unknown"));
            rejection.reason
        });
        let expected = expected.map(|who| {
            format!("etcdserver: v2 requests are refused while member {who} cannot apply them")
        });
        assert_eq!(refused, expected, "{version:?} {is_used} {peer_versions:?}");
    }

    #[test]
    fn v2_requests_are_rejected_unless_all_members_support_them() {
        let v37 = Some("3.7.0");
        for is_used in [false, true] {
            check_rejection(v37, is_used, &[], None);
            check_rejection(v37, is_used, &[QUOIN, QUOIN], None);
            check_rejection(Some("3.4.0"), is_used, &[QUOIN, Some("3.4.23")], None);
            check_rejection(Some("3.5.0"), is_used, &[Some("3.5.33"), QUOIN], None);
            check_rejection(v37, is_used, &[QUOIN, Some("3.7.1")], Some("2 (etcd 3.7)"));
            check_rejection(Some("3.4.0"), is_used, &[Some("3.6.14"), None], Some("1 (etcd 3.6)"));
            check_rejection(None, is_used, &[Some("3.6.14")], Some("1 (etcd 3.6)"));
            // Peers of unknown version.
            check_rejection(Some("3.5.0"), is_used, &[QUOIN, None], None);
            let unknown = (!is_used).then_some("2 (of unknown version)");
            check_rejection(v37, is_used, &[QUOIN, None], unknown);
            check_rejection(None, is_used, &[QUOIN, None], unknown);
        }
    }

    #[test]
    fn etcd_version_strings_are_parsed() {
        for text in ["3.7.1", "3.7.0-rc.0", "3.7.9+git"] {
            assert_eq!(minor(text), "3.7.0".parse().ok(), "{text}");
        }
        assert_eq!(minor("3.7"), None);
        assert_eq!(minor(""), None);
        assert_eq!(minor(version::ETCD_VERSION), Some(ClusterVersion::NEWEST));
    }
}
