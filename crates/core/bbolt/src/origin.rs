//! Identifies which program wrote `member/snap/db`, from the first bytes of the file.
//!
//! quoin keeps that file as a copy of its state, and stamps it in the padding of the first meta
//! page. bbolt's first commit rewrites that page in full, so an intact stamp proves that etcd has
//! not modified the file.
//!
//! | stamp, at offset 128 | bytes |
//! |---|---|
//! | `quoindb1` | 8 |
//! | index and term of the last applied entry | 8 + 8 |
//! | time of the state, in milliseconds since the epoch | 8 |
//! | FNV-1a of the preceding 32 bytes | 8 |
//!
//! A member that keeps no copy writes a *placeholder* instead. bbolt must open it, because Gardener
//! deletes a directory whose file does not open. etcd must not use it, so it has invalid rows:
//! a record, on which every etcd stops at startup, a revision, on which `snapshot status` of 3.4
//! does, and a member, on which a restore does.
//! The record is on page 2, which stays as it is when etcd or Gardener commits.
//!
//! A file that starts with `PLACEHOLDER_MAGIC` is a placeholder too, which bbolt does not open.

use std::path::Path;

use bytes::Bytes;
use quoin_vfs::{File, FileSystem, OpenMode};

use crate::format::{ELEMENT_BYTES, HEADER_BYTES, META_PAGES, PAGE_BYTES, fnv1a, u64_at};
use crate::{BboltError, BucketRow, Layout, WriteError};

const STAMP_MAGIC: &[u8] = b"quoindb1";
const STAMP_BYTES: usize = 40;
const PLACEHOLDER_MAGIC: &str = "quoin marker: this file is not a database.\n";
/// The row key of revision 1, which no change has.
const PLACEHOLDER_KEY: &[u8] = b"\0\0\0\0\0\0\0\x01_\0\0\0\0\0\0\0\0";
const PLACEHOLDER_KEY_AT: usize =
    META_PAGES as usize * PAGE_BYTES + HEADER_BYTES + 2 * ELEMENT_BYTES;

/// The program that last wrote a database file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The file is quoin's placeholder and contains no data.
    Placeholder,
    /// quoin wrote the file as a copy of its state, and etcd has not modified it.
    Copy(Stamp),
    /// etcd or a tool wrote the file, or it is not a database.
    Other,
}

/// Identifies the applied state that quoin copied into a database file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Index of the last applied entry.
    pub index: u64,
    /// Term of the last applied entry.
    pub term: u64,
    /// Time at which the state was captured, in milliseconds since the epoch.
    pub written_ms: u64,
}

impl Origin {
    /// Determines the origin of the file at `path` from its first bytes.
    ///
    /// # Errors
    /// Fails if the file is missing or unreadable.
    pub fn read(fs: &dyn FileSystem, path: &Path) -> Result<Self, BboltError> {
        let io = |action| move |source| BboltError::Io { action, path: path.to_owned(), source };
        let file = fs.open(path, OpenMode::Read).map_err(io("open"))?;
        Self::of(file.as_ref()).map_err(io("read"))
    }

    /// Determines the origin of an open file from its first bytes.
    ///
    /// # Errors
    /// Fails if the file is unreadable.
    pub fn of(file: &dyn File) -> std::io::Result<Self> {
        const STAMP_AT: usize = Stamp::OFFSET as usize;
        let mut head = [0; STAMP_AT + STAMP_BYTES];
        if !read_if_present(file, &mut head, 0)? {
            return Ok(Self::Other);
        }
        if let Some(stamp) = Stamp::decode(&head[STAMP_AT..]) {
            return Ok(Self::Copy(stamp));
        }

        let expected = [PLACEHOLDER_KEY, &placeholder_value("")].concat();
        let mut row = vec![0; expected.len()];
        let has_row = read_if_present(file, &mut row, PLACEHOLDER_KEY_AT)? && row == expected;
        let has_magic = head.starts_with(PLACEHOLDER_MAGIC.as_bytes());
        Ok(if has_row || has_magic { Self::Placeholder } else { Self::Other })
    }

    /// Returns the content of a placeholder. `reason` is a short sentence for the operator.
    #[must_use]
    pub fn placeholder(reason: &str) -> Vec<u8> {
        let text = format!(
            "{reason} The data is in member/store and member/wal. Do not delete this file. Use \
             `etcdctl snapshot save` for a backup, or `etcdutl export` to return to etcd."
        );
        let key = BucketRow {
            bucket: "key",
            key: Bytes::from_static(PLACEHOLDER_KEY),
            value: placeholder_value(&text).into(),
        };
        let short = BucketRow { bucket: "key", key: "marker".into(), value: Bytes::new() };
        // etcd prints the ID that it cannot parse.
        let id = format!("{} {text}", PLACEHOLDER_MAGIC.trim_end());
        let member = BucketRow { bucket: "members", key: id.into(), value: Bytes::new() };

        let rows = [key, short, member].map(Ok::<_, WriteError>);
        let layout =
            Layout::of(&["key", "members", "meta"], rows.clone()).expect("the rows are valid");
        layout.write(rows).flat_map(|chunk| chunk.expect("the rows are valid")).collect()
    }

    /// Returns what overwrites the meta pages of a replaced file, so that bbolt does not open it.
    #[must_use]
    pub fn replaced_head() -> Vec<u8> {
        let mut head = PLACEHOLDER_MAGIC.as_bytes().to_vec();
        head.resize(META_PAGES as usize * PAGE_BYTES, b'\n');
        head
    }
}

/// Returns a value that no protobuf decoder accepts, because it starts with field 0.
fn placeholder_value(text: &str) -> Vec<u8> {
    format!("\0{PLACEHOLDER_MAGIC}{text}").into_bytes()
}

/// Fills `buffer` from `offset`. Returns false if the file is too short.
fn read_if_present(file: &dyn File, buffer: &mut [u8], offset: usize) -> std::io::Result<bool> {
    match file.read_exact_at(buffer, offset as u64) {
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Ok(false),
        read => read.map(|()| true),
    }
}

impl Stamp {
    /// File offset of the stamp: after the first meta, in the same sector.
    pub const OFFSET: u64 = 128;

    /// Returns the bytes to write at [`Self::OFFSET`].
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        let mut bytes = STAMP_MAGIC.to_vec();
        bytes.extend([self.index, self.term, self.written_ms].map(u64::to_le_bytes).as_flattened());
        bytes.extend(fnv1a(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (index, term) = (u64_at(bytes, 8)?, u64_at(bytes, 16)?);
        let stamp = Self { index, term, written_ms: u64_at(bytes, 24)? };
        (stamp.encode() == bytes).then_some(stamp)
    }
}
