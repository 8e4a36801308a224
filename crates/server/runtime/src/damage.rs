//! Damage that is found while the member runs: by a read, by the scrub, or by the leader, who knows
//! what this member has acknowledged.
//!
//! A member that the others can do without leaves word of the damage and begins again, and its
//! start has it rebuilt from them. One that they need goes on: what is damaged is never served, and
//! all else is as good as before.
//!
//! Not here: who decides that (`quoin_cluster::rebuild`), and how it is rebuilt
//! (`quoin_node::recover::rebuild`).

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use quoin_log as log;
use quoin_node::DataDir;
use quoin_node::recover::rebuild;
use quoin_node::wal;
use quoin_store::{Checkpoint, CheckpointError};
use quoin_vfs::FileSystem;

use crate::background::yield_to_requests;
use crate::log_thread::die;

/// Bytes per second that a scrub reads.
const SCRUB_BYTES_PER_S: u64 = 16 << 20;

/// The time between the start and the first scrub. Damage is often done while a member is down, by
/// what took it down. Two members that were damaged at different places can restore nobody.
const FIRST_SCRUB: Duration = Duration::from_secs(10);

/// The time after which damage in the log is looked at again.
const SECOND_LOOK: Duration = Duration::from_secs(2);

/// Damage that was found, and whether the member is about to give up its data for it, or did.
#[derive(Clone, Debug, Default)]
pub struct Damage(Arc<Found>);

#[derive(Debug, Default)]
struct Found {
    first: Mutex<Option<String>>,
    is_leaving: AtomicBool,
    was_rebuilt: AtomicBool,
}

impl Damage {
    /// Returns which file is damaged, and where, if any is.
    pub fn found(&self) -> Option<String> {
        self.0.first.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Says whether others may count on this member. None may while it asks whether it can go.
    pub fn set_leaving(&self, is_leaving: bool) {
        self.0.is_leaving.store(is_leaving, Ordering::Release);
    }

    /// Says that all that this member has came from the others.
    pub(crate) fn set_rebuilt(&self) {
        self.0.was_rebuilt.store(true, Ordering::Release);
    }

    /// Whether this member was rebuilt since it started, or before and may still have the alarm.
    pub fn was_rebuilt(&self) -> bool {
        self.0.was_rebuilt.load(Ordering::Acquire)
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.0.is_leaving.load(Ordering::Acquire)
    }

    /// Takes note of damage, unless some was found before.
    pub fn report(&self, what: String) {
        self.0.first.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(what);
    }
}

/// Leaves word of the damage and starts this program again in the same process, so that whoever
/// supervises it sees nothing but a pause.
pub fn begin_again(fs: &dyn FileSystem, dir: &DataDir, reason: &str) -> ! {
    log::error!("found damage; this member starts again to be rebuilt from the others",
        "error" => reason.to_owned());
    if let Err(error) = rebuild::condemn(fs, dir, reason) {
        die("failed to leave word of the damage", &error.to_string());
    }
    let mut arguments = std::env::args_os();
    let mut program = Command::new("/proc/self/exe");
    if let Some(name) = arguments.next() {
        program.arg0(name);
    }
    let error = program.args(arguments).exec();
    die("failed to start again", &error.to_string())
}

/// Reads all that is stored soon after the start and then every `period`, slowly, so that damage is
/// found while other members still have what is lost.
pub(crate) fn scrub(
    fs: Arc<dyn FileSystem>,
    dir: DataDir,
    period: Duration,
    damage: Damage,
) -> std::io::Result<()> {
    let scrubber = thread::Builder::new().name("scrub".to_owned());
    let run = move || {
        yield_to_requests();
        let mut pause = period.min(FIRST_SCRUB);
        loop {
            thread::sleep(pause);
            pause = period;
            let began = Instant::now();
            match scrub_once(fs.as_ref(), &dir) {
                Ok(files) => {
                    log::info!("read all stored data; no damage", "took" => began.elapsed(),
                    "segments" => files)
                }
                Err(ScrubError::Corrupt(what)) => return damage.report(what),
                Err(ScrubError::Incomplete(what)) => {
                    log::warn!("failed to read stored data", "error" => what);
                }
            }
        }
    };
    scrubber.spawn(run).map(drop)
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
        let what = error.to_string();
        if is_corruption { Self::Corrupt(what) } else { Self::Incomplete(what) }
    }
}

/// Reads the newest checkpoint with its segments, and the log behind it. Returns how many segments
/// there were.
fn scrub_once(fs: &dyn FileSystem, dir: &DataDir) -> Result<usize, ScrubError> {
    let failed = |error: CheckpointError| ScrubError::new(&error, error.is_damage());
    let newest = || Checkpoint::list(fs, &dir.store()).map(|ids| ids.last().copied());
    while let Some(id) = newest().map_err(failed)? {
        let pace = &mut |bytes: usize| {
            thread::sleep(Duration::from_micros(bytes as u64 * 1_000_000 / SCRUB_BYTES_PER_S));
        };
        match Checkpoint::scrub(fs, &dir.store(), id, pace) {
            Ok(files) => return scrub_log(fs, dir).map(|()| files),
            // The next checkpoint has removed what was being read.
            Err(_) if newest().is_ok_and(|newest| newest != Some(id)) => {}
            Err(error) => return Err(failed(error)),
        }
    }
    scrub_log(fs, dir).map(|()| 0)
}

fn scrub_log(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), ScrubError> {
    let read = || {
        wal::snapshots(fs, &dir.wal()).map_err(|error| ScrubError::new(&error, error.is_damage()))
    };
    let Err(first) = read() else { return Ok(()) };
    // A record may have been half written, or a segment just removed.
    thread::sleep(SECOND_LOOK);
    match read() {
        Ok(_) => Ok(()),
        Err(second) if second == first => Err(second),
        Err(ScrubError::Corrupt(what) | ScrubError::Incomplete(what)) => {
            Err(ScrubError::Incomplete(what))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quoin_store::{ConfState, Store};
    use quoin_vfs::{Fault, FaultFs, MemFs, OpKind};

    use super::*;

    /// A scrub whose reads failed with `EIO` logged that it had found no damage.
    #[test]
    fn a_scrub_that_cannot_read_never_reports_success() {
        for has_checkpoint in [false, true] {
            let (fs, dir) = (FaultFs::new(Arc::new(MemFs::new())), DataDir::new(Path::new("/d")));
            fs.create_dir_all(&dir.store()).unwrap();
            let (metadata, options) = Default::default();
            drop(wal::Wal::create(Arc::new(fs.clone()), &dir.wal(), &metadata, &options).unwrap());
            if has_checkpoint {
                Store::new().checkpoint(ConfState::default()).write(&fs, &dir.store()).unwrap();
            }
            assert_eq!(scrub_once(&fs, &dir), Ok(0));
            fs.count_only(&[OpKind::Read]);
            fs.fail_after(0, Fault::Device);
            assert!(matches!(scrub_once(&fs, &dir), Err(ScrubError::Corrupt(_))));
            if has_checkpoint {
                fs.fail_after(0, Fault::NoSpace);
                assert!(matches!(scrub_once(&fs, &dir), Err(ScrubError::Incomplete(_))));
            }
        }
    }
}
