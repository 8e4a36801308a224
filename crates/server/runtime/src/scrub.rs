//! The scrub: a background thread that reads all stored data to find corruption.
//!
//! A failed scrub triggers a checkpoint, because the member may be unable to start again, and the
//! index in memory is intact. Only corruption that outlasts it is a reason for a rebuild.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quoin_critical_task::{sleep, spawn_thread};
use quoin_datadir::{DataDir, scrub_checkpoint};
use quoin_log as log;
use quoin_raft::Index;
use quoin_store::{Checkpoint, CheckpointError};
use quoin_vfs::FileSystem;
use quoin_wal::LogReader;

use crate::corruption::{CorruptionState, FindingKind};
use crate::inputs::{Input, InputSender};

/// The read rate of a scrub, in bytes per second.
const SCRUB_BYTES_PER_S: u64 = 16 << 20;
/// Bytes that a scrub reads between pauses.
const SCRUB_STEP_BYTES: u64 = 128 << 10;
/// How often a scrub starts, at most, if checkpoints remove its files.
const SCRUB_ATTEMPTS_MAX: usize = 16;

/// Delay before the first scrub. It is short because the fault that stopped a member often also
/// corrupts its files, and two members that are corrupt in different places cannot rebuild each
/// other.
const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(10);

/// Delay before rereading the WAL to confirm an error.
const RECHECK_DELAY: Duration = Duration::from_secs(2);

/// Spawns a thread that slowly reads all stored data shortly after startup and then every `period`,
/// so that corruption is found while other members still have good copies.
pub(crate) fn scrub(
    fs: Arc<dyn FileSystem>,
    dir: DataDir,
    period: Duration,
    corruption: CorruptionState,
    inputs: InputSender,
) -> std::io::Result<()> {
    if let Some(id) = Checkpoint::list(fs.as_ref(), &dir.store()).unwrap_or_default().pop() {
        corruption.expect_checkpoint(id);
    }

    let run = move || {
        let first_pause = period.min(FIRST_SCRUB_DELAY);
        let mut pause = first_pause;
        let mut repair_pause = first_pause;

        while sleep(pause) {
            pause = period;
            let started_at = Instant::now();
            let reports = corruption.reports();
            let result = scrub_once(fs.as_ref(), &dir, &corruption);

            // A read may have failed in a file that this scrub had already passed.
            let is_stale = corruption.reports() != reports;
            // While store files are corrupt, the WAL retains extra segments for a salvage.
            let pin_log = |pins| drop(inputs.send(Input::PinLog(pins).into()));
            match result {
                Err(ScrubError::CorruptStore(_)) => pin_log(true),
                Ok(_) | Err(ScrubError::CorruptLog(_)) if !is_stale => pin_log(false),
                Ok(_) | Err(_) => {}
            }

            match result {
                Ok(_) if is_stale => pause = first_pause,
                Ok(_) if corruption.found().is_some() => {
                    corruption.clear_repaired(reports);
                    log::info!("scrub found no remaining corruption");
                    repair_pause = first_pause;
                }
                Ok(files) => {
                    log::info!("scrub found no corruption", "took" => started_at.elapsed(),
                    "segments" => files)
                }
                Err(ScrubError::CorruptStore(reason) | ScrubError::CorruptLog(reason)) => {
                    // Send this first, so that a stop in response to the log waits for the repair.
                    drop(inputs.send(Input::RepairCheckpoint.into()));
                    log::warn!("scrub found corruption; writing a new checkpoint",
                        "error" => reason.clone());
                    // An earlier finding has already requested a repair, which did not help.
                    let kind = match corruption.found() {
                        Some(_) => FindingKind::DataLost,
                        None => FindingKind::Repairable,
                    };
                    corruption.report(kind, reason);

                    // Verify the repair soon, and back off if it does not help.
                    pause = repair_pause;
                    repair_pause = period.min(repair_pause.saturating_mul(2));
                }
                Err(ScrubError::Incomplete(reason)) => {
                    log::warn!("failed to read stored data", "error" => reason);
                }
            }
        }
    };
    spawn_thread("scrub", run).map(drop)
}

