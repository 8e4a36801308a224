//! Joins an existing cluster that has already added this member, by fetching the member and cluster
//! IDs from the other members.
//!
//! The member starts with an empty log and receives everything from the leader. Until it has
//! applied its own addition, it knows its peers only from `--initial-cluster`.
//!
//! Its [survey](crate::survey) lets it dial and accept the members that those list. They may be
//! unable to dial it, as behind a firewall, or while its name waits for its readiness.

use quoin_api::error::Error;
use quoin_api::replica::is_replica_id;
use quoin_config::{Config, InitialCluster, Url, url_strings, version};
use quoin_log::{self as log, record};
use quoin_node::survey::ExistingCluster;
use quoin_peer::Dialer;
use quoin_raft::NodeId;
use quoin_socket::resolver::LookupError;
use quoin_store::{ClusterVersion, Member};
use quoin_wal::WalMetadata;

use crate::transport::peer_http::{DOWNGRADE_PATH, PeerPort};
use crate::version::peer_versions::minor;
use crate::version::publish;

const CANNOT_FETCH: &str = "cannot fetch cluster info from peer urls";

/// The reason why a member cannot join an existing cluster, in etcd's wording.
#[derive(Debug, thiserror::Error)]
pub enum JoinClusterError {
    /// `quoin-config` rejects `--initial-cluster`, for this reason.
    #[error("{0}")]
    Config(String),
    /// No peer describes the cluster.
    #[error("{CANNOT_FETCH}: could not retrieve cluster information from the given URLs")]
    Unreachable,
    /// A peer describes a cluster without members.
    #[error("{CANNOT_FETCH}: failed to get raft cluster member(s) from the given URLs")]
    NoMembers,
    /// The members of this cluster do not match `--initial-cluster`.
    #[error("error validating peerURLs {cluster}: {1}", cluster = describe(.0))]
    PeerUrls(ExistingCluster, #[source] PeerUrlsError),
    /// The member with this ID was not added as a read replica.
    #[error(
        "--read-replica is set, but member {0:x} was not added with \
         'etcdctl member add --read-replica'"
    )]
    NotReplica(u64),
    /// The cluster version is unknown or unsupported.
    #[error("incompatible with current running cluster")]
    Incompatible,
    /// The cluster exceeds `--max-learners`. etcd uses the prefix of its `membership` package.
    #[error("{}", Error::TooManyLearners.message().replace("etcdserver", "membership"))]
    TooManyLearners,
}

/// A mismatch between the members of a cluster and `--initial-cluster`.
#[derive(Debug, thiserror::Error)]
pub enum PeerUrlsError {
    /// They differ in the number of members.
    #[error("member count is unequal")]
    Count,
    /// No entry has the URLs of a member.
    #[error(
        "PeerURLs: no match found for existing member ({id:x}, [{}]), last resolver error \
         ({reason})",
        .urls.join(" ")
    )]
    Unlisted {
        /// The member's ID.
        id: u64,
        /// The member's peer URLs.
        urls: Vec<String>,
        /// The last mismatch that `quoin-config` found.
        reason: String,
    },
    /// No member has the URLs of the entry with this name.
    #[error("no member has the URLs of {0}")]
    NotAdded(String),
}

/// Fetches this member's ID and the cluster ID from the peers in `--initial-cluster`. `resolve`
/// resolves a URL's host to an address.
///
/// # Errors
/// Fails if no peer responds, or if this member's URLs, version or learner limit do not fit the
/// cluster.
pub async fn identify(
    config: &Config,
    dialer: &Dialer,
    resolve: impl FnMut(&Url) -> Result<String, LookupError>,
) -> Result<WalMetadata, JoinClusterError> {
    let cluster = config.check_join().map_err(JoinClusterError::Config)?;
    let existing = existing_cluster(dialer, &seed_urls(config)).await?;

    let local_id = find_local_id(&cluster, &config.name, &existing.members, resolve)
        .map_err(|error| JoinClusterError::PeerUrls(existing.clone(), error))?;
    if config.read_replica && !is_replica_id(local_id) {
        return Err(JoinClusterError::NotReplica(local_id));
    }

    let others = existing.members.iter().filter(|member| member.id != local_id);
    if !is_compatible(dialer, others).await {
        return Err(JoinClusterError::Incompatible);
    }

    let learners = existing.members.iter().filter(|it| it.is_learner && !it.is_replica()).count();
    if learners > usize::try_from(config.max_learners).unwrap_or(0) {
        return Err(JoinClusterError::TooManyLearners);
    }

    Ok(WalMetadata { node: NodeId(local_id), cluster: existing.id })
}

/// Returns the peer URLs of the other members in `--initial-cluster` and `--autopilot-peers`,
/// sorted in the order in which they are tried.
pub fn seed_urls(config: &Config) -> Vec<String> {
    let cluster = config.initial_cluster().unwrap_or_default().0;
    let others = cluster.iter().filter(|(name, _)| **name != config.name);
    let mut urls: Vec<String> = others.flat_map(|(_, urls)| url_strings(urls)).collect();
    urls.extend(url_strings(&config.autopilot_peers));
    urls.sort_unstable();
    urls
}

/// Returns the cluster description from the first URL that responds.
async fn existing_cluster(
    dialer: &Dialer,
    urls: &[String],
) -> Result<ExistingCluster, JoinClusterError> {
    for url in urls {
        match PeerPort::new(dialer, url).any_cluster().await {
            Ok(existing) if existing.members.is_empty() => {
                return Err(JoinClusterError::NoMembers);
            }
            Ok(existing) => return Ok(existing),
            Err(error) => log::warn!("failed to get cluster response",
                "address" => format!("{url}/members"), "error" => error.to_string()),
        }
    }
    Err(JoinClusterError::Unreachable)
}

