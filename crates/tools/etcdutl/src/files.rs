//! File helpers: Go-style error messages, durable writes, locking, and the checksum that follows a
//! snapshot.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{self, SHA256};
use quoin_cli::output::eprint;
use quoin_datadir::export::ExportDirError;
use quoin_gocompat::system_error;
use quoin_log::capnslog_line;
use quoin_vfs::{File, FileSystem, Lock, OpenMode};

/// The length of the SHA-256 checksum, in bytes.
const CHECKSUM: usize = 32;
/// A database's size is a multiple of this sector size, so a remainder of `CHECKSUM` bytes
/// indicates a trailing checksum.
const SECTOR: u64 = 512;
/// The read buffer size for hashing.
const CHUNK: usize = 64 * 1024;
/// The interval between attempts to lock a database.
const LOCK_RETRY: Duration = Duration::from_millis(100);
/// After waiting this long for a lock, the tool prints a notice, as etcdutl does.
const LOCK_NOTICE_DELAY: Duration = Duration::from_secs(1);

/// Converts a raw command-line argument to a path.
pub(crate) fn path_of(argument: &[u8]) -> PathBuf {
    PathBuf::from(std::ffi::OsStr::from_bytes(argument))
}

/// Formats an I/O error as Go does: `<operation> <path>: <reason>`.
pub(crate) fn failed(what: &str, path: &Path, error: &io::Error) -> String {
    let reason = match error.kind() {
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        _ => system_error(error),
    };
    format!("{what} {}: {reason}", path.display())
}

/// Fails with a Go-style `stat` error if `path` does not exist.
pub(crate) fn check_exists(fs: &dyn FileSystem, path: &Path) -> Result<(), String> {
    match fs.exists(path) {
        Ok(true) => Ok(()),
        Ok(false) => Err(failed("stat", path, &io::ErrorKind::NotFound.into())),
        Err(error) => Err(failed("stat", path, &error)),
    }
}

/// The result of checking a snapshot's trailing checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Checksum {
    /// There is no checksum: the file did not come from the snapshot API, or is truncated.
    Missing,
    /// The checksum is present and correct.
    Valid,
}

/// Verifies a file's trailing SHA-256 checksum, if it has one. A mismatch is an error.
pub(crate) fn verify_checksum(fs: &dyn FileSystem, path: &Path) -> Result<Checksum, String> {
    let file = fs.open(path, OpenMode::Read).map_err(|error| failed("open", path, &error))?;
    let read = |error: io::Error| failed("read", path, &error);
    let bytes = file.len().map_err(read)?;
    if bytes % SECTOR != CHECKSUM as u64 {
        return Ok(Checksum::Missing);
    }
    let end = bytes - CHECKSUM as u64;
    let mut expected = [0; CHECKSUM];
    file.read_exact_at(&mut expected, end).map_err(read)?;
    let found = sum_of(file.as_ref(), end).map_err(read)?;
    if found.as_ref() == expected {
        return Ok(Checksum::Valid);
    }
    let (expected, found) = (decimal(&expected), decimal(found.as_ref()));
    Err(format!("expected sha256 {expected}, got {found}: {} is corrupt", path.display()))
}

/// Runs two passes over the same data at the same time, and returns both results.
pub(crate) fn side_by_side<A: Send, B>(
    first: impl FnOnce() -> A + Send,
    second: impl FnOnce() -> B,
) -> Result<(A, B), String> {
    thread::scope(|scope| {
        let spawned = thread::Builder::new().spawn_scoped(scope, first);
        let spawned = spawned.map_err(|error| format!("cannot start a thread: {error}"))?;
        let second = second();
        Ok((spawned.join().unwrap_or_else(|panic| resume_unwind(panic)), second))
    })
}

fn sum_of(file: &dyn File, end: u64) -> io::Result<digest::Digest> {
    let mut hash = digest::Context::new(&SHA256);
    let mut chunk = vec![0; CHUNK];
    let mut offset = 0;
    while offset < end {
        let length = usize::try_from(end - offset).unwrap_or(CHUNK).min(CHUNK);
        file.read_exact_at(&mut chunk[..length], offset)?;
        hash.update(&chunk[..length]);
        offset += length as u64;
    }
    Ok(hash.finish())
}

/// Formats bytes as Go prints a byte slice, such as `[1 2 3]`.
fn decimal(bytes: &[u8]) -> String {
    let bytes: Vec<String> = bytes.iter().map(u8::to_string).collect();
    format!("[{}]", bytes.join(" "))
}

