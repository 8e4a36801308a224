//! Bootstraps a new member or recovers an existing one from its data directory.
//!
//! `quoin_datadir::plan` decides what happens to the files. This module adds the steps that need
//! the configuration or the other members: finding the member's IDs, deciding whether
//! `--force-new-cluster` applies, and repairing corrupt files.
//!
//! Invariants:
//! - The data directory is locked before its log is opened or created.
//! - Corrupt files get at most one repair per start, and none if `--force-new-cluster` takes
//!   effect, because they are then the cluster's only copy.

use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;
use std::time::Duration;

use quoin_cluster::autopilot::stored_bootstrap;
use quoin_cluster::startup::WaitingMember;
use quoin_cluster::wall_clock::now_ms;
use quoin_config::{Config, Feature};
use quoin_datadir::choice::{force_again, mark_from_etcd, unmark_from_etcd};
use quoin_datadir::etcd_db::{EtcdDb, Origin};
use quoin_datadir::inventory::Overview;
use quoin_datadir::plan::{StartKind, check_blank};
use quoin_datadir::repeated_force::ForceEffect;
use quoin_datadir::short_log::ShortLog;
use quoin_datadir::{Bootstrap, OtherMembers, RecoverError};
use quoin_frontend::clock::{request_timeout_ticks, ticks_of};
use quoin_gocompat::size;
use quoin_grpc::watch::PROGRESS_PERIOD_MIN;
use quoin_log as log;
use quoin_node::NodeOptions;
use quoin_node::recover::{Recovered, recover_with};
use quoin_node::startup::{StartCase, StartStep};
use quoin_raft::NodeId;
use quoin_runtime::RuntimeWaiters;
use quoin_store::WriteOptions;

use super::context::BootContext;
use super::error::BootError;
use super::{autopilot, blank, bootstrap, data_dir, force, initial_root, rebuild, waiting};

/// The largest `--max-request-bytes` that etcd recommends.
const RECOMMENDED_REQUEST_BYTES: usize = 10 << 20;

/// How long to wait for a read index confirmation before retrying, as in etcd.
const READ_RETRY: Duration = Duration::from_millis(500);

/// The minimum interval between checkpoints of a lease's remaining TTL. Checkpoints keep a leader
/// change from resetting the lease to its full TTL.
const LEASE_CHECKPOINT: Duration = Duration::from_secs(10);

/// Opens the member's data, and returns its node and the lock on its directory. `has_run` is
/// whether the directories already hold a member.
pub(super) fn recover_member(
    context: &BootContext<'_>,
    has_run: bool,
) -> Result<(Recovered<RuntimeWaiters>, EtcdDb), BootError> {
    let BootContext { config, fs, dir, .. } = *context;
    if has_run {
        log::info!("server has already been initialized",
            "data-dir" => &config.data_dir, "dir-type" => "member");
    }
    log::write(&config.starting_record(has_run));
    warn_about_settings(config);

    let overview = Overview::read(fs.as_ref(), dir)?;
    if !has_run {
        // Check before contacting the peers, whose response would hide this cause.
        check_blank(&overview)?;
    }
    prepare_directories(context).map_err(|error| bootstrap_failed(config, error))?;
    let bootstrap =
        identify(context, &overview).map_err(|error| bootstrap_failed(config, error))?;
    let options = node_options(config, bootstrap.metadata.node);

    let mut db = EtcdDb::lock(fs, dir)?;
    // A member that only returns from etcd keeps its v2 default. The marker precedes the import,
    // which a crash could interrupt.
    let is_from_etcd = has_run && !overview.has_store && db.origin() == Some(Origin::Other);
    if is_from_etcd {
        mark_from_etcd(fs.as_ref(), dir)?;
    }
    initial_root::update_marker(fs.as_ref(), config, has_run)?;
    let recovered = recover_or_repair(context, &options, &bootstrap).inspect_err(|_| {
        // A start that rejects etcd's files changes nothing.
        if is_from_etcd && Overview::read(fs.as_ref(), dir).is_ok_and(|now| !now.has_store) {
            unmark_from_etcd(fs.as_ref(), dir).ok();
        }
    })?;

    if recovered.imported.is_some() {
        initial_root::remove_marker(fs.as_ref(), config)?;
    }
    // A full disk must not prevent startup. The next refresh retries the update.
    if let Err(error) = db.recovered() {
        log::warn!("failed to update member/snap", "error" => error.to_string());
    }
    dir.anchor(fs.as_ref())?;

    if let Some(user) = quoin_vfs::Heir::first() {
        log::info!("gave the new files to the owner of their directory", "uid" => user);
    }
    log_recovery(&recovered);
    rebuild::log_kept(fs.as_ref(), dir);
    log_member(&recovered, has_run);
    Ok((recovered, db))
}

