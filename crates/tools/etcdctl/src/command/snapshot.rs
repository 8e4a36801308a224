//! `snapshot save`: saves a server's data to a file.
//!
//! Invariants:
//! - The file gets its final name only after its checksum is verified and its data is synced.
//! - The temporary file is removed on any error.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Instant;

use quoin_api::etcdserverpb::StatusResponse;
use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_cli::progress::{self, Measure, ProgressGuard};
use quoin_client::{Client, Error, Snapshot};
use quoin_gocompat::system_error;
use quoin_log::info;
use tokio::task::JoinSet;

use super::offline;
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::globals::Globals;
use crate::log;

const HELP: &str = "\
Saves a snapshot of a server's data to a file.

--endpoints must name exactly one server. The command has no timeout unless --command-timeout is
set. The file includes a checksum that etcdutl uses to verify its integrity.
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    short: "Manages snapshots (see `etcdctl snapshot --help`)",
    long: "Manages snapshots",
    group: group::CLUSTER,
    subcommands: &[
        CtlCommand {
            arguments: "<filename>",
            short: "Saves a snapshot of a server's data to a file",
            long: HELP,
            ..CtlCommand::new("save", CtlAction::SnapshotSave)
        },
        offline::RESTORE,
        offline::STATUS,
    ],
    ..CtlCommand::new("snapshot", CtlAction::Group)
};

/// Bytes written between syncs. One large sync at the end would stall a member on the same disk.
const SYNC_BYTES: u64 = 4 << 20;

pub(super) async fn save(invocation: &CtlInvocation) -> Result<(), Exit> {
    let [path] = invocation.arguments.as_slice() else {
        return Err(Exit::bad_arguments("snapshot save expects one argument <filename>"));
    };

    let mut globals = Globals::read(invocation).await?;
    let endpoint = &choose_endpoint(&globals).await?;
    globals.endpoints = vec![endpoint.clone()];
    globals.reads_locally = true;
    let client = globals.client_without_timeout().await.map_err(interrupted)?;

    let path = Path::new(OsStr::from_bytes(path));
    let mut part = path.as_os_str().to_owned();
    part.push(".part");
    let part = PathBuf::from(part);

    let saved = fetch(&client, endpoint, &part).await.and_then(|version| {
        publish(&part, path).map_err(Exit::interrupted)?;
        Ok(version)
    });
    let version = saved.inspect_err(|_| {
        // Best-effort cleanup; the original error is the one to report.
        fs::remove_file(&part).ok();
    })?;

    info!("saved", "path" => shown(path));
    let mut text = format!("Snapshot saved at {}\n", path.display());
    if !version.is_empty() {
        text.push_str(&format!("Server version {version}\n"));
    }
    output::print(&text)
}

fn interrupted(error: Error) -> Exit {
    Exit::interrupted(&error).caused_by(error)
}

/// Returns the endpoint that the user named, or else the context's voter with the newest data.
/// Fails if none can be reached, because the transfer itself has no timeout.
async fn choose_endpoint(globals: &Globals) -> Result<String, Exit> {
    let is_named = globals.target.ctl.settings.iter().any(|setting| setting.name == "endpoints");
    if is_named && globals.endpoints.len() != 1 {
        let endpoints = globals.endpoints.join(" ");
        return Err(Exit::interrupted(format!(
            "snapshot must be requested to one selected node, not multiple [{endpoints}]"
        )));
    }

    let mut probes = JoinSet::new();
    for endpoint in globals.endpoints.clone() {
        let globals = globals.clone();
        probes.spawn(async move {
            let client = globals.status_client(&endpoint, globals.command_timeout(), None).await?;
            match client.any_status().await {
                Err(error @ Error::Deadline { .. }) => Err(error),
                // The transfer reports any other error itself.
                status => Ok((status.unwrap_or_default(), endpoint)),
            }
        });
    }
    let rank = |probe: &Result<(StatusResponse, String), Error>| {
        let (status, _) = probe.as_ref().ok()?;
        Some((!status.is_learner, status.raft_applied_index))
    };
    let best = probes.join_all().await.into_iter().max_by_key(rank);
    let (_, endpoint) = best.unwrap_or(Err(Error::NoEndpoints)).map_err(interrupted)?;
    Ok(endpoint)
}

