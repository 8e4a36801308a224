//! The content of one in-memory file: the synced bytes, the current bytes, and every version in
//! between.

use std::collections::BTreeMap;
use std::io;

use fastrand::Rng;

/// The sector size: the unit of atomic writes.
pub(super) const BLOCK: usize = 512;

/// Maximum file length. Larger than any test needs, and keeps offsets within `usize`.
const MAX_LEN: u64 = 1 << 36;

/// Selects which unsynced data, lengths and directory entries survive a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashMode {
    /// No unsynced changes survive.
    KeepSynced,
    /// All unsynced changes survive, as if only the process had crashed.
    KeepAll,
    /// A random subset survives, following the rules in the `mem` module documentation.
    Subset {
        /// Seed for the choice. The same seed and operations give the same result.
        seed: u64,
    },
}

#[derive(Debug, Default)]
pub(super) struct FileContent {
    synced: Vec<u8>,
    current: Vec<u8>,
    /// The versions of each block written since the last sync, oldest first.
    versions: BTreeMap<usize, Vec<BlockVersion>>,
    /// The lengths that the file has had since the last sync, oldest first.
    lengths: Vec<usize>,
    /// The length of the hole at the end of the file.
    hole: usize,
    /// Whether only `current` is kept, so that a crash loses everything.
    is_volatile: bool,
}

#[derive(Debug)]
struct BlockVersion {
    /// Number of length changes made up to and including this write.
    lengths: usize,
    bytes: Box<[u8; BLOCK]>,
}

impl FileContent {
    pub(super) fn new(is_volatile: bool) -> Self {
        Self { is_volatile, ..Self::default() }
    }

    pub(super) fn len(&self) -> u64 {
        self.current.len() as u64
    }

    /// Returns the space that the file takes, in whole blocks.
    pub(super) fn allocated(&self) -> u64 {
        (self.current.len() - self.hole).next_multiple_of(BLOCK) as u64
    }

    pub(super) fn read(&self, buf: &mut [u8], offset: u64) -> usize {
        let Ok(offset) = usize::try_from(offset) else { return 0 };
        let rest = self.current.get(offset..).unwrap_or(&[]);
        let count = rest.len().min(buf.len());
        buf[..count].copy_from_slice(&rest[..count]);
        count
    }

    pub(super) fn write(&mut self, data: &[u8], offset: u64) -> io::Result<()> {
        let end = offset.checked_add(data.len() as u64).filter(|end| *end <= MAX_LEN);
        let end =
            end.and_then(|end| usize::try_from(end).ok()).ok_or(io::ErrorKind::FileTooLarge)?;
        if data.is_empty() {
            return Ok(());
        }

        let start = end - data.len();
        self.hole = self.hole.min(self.current.len().saturating_sub(end));
        if end > self.current.len() {
            self.current.resize(end, 0);
            // Record the length first, because each version below stores the number of length
            // changes.
            self.lengths.push(end);
        }
        self.current[start..end].copy_from_slice(data);

        if self.is_volatile {
            self.lengths.clear();
            return Ok(());
        }

        // A disk writes whole sectors, so record the whole block even for a partial write.
        for block in start / BLOCK..=(end - 1) / BLOCK {
            let version = BlockVersion { lengths: self.lengths.len(), bytes: self.block(block) };
            self.versions.entry(block).or_default().push(version);
        }
        Ok(())
    }

    pub(super) fn set_len(&mut self, len: u64) {
        let len = usize::try_from(len.min(MAX_LEN)).expect("MAX_LEN fits in a usize");
        if len != self.current.len() {
            self.hole = len.saturating_sub(self.current.len() - self.hole);
            self.current.resize(len, 0);
            self.lengths.push(len);
        }
    }

    pub(super) fn sync(&mut self) {
        // A truncation may have zeroed blocks that were never written, so it needs a full copy.
        // Otherwise copy only the written blocks, which keeps frequent syncs of a long file fast.
        if self.lengths.iter().any(|len| *len < self.synced.len()) {
            self.synced.clone_from(&self.current);
        } else if !self.is_volatile {
            self.synced.resize(self.current.len(), 0);
            for block in self.versions.keys() {
                let start = (block * BLOCK).min(self.current.len());
                let end = (start + BLOCK).min(self.current.len());
                self.synced[start..end].copy_from_slice(&self.current[start..end]);
            }
        }
        self.versions.clear();
        self.lengths.clear();
    }

    /// Marks unsynced blocks as clean without making them durable.
    pub(super) fn lose_unsynced(&mut self) {
        // Linux marks pages clean after a failed writeback, so no later sync writes them. Length
        // changes are kept, because they are in the file system's journal.
        self.versions.clear();
    }

    /// Returns the content that survives a crash.
    pub(super) fn after_crash(&self, mode: CrashMode, random: &mut Rng) -> Self {
        let bytes = match mode {
            CrashMode::KeepSynced => self.synced.clone(),
            CrashMode::KeepAll => self.current.clone(),
            CrashMode::Subset { .. } => self.subset(random),
        };
        let hole = bytes.len().saturating_sub(self.current.len() - self.hole);
        Self { synced: bytes.clone(), current: bytes, hole, ..Self::default() }
    }

    fn subset(&self, random: &mut Rng) -> Vec<u8> {
        // A prefix of the length changes survives, as with a journal. Blocks survive independently.
        let kept_lengths = random.usize(..=self.lengths.len());
        let len = match kept_lengths {
            0 => self.synced.len(),
            kept => self.lengths[kept - 1],
        };

        let mut bytes = self.synced.clone();
        // Truncate before extending, so that truncated bytes come back as zeros.
        bytes.truncate(self.min_length(0, kept_lengths));
        bytes.resize(len, 0);

        // Bias some crashes to lose almost all blocks, and others to lose almost none.
        let bias = random.usize(..=3);
        for (block, versions) in &self.versions {
            let kept = match (bias, random.usize(..=7)) {
                (0, 1..) => 0,
                (1, 1..) => versions.len(),
                _ => random.usize(..=versions.len()),
            };
            if kept == 0 {
                continue;
            }

            let version = &versions[kept - 1];
            let start = block * BLOCK;
            // A later truncation also discards the bytes that this version wrote.
            let valid = self.min_length(version.lengths, kept_lengths).saturating_sub(start);
            for (at, byte) in version.bytes.iter().enumerate() {
                if let Some(target) = bytes.get_mut(start + at) {
                    *target = if at < valid { *byte } else { 0 };
                }
            }
        }
        bytes
    }

    /// Returns the smallest length in `lengths[from..kept]`. Bytes written before those changes are
    /// truncated to it.
    fn min_length(&self, from: usize, kept: usize) -> usize {
        let range = self.lengths.get(from..kept).unwrap_or(&[]);
        range.iter().copied().min().unwrap_or(usize::MAX)
    }

    fn block(&self, block: usize) -> Box<[u8; BLOCK]> {
        let mut bytes = Box::new([0; BLOCK]);
        let start = block * BLOCK;
        let end = (start + BLOCK).min(self.current.len());
        bytes[..end - start].copy_from_slice(&self.current[start..end]);
        bytes
    }
}
