//! Decides whether a member with corrupt files may be rebuilt from its peers.

use thiserror::Error;

use crate::Rebuild;
use crate::rebuild::SurvivingState;

/// The facts about a member that its files do not hold.
#[derive(Clone, Debug, Default)]
pub struct RebuildSite {
    /// The peer URLs of the other members, according to the flags.
    pub seed_urls: Vec<String>,
    /// This member's peer URLs, according to the flags.
    pub advertised_urls: Vec<String>,
    /// The reason that the directories cannot be renamed, if any.
    pub immovable: Option<String>,
    /// See [`Budget::rebuild_shortfall`](crate::Budget::rebuild_shortfall).
    pub shortfall_bytes: u64,
    /// See [`Budget::kept_bytes`](crate::Budget::kept_bytes).
    pub kept_bytes: u64,
}

/// Why a member cannot be rebuilt.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum RebuildObstacle {
    /// No file identifies the member, or it has no peers.
    #[error("no other member is known")]
    NoPeers,
    /// A rebuild would run under an ID that is in use.
    #[error("its WAL belongs to a member with different peer URLs")]
    AnotherMember,
    /// See [`RebuildSite::immovable`].
    #[error("{0}")]
    Immovable(String),
    /// The old files and a new copy do not fit on the disk together.
    #[error(
        "the disk needs {0} more free bytes for a second copy of the data; free them, or replace \
         this member with `etcdctl --endpoints=URL member replace`"
    )]
    NoRoom(u64),
    /// A second copy does not fit either, but the operator can delete kept files.
    #[error(
        "the disk needs {missing_bytes} more free bytes, and member/*.kept-N take {kept_bytes}; \
         delete those directories if the cluster has all its data, or move them to another disk"
    )]
    KeptFiles {
        /// The free space that the rebuild lacks.
        missing_bytes: u64,
        /// The size of the kept files.
        kept_bytes: u64,
    },
}

/// Decides whether a corrupt member can be rebuilt from its peers, and which URLs to contact.
///
/// `remains` is read from its files, and `site` comes from its flags and its disk. The caller must
/// still check that the other members have a quorum without this one.
///
/// # Errors
/// See [`RebuildObstacle`].
pub fn plan_rebuild(
    remains: &SurvivingState,
    site: RebuildSite,
) -> Result<Rebuild, RebuildObstacle> {
    let metadata = remains.metadata.ok_or(RebuildObstacle::NoPeers)?;
    let others = remains.members.iter().filter(|(id, _)| **id != metadata.node.0);
    let known: Vec<String> = others.flat_map(|(_, urls)| urls.clone()).collect();

    // URLs that match no member are inconclusive, because only the first start needs the flag.
    if known.iter().any(|url| site.advertised_urls.contains(url)) {
        return Err(RebuildObstacle::AnotherMember);
    }

    // The flags may list removed members, so use them only if the files have no membership.
    let contacts = if remains.members.is_empty() { site.seed_urls } else { known };
    if contacts.is_empty() {
        return Err(RebuildObstacle::NoPeers);
    }

    if let Some(reason) = site.immovable {
        return Err(RebuildObstacle::Immovable(reason));
    }
    match (site.shortfall_bytes, site.kept_bytes) {
        (0, _) => Ok(Rebuild { metadata, term: remains.term, contacts }),
        (missing_bytes, 0) => Err(RebuildObstacle::NoRoom(missing_bytes)),
        (missing_bytes, kept_bytes) => {
            Err(RebuildObstacle::KeptFiles { missing_bytes, kept_bytes })
        }
    }
}

#[cfg(test)]
mod tests {
    use quoin_raft::NodeId;
    use quoin_wal::WalMetadata;

    use super::*;

    fn urls(id: u64) -> Vec<String> {
        vec![format!("http://h{id}:1")]
    }

    fn contacts(site: RebuildSite) -> Result<Vec<String>, RebuildObstacle> {
        let metadata = Some(WalMetadata { node: NodeId(1), cluster: 7 });
        let members = [1, 2].map(|id| (id, urls(id))).into();
        let remains = SurvivingState { metadata, members, ..SurvivingState::default() };
        plan_rebuild(&remains, site).map(|rebuild| rebuild.contacts)
    }

    #[test]
    fn wal_copied_from_another_member_is_not_rebuilt() {
        let at = |id| contacts(RebuildSite { advertised_urls: urls(id), ..RebuildSite::default() });
        assert_eq!(
            [1, 2, 3].map(at),
            [Ok(urls(2)), Err(RebuildObstacle::AnotherMember), Ok(urls(2))]
        );
    }

    #[test]
    fn rebuild_needs_room() {
        let site = RebuildSite { shortfall_bytes: 5, ..RebuildSite::default() };
        assert_eq!(contacts(site), Err(RebuildObstacle::NoRoom(5)));
    }
}
