//! The disk budget: the one owner of a member's free space.
//!
//! Writers get their file system from the budget, which checks each write against the band of
//! their class (`rules`, `metered`). The budget also allocates its reserve, so that a neighbor
//! that fills the volume cannot take it, and returns a part when a permitted write finds the
//! volume full. A file system that cannot hold space still gets the bands.
//!
//! Invariants:
//! - The last free bytes are the WAL's.
//! - Optional files never cause a shortage.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quoin_store::WriteOptions;
use quoin_vfs::{FileSystem, HeldSpace, is_full};
use quoin_wal::WalOptions;

use crate::DataDir;

mod alarm;
mod metered;
mod rules;

pub use alarm::{AlarmFacts, AlarmStep, awaits_marker};
use metered::MeteredFs;
pub use rules::{Demand, LogBacklog, Pressure, Space, Writer};

/// The WAL's reserve is this fraction of a WAL segment.
const LOG_RESERVE_DIVISOR: u64 = 8;
/// The held space changes in steps of this fraction of the WAL's reserve.
const STEP_DIVISOR: u64 = 8;

/// The space on a member's volumes.
#[derive(Debug)]
pub struct Budget {
    fs: Arc<dyn FileSystem>,
    dir: DataDir,
    log_segment_bytes: u64,
    store: Volume,
    /// The WAL's volume, if it is another one.
    log: Option<Volume>,
    gauge: Arc<SpaceGauge>,
}

#[derive(Debug)]
struct Volume {
    /// A directory on the volume.
    path: PathBuf,
    reserve: Mutex<Reserve>,
}

#[derive(Debug, Default)]
struct Reserve {
    holder: Option<Box<dyn HeldSpace>>,
    bytes: u64,
}

/// The numbers that the budget shares with threads that must not touch the disk.
#[derive(Debug, Default)]
pub struct SpaceGauge {
    demand: Mutex<Demand>,
    is_low: AtomicBool,
    is_short: AtomicBool,
    /// `u64::MAX` minus the headroom, so that a new gauge is unlimited.
    scarcity: AtomicU64,
}

impl SpaceGauge {
    /// Sets the disk space that the store needs for its next checkpoint. The budget reserves it at
    /// the next poll.
    pub fn set_demand(&self, demand: Demand) {
        *locked(&self.demand) = demand;
    }

    /// Sets the size of the records that are only in memory, which the next checkpoint must write.
    pub fn set_unflushed_bytes(&self, bytes: u64) {
        locked(&self.demand).unflushed_bytes = bytes;
    }

    /// Returns the disk space that the store needs to keep writing checkpoints.
    pub fn demand(&self) -> Demand {
        *locked(&self.demand)
    }

    /// Returns how scarce disk space was at the last sample, on the member's worst volume.
    pub fn pressure(&self) -> Pressure {
        if self.is_short.load(Ordering::Relaxed) {
            Pressure::Short
        } else if self.is_low.load(Ordering::Relaxed) {
            Pressure::Low
        } else {
            Pressure::Ample
        }
    }

    /// Returns how many more bytes fit before a volume is short of space, as of the last sample.
    ///
    /// The value is stored inverted, so that a default gauge is unlimited.
    pub fn headroom(&self) -> u64 {
        u64::MAX - self.scarcity.load(Ordering::Relaxed)
    }
}

impl Budget {
    /// Creates the budget for `dir`. It holds no space until the first [`Self::poll`].
    #[must_use]
    pub fn new(fs: &Arc<dyn FileSystem>, dir: &DataDir, wal: &WalOptions) -> Arc<Self> {
        let volume = |path: &Path| {
            let existing = path.ancestors().find(|path| fs.exists(path).unwrap_or(false));
            let path = existing.unwrap_or(Path::new(".")).to_owned();
            Volume { path, reserve: Mutex::default() }
        };
        let store = volume(&dir.store());
        let log = volume(&dir.wal());
        let log = if fs.volume(&log.path) == fs.volume(&store.path) { None } else { Some(log) };

        Arc::new(Self {
            fs: Arc::clone(fs),
            dir: dir.clone(),
            log_segment_bytes: wal.segment_bytes,
            store,
            log,
            gauge: Arc::default(),
        })
    }

