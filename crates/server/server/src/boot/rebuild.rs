//! Decides at startup whether a member with corrupt files can be rebuilt from its peers, which
//! requires that they have a quorum without it.
//!
//! See `quoin_datadir::rebuild` for what happens to the files.

use quoin_cluster::{join, rebuild::wait_for_peer_quorum};
use quoin_config::{Config, url_strings};
use quoin_datadir::rebuild::{DIVERGED, Rebuild, SurvivingState, mark_corrupt};
use quoin_datadir::{DataDir, MismatchError, RecoverError, forced_path, kept_directories};
use quoin_log as log;
use quoin_vfs::FileSystem;
use tokio::runtime::Runtime;

use super::bootstrap::while_serving_peers;
use super::data_dir::rebuild_blocker;
use super::error::BootError;
use super::listeners::PeerListeners;

/// Returns true if `--force-new-cluster` takes effect at this start. Warns if it is ignored.
pub(super) fn is_forced(config: &Config, fs: &dyn FileSystem, dir: &DataDir) -> bool {
    let path = forced_path(dir);
    let is_ignored = config.force_new_cluster && fs.exists(&path).unwrap_or(false);
    if is_ignored {
        log::warn!("ignored --force-new-cluster because the previous start had it too; remove the \
                    flag, or delete this file to force a new cluster again",
            "path" => path.display().to_string());
    }
    config.force_new_cluster && !is_ignored
}

/// Returns whether the directory layout allows an automatic rebuild, and warns if it does not.
pub(super) fn is_possible(dir: &DataDir) -> bool {
    let obstacle = rebuild_blocker(dir);
    if let Some(obstacle) = &obstacle {
        log::warn!("this member cannot be rebuilt automatically", "reason" => obstacle);
    }
    obstacle.is_none()
}

/// Warns about replaced directories that were kept for the operator to inspect and delete.
pub(super) fn log_kept(fs: &dyn FileSystem, dir: &DataDir) {
    for path in kept_directories(fs, dir) {
        log::warn!("kept replaced files that may hold another history; delete them when they are \
                    no longer needed", "path" => path.display().to_string());
    }
}

/// Returns the error for corruption that the other members cannot repair, and logs the remedy.
pub(super) fn unrepaired(config: &Config, corruption: RecoverError) -> BootError {
    // A rollback is not corruption, and its error message has its own remedy.
    if matches!(corruption, RecoverError::Mismatch(MismatchError::RolledBack { .. })) {
        return corruption.into();
    }
    log::error!("this member cannot start; restore a backup, or run etcdutl salvage to recover \
                 the intact keys", "data-dir" => &config.data_dir);
    corruption.into()
}

/// Moves the corrupt files aside, so that the next recovery starts with an empty log and the leader
/// replicates the data again.
///
/// # Errors
/// Returns `corruption` if no peers are known, if they have no quorum without this member, or if
/// the files belong to another member or cannot be moved.
pub(super) fn prepare(
    config: &Config,
    corruption: RecoverError,
    fs: &dyn FileSystem,
    dir: &DataDir,
    peer_listeners: &PeerListeners,
    runtime: &Runtime,
) -> Result<(), BootError> {
    let remains = SurvivingState::read(fs, dir);
    // The flags may list removed members, so use them only if no membership can be read from the
    // files.
    let contacts = if remains.members.is_empty() {
        join::seed_urls(config)
    } else {
        let own = remains.metadata.map_or(0, |metadata| metadata.node.0);
        let others = remains.members.iter().filter(|(id, _)| **id != own);
        others.flat_map(|(_, urls)| urls.clone()).collect()
    };
    let Some(metadata) = remains.metadata.filter(|_| !contacts.is_empty()) else {
        return Err(unrepaired(config, corruption));
    };
    if is_another_member(&remains, &url_strings(&config.initial_advertise_peer_urls)) {
        log::error!("cannot rebuild this member from its peers",
            "error" => "its WAL belongs to a member with different peer URLs");
        return Err(corruption.into());
    }
    if let Some(obstacle) = rebuild_blocker(dir) {
        log::error!("cannot rebuild this member from its peers", "error" => obstacle);
        return Err(corruption.into());
    }
    log::error!("this member's data files are corrupt", "error" => corruption.to_string(),
        "local-member-id" => format!("{:x}", metadata.node.0));
    let quorum_check = wait_for_peer_quorum(&peer_listeners.tls.dialer, &contacts, &metadata);
    if let Err(reason) = runtime.block_on(while_serving_peers(peer_listeners, quorum_check))? {
        log::error!("cannot rebuild this member from its peers", "error" => reason);
        return Err(unrepaired(config, corruption));
    }
    if corruption.is_divergence() {
        mark_corrupt(fs, dir, &format!("{corruption}; {DIVERGED}")).map_err(RecoverError::from)?;
    }
    let started = Rebuild { metadata, term: remains.term, contacts }.start(fs, dir);
    started.map_err(RecoverError::from)?;
    log::warn!("moved the corrupt files aside; rebuilding from the leader",
        "local-member-id" => format!("{:x}", metadata.node.0));
    Ok(())
}

/// Returns whether the advertised peer URLs belong to a different member than the data files do. A
/// rebuild would then run under an ID that is in use.
///
/// URLs that match no member are inconclusive, because the flag is needed only on the first start.
fn is_another_member(remains: &SurvivingState, advertised: &[String]) -> bool {
    let own = remains.metadata.map(|metadata| metadata.node.0);
    let mut members = remains.members.iter();
    members.any(|(id, urls)| Some(*id) != own && urls.iter().any(|url| advertised.contains(url)))
}

#[cfg(test)]
mod tests {
    use quoin_node::raft::NodeId;
    use quoin_node::wal::WalMetadata;

    use super::{SurvivingState, is_another_member};

    #[test]
    fn wal_copied_from_another_member_is_not_rebuilt() {
        let urls = |id: u64| vec![format!("http://h{id}:1")];
        let metadata = Some(WalMetadata { node: NodeId(1), cluster: 7 });
        let members = [1, 2].map(|id| (id, urls(id))).into();
        let remains = SurvivingState { metadata, members, ..SurvivingState::default() };
        assert_eq!(
            [1, 2, 3].map(|id| is_another_member(&remains, &urls(id))),
            [false, true, false]
        );
    }
}
