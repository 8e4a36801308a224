//! `bbolt check`: verifies that every page reachable from a database's buckets can be read.
//!
//! It does not interpret the rows; `snapshot status` does.

use std::path::Path;

use quoin_bbolt::{Bucket, Db};
use quoin_cli::exit::Exit;
use quoin_cli::{output, usage};
use quoin_vfs::FileSystem;

use crate::action::{UtlAction, UtlCommand, UtlInvocation, group};
use crate::files::{check_exists, path_of};

const HELP: &str = "\
Reads all buckets of a database file, and prints OK or a description of the corruption.

The file can be a snapshot or the database of a stopped member (member/snap/db).
";

pub(super) const COMMAND: UtlCommand = UtlCommand {
    short: "Inspects bbolt database files",
    subcommands: &[UtlCommand {
        arguments: "<filename>",
        short: "Checks the pages of a bbolt database file",
        long: HELP,
        ..UtlCommand::new("check", UtlAction::BboltCheck)
    }],
    exact_match_only: true,
    group: group::DATABASE,
    ..UtlCommand::new("bbolt", UtlAction::Group)
};

/// Maximum bucket nesting depth. etcd has no nested buckets, and the limit stops cycles in a
/// corrupt file.
const DEPTH_MAX: usize = 16;

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    let [path] = invocation.arguments.as_slice() else {
        let message = format!("accepts 1 arg(s), received {}", invocation.arguments.len());
        return Err(Exit::usage(&message, &usage::usage(&invocation.path)));
    };
    let (fs, path) = (invocation.fs.as_ref(), path_of(path));
    check_exists(fs, &path).map_err(Exit::failure)?;
    check(fs, &path).map_err(Exit::failure)?;
    output::print("OK\n")
}

fn check(fs: &dyn FileSystem, path: &Path) -> Result<(), String> {
    let db = Db::open(fs, path).map_err(|error| error.to_string())?;
    for bucket in db.buckets() {
        let (_, bucket) = bucket.map_err(|error| error.to_string())?;
        read(&bucket, path, DEPTH_MAX)?;
    }
    Ok(())
}

fn read(bucket: &Bucket<'_>, path: &Path, depth: usize) -> Result<(), String> {
    for pair in bucket.pairs() {
        let pair = pair.map_err(|error| error.to_string())?;
        if !pair.is_bucket {
            continue;
        }
        let inner = bucket.bucket(&pair.key).map_err(|error| error.to_string())?;
        let depth = depth.checked_sub(1);
        let depth =
            depth.ok_or_else(|| format!("{path:?} has buckets that are nested too deeply"))?;
        inner.map_or(Ok(()), |inner| read(&inner, path, depth))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::restore::tests::{SNAPSHOT, saved};

    #[test]
    fn corrupt_page_is_detected() {
        let fs = saved();
        let path = Path::new(SNAPSHOT);
        assert_eq!(check(&fs, path), Ok(()));
        let file = fs.open(path, quoin_vfs::OpenMode::ReadWrite).unwrap();
        // Corrupt the page ID of the first page after the meta pages.
        file.write_at(&[0xff], 2 * 4096).unwrap();
        let error = check(&fs, path).unwrap_err();
        assert!(error.contains(SNAPSHOT), "{error}");
    }
}
