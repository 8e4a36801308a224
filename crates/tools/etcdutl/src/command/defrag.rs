//! `defrag`: rewrites an etcd database without its free pages.
//!
//! A quoin data directory never needs defragmentation, so the command does nothing there.

use std::time::{Duration, Instant};

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_datadir::{DataDir, is_quoin_member};
use quoin_log::info;
use quoin_vfs::{FileSystem, OpenMode};

use crate::action::{UtlAction, UtlCommand, UtlInvocation, group};
use crate::database::{path_in, rewrite};
use crate::files::{check_exists, failed, path_of};

const HELP: &str = "\
Rewrites the database in an etcd data directory to reclaim unused space.

A quoin member reclaims unused space while it runs, so this command does nothing to a quoin data
directory.
";

pub(super) const COMMAND: UtlCommand = UtlCommand {
    short: "Reclaims unused space in a member's database",
    long: HELP,
    flags: &[Flag::text("data-dir", "path to the data directory of a stopped member (required)")],
    group: group::DATABASE,
    ..UtlCommand::new("defrag", UtlAction::Defrag)
};

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    invocation.require(&["data-dir"])?;
    let data_dir = invocation.flags.text("data-dir");
    let timeout = invocation.timeout();
    defragment(invocation.fs.as_ref(), &data_dir, timeout).map_err(|error| {
        Exit::failure(format!("Failed to defragment etcd data[{data_dir}] ({error})"))
    })
}

fn defragment(fs: &dyn FileSystem, data_dir: &str, timeout: Duration) -> Result<(), String> {
    // Scripts wait for this message, so log it even if there is nothing to do.
    const DONE: &str = "finished defragmenting directory";

    let data_dir = path_of(data_dir.as_bytes());
    let begin = Instant::now();
    let dir = DataDir::new(&data_dir);
    if is_quoin_member(fs, &dir).map_err(|error| error.to_string())? {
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
    rewrite(fs, &path, timeout, |_| Ok(true))?;

    let after = size()?;
    info!(DONE, "path" => shown,
        "current-db-size-bytes-diff" => after.cast_signed() - before.cast_signed(),
        "current-db-size-bytes" => after, "current-db-size" => quoin_gocompat::size(after),
        "took" => begin.elapsed());
    Ok(())
}
