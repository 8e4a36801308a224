//! Decides at startup whether a member with corrupt files can be rebuilt from its peers, which
//! requires that they have a quorum without it.
//!
//! See `quoin_datadir::rebuild` for what happens to the files.

use quoin_cluster::join;
use quoin_cluster::startup::WaitingMember;
use quoin_config::url_strings;
use quoin_datadir::inventory::Overview;
use quoin_datadir::plan::{
    Outcome, Purpose, RebuildObstacle, RebuildSite, Remedy, StartFlags, plan, plan_rebuild,
};
use quoin_datadir::rebuild::SurvivingState;
use quoin_datadir::{Budget, DataDir, MismatchError, RecoverError, kept_directories, scan};
use quoin_log as log;
use quoin_node::startup::{StartCase, StartStep};
use quoin_vfs::FileSystem;

use super::context::BootContext;
use super::data_dir::rebuild_blocker;
use super::error::BootError;
use super::waiting;

/// Returns whether the directory layout allows an automatic rebuild, and warns if it does not.
pub(super) fn is_possible(dir: &DataDir) -> bool {
    let Some(obstacle) = rebuild_blocker(dir) else { return true };
    log::warn!("this member cannot be rebuilt automatically", "reason" => obstacle);
    false
}

/// Returns whether the directory layout and the free space allow a rebuild now.
pub(super) fn fits(context: &BootContext<'_>) -> bool {
    let BootContext { storage, fs, dir, .. } = *context;
    let shortfall = Budget::new(fs, dir, &storage.wal_options()).rebuild_shortfall();
    shortfall == 0 && rebuild_blocker(dir).is_none()
}

/// Warns about replaced directories that were kept for the operator to inspect and delete.
pub(super) fn log_kept(fs: &dyn FileSystem, dir: &DataDir) {
    for path in kept_directories(fs, dir) {
        log::warn!("kept replaced files that may hold another history; delete them when they are \
                    no longer needed", "path" => path.display().to_string());
    }
}

/// Returns the error for corruption that the other members cannot repair, and logs the remedy.
pub(super) fn unrepaired(context: &BootContext<'_>, corruption: RecoverError) -> BootError {
    // A rollback is not corruption, and its error message has its own remedy.
    if matches!(corruption, RecoverError::Mismatch(MismatchError::RolledBack { .. })) {
        return corruption.into();
    }

    let BootContext { config, fs, dir, .. } = *context;
    let purpose = Purpose::Start(StartFlags::default());
    let outcome = scan(fs.as_ref(), dir).map(|scan| plan(&scan.inventory, &purpose).outcome);
    let remedy = match outcome {
        Ok(Outcome::Refuse(refusal)) => refusal.remedy,
        Ok(Outcome::Rescan | Outcome::Use(_)) | Err(_) => Remedy::Salvage,
    };

    log::error!("this member cannot start; restore a backup, or run etcdutl salvage to recover \
                 the intact keys", "data-dir" => &config.data_dir, "remedy" => remedy.text(dir));
    corruption.into()
}

/// Moves the corrupt files aside, so that the next recovery starts with an empty log and the leader
/// replicates the data again.
///
/// # Errors
/// Returns `corruption` if no peers are known, if they have no quorum without this member, or if
/// the files belong to another member, cannot be moved or leave no space for a second copy.
pub(super) fn prepare(
    context: &BootContext<'_>,
    corruption: RecoverError,
) -> Result<(), BootError> {
    let fs = context.fs.as_ref();
    let dir = context.dir;

    let site = site(context)?;
    let rebuild = match plan_rebuild(&SurvivingState::read(fs, dir), site) {
        Ok(rebuild) => rebuild,
        Err(RebuildObstacle::NoPeers) => return Err(unrepaired(context, corruption)),
        Err(obstacle) => {
            log::error!("cannot rebuild this member from its peers",
                "error" => obstacle.to_string());
            return Err(corruption.into());
        }
    };

    let metadata = rebuild.metadata;
    log::error!("this member's data files are corrupt", "error" => corruption.to_string(),
        "local-member-id" => format!("{:x}", metadata.node.0));

    let member = WaitingMember::new(StartCase::Corrupt(rebuild.clone()));
    if let StartStep::Refuse(reason) = waiting::for_step(context, &member)? {
        log::error!("cannot rebuild this member from its peers", "error" => reason);
        return Err(unrepaired(context, corruption));
    }

    rebuild.start(fs, dir).map_err(RecoverError::from)?;
    log::warn!("moved the corrupt files aside; rebuilding from the leader",
        "local-member-id" => format!("{:x}", metadata.node.0));
    Ok(())
}

/// Collects the settings and the state of the disk that decide whether a rebuild is possible.
fn site(context: &BootContext<'_>) -> Result<RebuildSite, BootError> {
    let BootContext { config, storage, fs, dir, .. } = *context;
    // A rebuild that starts over deletes its partial files, so it needs no more space than it had.
    let is_restart = Overview::read(fs.as_ref(), dir)?.rebuild().is_some();
    let budget = Budget::new(fs, dir, &storage.wal_options());

    Ok(RebuildSite {
        seed_urls: join::seed_urls(config),
        advertised_urls: url_strings(&config.initial_advertise_peer_urls),
        immovable: rebuild_blocker(dir),
        shortfall_bytes: if is_restart { 0 } else { budget.rebuild_shortfall() },
        kept_bytes: budget.kept_bytes(),
    })
}
