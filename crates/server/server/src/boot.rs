//! Starts a member from its configuration, runs it, and shuts it down.
//!
//! Startup follows etcd's order: bind the sockets, recover the data directory, start consensus and
//! the peer transport, publish this member through the log, log "ready to serve client requests",
//! and serve. Shutdown drains client requests, transfers leadership, and stops the threads.
//!
//! `listeners` binds the sockets, `recovery` opens the data, `running` starts the threads,
//! `serving` serves until a stop, and `shutdown` stops the threads.
//!
//! Invariants:
//! - The sockets are bound before the data directory is opened, so a member that waits for others
//!   can respond to them and report its reason. Its client ports are closed meanwhile.
//! - A removed or discarded member restarts only after its shutdown has completed.

pub(crate) mod autopilot;
pub(crate) mod blank;
pub(crate) mod bootstrap;
mod client_port;
mod client_sockets;
mod context;
pub(crate) mod data_dir;
mod db_follower;
mod defragment;
mod discovery;
mod election;
mod error;
mod force;
mod host;
pub(crate) mod initial_root;
pub(crate) mod listeners;
mod rebuild;
mod recovery;
mod revision_times;
mod running;
mod serving;
mod shutdown;
mod sockets;
mod srv;
mod stop_source;
mod tasks;
mod waiting;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quoin_api::history::HistoryId;
use quoin_audit::AuditLog;
use quoin_auth::Authenticator;
use quoin_config::{Config, url_strings};
use quoin_datadir::DataDir;
use quoin_vfs::FileSystem;

use self::context::BootContext;
pub use self::error::{BootError, DiscoveryError, InitialRootError, SettingError, SrvError};
pub use self::host::{Progress, Storage};
use self::recovery::recover_member;
use self::running::RunningMember;
pub use self::stop_source::StopReason;
use crate::backup;
use crate::notify::ServiceManager;

/// Runs a member until it receives a shutdown signal or is removed from the cluster. Returns the
/// signal, if any.
///
/// # Errors
/// Fails if the member cannot start. A failure after startup terminates the process.
pub fn run(config: Config) -> Result<Option<i32>, BootError> {
    match run_with(config, &Storage::Persistent, &drop)? {
        StopReason::Signal(signal) => Ok(Some(signal)),
        StopReason::Requested
        | StopReason::Removed
        | StopReason::Superseded
        | StopReason::Discarded => Ok(None),
    }
}

/// Runs a member until it is stopped or removed, and calls `report` at each step of startup.
///
/// On a thread of a [`quoin_critical_task::Scope`], the member is embedded: it handles no signals,
/// and a failure after startup closes the scope. The caller must close the scope afterward.
///
/// # Errors
/// Fails if the member cannot start.
pub fn run_with(
    mut config: Config,
    storage: &Storage,
    report: &dyn Fn(Progress),
) -> Result<StopReason, BootError> {
    let watchdog = ServiceManager::from_env().start_watchdog()?;

    check_features(&config)?;
    check_witness(&config.witness)?;
    autopilot::check_peer_port(&config)?;
    let auth = Arc::new(authenticator(&config)?);
    if storage.is_on_disk() {
        data_dir::check_contents(&config.data_dir)
            .map_err(|data_dir::InvalidDataDir| BootError::Logged)?;
    }
    let fs = storage.new_fs(Path::new(&config.data_dir));
    let dir = data_dir::of(&config);
    check_root_password(&config, fs.as_ref(), &dir)?;
    let backup = backup::PreparedBackup::new(&config)?;

    let listeners = listeners::bind(&config)?;
    // Only an embedded member advertises the port that it got for port 0. etcd advertises 0.
    if quoin_critical_task::is_embedded() {
        listeners.resolve_ports(&mut config);
    }
    report(Progress::Listening {
        client_urls: url_strings(&config.advertise_client_urls),
        peer_urls: url_strings(&config.initial_advertise_peer_urls),
    });

    let audit_log = audit_log(&config)?;
    let runtime = quoin_critical_task::runtime()?;

    data_dir::check_not_conceded(fs.as_ref(), &dir)?;
    autopilot::set_aside(&config, fs.as_ref(), &dir)?;
    let has_run = data_dir::holds_member_in(fs.as_ref(), &dir)?;
    if !config.discovery_srv.is_empty() {
        config.initial_cluster = bootstrap::cluster_from_srv(&config, has_run, &runtime)?;
    }
    let config = Arc::new(config);

    let context = BootContext {
        config: &config,
        storage,
        fs: &fs,
        dir: &dir,
        listeners: &listeners,
        runtime: &runtime,
    };
    let (mut recovered, db) = recover_member(&context, has_run)?;
    if backup.is_some() {
        // WAL segments buffer entries while the backup repository is unavailable. With only one
        // retained segment, any rotation could leave a gap in the backup.
        recovered.wal.keep_segments(config.max_wals.max(2));
    } else if recovered.node.store().history_id() == HistoryId::UNKNOWN {
        // The state has not been compared yet, so a lagging follower must get entries instead.
        recovered.wal.keep_segments(2);
    }

    let dialer = context.dialer();
    let mut running =
        RunningMember::start(&config, auth, recovered, db, storage, dialer, runtime.handle())?;
    if let Some(backup) = backup {
        running.backup = Some(backup.start(&running.member, &running.budget, &fs)?);
    }
    let reason = runtime.block_on(running.serve(listeners, &watchdog, report))?;

    // Flush the audit log, because a restart runs no destructors.
    drop(audit_log);
    match reason {
        StopReason::Removed => autopilot::rejoin(&config, fs.as_ref(), &dir)?,
        StopReason::Discarded => blank::discard(fs.as_ref(), &dir)?,
        StopReason::Signal(_) | StopReason::Requested | StopReason::Superseded => {}
    }
    Ok(reason)
}