/// Downloads a snapshot to `part`, syncs it and returns the server's storage version.
async fn fetch(client: &Client, endpoint: &str, part: &Path) -> Result<String, Exit> {
    let open = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(part);
    let mut file = open.map_err(|error| {
        let part = part.display();
        Exit::interrupted(format!("could not open {part} (open {part}: {})", system_error(&error)))
    })?;
    // These log lines match etcd's client library, because backup scripts search for them.
    info!("created temporary db file", "path" => shown(part));

    let start = Instant::now();
    let opened = client.snapshot().await;
    let mut snapshot = opened.map_err(|error| {
        log::failed_stream(endpoint, &error);
        interrupted(error)
    })?;
    info!("opened snapshot stream; downloading");
    info!("fetching snapshot", "endpoint" => endpoint.to_owned());

    let size = write(&mut snapshot, &mut file).await?;
    info!("completed snapshot read; closing");

    // Sync before the rename, so that a power loss cannot leave a partial file under the final
    // name.
    file.sync_all().map_err(|error| {
        Exit::interrupted(format!("could not fsync snapshot: {}", failed("sync", part, &error)))
    })?;

    let version = snapshot.version().to_owned();
    info!(
        "fetched snapshot",
        "endpoint" => endpoint.to_owned(),
        "size" => quoin_gocompat::size(size),
        "took" => start.elapsed(),
        "etcd-version" => &version,
    );
    Ok(version)
}

/// Writes the whole snapshot to `file` and returns its size in bytes.
async fn write(snapshot: &mut Snapshot, file: &mut File) -> Result<u64, Exit> {
    let _progress = ProgressGuard::start("saving", Measure::BytesOf(snapshot.announced_bytes()));
    let not_written = |error: io::Error| {
        Exit::interrupted(format!("could not write snapshot: {}", system_error(&error)))
    };

    let (requests, requested) = mpsc::sync_channel(0);
    let synced_file = file.try_clone().map_err(not_written)?;
    let syncer = thread::Builder::new().spawn(move || sync_and_evict(&synced_file, &requested));
    let syncer = syncer.map_err(not_written)?;

    let mut size: u64 = 0;
    loop {
        let bytes = match snapshot.next().await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => break,
            Err(error @ (Error::ChecksumMissing { .. } | Error::ChecksumMismatch)) => {
                return Err(interrupted(error));
            }
            Err(error) => {
                return Err(Exit::interrupted(format!("could not write snapshot: {error}"))
                    .caused_by(error));
            }
        };

        let before = size;
        size = size.saturating_add(bytes.len() as u64);
        progress::advance(bytes.len() as u64);
        file.write_all(&bytes).map_err(not_written)?;
        if size / SYNC_BYTES > before / SYNC_BYTES && requests.send(size).is_err() {
            break;
        }
    }

    drop(requests);
    // The kernel reports a failed sync only once, so the caller's final sync would succeed.
    syncer.join().expect("the thread does not panic").map_err(not_written)?;
    Ok(size)
}

/// Syncs `file` whenever it has grown to a requested size, while the download continues. Evicts
/// the synced pages, so that they do not displace a member's data from the page cache.
fn sync_and_evict(file: &File, sizes: &Receiver<u64>) -> io::Result<()> {
    let mut synced = 0;
    for size in sizes {
        file.sync_data()?;
        quoin_platform::release_pages(file, synced, size - synced);
        synced = size;
    }
    Ok(())
}

/// Renames `part` to `path` and syncs the directory.
fn publish(part: &Path, path: &Path) -> Result<(), String> {
    fs::rename(part, path).map_err(|error| {
        let (part, path) = (part.display(), path.display());
        let reason = system_error(&error);
        format!("could not rename {part} to {path} (rename {part} {path}: {reason})")
    })?;
    let directory = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    };
    // A directory that cannot be listed cannot be synced. A sync of the file also commits its name
    // on ext4, XFS and btrfs.
    let opened = File::open(directory).or_else(|_| File::open(path));
    let synced = opened.and_then(|opened| opened.sync_all());
    synced
        .map_err(|error| format!("could not fsync snapshot: {}", failed("sync", directory, &error)))
}

fn failed(what: &str, path: &Path, error: &io::Error) -> String {
    format!("{what} {}: {}", path.display(), system_error(error))
}

fn shown(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}
