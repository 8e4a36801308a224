//! `backup --to`: an external continuous backup for a server, such as etcd, that cannot back itself
//! up.
//!
//! Entries are read from the server's WAL files, which are never modified. Snapshots and the commit
//! position come from its gRPC API.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quoin_backup::{BackupSettings, Error, RemoteMember, Repository, Shipper};
use quoin_cli::exit::Exit;
use quoin_cli::flags::FlagValues;
use quoin_cli::process::Signal;
use quoin_client::{Options, Tls};
use quoin_datadir::DataDir;
use quoin_log::warn;
use quoin_vfs::OsFs;
use tokio::signal::unix::{SignalKind, signal};

use crate::action::UtlInvocation;
use crate::files::{check_exists, failed};
use crate::login::credentials;

const METRICS_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    invocation.require(&["data-dir"])?;
    let flags = &invocation.flags;
    let copies = ["backup-dir", "backup-wal-dir", "with-v3"];
    if let Some(flag) = copies.iter().find(|flag| flags.is_set(flag)) {
        return Err(Exit::bad_arguments(format!("--{flag} cannot be used with --to")));
    }
    let settings = settings(flags).map_err(Exit::bad_arguments)?;
    check_exists(invocation.fs.as_ref(), &settings.wal_dir).map_err(Exit::failure)?;
    let repository = Repository::open_for_shipping(
        &flags.text("to"),
        &flags.text("key-file"),
        Path::new(&flags.text("data-dir")),
    );
    let repository = repository.map_err(Exit::bad_arguments)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(Exit::failure)?.block_on(ship(flags, repository, settings))
}

fn settings(flags: &FlagValues) -> Result<BackupSettings, Error> {
    let duration = |name| Duration::from_nanos(u64::try_from(flags.int(name)).unwrap_or(0));
    let settings = BackupSettings {
        wal_dir: match flags.text("wal-dir").as_str() {
            "" => DataDir::new(Path::new(&flags.text("data-dir"))).wal(),
            wal_dir => wal_dir.into(),
        },
        scratch_dir: flags.text("scratch-dir").into(),
        log_interval: duration("log-interval"),
        snapshot_interval: duration("snapshot-interval"),
        retention: duration("retention"),
        verifies: flags.bool("verify"),
    };
    settings.checked()
}

/// Runs the backup until SIGTERM or SIGINT. This task's runtime also drives the client connections.
async fn ship(
    flags: &FlagValues,
    repository: Repository,
    settings: BackupSettings,
) -> Result<(), Exit> {
    let server = Box::new(connect(flags)?);
    let shipper =
        Shipper::start(repository, server, settings, Arc::new(OsFs)).map_err(Exit::failure)?;

    let mut terminate = signal(SignalKind::terminate()).map_err(Exit::failure)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Exit::failure)?;
    let _intercepted = [Signal::Terminate, Signal::Interrupt].map(Signal::intercept);

    let metrics_file = flags.text("metrics-file");
    let mut has_warned = false;
    loop {
        if !metrics_file.is_empty()
            && let Err(error) = replace_file(&metrics_file, &shipper.metrics().page())
            && !std::mem::replace(&mut has_warned, true)
        {
            warn!("failed to write the metrics", "error" => error);
        }
        tokio::select! {
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
            () = tokio::time::sleep(METRICS_INTERVAL) => {}
        }
    }

    tokio::task::spawn_blocking(|| shipper.stop()).await.map_err(Exit::failure)
}

/// Replaces a file with an atomic rename, so that readers never see partial content.
fn replace_file(path: &str, text: &str) -> Result<(), String> {
    let temp_path = format!("{path}.tmp");
    let written = std::fs::write(&temp_path, text).and_then(|()| std::fs::rename(&temp_path, path));
    written.map_err(|error| failed("write", Path::new(path), &error))
}

fn connect(flags: &FlagValues) -> Result<RemoteMember, Exit> {
    let tls = Tls {
        cert_file: flags.text("cert"),
        key_file: flags.text("key"),
        trusted_ca_file: flags.text("cacert"),
        ..Tls::default()
    };
    let tls = Some(tls).filter(|tls| *tls != Tls::default());
    let options = Options { tls, credentials: credentials(flags)?, ..Options::default() };
    RemoteMember::connect(&flags.text("endpoint"), &options).map_err(Exit::bad_connection)
}
