//! The disk budget: the one owner of a member's free space.
//!
//! Writers get their file system from the budget, which checks each write against the band of
//! their class (`rules`, `metered`). The budget also allocates its reserve, so that a neighbor
//! that fills the volume cannot take it, and returns a part when a permitted write finds the
//! volume full. A file system that cannot reserve space still gets the bands. The kernel's
//! responses count for more than the figures of `statvfs` (`volume`, `probe`).
//!
//! Invariants:
//! - The last free bytes are the WAL's.
//! - Optional files never make the member lack space, except by finding a limit that `statvfs`
//!   hides.
//! - Polling alone clears a lack of space once there is enough.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use quoin_store::WriteOptions;
use quoin_vfs::FileSystem;
use quoin_wal::WalOptions;

use crate::files::{directory_bytes, kept_versions};
use crate::{DataDir, kept_directories};

mod metered;
mod probe;
mod rules;
mod volume;

use metered::MeteredFs;
use rules::LOG_RESERVE_DIVISOR;
pub use rules::{Demand, LogBacklog, Pressure, RebuildBytes, Space, Writer};
use volume::Volume;

/// The kept files rarely change, so only one in this many polls measures them.
const KEPT_POLLS: u64 = 8;
/// Records take about this fraction more in `member/snap/db`. The reserve's slack covers the rest.
const PADDING_DIVISOR: u64 = 6;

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

/// The free space of a member's volumes, without the reserve. `None` if it is unknown.
#[derive(Clone, Copy, Debug, Default)]
pub struct AvailableBytes {
    /// On the volume of the store.
    pub store: Option<u64>,
    /// On the volume of the WAL.
    pub log: Option<u64>,
}

/// The numbers that the budget shares with threads that must not touch the disk.
#[derive(Debug, Default)]
pub struct SpaceGauge {
    demand: Mutex<Demand>,
    is_low: AtomicBool,
    is_full: AtomicBool,
    is_log_waiting: AtomicBool,
    is_snapshot_waiting: AtomicBool,
    is_database_waiting: AtomicBool,
    /// `u64::MAX` minus the size of the store that `member/snap/db` can hold.
    database_scarcity: AtomicU64,
    available: Mutex<AvailableBytes>,
    kept_bytes: AtomicU64,
    /// `u64::MAX` minus the headroom, so that a new gauge is unlimited.
    scarcity: AtomicU64,
}

impl SpaceGauge {
    /// Sets the disk space that the store needs for its next checkpoint. The budget reserves it at
    /// the next poll.
    pub fn set_demand(&self, demand: Demand) {
        *self.demand.lock() = demand;
    }

    /// Sets the size of the records that are only in memory, which the next checkpoint must write.
    pub fn set_unflushed_bytes(&self, bytes: u64) {
        self.demand.lock().unflushed_bytes = bytes;
    }

    /// Returns the disk space that the store needs to keep writing checkpoints and its database.
    pub fn demand(&self) -> Demand {
        let demand = *self.demand.lock();
        let capacity_bytes = u64::MAX - self.database_scarcity.load(Ordering::Relaxed);
        let missing_bytes = demand.stored_bytes.saturating_sub(capacity_bytes);
        Demand { database_bytes: missing_bytes + missing_bytes / PADDING_DIVISOR, ..demand }
    }

    /// Sets the size of the store that `member/snap/db` can hold without growing.
    pub(crate) fn set_database_capacity(&self, bytes: u64) {
        self.database_scarcity.store(u64::MAX - bytes, Ordering::Relaxed);
    }

    /// Sets whether `member/snap/db` waits for space. The disk then counts as full.
    pub(crate) fn set_database_waiting(&self, is_waiting: bool) {
        self.is_database_waiting.store(is_waiting, Ordering::Relaxed);
    }

    /// Sets whether the WAL waits for space. The disk then counts as full, whatever the
    /// measurements say.
    pub fn set_log_waiting(&self, is_waiting: bool) {
        self.is_log_waiting.store(is_waiting, Ordering::Relaxed);
    }

    /// Sets whether a snapshot that the member needs does not fit. The disk then counts as full
    /// too.
    pub fn set_snapshot_waiting(&self, is_waiting: bool) {
        self.is_snapshot_waiting.store(is_waiting, Ordering::Relaxed);
    }

    /// Returns the free space at the last sample.
    pub fn available(&self) -> AvailableBytes {
        *self.available.lock()
    }

    /// Returns a recent value of [`Budget::kept_bytes`].
    pub fn kept_bytes(&self) -> u64 {
        self.kept_bytes.load(Ordering::Relaxed)
    }

    /// Returns how scarce disk space was at the last sample, on the member's worst volume.
    pub fn pressure(&self) -> Pressure {
        let causes = [
            &self.is_full,
            &self.is_log_waiting,
            &self.is_snapshot_waiting,
            &self.is_database_waiting,
        ];
        if causes.iter().any(|cause| cause.load(Ordering::Relaxed)) {
            Pressure::Full
        } else if self.is_low.load(Ordering::Relaxed) {
            Pressure::Low
        } else {
            Pressure::Ample
        }
    }

    /// Returns how many more bytes fit before a volume lacks space, as of the last sample.
    ///
    /// The value is stored inverted, so that a default gauge is unlimited.
    pub fn headroom(&self) -> u64 {
        u64::MAX - self.scarcity.load(Ordering::Relaxed)
    }
}

