//! `check v2store`: checks a data directory for v2 data that would prevent etcd 3.6 from starting.

use std::sync::Arc;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_datadir::export::{ExportDirError, committed_v2_state};
use quoin_datadir::{DataDir, is_quoin_member};
use quoin_raft::EntryKind;
use quoin_store::V2Store;
use quoin_vfs::FileSystem;
use quoin_wal::Wal;

use super::source::newest_snap;
use super::{entries, snap};
use crate::action::{UtlAction, UtlCommand, UtlInvocation, group};
use crate::files::path_of;

pub(crate) const COMMAND: UtlCommand = UtlCommand {
    short: "Checks a data directory",
    subcommands: &[UtlCommand {
        short: "Fails if the data directory contains v2 keys, users or roles",
        flags: &[
            Flag::text("data-dir", "path to the member's data directory (required)"),
            Flag::text(
                "wal-dir",
                "path to the member's WAL directory (default: inside --data-dir)",
            ),
        ],
        ..UtlCommand::new("v2store", UtlAction::CheckV2Store)
    }],
    exact_match_only: true,
    group: group::MIGRATION,
    ..UtlCommand::new("check", UtlAction::Group)
};

pub(crate) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    invocation.require(&["data-dir"])?;
    let path = |name| path_of(invocation.flags.text(name).as_bytes());
    let mut source = DataDir::new(&path("data-dir"));
    if !invocation.flags.text("wal-dir").is_empty() {
        source = source.with_wal(&path("wal-dir"));
    }
    Err(Exit::failure(match find(&invocation.fs, &source).map_err(Exit::failure)? {
        (false, false) => {
            return output::print("No custom content found in both v2store and WAL records.\n");
        }
        (true, false) => "detected custom content in v2store",
        (false, true) => "detected custom v2 content in WAL records",
        (true, true) => "detected custom v2 content in both v2store and WAL records",
    }))
}

/// Returns whether the v2 store has user content, and whether the WAL entries after it write any.
fn find(fs: &Arc<dyn FileSystem>, source: &DataDir) -> Result<(bool, bool), String> {
    // For a quoin directory only the store matters: an export applies the WAL, so etcd never
    // replays its entries.
    if is_quoin_member(fs.as_ref(), source).map_err(|error| error.to_string())? {
        let settled = committed_v2_state(fs, source).map_err(|error| error.to_string())?;
        return Ok((settled.view.v2().has_content(), false));
    }
    if !Wal::exists(fs.as_ref(), &source.wal()).map_err(|error| error.to_string())? {
        return Err(ExportDirError::NoLog { path: source.wal() }.to_string());
    }

    let (snap, _) = newest_snap(fs.as_ref(), source)?;
    let store = snap.as_ref().map(|snap| V2Store::from_json(&snap.v2_store)).transpose()?;
    let from = snap.as_ref().map(snap::meta);
    let replay = quoin_wal::read(fs.as_ref(), &source.wal(), from.as_ref());
    let mut in_log = false;
    for entry in replay.map_err(|error| error.to_string())?.entries.read(fs.as_ref()) {
        let entry = entry.map_err(|error| error.to_string())?;
        if entry.kind == EntryKind::Normal {
            let unreadable = |error| format!("entry {} is not readable: {error}", entry.index);
            let (request, _) = entries::decode(&entry.data).map_err(unreadable)?;
            in_log |= request.is_some_and(|it| it.method != "SYNC" && !it.path.starts_with(b"/0"));
        }
    }
    Ok((store.is_some_and(|store| store.view().has_content()), in_log))
}