    /// Returns the data directory.
    pub fn dir(&self) -> &DataDir {
        &self.dir
    }

    /// Returns the gauge, which [`Self::sample`] updates.
    pub fn gauge(&self) -> &Arc<SpaceGauge> {
        &self.gauge
    }

    /// Returns a file system that rejects the writes that `writer` has no space for.
    #[must_use]
    pub fn fs(self: &Arc<Self>, writer: Writer) -> Arc<dyn FileSystem> {
        Arc::new(MeteredFs { budget: Arc::clone(self), writer })
    }

    /// Measures the volume of the store and of `member/snap`.
    pub fn store_space(&self) -> Space {
        self.space(&self.store)
    }

    /// Measures the volume of the WAL.
    pub fn log_space(&self) -> Space {
        self.space(self.volume_of(Writer::Log))
    }

    /// Returns whether `bytes` more of a preallocated WAL segment fit. The current segment may
    /// still have to grow to its full size.
    pub fn fits_spare(&self, bytes: u64) -> bool {
        self.log_space().fits_optional(bytes + self.log_segment_bytes)
    }

    /// Returns the free space that optional files in `dir` must leave, if they are written without
    /// [`Self::fs`]. The space that the member holds is not free, so it does not count.
    ///
    /// Optional files are those that the member can do without, such as a backup's staging files.
    /// Returns 0 if `dir` is on none of the member's volumes.
    pub fn optional_floor(&self, dir: &Path) -> u64 {
        let id = self.fs.volume(dir);
        let volume = self.volumes().find(|volume| self.fs.volume(&volume.path) == id);
        let Some(volume) = volume else { return 0 };

        let floor = self.space(volume).floor(Writer::Optional);
        floor.saturating_sub(locked(&volume.reserve).bytes)
    }

    /// Returns the options of the next checkpoint, which grant its garbage collection the space
    /// that the checkpoint itself leaves.
    pub fn checkpoint_options(&self, segment_bytes: u64) -> WriteOptions {
        WriteOptions { segment_bytes, collection_bytes: self.store_space().collection_allowance() }
    }

    /// Returns how many more free bytes a rebuild from the other members needs, or 0 if it fits.
    /// The old files stay until the new copy is complete.
    pub fn rebuild_shortfall(&self) -> u64 {
        let bytes = |dir: &Path| crate::files::directory_bytes(self.fs.as_ref(), dir);
        // The data since the last checkpoint is only in the WAL, and fills about a segment at most.
        let logged_bytes = bytes(&self.dir.wal()).min(self.log_segment_bytes);
        let data_bytes = bytes(&self.dir.store()) + logged_bytes;

        let of_log = self.log.as_ref().map_or(0, |log| self.space(log).rebuild_shortfall(0));
        self.store_space().rebuild_shortfall(data_bytes) + of_log
    }

    /// Measures the volumes, updates the gauge, and returns the highest pressure among them.
    pub fn sample(&self) -> Pressure {
        let mut pressure = Pressure::Ample;
        let mut headroom = u64::MAX;
        for volume in self.volumes() {
            let space = self.space(volume);
            pressure = pressure.max(space.pressure());
            headroom = headroom.min(space.headroom());
        }

        self.gauge.is_low.store(pressure >= Pressure::Low, Ordering::Relaxed);
        self.gauge.is_short.store(pressure == Pressure::Short, Ordering::Relaxed);
        self.gauge.scarcity.store(u64::MAX - headroom, Ordering::Relaxed);
        pressure
    }