/// Creates the member directory if it is missing, and anchors it against later moves.
fn prepare_directories(context: &BootContext<'_>) -> Result<(), BootError> {
    let BootContext { config, storage, fs, dir, .. } = *context;
    if storage.is_on_disk() {
        data_dir::prepare(fs.as_ref(), Path::new(&config.data_dir))?;
    } else {
        fs.create_dir_all(&config.member_dir())?;
    }

    dir.anchor_parents(fs.as_ref())?;
    Ok(())
}

/// Returns the IDs and initial members for a log that may have to be created.
fn identify(context: &BootContext<'_>, overview: &Overview) -> Result<Bootstrap, BootError> {
    let BootContext { config, fs, dir, .. } = *context;
    if let Some(stored) = stored_bootstrap(fs.as_ref(), dir)? {
        return Ok(stored);
    }

    let flags = blank::flags(config);
    let may_found = flags.may_found(overview);
    match flags.kind(overview) {
        StartKind::Restart => Ok(bootstrap::restart(config, may_found)),
        StartKind::Autopilot => autopilot::find_cluster(context, may_found),
        StartKind::Blank(rule) => blank::find_cluster(context, rule),
    }
}

/// Recovers the node from its files. If they are corrupt, repairs them and recovers again.
fn recover_or_repair(
    context: &BootContext<'_>,
    options: &NodeOptions,
    bootstrap: &Bootstrap,
) -> Result<Recovered<RuntimeWaiters>, BootError> {
    let BootContext { config, storage, fs, dir, .. } = *context;
    let others = if config.force_new_cluster { OtherMembers::Removed } else { OtherMembers::Kept };
    let wal_options = storage.wal_options();
    let recover = |others| recover_with(fs, dir, &wal_options, options.clone(), bootstrap, others);

    let force = force::decide(context)?;
    let mut is_forced = force == ForceEffect::Forces;
    let mut recovered = recover(others);

    let is_corrupt = recovered.as_ref().is_err_and(RecoverError::is_corruption);
    if is_corrupt && force == ForceEffect::IfCorrupt {
        force_again(fs.as_ref(), dir)?;
        is_forced = true;
        recovered = recover(others);
    }

    let corruption = match recovered {
        Err(error) if error.is_corruption() => error,
        other => return Ok(other?),
    };
    if is_forced {
        return Err(rebuild::unrepaired(context, corruption));
    }

    let others = repair(context, corruption)?.unwrap_or(others);
    Ok(recover(others)?)
}

/// Prepares the second recovery of corrupt files. Returns the role of the other members in it, if
/// that changes.
fn repair(
    context: &BootContext<'_>,
    corruption: RecoverError,
) -> Result<Option<OtherMembers>, BootError> {
    if let Some(log) = ShortLog::read(context.fs.as_ref(), context.dir) {
        match waiting::for_step(context, &WaitingMember::new(StartCase::ShortLog(log)))? {
            StartStep::Open(_) => {
                log::error!("starting with incomplete files, because no quorum of intact members \
                             exists; acknowledged writes may be lost",
                    "error" => corruption.to_string());
                return Ok(Some(OtherMembers::MayBeAhead));
            }
            StartStep::Rebuild(_) if rebuild::fits(context) => {}
            StartStep::Rebuild(_) => {
                log::warn!("starting with a short log, because this member cannot be rebuilt; the \
                            other members have every committed entry",
                    "error" => corruption.to_string());
                return Ok(Some(OtherMembers::MayBeAhead));
            }
            StartStep::Refuse(reason) => {
                log::error!("cannot rebuild this member from its peers", "error" => reason);
                return Err(rebuild::unrepaired(context, corruption));
            }
            StartStep::Wait(_) => unreachable!("the wait is over"),
        }
    }

    rebuild::prepare(context, corruption)?;
    Ok(None)
}