/// Why a scrub did not find everything intact.
#[derive(Debug, PartialEq, Eq)]
enum ScrubError {
    /// A store file is corrupt, missing, or fails with `EIO`.
    CorruptStore(String),
    /// The store is intact, but the WAL is not.
    CorruptLog(String),
    /// A file could not be checked, for example for lack of file descriptors.
    Incomplete(String),
}

/// Verifies the newest checkpoint, its segments and the WAL after it. Returns the number of
/// segments.
fn scrub_once(
    fs: &dyn FileSystem,
    dir: &DataDir,
    state: &CorruptionState,
) -> Result<usize, ScrubError> {
    let mut unpaced_bytes = 0;
    let pace = &mut |bytes: usize| {
        unpaced_bytes += bytes as u64;
        if unpaced_bytes >= SCRUB_STEP_BYTES {
            sleep(Duration::from_micros(unpaced_bytes * 1_000_000 / SCRUB_BYTES_PER_S));
            unpaced_bytes = 0;
        }
    };

    let files = scrub_store(fs, &dir.store(), state, pace)?;
    scrub_log(fs, dir)?;
    Ok(files)
}

/// Verifies the newest checkpoint and returns the number of its segments. One that is known to have
/// existed counts even if it is not listed, so that its loss is found.
fn scrub_store(
    fs: &dyn FileSystem,
    dir: &Path,
    state: &CorruptionState,
    pace: &mut dyn FnMut(usize),
) -> Result<usize, ScrubError> {
    retry_if_removed(fs, &mut || {
        let newest = state.expected_checkpoint().max(Checkpoint::list(fs, dir)?.pop());
        match newest {
            Some(newest) => scrub_checkpoint(fs, dir, newest, pace),
            None => Ok(0),
        }
    })
}

/// Repeats `scrub` if it fails on a file that is gone, which a newer checkpoint may have removed.
/// If the next attempt needs that file too, it is missing.
fn retry_if_removed(
    fs: &dyn FileSystem,
    scrub: &mut dyn FnMut() -> Result<usize, CheckpointError>,
) -> Result<usize, ScrubError> {
    let mut removed = None;
    for _ in 0..SCRUB_ATTEMPTS_MAX {
        let error = match scrub() {
            Ok(files) => return Ok(files),
            Err(error) => error,
        };

        let path = error.path();
        if fs.exists(path).unwrap_or(true) || removed.as_deref() == Some(path) {
            if error.is_corruption() {
                return Err(ScrubError::CorruptStore(error.to_string()));
            }
            return Err(ScrubError::Incomplete(error.to_string()));
        }
        removed = Some(path.to_owned());
    }
    Err(ScrubError::Incomplete("checkpoints kept removing the files to be read".to_owned()))
}

