//! Measures the peak memory and the disk space of servers.

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::time::Duration;

use crate::process;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// Samples the anonymous memory of processes on a thread, which exits when this is dropped.
#[derive(Debug)]
pub(crate) struct MemorySampler {
    pids: SyncSender<Vec<u32>>,
    peak_bytes: Arc<AtomicU64>,
}

impl MemorySampler {
    pub(crate) fn start(pids: Vec<u32>) -> Self {
        Self::start_every(pids, SAMPLE_INTERVAL)
    }

    pub(crate) fn start_every(mut pids: Vec<u32>, interval: Duration) -> Self {
        let (sender, receiver) = mpsc::sync_channel(1);
        let peak_bytes = Arc::new(AtomicU64::new(0));
        let peak = Arc::clone(&peak_bytes);
        std::thread::spawn(move || {
            loop {
                // A process that was killed on purpose has no statistics.
                let sizes = pids.iter().filter_map(|pid| process::anonymous_bytes(*pid).ok());
                peak.fetch_max(sizes.max().unwrap_or(0), Ordering::Relaxed);
                match receiver.recv_timeout(interval) {
                    Ok(next) => pids = next,
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        });
        Self { pids: sender, peak_bytes }
    }

    /// Replaces the set of sampled processes.
    pub(crate) fn follow(&self, pids: Vec<u32>) {
        self.pids.send(pids).expect("the thread runs until the sampler is dropped");
    }

    /// Returns the peak of the largest process since the previous call, in bytes.
    pub(crate) fn take_peak(&self) -> u64 {
        self.peak_bytes.swap(0, Ordering::Relaxed)
    }
}

/// Returns the allocated size of the files below `root`, skipping the paths in `excluded`.
///
/// Counts a file with several links once, and ignores files that the server removes meanwhile.
pub(crate) fn directory_bytes(root: &Path, excluded: &[PathBuf]) -> u64 {
    let (mut directories, mut inodes, mut bytes) = (vec![root.to_owned()], HashSet::new(), 0);
    while let Some(directory) = directories.pop() {
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| !excluded.contains(&entry.path())) {
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.is_dir() {
                directories.push(entry.path());
            } else if inodes.insert(metadata.ino()) {
                bytes += metadata.blocks() * BLOCK_BYTES;
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hard_links_count_once_and_survive_exclusion() {
        let root = tempfile::tempdir().unwrap();
        let [wal, store] = ["wal", "store"].map(|name| root.path().join(name));
        std::fs::create_dir(&wal).unwrap();
        std::fs::write(wal.join("a"), [1; 8192]).unwrap();
        let bytes = directory_bytes(root.path(), &[]);
        assert!(bytes > 0);
        assert_eq!(directory_bytes(root.path(), std::slice::from_ref(&wal)), 0);
        std::fs::hard_link(wal.join("a"), store).unwrap();
        assert_eq!(directory_bytes(root.path(), &[]), bytes);
        assert_eq!(directory_bytes(root.path(), &[wal]), bytes);
    }
}
