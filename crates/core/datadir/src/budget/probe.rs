//! The trials that show what the kernel grants on a volume with a hidden limit.

use std::path::Path;

use quoin_vfs::{File, FileSystem, is_full};

/// More files than a checkpoint and a new WAL segment need together.
const FILE_COUNT: usize = 16;
/// The name that each file has for a moment. etcd ignores `.tmp` files.
const FILE_NAME: &str = "probe.tmp";

/// Files without a name, whose inodes and space return when they are dropped.
#[derive(Debug)]
pub(super) struct ProbeFiles(Vec<Box<dyn File>>);

impl ProbeFiles {
    /// Creates the files in `dir`. Returns `None` if the volume lacks the inodes or the space. No
    /// other error counts as a full disk.
    pub(super) fn create(fs: &dyn FileSystem, dir: &Path) -> Option<Self> {
        let path = dir.join(FILE_NAME);
        let mut files = Vec::new();
        for _ in 0..FILE_COUNT {
            match fs.create(&path) {
                Ok(file) => files.push(file),
                Err(error) if is_full(&error) => return None,
                Err(_) => break,
            }
            // The next probe takes over a file that stays.
            fs.remove(&path).ok();
        }
        Some(Self(files))
    }

    /// Writes up to `ceiling` bytes in pieces of `step`, and returns how many the volume has taken.
    pub(super) fn fill(&self, step: u64, ceiling: u64) -> u64 {
        let Some(file) = self.0.first() else { return ceiling };
        // ZFS stores compressed data, and no zeros at all.
        let words = (0_u64..).map(|count| crc32c::crc32c(&count.to_le_bytes()));
        let piece: Vec<u8> = words.flat_map(u32::to_le_bytes).take(step as usize).collect();

        for offset in (0..ceiling).step_by(piece.len()) {
            // NFS reports a quota only at the sync.
            let written = file.write_at(&piece, offset).and_then(|()| file.sync_data());
            if written.is_err_and(|error| is_full(&error)) {
                return offset;
            }
        }
        ceiling
    }
}

/// Grows an allocation of `allocated` bytes toward `ceiling`, and returns the size that it reaches.
/// That is within `step` of the largest one. `grow` tries to set the size.
pub(super) fn search(
    mut allocated: u64,
    ceiling: u64,
    step: u64,
    mut grow: impl FnMut(u64) -> bool,
) -> u64 {
    assert!(step > 0, "each attempt makes progress");

    // The stride doubles until the first failure, and then halves with each attempt.
    let mut stride = step;
    let mut has_failed = false;
    while allocated < ceiling && stride >= step {
        let bytes = allocated.saturating_add(stride).min(ceiling);
        if grow(bytes) {
            allocated = bytes;
        } else {
            has_failed = true;
        }
        stride = if has_failed { stride / 2 } else { stride.saturating_mul(2) };
    }
    allocated
}
