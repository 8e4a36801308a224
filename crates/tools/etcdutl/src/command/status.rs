//! `snapshot status`: prints the hash, revision, key count, size and storage version of a snapshot.
//!
//! The command reads every page and row, so a file that passes can be restored.

use std::collections::HashSet;
use std::path::Path;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::mvccpb::KeyValue;
use quoin_bbolt::{Db, Pair};
use quoin_cli::exit::Exit;
use quoin_vfs::FileSystem;

use crate::action::{UtlAction, UtlCommand, UtlInvocation};
use crate::files::{check_exists, path_of, side_by_side, verify_checksum};
use crate::printer::{self, SnapshotFileStatus, UtlFormat};

const HELP: &str = "\
Prints the status of a snapshot file.

The simple output format has these comma-separated columns: hash, revision, number of keys, size and
storage version. The command fails if the file is truncated or corrupt.
";

pub(super) const COMMAND: UtlCommand = UtlCommand {
    arguments: "<filename>",
    short: "Prints the status of a snapshot file",
    long: HELP,
    ..UtlCommand::new("status", UtlAction::SnapshotStatus)
};

/// The length of a key in the `key` bucket: main revision, separator and sub revision. A tombstone
/// has one extra byte.
const ROW_KEY_BYTES: usize = 17;

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    let [path] = invocation.arguments.as_slice() else {
        return Err(Exit::bad_arguments("snapshot status requires exactly one argument"));
    };
    let (fs, path) = (invocation.fs.as_ref(), path_of(path));
    check_exists(fs, &path).map_err(Exit::failure)?;
    let format = UtlFormat::read(&invocation.flags)?;
    let status = status(fs, &path).map_err(Exit::failure)?;
    printer::status(format, &status)
}

fn status(fs: &dyn FileSystem, path: &Path) -> Result<SnapshotFileStatus, String> {
    let (sum, status) = side_by_side(|| verify_checksum(fs, path), || scan(fs, path))?;
    sum.and(status)
}

fn scan(fs: &dyn FileSystem, path: &Path) -> Result<SnapshotFileStatus, String> {
    let db = Db::open(fs, path).map_err(|error| error.to_string())?;
    let mut count = StatusAccumulator::default();
    for bucket in db.buckets() {
        let (name, bucket) = bucket.map_err(|error| error.to_string())?;
        // Like etcdutl, compute one CRC over bucket names, keys and values in file order.
        count.hash = crc32c::crc32c_append(count.hash, &name);
        for pair in bucket.pairs() {
            count.add(&name, &pair.map_err(|error| error.to_string())?, path)?;
        }
    }
    Ok(SnapshotFileStatus {
        hash: count.hash,
        revision: count.revision,
        total_keys: count.keys.len() as u64,
        total_bytes: db.pages().saturating_mul(u64::from(db.page_bytes())),
        version: count.version,
    })
}

#[derive(Default)]
struct StatusAccumulator {
    hash: u32,
    revision: i64,
    keys: HashSet<Box<[u8]>>,
    version: String,
}

impl StatusAccumulator {
    fn add(&mut self, bucket: &[u8], pair: &Pair, path: &Path) -> Result<(), String> {
        let Pair { key, value, .. } = pair;
        self.hash = crc32c::crc32c_append(crc32c::crc32c_append(self.hash, key), value);
        match bucket {
            b"key" => self.add_row(key, value).ok_or_else(|| {
                format!("{path:?} has a bad row in bucket \"key\": not a valid revision record")
            }),
            b"meta" if key.as_ref() == b"storageVersion" => {
                self.version = String::from_utf8_lossy(value).into_owned();
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn add_row(&mut self, key: &Bytes, value: &Bytes) -> Option<()> {
        let is_deletion = match key.len().checked_sub(ROW_KEY_BYTES)? {
            0 => false,
            1 => key.last() == Some(&b't'),
            _ => return None,
        };
        self.revision = i64::from_be_bytes(*key.first_chunk()?);
        let pair = KeyValue::decode(value.clone()).ok()?;
        if is_deletion {
            self.keys.remove(pair.key.as_ref());
        } else {
            // Copy the key, because a slice of the page would keep the whole page in memory.
            self.keys.insert(pair.key.as_ref().into());
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::restore::tests::{SNAPSHOT, saved};

    #[test]
    fn status_reports_revision_keys_and_size() {
        let fs = saved();
        let status = status(&fs, Path::new(SNAPSHOT)).unwrap();
        assert_eq!((status.revision, status.total_keys), (5, 2));
        assert_eq!(status.total_bytes % 4096, 0);
    }

    #[test]
    fn any_corrupt_byte_is_detected() {
        let fs = saved();
        let file = fs.open(Path::new(SNAPSHOT), quoin_vfs::OpenMode::ReadWrite).unwrap();
        for offset in (0..file.len().unwrap()).step_by(97) {
            let mut byte = [0];
            file.read_exact_at(&mut byte, offset).unwrap();
            file.write_at(&[byte[0] ^ 0x10], offset).unwrap();
            let error = status(&fs, Path::new(SNAPSHOT)).unwrap_err();
            assert!(error.contains(SNAPSHOT), "byte {offset}: {error}");
            file.write_at(&byte, offset).unwrap();
        }
        status(&fs, Path::new(SNAPSHOT)).unwrap();
    }

    #[test]
    fn truncated_file_is_rejected() {
        let fs = saved();
        let file = fs.open(Path::new(SNAPSHOT), quoin_vfs::OpenMode::ReadWrite).unwrap();
        // A file that lacks only the checksum is accepted if its pages are valid.
        file.set_len(file.len().unwrap() - 32).unwrap();
        status(&fs, Path::new(SNAPSHOT)).unwrap();
        for length in [0, 100, 4096, 8192, file.len().unwrap() - 4096] {
            file.set_len(length).unwrap();
            let error = status(&fs, Path::new(SNAPSHOT)).unwrap_err();
            assert!(error.contains(SNAPSHOT), "{length}: {error}");
        }
    }
}