/// Creates a directory and its missing ancestors, and syncs their parents. Otherwise a crash could
/// lose the directory along with the synced files in it.
pub(crate) fn create_dir_durably(fs: &dyn FileSystem, path: &Path) -> Result<(), String> {
    let make = || {
        let mut unsynced = Vec::new();
        for dir in path.ancestors().filter(|dir| !dir.as_os_str().is_empty()) {
            if fs.exists(dir)? {
                break;
            }
            unsynced.push(dir);
        }
        fs.create_dir_all(path)?;
        unsynced.iter().rev().try_for_each(|dir| quoin_vfs::sync_name(fs, dir))
    };
    make().map_err(|error| failed("mkdir", path, &error))
}

/// Returns the parent directory of `path`, or `.` if it has none.
pub(crate) fn parent_of(path: &Path) -> PathBuf {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
        Some(_) | None => PathBuf::from("."),
    }
}

/// Creates a file from `chunks` and syncs it.
pub(crate) fn write_file<B: AsRef<[u8]>>(
    fs: &dyn FileSystem,
    path: &Path,
    chunks: impl IntoIterator<Item = Result<B, String>>,
) -> Result<(), String> {
    let write = |error: io::Error| failed("write", path, &error);
    let file = fs.create(path).map_err(|error| failed("open", path, &error))?;
    write_chunks(file.as_ref(), chunks, write)?;
    file.sync_all().map_err(write)
}

/// Writes `chunks` to the start of `file`. `convert` turns a write error into their error type.
pub(crate) fn write_chunks<B: AsRef<[u8]>, E>(
    file: &dyn File,
    chunks: impl IntoIterator<Item = Result<B, E>>,
    convert: impl Fn(io::Error) -> E,
) -> Result<(), E> {
    let mut offset = 0;
    for chunk in chunks {
        let chunk = chunk?;
        file.write_at(chunk.as_ref(), offset).map_err(&convert)?;
        offset += chunk.as_ref().len() as u64;
    }
    Ok(())
}

/// Syncs a directory, which makes its entries durable.
pub(crate) fn sync_dir(fs: &dyn FileSystem, path: &Path) -> Result<(), String> {
    fs.sync_dir(path).map_err(|error| failed("sync", path, &error))
}

/// Makes the name of `path` durable. See [`quoin_vfs::sync_name`].
pub(crate) fn sync_name(fs: &dyn FileSystem, path: &Path) -> Result<(), String> {
    quoin_vfs::sync_name(fs, path).map_err(|error| failed("sync", &parent_of(path), &error))
}

/// Locks an etcd database, waiting up to `timeout` for another process to release it.
pub(crate) fn wait_for_lock(
    fs: &dyn FileSystem,
    path: &Path,
    timeout: Duration,
) -> Result<Box<dyn Lock>, String> {
    let begin = Instant::now();
    let mut is_quiet = true;
    loop {
        match fs.lock(path) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            other => return other.map_err(|error| failed("lock", path, &error)),
        }
        if begin.elapsed() >= timeout {
            let path = path.to_owned();
            return Err(ExportDirError::InUse { path }.to_string());
        }
        if is_quiet && begin.elapsed() >= LOCK_NOTICE_DELAY {
            is_quiet = false;
            eprint(&capnslog_line(&format!("waiting to acquire lock on {}", path.display())));
        }
        thread::sleep(LOCK_RETRY);
    }
}

#[cfg(test)]
mod tests {
    use quoin_vfs::MemFs;

    use super::*;

    fn written(bytes: &[u8]) -> MemFs {
        let fs = MemFs::new();
        fs.create(Path::new("f")).unwrap().write_at(bytes, 0).unwrap();
        fs
    }

    #[test]
    fn checksum_detects_corruption() {
        let pages = vec![7; 1024];
        let sum = digest::digest(&SHA256, &pages).as_ref().to_vec();
        let check = |bytes: &[u8]| verify_checksum(&written(bytes), Path::new("f"));
        assert_eq!(check(&[pages.as_slice(), &sum].concat()), Ok(Checksum::Valid));
        assert_eq!(check(&pages), Ok(Checksum::Missing));
        assert_eq!(check(&[]), Ok(Checksum::Missing));
        let mut flipped = [pages.as_slice(), &sum].concat();
        flipped[100] ^= 1;
        let error = check(&flipped).unwrap_err();
        assert!(error.starts_with("expected sha256 [") && error.ends_with(": f is corrupt"));
    }

    #[test]
    fn error_messages_match_go() {
        let fs = MemFs::new();
        let path = Path::new("no/file");
        let missing = "no/file: no such file or directory";
        assert_eq!(check_exists(&fs, path), Err(format!("stat {missing}")));
        assert_eq!(verify_checksum(&fs, path), Err(format!("open {missing}")));
    }
}
