//! Identifies the writer of `member/snap/db` from the first bytes of the file.
//!
//! quoin keeps that file as a copy of its state, and stamps it in the padding of the first meta
//! page. The first commit of bbolt rewrites that page in full, so an intact stamp proves that no
//! etcd has changed the file.
//!
//! | stamp, at offset 128 | bytes |
//! |---|---|
//! | `quoindb1` | 8 |
//! | index and term of the last applied entry | 8 + 8 |
//! | time of the state, in milliseconds since the epoch | 8 |
//! | FNV-1a of the 32 bytes before | 8 |
//!
//! A *marker* takes the place of the copy when there is none. It is text, padded to cover both
//! meta pages, which bbolt rejects. An empty file would not do: bbolt initializes it.

use std::path::Path;

use quoin_vfs::{File, FileSystem, OpenMode};

use crate::BoltError;
use crate::format::{META_PAGES, PAGE_BYTES, fnv1a, u64_at};

const STAMP_MAGIC: &[u8] = b"quoindb1";
const STAMP_BYTES: usize = 40;
const MARKER_MAGIC: &str = "quoin marker: this file is not a database.\n";

/// The writer of a database file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The file is a marker and holds no data.
    Marker,
    /// quoin wrote the file as a copy of its state, and no etcd has changed it.
    Copy(Stamp),
    /// etcd or a tool wrote the file, or it is not a database.
    Other,
}

/// Identifies the state in a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Index of the last applied entry.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
    /// When this was the member's state, in milliseconds since the epoch.
    pub written_ms: u64,
}

impl Origin {
    /// Reads the head of a file.
    ///
    /// # Errors
    /// If the file is missing or cannot be read.
    pub fn read(fs: &dyn FileSystem, path: &Path) -> Result<Self, BoltError> {
        let io = |action| move |source| BoltError::Io { action, path: path.to_owned(), source };
        let file = fs.open(path, OpenMode::Read).map_err(io("open"))?;
        Self::of(file.as_ref()).map_err(io("read"))
    }

    /// Reads the head of an open file.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn of(file: &dyn File) -> std::io::Result<Self> {
        const STAMP_AT: usize = Stamp::OFFSET as usize;
        let mut head = [0; STAMP_AT + STAMP_BYTES];
        if file.len()? < head.len() as u64 {
            return Ok(Self::Other);
        }
        file.read_exact_at(&mut head, 0)?;
        if head.starts_with(MARKER_MAGIC.as_bytes()) {
            return Ok(Self::Marker);
        }
        Ok(Stamp::decode(&head[STAMP_AT..]).map_or(Self::Other, Self::Copy))
    }

    /// Returns the content of a marker. `reason` is a short sentence for the operator.
    #[must_use]
    pub fn marker(reason: &str) -> Vec<u8> {
        let text = format!(
            "{MARKER_MAGIC}{reason}\nThe data is in member/store and member/wal. Do not delete \
             this file.\nUse `etcdctl snapshot save` for a backup, or `etcdutl export` to return \
             to etcd.\n"
        );
        let mut bytes = text.into_bytes();
        bytes.resize(META_PAGES as usize * PAGE_BYTES, b'\n');
        bytes
    }
}

impl Stamp {
    /// The position of the stamp in the file: after the meta, and in the same sector.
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