    /// Resizes the space allocated in advance for the WAL and the next checkpoint, and returns how
    /// scarce space is. Call this periodically.
    pub fn poll(&self) -> Pressure {
        for volume in self.volumes() {
            self.hold_reserve(volume);
        }
        self.sample()
    }

    /// Allocates the space reserved for the WAL and the next checkpoint, as far as it is free, so
    /// that other processes cannot take it. Best effort.
    fn hold_reserve(&self, volume: &Volume) {
        let space = self.space(volume);
        // The free space is unknown.
        if space.free_bytes == u64::MAX {
            return;
        }

        let step = self.step_bytes();
        let wanted = space.reserve_bytes().next_multiple_of(step);
        let bytes = wanted.min(space.free_bytes / step * step);

        // Each change costs a journal commit, so give space back only when much of it is unneeded.
        let mut reserve = locked(&volume.reserve);
        if reserve.bytes >= bytes && reserve.bytes <= 2 * wanted {
            return;
        }

        if reserve.holder.is_none() {
            reserve.holder = self.fs.hold_space(&volume.path).ok();
        }
        reserve.resize(bytes);
    }

    /// Runs `write`, which adds about `bytes` bytes, unless that exceeds the allowance of `writer`.
    ///
    /// While the volume is full, releases part of the preallocated reserve and retries, down to the
    /// floor that `writer` must leave to writers of higher priority.
    fn spend<T>(
        &self,
        writer: Writer,
        bytes: u64,
        mut write: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        // The WAL may use everything, so its hot path measures nothing.
        let volume = self.volume_of(writer);
        if writer != Writer::Log && bytes > 0 && self.space(volume).allowance(writer) < bytes {
            let reason = "no space left on device; the rest is reserved for the WAL";
            return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
        }

        let mut result = write();
        if !result.as_ref().is_err_and(is_full) {
            return result;
        }

        // The lock keeps `poll` from taking the space back before the write has it.
        let floor = self.space(volume).floor(writer);
        let mut reserve = locked(&volume.reserve);
        while result.as_ref().is_err_and(is_full) && reserve.bytes > floor {
            let kept = reserve.bytes.saturating_sub(bytes.max(self.step_bytes())).max(floor);
            if !reserve.resize(kept) {
                break;
            }
            result = write();
        }
        result
    }

    /// Measures `volume`. The member's own preallocated reserve counts as free space.
    fn space(&self, volume: &Volume) -> Space {
        let has_store = std::ptr::eq(volume, &self.store);
        let demand = if has_store { self.gauge.demand() } else { Demand::default() };

        // Measure under the lock, so that no space is counted twice or missed.
        let reserve = locked(&volume.reserve);
        Space {
            free_bytes: self.fs.available_bytes(&volume.path).saturating_add(reserve.bytes),
            log_reserve_bytes: self.log_segment_bytes / LOG_RESERVE_DIVISOR,
            has_log: !has_store || self.log.is_none(),
            demand,
        }
    }

    /// Returns the granularity in which the preallocated reserve grows and shrinks.
    fn step_bytes(&self) -> u64 {
        (self.log_segment_bytes / LOG_RESERVE_DIVISOR / STEP_DIVISOR).max(1)
    }

    fn volume_of(&self, writer: Writer) -> &Volume {
        match writer {
            Writer::Log => self.log.as_ref().unwrap_or(&self.store),
            Writer::Store | Writer::Optional => &self.store,
        }
    }

    fn volumes(&self) -> impl Iterator<Item = &Volume> {
        [&self.store].into_iter().chain(&self.log)
    }
}

impl Reserve {
    /// Sets the preallocated disk space to `bytes`. Returns false, and changes nothing, on failure.
    fn resize(&mut self, bytes: u64) -> bool {
        let Some(holder) = &mut self.holder else { return false };
        let is_resized = holder.resize(bytes).is_ok();
        if is_resized {
            self.bytes = bytes;
        }
        is_resized
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