/// Verifies the WAL after the newest checkpoint by reading it. Only the same error twice counts as
/// corruption.
fn scrub_log(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), ScrubError> {
    // Segments before the newest checkpoint are only kept for backups and lagging followers.
    let read = || {
        let newest = Checkpoint::list(fs, &dir.store()).unwrap_or_default().pop();
        LogReader::new(fs, &dir.wal()).snapshots(Index(newest.map_or(0, |id| id.index)))
    };
    let Err(first) = read() else { return Ok(()) };

    // Retry: the read may have raced with an append or with the removal of a segment.
    sleep(RECHECK_DELAY);
    let Err(second) = read() else { return Ok(()) };

    let reason = second.to_string();
    if second.is_corruption() && reason == first.to_string() {
        Err(ScrubError::CorruptLog(reason))
    } else {
        Err(ScrubError::Incomplete(reason))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use bytes::Bytes;
    use prost::Message as _;
    use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest};
    use quoin_store::{CheckpointId, EntryData, Store, StoredConfState};
    use quoin_vfs::{Fault, FaultFs, MemFs, OpKind, OpenMode};
    use quoin_wal as wal;

    use super::*;

    /// Applies a put and writes a checkpoint to `dir`.
    fn put_and_checkpoint(store: &mut Store, fs: &MemFs, dir: &Path) {
        // With a shorter value, the next checkpoint would rewrite the segment.
        let (key, value) = ("key".into(), vec![0; 300].into());
        let put = Some(PutRequest { key, value, ..Default::default() });
        let entry = Bytes::from(InternalRaftRequest { put, ..Default::default() }.encode_to_vec());
        store.apply(store.applied().index + 1, 1, EntryData::Normal(&entry)).unwrap();
        let written = store.checkpoint(StoredConfState::default()).write(fs, dir).unwrap();
        store.install_checkpoint(written);
        store.continue_install(usize::MAX);
    }

    /// On a busy member, every scrub takes longer than the interval between checkpoints.
    #[test]
    fn corruption_is_reported_while_checkpoints_are_written() {
        let (fs, dir, mut store) = (MemFs::new(), Path::new("/d"), Store::new());
        fs.create_dir_all(dir).unwrap();
        put_and_checkpoint(&mut store, &fs, dir);
        let segment = dir.join("segment-0000000000000000");
        fs.open(&segment, OpenMode::ReadWrite).unwrap().write_at(b"X", 48).unwrap();
        let pace = &mut |_| put_and_checkpoint(&mut store, &fs, dir);
        let found = scrub_store(&fs, dir, &CorruptionState::default(), pace);
        let expected = format!("{} is corrupt at byte 24: checksum mismatch", segment.display());
        assert_eq!(found, Err(ScrubError::CorruptStore(expected)));
        assert_eq!(store.applied().index, 3, "one pass reads a row and a segment");
    }

    #[test]
    fn checkpoint_is_missing_unless_a_newer_one_exists() {
        let (fs, dir, mut store) = (MemFs::new(), Path::new("/d"), Store::new());
        fs.create_dir_all(dir).unwrap();
        (0..2).for_each(|_| put_and_checkpoint(&mut store, &fs, dir));
        let state = CorruptionState::default();
        state.expect_checkpoint(CheckpointId { index: 1 });
        assert_eq!(scrub_store(&fs, dir, &state, &mut |_| ()), Ok(2));
        fs.remove(&CheckpointId { index: 2 }.path(dir)).unwrap();
        let found = scrub_store(&fs, dir, &state, &mut |_| ());
        assert!(
            matches!(found, Err(ScrubError::CorruptStore(it)) if it.starts_with("/d/checkpoint-"))
        );
    }

    #[test]
    fn removed_file_is_missing_only_if_the_next_attempt_needs_it() {
        let scrub = |missing: &[usize]| {
            let mut missing = missing.iter().map(|number| CheckpointError::Io {
                path: format!("/segment-{number}").into(),
                source: std::io::ErrorKind::NotFound.into(),
            });
            retry_if_removed(&MemFs::new(), &mut || missing.next().map_or(Ok(7), Err))
        };
        assert_eq!(scrub(&[1, 2]), Ok(7));
        let found = scrub(&[1, 2, 2]);
        assert_matches!(found, Err(ScrubError::CorruptStore(it)) if it.starts_with("/segment-2"));
        let endless: Vec<_> = (0..SCRUB_ATTEMPTS_MAX).collect();
        assert_matches!(scrub(&endless), Err(ScrubError::Incomplete(_)));
    }

    /// A scrub whose reads fail, for example with `EIO`, must not report that it found no
    /// corruption.
    #[test]
    fn scrub_with_read_errors_never_reports_success() {
        for has_checkpoint in [false, true] {
            let (fs, dir) = (FaultFs::new(Arc::new(MemFs::new())), DataDir::new(Path::new("/d")));
            fs.create_dir_all(&dir.store()).unwrap();
            let (metadata, options) = Default::default();
            drop(wal::Wal::create(Arc::new(fs.clone()), &dir.wal(), &metadata, &options).unwrap());
            if has_checkpoint {
                Store::new()
                    .checkpoint(StoredConfState::default())
                    .write(&fs, &dir.store())
                    .unwrap();
            }
            assert_eq!(scrub_once(&fs, &dir, &CorruptionState::default()), Ok(0));
            fs.count_only(&[OpKind::Read]);
            fs.fail_after(0, Fault::Device);
            assert_matches!(
                (scrub_once(&fs, &dir, &CorruptionState::default()), has_checkpoint),
                (Err(ScrubError::CorruptStore(_)), true) | (Err(ScrubError::CorruptLog(_)), false)
            );
            if has_checkpoint {
                fs.fail_after(0, Fault::NoSpace);
                assert_matches!(
                    scrub_once(&fs, &dir, &CorruptionState::default()),
                    Err(ScrubError::Incomplete(_))
                );
            }
        }
    }
}
