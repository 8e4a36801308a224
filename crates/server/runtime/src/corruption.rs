//! Handles corruption detected at run time: by a read, by the periodic scrub, or through the
//! leader, which knows what this member has acknowledged.
//!
//! If the cluster can spare the member, it writes a corruption marker and restarts, and is then
//! rebuilt from its peers. Otherwise it keeps running: it never serves corrupt data, and all other
//! data stays available.
//!
//! See `quoin_cluster::rebuild` for that decision and `quoin_node::recover::rebuild` for the
//! rebuild.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quoin_critical_task::{sleep, spawn_thread};
use quoin_log as log;
use quoin_node::DataDir;
use quoin_node::recover::rebuild;
use quoin_node::wal;
use quoin_store::{Checkpoint, CheckpointError};
use quoin_vfs::FileSystem;

use crate::background::{BackgroundSchedule, yield_to_requests};
use crate::halt::{Halted, halt, restart_member};

/// The read rate of a scrub, in bytes per second.
const SCRUB_BYTES_PER_S: u64 = 16 << 20;
/// Bytes that a scrub reads between pauses.
const SCRUB_STEP_BYTES: u64 = 128 << 10;

/// Delay before the first scrub. It is short because the fault that stopped a member often also
/// corrupts its files, and two members that are corrupt in different places cannot rebuild each
/// other.
const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(10);

/// Delay before rereading the WAL to confirm an error.
const RECHECK_DELAY: Duration = Duration::from_secs(2);

/// The member's shared corruption state: the first corruption found, and the progress of a rebuild.
#[derive(Clone, Debug, Default)]
pub struct CorruptionState(Arc<CorruptionStateInner>);

#[derive(Debug, Default)]
struct CorruptionStateInner {
    first: Mutex<Option<String>>,
    is_leaving: AtomicBool,
    was_rebuilt: AtomicBool,
}

impl CorruptionState {
    /// Returns a description of the first corruption found, with its file and position.
    pub fn found(&self) -> Option<String> {
        self.0.first.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sets whether this member is preparing to discard its data for a rebuild. While set, other
    /// members must not count on it.
    pub fn set_leaving(&self, is_leaving: bool) {
        self.0.is_leaving.store(is_leaving, Ordering::Release);
    }

    /// Records that this member's data was rebuilt from its peers.
    pub(crate) fn set_rebuilt(&self) {
        self.0.was_rebuilt.store(true, Ordering::Release);
    }

    /// Returns whether this member was rebuilt during this run, or earlier with its alarm possibly
    /// still raised.
    pub fn was_rebuilt(&self) -> bool {
        self.0.was_rebuilt.load(Ordering::Acquire)
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.0.is_leaving.load(Ordering::Acquire)
    }

    /// Records a corruption. Only the first report is kept.
    pub fn report(&self, reason: String) {
        self.0.first.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(reason);
    }
}

/// Writes the corruption marker and re-executes the program. The process ID is unchanged, so a
/// supervisor sees only a pause.
pub fn restart_for_rebuild(fs: &dyn FileSystem, dir: &DataDir, reason: &str) -> Halted {
    log::error!("found corruption; restarting to rebuild this member from its peers",
        "error" => reason.to_owned());
    if let Err(error) = rebuild::mark_corrupt(fs, dir, reason) {
        return halt("failed to write the corruption marker", &error.to_string());
    }
    restart_member(&format!("rebuild it from its peers; its data is corrupt: {reason}"))
}

/// Spawns a thread that slowly reads all stored data shortly after startup and then every `period`,
/// so that corruption is found while other members still have good copies.
pub(crate) fn scrub(
    fs: Arc<dyn FileSystem>,
    dir: DataDir,
    period: Duration,
    corruption: CorruptionState,
    schedule: Arc<BackgroundSchedule>,
) -> std::io::Result<()> {
    let run = move || {
        yield_to_requests();
        let mut pause = period.min(FIRST_SCRUB_DELAY);
        while sleep(pause) {
            pause = period;
            let started_at = Instant::now();
            match scrub_once(fs.as_ref(), &dir, &schedule) {
                Ok(files) => {
                    log::info!("scrub found no corruption", "took" => started_at.elapsed(),
                    "segments" => files)
                }
                Err(ScrubError::Corrupt(reason)) => return corruption.report(reason),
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
    /// A file is corrupt, missing, or fails with `EIO`.
    Corrupt(String),
    /// A file could not be checked, for example for lack of file descriptors.
    Incomplete(String),
}

impl ScrubError {
    fn new(error: &impl ToString, is_corruption: bool) -> Self {
        let reason = error.to_string();
        if is_corruption { Self::Corrupt(reason) } else { Self::Incomplete(reason) }
    }
}

/// Verifies the newest checkpoint, its segments and the WAL. Returns the number of segments.
fn scrub_once(
    fs: &dyn FileSystem,
    dir: &DataDir,
    schedule: &BackgroundSchedule,
) -> Result<usize, ScrubError> {
    let failed = |error: CheckpointError| ScrubError::new(&error, error.is_corruption());
    let newest = || Checkpoint::list(fs, &dir.store()).map(|ids| ids.last().copied());
    while let Some(id) = newest().map_err(failed)? {
        let (mut started, mut unpaced) = (Instant::now(), 0);
        let pace = &mut |bytes: usize| {
            unpaced += bytes as u64;
            if unpaced >= SCRUB_STEP_BYTES {
                let at_rate = std::mem::take(&mut unpaced) * 1_000_000 / SCRUB_BYTES_PER_S;
                let pause = schedule.pause_after(started.elapsed(), Instant::now());
                sleep(pause.max(Duration::from_micros(at_rate)));
                started = Instant::now();
            }
        };
        match Checkpoint::scrub(fs, &dir.store(), id, pace) {
            Ok(files) => return scrub_log(fs, dir).map(|()| files),
            // A newer checkpoint removed the files being read; start over with that one.
            Err(_) if newest().is_ok_and(|newest| newest != Some(id)) => {}
            Err(error) => return Err(failed(error)),
        }
    }
    scrub_log(fs, dir).map(|()| 0)
}

fn scrub_log(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), ScrubError> {
    let read = || {
        wal::snapshots(fs, &dir.wal())
            .map_err(|error| ScrubError::new(&error, error.is_corruption()))
    };
    let Err(first) = read() else { return Ok(()) };
    // Retry: the read may have raced with an append or with the removal of a segment.
    sleep(RECHECK_DELAY);
    match read() {
        Ok(_) => Ok(()),
        Err(second) if second == first => Err(second),
        Err(ScrubError::Corrupt(reason) | ScrubError::Incomplete(reason)) => {
            Err(ScrubError::Incomplete(reason))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quoin_store::{Store, StoredConfState};
    use quoin_vfs::{Fault, FaultFs, MemFs, OpKind};

    use super::*;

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
            assert_eq!(scrub_once(&fs, &dir, &BackgroundSchedule::new()), Ok(0));
            fs.count_only(&[OpKind::Read]);
            fs.fail_after(0, Fault::Device);
            assert!(matches!(
                scrub_once(&fs, &dir, &BackgroundSchedule::new()),
                Err(ScrubError::Corrupt(_))
            ));
            if has_checkpoint {
                fs.fail_after(0, Fault::NoSpace);
                assert!(matches!(
                    scrub_once(&fs, &dir, &BackgroundSchedule::new()),
                    Err(ScrubError::Incomplete(_))
                ));
            }
        }
    }
}