impl Budget {
    /// Creates the budget for `dir`. It reserves no space until the first [`Self::poll`].
    #[must_use]
    pub fn new(fs: &Arc<dyn FileSystem>, dir: &DataDir, wal: &WalOptions) -> Arc<Self> {
        let store = Volume::new(fs, &dir.store());
        let log = Some(Volume::new(fs, &dir.wal())).filter(|log| log.id() != store.id());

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
    /// [`Self::fs`]. The space that the member has reserved is not free, so it does not count.
    ///
    /// Optional files are those that the member can do without, such as a backup's staging files.
    /// Returns 0 if `dir` is on none of the member's volumes.
    pub fn optional_floor(&self, dir: &Path) -> u64 {
        let id = self.fs.volume(dir);
        let volume = self.volumes().find(|volume| volume.id() == id);
        let Some(volume) = volume else { return 0 };

        let floor = self.needs(volume).floor(Writer::Optional);
        floor.saturating_sub(volume.allocated_bytes())
    }

    /// Returns the options of the next checkpoint, which grant its garbage collection the space
    /// that the checkpoint itself leaves.
    pub fn checkpoint_options(&self, segment_bytes: u64) -> WriteOptions {
        WriteOptions { segment_bytes, collection_bytes: self.store_space().collection_allowance() }
    }

    /// Returns the size of the [`kept_directories`], which only the operator deletes.
    pub fn kept_bytes(&self) -> u64 {
        self.total_bytes(&kept_directories(self.fs.as_ref(), &self.dir))
    }

    /// Returns how many more free bytes a rebuild from the other members needs, or 0 if it fits.
    /// See [`Space::rebuild_shortfall`].
    pub fn rebuild_shortfall(&self) -> u64 {
        let fs = self.fs.as_ref();
        let measure = |path: PathBuf| RebuildBytes {
            copied: 0,
            replaced: directory_bytes(fs, &path),
            kept: self.total_bytes(&kept_versions(fs, &path)),
        };
        let wal = measure(self.dir.wal());
        let store = measure(self.dir.store());

        // The data since the last checkpoint is only in the WAL, and fills about a segment at most.
        let snap = measure(self.dir.snap());
        let copied = store.replaced + snap.replaced + wal.replaced.min(self.log_segment_bytes);
        let store = RebuildBytes { copied, ..store }.plus(snap);
        match &self.log {
            Some(log) => {
                self.store_space().rebuild_shortfall(store) + self.space(log).rebuild_shortfall(wal)
            }
            None => self.store_space().rebuild_shortfall(store.plus(wal)),
        }
    }

    /// Measures the volumes, updates the gauge, and returns the highest pressure among them.
    pub fn sample(&self) -> Pressure {
        let (store, store_bytes) = self.store.measure(self.needs(&self.store));
        let log = self.log.as_ref().map(|log| log.measure(self.needs(log)));
        let (log, log_bytes) = log.unwrap_or((store, store_bytes));

        let known = |space: Space, bytes| (space.free_bytes < u64::MAX).then_some(bytes);
        *self.gauge.available.lock() =
            AvailableBytes { store: known(store, store_bytes), log: known(log, log_bytes) };

        let pressure = store.pressure().max(log.pressure());
        let is_waiting = self.gauge.is_database_waiting.load(Ordering::Relaxed);
        let headroom = if is_waiting { 0 } else { store.headroom().min(log.headroom()) };
        self.gauge.is_low.store(pressure >= Pressure::Low, Ordering::Relaxed);
        self.gauge.is_full.store(pressure == Pressure::Full, Ordering::Relaxed);
        self.gauge.scarcity.store(u64::MAX - headroom, Ordering::Relaxed);
        self.gauge.pressure()
    }

    /// Resizes the space allocated in advance for the WAL and the next checkpoint, probes a volume
    /// that has refused a write, and returns how scarce space is. Call this about once per second.
    pub fn poll(&self) -> Pressure {
        if self.store.polls().is_multiple_of(KEPT_POLLS) {
            self.gauge.kept_bytes.store(self.kept_bytes(), Ordering::Relaxed);
        }
        for volume in self.volumes() {
            volume.poll(self.needs(volume));
        }
        self.sample()
    }

    /// Runs `write`, which adds about `bytes` bytes, within the space that `writer` may use.
    fn spend<T>(
        &self,
        writer: Writer,
        bytes: u64,
        write: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let volume = self.volume_of(writer);
        volume.spend(&|| self.needs(volume), writer, bytes, write)
    }

    /// Measures `volume`. The member's own preallocated reserve counts as free space.
    fn space(&self, volume: &Volume) -> Space {
        volume.measure(self.needs(volume)).0
    }

    /// Returns what the member needs of `volume`, as if that had no free space.
    fn needs(&self, volume: &Volume) -> Space {
        let has_store = std::ptr::eq(volume, &self.store);
        Space {
            free_bytes: 0,
            log_reserve_bytes: self.log_segment_bytes / LOG_RESERVE_DIVISOR,
            has_log: !has_store || self.log.is_none(),
            demand: if has_store { self.gauge.demand() } else { Demand::default() },
        }
    }

    fn total_bytes(&self, dirs: &[PathBuf]) -> u64 {
        dirs.iter().map(|dir| directory_bytes(self.fs.as_ref(), dir)).sum()
    }

    fn volume_of(&self, writer: Writer) -> &Volume {
        match writer {
            Writer::Log => self.log.as_ref().unwrap_or(&self.store),
            Writer::Store | Writer::Database | Writer::Optional => &self.store,
        }
    }

    fn volumes(&self) -> impl Iterator<Item = &Volume> {
        [&self.store].into_iter().chain(&self.log)
    }
}