fn node_options(config: &Config, id: NodeId) -> NodeOptions {
    let election_ticks = u32::try_from(config.election_ticks()).unwrap_or(u32::MAX);
    // Lease checkpoints are on by default, unlike in etcd. An explicit feature gate overrides that.
    let lease_checkpoints =
        config.feature_gates.explicit_value(Feature::LeaseCheckpoint).unwrap_or(true);

    let memory = crate::memory::initial_budget(config);
    NodeOptions {
        id,
        election_ticks,
        heartbeat_ticks: 1,
        lease_checkpoint_ticks: ticks_of(config, LEASE_CHECKPOINT),
        lease_checkpoints,
        tick_ms: u64::try_from(config.heartbeat().as_millis()).unwrap_or(u64::MAX),
        request_timeout_ticks: request_timeout_ticks(config),
        read_retry_ticks: ticks_of(config, READ_RETRY),
        snapshot_count: config.snapshot_count,
        memory_budget: memory.cache_bytes(),
        memory,
        segment_bytes: WriteOptions::default().segment_bytes,
        catchup_entries: config.snapshot_catchup_entries,
        pre_vote: config.pre_vote,
        seed: RandomState::new().hash_one(id.0),
        start_ms: now_ms(),
    }
}

/// Logs the imports, repairs and cleanups that recovery performed.
fn log_recovery(recovered: &Recovered<RuntimeWaiters>) {
    if let Some(imported) = &recovered.imported {
        log::info!("imported the existing etcd database",
            "path" => imported.database.display().to_string(),
            "index" => imported.index, "revision" => imported.revision);
    }

    if let Some(torn) = recovered.torn {
        log::warn!("started from an incomplete copy of a data directory",
            "lacks" => torn.to_string(), "last-index" => torn.kept.0);
    }

    if let Some(repair) = &recovered.repaired {
        log::warn!("cut off the unsynced end of the log",
            "file" => repair.file.display().to_string(), "offset" => repair.offset,
            "dropped-bytes" => repair.dropped_bytes);
    }

    if let Some(id) = recovered.received.adopted {
        log::info!("Recovering from snapshot backend",
            "snapshot-index" => id.index, "snapshot-term" => id.term);
        log::info!("finished installing a snapshot after an interrupted run",
            "snapshot-index" => id.index, "snapshot-term" => id.term);
    }
    for id in &recovered.received.discarded {
        log::info!("removed a received snapshot that the WAL does not reference",
            "snapshot-index" => id.index, "snapshot-term" => id.term);
    }
}

/// Logs a bootstrap failure and returns the error to report.
fn bootstrap_failed(config: &Config, error: BootError) -> BootError {
    log::error!("bootstrap failed", "error" => error.to_string());
    if !matches!(error, BootError::Discovery(_)) {
        return error;
    }

    let endpoints: Vec<String> = config.discovery_endpoints.iter().cloned().collect();
    log::warn!("failed to bootstrap; discovery token was already used",
        "discovery-token" => &config.discovery_token, "discovery-endpoints" => endpoints,
        "error" => error.to_string());
    log::warn!("do not reuse discovery token; generate a new one to bootstrap a cluster");
    BootError::Logged
}

/// Warns about settings outside the recommended range, with etcd's messages.
fn warn_about_settings(config: &Config) {
    if config.max_request_bytes > RECOMMENDED_REQUEST_BYTES {
        log::warn!("exceeded recommended request limit",
            "max-request-bytes" => config.max_request_bytes,
            "max-request-size" => size(config.max_request_bytes as u64),
            "recommended-request-bytes" => RECOMMENDED_REQUEST_BYTES,
            "recommended-request-size" => size(RECOMMENDED_REQUEST_BYTES as u64));
    }

    let interval = config.watch_progress_notify_interval.std();
    if !interval.is_zero() && interval < PROGRESS_PERIOD_MIN {
        log::warn!("adjusting watch progress notify interval to minimum period",
            "min-watch-progress-notify-interval" => PROGRESS_PERIOD_MIN);
    }
}

/// Logs the member and cluster IDs at startup, with etcd's messages.
fn log_member(recovered: &Recovered<RuntimeWaiters>, has_run: bool) {
    let member = format!("{:x}", recovered.metadata.node.0);
    let cluster = format!("{:x}", recovered.metadata.cluster);
    let commit = recovered.node.raft().commit().0;

    if let Some(before) = recovered.forced_from {
        log::info!("forcing restart member", "cluster-id" => cluster, "local-member-id" => member,
            "wal-commit-index" => before.0, "commit-index" => commit);
    } else if has_run {
        log::info!("restarting local member", "cluster-id" => cluster,
            "local-member-id" => member, "commit-index" => commit);
    } else {
        log::info!("starting local member", "local-member-id" => member, "cluster-id" => cluster);
    }
}
