//! Lists, measures, copies and corrupts the files of a member, which may be running.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::ctl::{Etcdctl, Outcome};
use crate::install::succeed;
use crate::programs::subject_etcdutl;
use crate::server::Server;
use crate::wait;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// Returns all files under `dir` in name order, or none if it does not exist.
pub fn files_under(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            files.extend(files_under(&path));
        } else {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// Returns the contents of all files under `dir`.
///
/// # Panics
/// If a file cannot be read.
pub fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let read = |path: PathBuf| (path.clone(), std::fs::read(path).expect("the file can be read"));
    files_under(dir).into_iter().map(read).collect()
}

/// Returns the files in `member/store` whose names start with `prefix`, except unfinished ones.
pub fn store_files(data_dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let mut files = files_under(&data_dir.join("member/store"));
    files.retain(|path| name_of(path).starts_with(prefix) && path.extension().is_none());
    files
}

/// Returns the WAL segments, oldest first.
pub fn wal_segments(data_dir: &Path) -> Vec<PathBuf> {
    let mut files = files_under(&data_dir.join("member/wal"));
    files.retain(|path| path.extension().is_some_and(|it| it == "wal"));
    files
}

/// Waits for a complete checkpoint file that covers entry `index`, and returns its path.
pub fn wait_for_checkpoint(data_dir: &Path, index: u64) -> PathBuf {
    let index_of = |path: &Path| u64::from_str_radix(name_of(path).rsplit('-').next()?, 16).ok();
    wait::until_ok(&format!("a checkpoint covers entry {index}"), || {
        let checkpoints = store_files(data_dir, "checkpoint-");
        let found = checkpoints.iter().rfind(|path| index_of(path) >= Some(index));
        found.cloned().ok_or_else(|| format!("{checkpoints:?}"))
    })
}

/// Runs `etcdutl inspect` on the directory of a stopped member.
pub fn inspect(data_dir: &Path, flags: &[&str]) -> Outcome {
    let data_dir = format!("--data-dir={}", data_dir.display());
    Etcdctl::bare(&subject_etcdutl()).run(&[&["inspect", &data_dir], flags].concat())
}

/// Returns the space that the files under `dir` take, as `du` counts it.
pub fn allocated_bytes(dir: &Path) -> u64 {
    let files = files_under(dir).into_iter().filter_map(|path| path.metadata().ok());
    let by_inode: BTreeMap<u64, u64> = files.map(|file| (file.ino(), file.blocks())).collect();
    by_inode.values().sum::<u64>() * BLOCK_BYTES
}

/// Returns whether `server` has a descriptor of the file that is or was at `path`.
///
/// # Panics
/// If the process has exited.
pub fn has_open(server: &Server, path: &Path) -> bool {
    let mut targets = descriptors(server).filter_map(|descriptor| descriptor.read_link().ok());
    targets.any(|target| name_of(&target).trim_end_matches(" (deleted)") == name_of(path))
}

/// Returns the space that `server` holds as its reserve, in a file without a name.
///
/// # Panics
/// If the process has exited.
pub fn reserve_bytes(server: &Server) -> u64 {
    let is_unnamed = |it: &PathBuf| it.read_link().is_ok_and(|it| name_of(&it).starts_with('#'));
    let files = descriptors(server).filter(is_unnamed).flat_map(std::fs::metadata);
    files.map(|file| file.blocks() * BLOCK_BYTES).sum()
}

fn descriptors(server: &Server) -> impl Iterator<Item = PathBuf> {
    let descriptors = format!("/proc/{}/fd", server.pid().as_raw_nonzero());
    let descriptors = std::fs::read_dir(descriptors).expect("the process is running");
    descriptors.flatten().map(|entry| entry.path())
}

/// Copies a file or a directory to the new path `to`, and creates its parents.
///
/// # Panics
/// If the copy fails.
pub fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to.parent().expect("a parent")).expect("a new directory");
    succeed(Command::new("cp").arg("-aT").arg(from).arg(to));
}

/// Flips one bit in the middle of a file's written data.
///
/// # Panics
/// If the file has only zeros.
pub fn corrupt(path: &Path) {
    let bytes = std::fs::read(path).expect("the file can be read");
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("the file is not empty");
    let file = File::options().write(true).open(path).expect("the file can be opened");
    file.write_all_at(&[bytes[end / 2] ^ 1], end as u64 / 2).expect("a byte can be written");
}

fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}
