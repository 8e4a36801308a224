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
//! A member that keeps no copy writes a *placeholder* instead: text, padded to cover both meta
//! pages, that bbolt refuses to open. An empty file would not work, because bbolt would initialize
//! it.

use std::path::Path;

use quoin_vfs::{File, FileSystem, OpenMode};

use crate::BboltError;
use crate::format::{META_PAGES, PAGE_BYTES, fnv1a, u64_at};

const STAMP_MAGIC: &[u8] = b"quoindb1";
const STAMP_BYTES: usize = 40;
const PLACEHOLDER_MAGIC: &str = "quoin marker: this file is not a database.\n";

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
        if file.len()? < head.len() as u64 {
            return Ok(Self::Other);
        }
        file.read_exact_at(&mut head, 0)?;
        if head.starts_with(PLACEHOLDER_MAGIC.as_bytes()) {
            return Ok(Self::Placeholder);
        }
        Ok(Stamp::decode(&head[STAMP_AT..]).map_or(Self::Other, Self::Copy))
    }

    /// Returns the content of a placeholder. `reason` is a short sentence for the operator.
    #[must_use]
    pub fn placeholder(reason: &str) -> Vec<u8> {
        let text = format!(
            "{PLACEHOLDER_MAGIC}{reason}\nThe data is in member/store and member/wal. Do not \
             delete this file.\nUse `etcdctl snapshot save` for a backup, or `etcdutl export` to \
             return to etcd.\n"
        );
        let mut bytes = text.into_bytes();
        bytes.resize(META_PAGES as usize * PAGE_BYTES, b'\n');
        bytes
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
