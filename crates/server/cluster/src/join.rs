//! Joining a cluster that has added this member: its members say who it is there.
//!
//! The member begins with an empty log, and the leader sends everything. Until it has learned of
//! its own addition that way, it knows the others only from `--initial-cluster`.
//!
//! Not here: the log (`quoin_node`), and whom consensus listens to (`unknown_senders`).

use quoin_api::error::Error;
use quoin_config::{Config, InitialCluster, Url, texts, version};
use quoin_log::{self as log, record};
use quoin_node::raft::NodeId;
use quoin_node::wal::Metadata;
use quoin_peer::{CLUSTER_ID, Dialer};
use quoin_store::{ClusterVersion, Member};
use serde::Deserialize;

use crate::listed::read_members;
use crate::peer_versions::{UNDECIDED, minor};
use crate::{ask, downgrade, publish};

/// What a member says about the version of its cluster.
#[derive(Deserialize)]
struct Versions {
    etcdcluster: String,
}

/// A cluster as one of its members describes it.
pub(crate) struct Existing {
    pub(crate) id: u64,
    pub(crate) members: Vec<Member>,
}

/// Asks the members of `--initial-cluster` who this member is. `resolve` turns the host of a URL
/// into an address.
///
/// # Errors
/// Returns etcd's text if they do not answer, or if it is not a member that can work there.
pub async fn identify(
    config: &Config,
    dialer: &Dialer,
    resolve: impl FnMut(&Url) -> Result<String, String>,
) -> Result<Metadata, String> {
    let cluster = config.check_join()?;
    let existing = existing_cluster(dialer, &contacts(config)).await;
    let existing =
        existing.map_err(|error| format!("cannot fetch cluster info from peer urls: {error}"))?;
    let own = own_id(&cluster, &config.name, &existing.members, resolve)
        .map_err(|reason| format!("error validating peerURLs {}: {reason}", describe(&existing)))?;
    let others = existing.members.iter().filter(|member| member.id != own);
    if !is_compatible(dialer, others).await {
        return Err("incompatible with current running cluster".to_owned());
    }
    let learners = existing.members.iter().filter(|member| member.is_learner).count();
    if learners > usize::try_from(config.max_learners).unwrap_or(0) {
        return Err(Error::TooManyLearners.message().replace("etcdserver", "membership"));
    }
    Ok(Metadata { node: NodeId(own), cluster: existing.id })
}

/// Returns the peer URLs of the others in `--initial-cluster`, in the order in which they are
/// asked.
pub fn contacts(config: &Config) -> Vec<String> {
    let cluster = config.initial_cluster().unwrap_or_default().0;
    let others = cluster.iter().filter(|(name, _)| **name != config.name);
    let mut urls: Vec<String> = others.flat_map(|(_, urls)| texts(urls)).collect();
    urls.sort_unstable();
    urls
}

/// Returns what the first of these URLs says that answers.
async fn existing_cluster(dialer: &Dialer, urls: &[String]) -> Result<Existing, &'static str> {
    for url in urls {
        match describe_by(dialer, url).await {
            Ok(existing) if existing.members.is_empty() => {
                return Err("failed to get raft cluster member(s) from the given URLs");
            }
            Ok(existing) => return Ok(existing),
            Err(error) => log::warn!("failed to get cluster response",
                "address" => format!("{url}/members"), "error" => error),
        }
    }
    Err("could not retrieve cluster information from the given URLs")
}

pub(crate) async fn describe_by(dialer: &Dialer, url: &str) -> Result<Existing, String> {
    let answer = ask::try_get(dialer, url, "/members").await?;
    let members = read_members(&answer.body).map_err(|error| error.to_string())?;
    let id = answer.headers.get(CLUSTER_ID).and_then(|id| id.to_str().ok());
    let id = id.and_then(|id| u64::from_str_radix(id, 16).ok());
    Ok(Existing { id: id.ok_or("the cluster has no ID")?, members })
}

/// Finds each member in `--initial-cluster` by its URLs. Returns the ID of the one with this name.
fn own_id(
    cluster: &InitialCluster,
    name: &str,
    members: &[Member],
    mut resolve: impl FnMut(&Url) -> Result<String, String>,
) -> Result<u64, String> {
    if members.len() != cluster.0.len() {
        return Err("member count is unequal".to_owned());
    }
    let mut own = None;
    for member in members {
        let found = cluster.name_at(&member.peer_urls, &mut resolve).map_err(|reason| {
            let urls = member.peer_urls.join(" ");
            format!(
                "PeerURLs: no match found for existing member ({:x}, [{urls}]), last resolver \
                 error ({reason})",
                member.id
            )
        })?;
        if found == name {
            own = Some(member.id);
        }
    }
    own.ok_or_else(|| format!("no member has the URLs of {name}"))
}

/// Writes a cluster as Go prints it.
fn describe(existing: &Existing) -> String {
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

/// Returns true if one of the members runs in a cluster version that this release knows, and none
/// in another one.
async fn is_compatible(dialer: &Dialer, others: impl Iterator<Item = &Member>) -> bool {
    let others: Vec<&Member> = others.collect();
    let mut newest = minor(version::ETCD_VERSION);
    if is_downgraded(dialer, &others).await {
        // This member may be one of those for whom it is.
        newest = newest.map(|newest| ClusterVersion { minor: newest.minor + 1, ..newest });
    }
    let mut is_known = false;
    for member in others {
        // It may be down, or the cluster may have no version yet.
        let Some(version) = cluster_version(dialer, member).await else { continue };
        if version < UNDECIDED || newest < Some(version) {
            let text = match version < UNDECIDED {
                true => "cluster version of remote member is not compatible; too low",
                false => "cluster version of remote member is not compatible; too high",
            };
            log::write(&record!(Warn, text, "remote-member-id" => format!("{:x}", member.id),
                "remote-member-cluster-version" => version.to_string()));
            return false;
        }
        is_known = true;
    }
    is_known
}

/// Returns true if the cluster is on its way to an older version.
async fn is_downgraded(dialer: &Dialer, others: &[&Member]) -> bool {
    for url in others.iter().flat_map(|other| &other.peer_urls) {
        // Whoever answers has looked at what a majority knows.
        if let Ok(answer) = ask::try_get(dialer, url, downgrade::PATH).await {
            return answer.body == "true";
        }
    }
    false
}

async fn cluster_version(dialer: &Dialer, member: &Member) -> Option<ClusterVersion> {
    for url in &member.peer_urls {
        if let Ok(answer) = ask::try_get(dialer, url, "/version").await {
            let versions: Versions = serde_json::from_slice(&answer.body).ok()?;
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
        let found = own_id(&cluster, "b", members, resolve);
        assert_eq!(found, expected.map_err(str::to_owned));
    }

    #[test]
    fn a_member_finds_itself_by_its_urls() {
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
    fn a_cluster_is_described_as_go_prints_it() {
        let existing = Existing { id: 0xab, members: vec![member(0xc, "http://a:1")] };
        assert_eq!(
            describe(&existing),
            "{ClusterID:ab Members:[&{ID:c RaftAttributes:{PeerURLs:[http://a:1] IsLearner:false} \
             Attributes:{Name: ClientURLs:[]}}] RemovedMemberIDs:[]}"
        );
    }
}
