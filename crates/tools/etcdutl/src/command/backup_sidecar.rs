//! `backup --to`: an external continuous backup for a server, such as etcd, that cannot back itself
//! up.
//!
//! Entries are read from the server's WAL files, which are never modified. Snapshots and the commit
//! position come from its gRPC API.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quoin_api::etcdserverpb::{RangeRequest, ResponseHeader, StatusResponse};
use quoin_backup::{
    BackupSettings, BackupSource, Error, Observation, Repository, Scratch, Shipper, SnapshotFile,
};
use quoin_cli::exit::Exit;
use quoin_cli::flags::FlagValues;
use quoin_cli::process::Signal;
use quoin_client::{Client, Credentials, Options, Tls};
use quoin_datadir::DataDir;
use quoin_log::warn;
use quoin_raft::{EntryId, Index, NodeId, Term};
use quoin_vfs::OsFs;
use quoin_wal::WalMetadata;
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};

use crate::action::UtlInvocation;
use crate::files::{check_exists, failed};

/// The timeout for a response, or for the next chunk of a snapshot.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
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
    let repository = Repository::open_for_shipping(&flags.text("to"), &flags.text("key-file"));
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
    let server = Box::new(RemoteSource::connect(flags)?);
    let shipper =
        Shipper::start(repository, server, settings, Arc::new(OsFs)).map_err(Exit::failure)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(Exit::failure)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Exit::failure)?;
    let _intercepted = [Signal::Terminate, Signal::Interrupt].map(Signal::intercept);
    let (metrics_file, mut has_warned) = (flags.text("metrics-file"), false);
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

const PASSWORD_FILE_BYTES_MAX: u64 = 64 << 10;

/// A backup source that queries a member over gRPC.
struct RemoteSource {
    endpoint: String,
    client: Client,
    /// A separate client without a request timeout, for streaming snapshots.
    snapshots: Client,
    runtime: Handle,
}

impl RemoteSource {
    fn connect(flags: &FlagValues) -> Result<Self, Exit> {
        let endpoint = flags.text("endpoint");
        let tls = Tls {
            cert_file: flags.text("cert"),
            key_file: flags.text("key"),
            trusted_ca_file: flags.text("cacert"),
            ..Tls::default()
        };
        let credentials = match (flags.text("user"), flags.text("password-file")) {
            (user, file) if user.is_empty() != file.is_empty() => {
                return Err(Exit::bad_arguments(
                    "--user and --password-file must be used together",
                ));
            }
            (user, _) if user.is_empty() => None,
            (user, file) => {
                let text = quoin_gocompat::read_file(&file, PASSWORD_FILE_BYTES_MAX);
                let text = text.map_err(|it| Exit::failure(failed("open", file.as_ref(), &it)))?;
                let text = String::from_utf8_lossy(&text);
                let password = text.lines().next().unwrap_or_default().to_owned();
                Some(Credentials::Password { user, password })
            }
        };
        let tls = Some(tls).filter(|tls| *tls != Tls::default());
        let endpoints = vec![endpoint.clone()];
        let options = Options { endpoints, tls, credentials, ..Options::default() };
        let connect = |options| Client::connect(options).map_err(Exit::bad_connection);
        let snapshots = connect(Options { command_timeout: None, ..options.clone() })?;
        Ok(Self { endpoint, client: connect(options)?, snapshots, runtime: Handle::current() })
    }

    /// Performs a linearizable read, which waits until the member has applied everything committed
    /// before the call.
    fn linearize(&self) -> Result<ResponseHeader, Error> {
        let request = RangeRequest { key: "backup".into(), count_only: true, ..Default::default() };
        // Log in explicitly after a failure. Without a token, the server authenticates by client
        // certificate and does not ask for a login.
        let response = self.call(self.client.range(request.clone())).or_else(|_| {
            self.call(self.client.authenticate())?;
            self.call(self.client.range(request))
        });
        Ok(response?.header.unwrap_or_default())
    }

    fn status(&self) -> Result<StatusResponse, Error> {
        self.call(self.client.status(&self.endpoint))
    }

    fn call<T>(
        &self,
        call: impl Future<Output = Result<T, quoin_client::Error>>,
    ) -> Result<T, Error> {
        let endpoint = &self.endpoint;
        match self.runtime.block_on(async { tokio::time::timeout(RESPONSE_TIMEOUT, call).await }) {
            Ok(response) => response.map_err(|error| Error::Local(format!("{endpoint}: {error}"))),
            Err(_) => {
                Err(Error::Local(format!("{endpoint} did not respond within {RESPONSE_TIMEOUT:?}")))
            }
        }
    }
}

impl BackupSource for RemoteSource {
    fn observe(&self) -> Result<Observation, Error> {
        // The fields of one status response are not read atomically. Separate calls order them: the
        // revision is read before the index, and the term after it.
        //
        // Some etcd releases require the root role for `Status`, so on failure retry
        // after `linearize`, which logs in.
        let status = self.status().or_else(|_| self.linearize().and_then(|_| self.status()));
        let revision = status?.header.unwrap_or_default().revision;
        self.linearize()?;
        let index = Index(self.status()?.raft_index);
        let ResponseHeader { cluster_id, member_id, raft_term, .. } = self.linearize()?;
        Ok(Observation {
            identity: WalMetadata { node: NodeId(member_id), cluster: cluster_id },
            committed: EntryId { index, term: Term(raft_term) },
            revision,
            state_hash: None,
            is_current: true,
        })
    }

    fn snapshot(
        &self,
        scratch: &Scratch,
        _: &mut dyn FnMut(EntryId),
    ) -> Result<SnapshotFile, Error> {
        let applied = self.status()?.raft_index;
        self.linearize()?;
        self.call(self.snapshots.authenticate())?;
        let mut snapshot = self.call(self.snapshots.snapshot())?;
        let chunks = std::iter::from_fn(|| self.call(snapshot.next()).transpose());
        SnapshotFile::from_stream(scratch, applied, chunks)
    }
}
