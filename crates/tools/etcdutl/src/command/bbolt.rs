//! `bbolt check`: whether every page of a database file that its buckets lead to can be read.
//!
//! Not here: what the rows mean to etcd, which `snapshot status` looks at.

use std::path::Path;

use quoin_bbolt::{Bucket, Db};
use quoin_cli::exit::Exit;
use quoin_cli::{output, usage};
use quoin_vfs::FileSystem;

use crate::action::{Action, Command, Invocation};
use crate::files::{check_exists, path_of};

const HELP: &str = "\
Reads all buckets of a database file and says OK, or what is damaged.

The file is that of a member that is not running (member/snap/db), or a snapshot.
";

pub(super) const COMMAND: Command = Command {
    short: "Works on bbolt files",
    subcommands: &[Command {
        arguments: "<filename>",
        short: "Checks the pages of a file",
        long: HELP,
        ..Command::new("check", Action::BboltCheck)
    }],
    needs_whole_name: true,
    ..Command::new("bbolt", Action::Group)
};

/// Buckets within buckets. etcd has none, and a damaged file must not lead in circles.
const DEPTH_MAX: usize = 16;

pub(super) fn run(invocation: &Invocation) -> Result<(), Exit> {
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
        let depth = depth.ok_or_else(|| format!("{path:?} has buckets within buckets for ever"))?;
        inner.map_or(Ok(()), |inner| read(&inner, path, depth))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::restore::tests::{SNAPSHOT, saved};

    #[test]
    fn pages_that_are_damaged_are_found() {
        let fs = saved();
        let path = Path::new(SNAPSHOT);
        assert_eq!(check(&fs, path), Ok(()));
        let file = fs.open(path, quoin_vfs::OpenMode::ReadWrite).unwrap();
        // The number of a page that is no meta page.
        file.write_at(&[0xff], 2 * 4096).unwrap();
        let error = check(&fs, path).unwrap_err();
        assert!(error.contains(SNAPSHOT), "{error}");
    }
}
