//! `cluster found` and `cluster keep`: the operator's decisions about histories.
//!
//! See `quoin_datadir::choice` for the files.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use quoin_api::history::HistoryId;
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_datadir::choice::{end_discard, permit_founding, request_discard};
use quoin_datadir::inventory::Overview;
use quoin_datadir::{DataDir, Marker};

use crate::action::{UtlAction, UtlCommand, UtlInvocation};
use crate::files::failed;

/// How long `keep` waits for the nodes to follow, and how often it checks.
const KEEP_TIMEOUT: Duration = Duration::from_secs(30);
const KEEP_POLL: Duration = Duration::from_millis(100);

const FOUND_HELP: &str = "\
Allows a node with --found-once to bootstrap a new, empty cluster. Run it for each initial member,
before it starts. The first start uses up the permission, so the node does not bootstrap another
cluster after it loses its data.
";

const KEEP_HELP: &str = "\
Resolves a conflict between histories in favor of the member that runs in --data-dir.
`etcdctl status` shows the histories.

Every running node with a history in --discard renames its files to member/*.kept-N, and restarts
without data to join the kept history. No file is deleted.
";

static FOUND_FLAGS: &[Flag] =
    &[Flag::text("data-dir", "path to the node's data directory (required)")];

static KEEP_FLAGS: &[Flag] = &[
    Flag::text("data-dir", "path to the data directory of a running member to keep (required)"),
    Flag::list("discard", "", "the ID of a history to discard (required)"),
];

pub(super) const FOUND: UtlCommand = UtlCommand {
    short: "Allows a node to bootstrap a cluster, once",
    long: FOUND_HELP,
    flags: FOUND_FLAGS,
    exact_match_only: true,
    ..UtlCommand::new("found", UtlAction::ClusterFound)
};

pub(super) const KEEP: UtlCommand = UtlCommand {
    short: "Keeps one of several histories, and makes the other nodes join it",
    long: KEEP_HELP,
    flags: KEEP_FLAGS,
    exact_match_only: true,
    ..UtlCommand::new("keep", UtlAction::ClusterKeep)
};

pub(super) fn found(invocation: &UtlInvocation) -> Result<(), Exit> {
    let fs = invocation.fs.as_ref();
    let (root, overview) = read_data_dir(invocation)?;
    if overview.has_run() || overview.has(Marker::LogBegun) {
        return Err(Exit::failure(format!("{root} already holds a member")));
    }

    let marker = Marker::Founding.path(&overview.dir);
    let written = permit_founding(fs, &overview.dir);
    written.map_err(|error| Exit::failure(failed("create", &marker, &error)))?;
    output::print(&format!("The next start in {root} may found a cluster.\n"))
}

pub(super) fn keep(invocation: &UtlInvocation) -> Result<(), Exit> {
    let fs = invocation.fs.as_ref();
    let (root, overview) = read_data_dir(invocation)?;
    invocation.require(&["discard"])?;
    let parse = |text: &String| {
        text.parse().map_err(|error| Exit::bad_arguments(format!("--discard {text}: {error}")))
    };
    let texts = invocation.flags.list("discard");
    let histories: Vec<HistoryId> = texts.iter().map(parse).collect::<Result<_, _>>()?;

    if !overview.has(Marker::LogBegun) {
        return Err(Exit::failure(format!("{root} holds no member")));
    }
    let dir = &overview.dir;
    let marker = Marker::Chosen.path(dir);
    let failure = |error| Exit::failure(failed("write", &marker, &error));
    request_discard(fs, dir, &histories).map_err(failure)?;

    // The member removes the file once no node has these histories.
    let deadline = Instant::now() + KEEP_TIMEOUT;
    while Marker::Chosen.is_set(fs, dir).map_err(failure)? {
        if Instant::now() >= deadline {
            end_discard(fs, dir).map_err(failure)?;
            return Err(Exit::failure(format!(
                "the choice was not followed, and is withdrawn; check that the member in {root} \
                 runs, and logs a conflict with these histories; a node that it has no contact \
                 with does not affect it, and can simply be stopped"
            )));
        }
        sleep(KEEP_POLL);
    }
    output::print("The other nodes keep their files as member/*.kept-N, and restart to join.\n")
}

/// Returns `--data-dir`, and what it holds.
fn read_data_dir(invocation: &UtlInvocation) -> Result<(String, Overview), Exit> {
    invocation.require(&["data-dir"])?;
    let root = invocation.flags.text("data-dir");
    if root.is_empty() || !invocation.arguments.is_empty() {
        return Err(Exit::bad_arguments("the command takes a --data-dir, and no arguments"));
    }
    let overview = Overview::read(invocation.fs.as_ref(), &DataDir::new(Path::new(&root)));
    Ok((root, overview.map_err(Exit::failure)?))
}
