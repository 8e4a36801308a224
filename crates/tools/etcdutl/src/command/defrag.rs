//! `defrag`: rewrites a stopped member's files without their free pages and compacted values.

use std::time::Instant;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_datadir::is_quoin_member;
use quoin_log::info;
use quoin_vfs::OpenMode;
use quoin_wal::Wal;

use crate::action::{UtlAction, UtlCommand, UtlInvocation, group};
use crate::database::{path_in, rewrite};
use crate::files::{check_exists, failed, path_of};
use crate::new_member::now_ms;

const HELP: &str = "\
Rewrites the files of a stopped member, so that none holds a compacted value.

In a data directory of etcd, this also reclaims unused space. A quoin member does that while it
runs.
";

pub(super) const COMMAND: UtlCommand = UtlCommand {
    short: "Erases compacted values from a stopped member's files",
    long: HELP,
    flags: &[
        Flag::text("data-dir", "path to the data directory of a stopped member (required)"),
        Flag::text("wal-dir", "path to the member's WAL directory (default: inside --data-dir)"),
    ],
    group: group::DATABASE,
    ..UtlCommand::new("defrag", UtlAction::Defrag)
};

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    invocation.require(&["data-dir"])?;
    let data_dir = invocation.flags.text("data-dir");
    defragment(invocation, &data_dir).map_err(|error| {
        Exit::failure(format!("Failed to defragment etcd data[{data_dir}] ({error})"))
    })
}

fn defragment(invocation: &UtlInvocation, data_dir: &str) -> Result<(), String> {
    // Scripts wait for this message.
    const DONE: &str = "finished defragmenting directory";

    let fs = invocation.fs.as_ref();
    let data_dir = path_of(data_dir.as_bytes());
    let begin = Instant::now();
    let dir = invocation.data_dir();
    if is_quoin_member(fs, &dir).map_err(|error| error.to_string())? {
        if !Wal::exists(fs, &dir.wal()).map_err(|error| error.to_string())? {
            return Err(format!("no WAL in {}; pass the member's --wal-dir", dir.wal().display()));
        }
        quoin_datadir::defragment(&invocation.fs, &dir, now_ms()).map_err(|it| it.to_string())?;
        info!(DONE, "path" => dir.store().to_string_lossy().into_owned(),
            "current-db-size-bytes-diff" => 0_i64, "took" => begin.elapsed());
        return Ok(());
    }

    let path = path_in(&data_dir);
    check_exists(fs, &path)?;
    let size = || {
        let length = fs.open(&path, OpenMode::Read).and_then(|file| file.len());
        length.map_err(|error| failed("stat", &path, &error))
    };

    let before = size()?;
    let shown = path.to_string_lossy().into_owned();
    info!("defragmenting", "path" => &shown, "current-db-size-bytes" => before,
        "current-db-size" => quoin_gocompat::size(before));
    rewrite(fs, &path, invocation.timeout(), |_| Ok(true))?;

    let after = size()?;
    info!(DONE, "path" => shown,
        "current-db-size-bytes-diff" => after.cast_signed() - before.cast_signed(),
        "current-db-size-bytes" => after, "current-db-size" => quoin_gocompat::size(after),
        "took" => begin.elapsed());
    Ok(())
}