/// Rejects the settings that need a Cargo feature which this build lacks.
fn check_features(config: &Config) -> Result<(), SettingError> {
    let lacks_console = !cfg!(feature = "console");
    let lacks_s3 = !cfg!(feature = "s3");
    let lacks_telemetry = !cfg!(feature = "telemetry");
    let needs = |flag, feature| Err(SettingError::MissingFeature(flag, feature));

    if lacks_s3 && config.backup_to.starts_with("s3://") {
        return needs("backup-to", "s3");
    }
    if lacks_console && config.enable_console {
        return needs("enable-console", "console");
    }
    if lacks_telemetry && config.enable_distributed_tracing {
        return needs("enable-distributed-tracing", "telemetry");
    }
    if lacks_telemetry && config.enable_pprof {
        return needs("enable-pprof", "telemetry");
    }
    if lacks_s3 && config.witness.starts_with("s3://") {
        return needs("witness", "s3");
    }
    Ok(())
}

/// Checks the password file if this start bootstraps a cluster, before anything is created.
fn check_root_password(
    config: &Config,
    fs: &dyn FileSystem,
    dir: &DataDir,
) -> Result<(), BootError> {
    if initial_root::needs_password(config) && !data_dir::holds_member_in(fs, dir)? {
        initial_root::read_password(config)?;
    }
    Ok(())
}

/// Checks the syntax of `--witness`, if it is set.
pub(crate) fn check_witness(url: &str) -> Result<(), SettingError> {
    if url.is_empty() {
        return Ok(());
    }
    quoin_witness::check_url(url).map_err(SettingError::Witness)
}

/// Opens the audit log if one is configured. Dropping the result closes it.
fn audit_log(config: &Config) -> Result<Option<AuditLog>, BootError> {
    let path = &config.audit_log;
    if path.is_empty() {
        return Ok(None);
    }

    let rotation = config.audit_log_rotation().map_err(BootError::Bootstrap)?;
    let opened = AuditLog::open(Path::new(path), rotation);
    opened.map(Some).map_err(|error| SettingError::AuditLog(path.clone(), error).into())
}

/// Builds the authenticator from the token and bcrypt settings, and loads its signing keys.
pub(crate) fn authenticator(config: &Config) -> Result<Authenticator, BootError> {
    Authenticator::new(quoin_auth::AuthSettings {
        tokens: &config.auth_token,
        token_ttl: Duration::from_secs(config.auth_token_ttl as u64),
        bcrypt_cost: config.bcrypt_cost,
    })
    .map_err(BootError::Bootstrap)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_witness_is_rejected_without_its_credentials() {
        assert!(check_witness("").is_ok());
        assert!(check_witness("s3://bucket/path").is_ok());

        let error = check_witness("s3://key:secret@bucket").unwrap_err().to_string();
        assert!(error.starts_with("invalid --witness: ") && !error.contains("secret"), "{error}");
    }
}