/// Matches every cluster member to an `--initial-cluster` entry by its peer URLs. Returns the ID of
/// the member that matches `name`.
fn find_local_id(
    cluster: &InitialCluster,
    name: &str,
    members: &[Member],
    mut resolve: impl FnMut(&Url) -> Result<String, LookupError>,
) -> Result<u64, PeerUrlsError> {
    if members.len() != cluster.0.len() {
        return Err(PeerUrlsError::Count);
    }

    let mut local_id = None;
    for member in members {
        let found = cluster.name_at(&member.peer_urls, &mut resolve).map_err(|reason| {
            PeerUrlsError::Unlisted { id: member.id, urls: member.peer_urls.clone(), reason }
        })?;
        if found == name {
            local_id = Some(member.id);
        }
    }

    local_id.ok_or_else(|| PeerUrlsError::NotAdded(name.to_owned()))
}

/// Formats a cluster as etcd prints it in error messages.
fn describe(existing: &ExistingCluster) -> String {
    let member = |member: &Member| {
        format!(
            "&{{ID:{:x} RaftAttributes:{{PeerURLs:[{}] IsLearner:{}}} Attributes:{}}}",
            member.id,
            member.peer_urls.join(" "),
            member.is_learner,
            publish::attributes_text(&member.name, &member.client_urls),
        )
    };
    let members: Vec<String> = existing.members.iter().map(member).collect();
    format!("{{ClusterID:{:x} Members:[{}] RemovedMemberIDs:[]}}", existing.id, members.join(" "))
}

/// Returns whether at least one peer reports a cluster version that this release supports, and no
/// peer reports an unsupported one.
async fn is_compatible(dialer: &Dialer, others: impl Iterator<Item = &Member>) -> bool {
    let others: Vec<&Member> = others.collect();
    let mut newest = minor(version::ETCD_VERSION);
    if is_downgrading(dialer, &others).await {
        // During a downgrade, this member may be an older replacement, so allow one more minor
        // version.
        newest = newest.map(|newest| ClusterVersion { minor: newest.minor + 1, ..newest });
    }

    let mut is_known = false;
    for member in others {
        // The peer may be down, or the cluster version may not be decided yet.
        let Some(version) = cluster_version(dialer, member).await else { continue };
        if version < ClusterVersion::UNDECIDED || newest < Some(version) {
            let text = if version < ClusterVersion::UNDECIDED {
                "cluster version of remote member is not compatible; too low"
            } else {
                "cluster version of remote member is not compatible; too high"
            };
            log::write(&record!(Warn, text, "remote-member-id" => format!("{:x}", member.id),
                "remote-member-cluster-version" => version.to_string()));
            return false;
        }
        is_known = true;
    }
    is_known
}

/// Returns whether a cluster downgrade is in progress.
async fn is_downgrading(dialer: &Dialer, others: &[&Member]) -> bool {
    for url in others.iter().flat_map(|other| &other.peer_urls) {
        // One response is enough, because the peer serves it with a linearizable read.
        if let Ok(response) = PeerPort::new(dialer, url).get(DOWNGRADE_PATH).await {
            return response.body == "true";
        }
    }
    false
}

/// Returns the cluster version that `member` reports, or `None` if it is unreachable or has none.
async fn cluster_version(dialer: &Dialer, member: &Member) -> Option<ClusterVersion> {
    for url in &member.peer_urls {
        if let Ok(versions) = PeerPort::new(dialer, url).versions().await {
            return versions.etcdcluster.parse().ok();
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, url: &str) -> Member {
        Member { id, peer_urls: vec![url.to_owned()], ..Member::default() }
    }

    #[track_caller]
    fn check(members: &[Member], expected: Result<u64, &str>) {
        let cluster = InitialCluster::parse("a=http://10.0.0.1:1,b=http://b:1").unwrap();
        let resolve = |url: &Url| match url.host() {
            "b" => Ok(format!("10.0.0.2:{}", url.port_text())),
            host => Ok(format!("{host}:{}", url.port_text())),
        };
        let found = find_local_id(&cluster, "b", members, resolve);
        assert_eq!(found.map_err(|error| error.to_string()), expected.map_err(str::to_owned));
    }

    #[test]
    fn local_id_is_found_by_peer_urls() {
        let (a, b) = (member(1, "http://10.0.0.1:1"), member(2, "http://10.0.0.2:1"));
        check(&[a.clone(), b], Ok(2));
        check(std::slice::from_ref(&a), Err("member count is unequal"));
        check(
            &[a, member(3, "http://10.0.0.3:1")],
            Err("PeerURLs: no match found for existing member (3, [http://10.0.0.3:1]), last \
                 resolver error (resolved urls: \"http://10.0.0.3:1\" != \"http://10.0.0.2:1\")"),
        );
    }

    #[test]
    fn cluster_description_matches_go_format() {
        let existing = ExistingCluster {
            id: 0xab,
            members: vec![member(0xc, "http://a:1")],
            history: quoin_api::history::HistoryId::UNKNOWN,
        };
        assert_eq!(
            describe(&existing),
            "{ClusterID:ab Members:[&{ID:c RaftAttributes:{PeerURLs:[http://a:1] IsLearner:false} \
             Attributes:{Name: ClientURLs:[]}}] RemovedMemberIDs:[]}"
        );
    }
}
