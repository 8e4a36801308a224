//! One volume of a member: its reserve there, and the free space that it believes in.
//!
//! `statvfs` shows neither a user's quota, nor that of a btrfs subvolume, nor whether a file can be
//! created. When the kernel refuses what `statvfs` has promised, the volume has a *hidden limit*.
//! Its free space is then what a probe can allocate, until a probe finds plenty.
//!
//! Invariants:
//! - After such a refusal, the volume has no headroom until a probe has shown some.
//! - A probe runs under the lock of the reserve, and no write fails because a probe has the space.
//!
//! A hidden limit is not stored. After each start, the first write that reaches it causes a brief
//! lack of space, even if removing the optional files frees enough.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quoin_vfs::{FileSystem, ReservedSpace, is_full};

use super::probe::{ProbeFiles, search};
use super::{Space, Writer};

/// A write on a full disk first gets this fraction of a step. A neighbor may take what it leaves.
const RELEASE_DIVISOR: u64 = 16;

/// A volume. Its methods take the member's `needs` on it, whose free space they ignore.
#[derive(Debug)]
pub(super) struct Volume {
    fs: Arc<dyn FileSystem>,
    /// The member's directory on the volume, which may not exist yet.
    dir: PathBuf,
    /// That directory, or the closest ancestor that existed at startup.
    path: PathBuf,
    reserve: Mutex<Reserve>,
    /// The number of finished polls.
    polls: AtomicU64,
}

#[derive(Debug, Default)]
struct Reserve {
    allocation: Option<Box<dyn ReservedSpace>>,
    bytes: u64,
    /// Whether the file system has turned out to allocate no space in advance.
    is_unsupported: bool,
    limit: Option<HiddenLimit>,
}

#[derive(Clone, Copy, Debug)]
struct HiddenLimit {
    /// The space that the kernel has last granted, including the reserve.
    granted_bytes: u64,
    /// Whether the kernel refuses a write or a new file, for all that is known.
    is_refusing: bool,
    /// The polls to skip before the next probe.
    pause_polls: u64,
}

impl Volume {
    pub(super) fn new(fs: &Arc<dyn FileSystem>, dir: &Path) -> Self {
        let existing = dir.ancestors().find(|path| fs.exists(path).unwrap_or(false));
        Self {
            fs: Arc::clone(fs),
            dir: dir.to_owned(),
            path: existing.unwrap_or(Path::new(".")).to_owned(),
            reserve: Mutex::default(),
            polls: AtomicU64::new(0),
        }
    }

    /// Returns the number that all paths on this volume share.
    pub(super) fn id(&self) -> u64 {
        self.fs.volume(&self.path)
    }

    /// Returns the number of finished polls.
    pub(super) fn polls(&self) -> u64 {
        self.polls.load(Ordering::Relaxed)
    }

    /// Returns the size of the reserve that is allocated.
    pub(super) fn allocated_bytes(&self) -> u64 {
        self.reserve.lock().bytes
    }

    /// Returns `needs` with the free space, which includes the reserve, and the free space alone.
    pub(super) fn measure(&self, needs: Space) -> (Space, u64) {
        // Measure under the lock, so that no space is counted twice or missed.
        let reserve = self.reserve.lock();
        let space = self.believed(&reserve, needs);
        (space, space.free_bytes.saturating_sub(reserve.bytes))
    }

    /// Resizes the reserve, and probes a hidden limit.
    pub(super) fn poll(&self, needs: Space) {
        let mut reserve = self.reserve.lock();
        self.allocate(&mut reserve, needs);
        match &mut reserve.limit {
            Some(limit) if limit.pause_polls > 0 => limit.pause_polls -= 1,
            Some(_) => self.probe(&mut reserve, needs),
            None => {}
        }
        self.polls.fetch_add(1, Ordering::Relaxed);
    }

    /// Runs `write`, which adds about `bytes` bytes, unless that exceeds the allowance of `writer`.
    ///
    /// While the volume is full, releases part of the reserve and retries, down to the floor that
    /// `writer` must leave to writers of higher priority.
    pub(super) fn spend<T>(
        &self,
        needs: &dyn Fn() -> Space,
        writer: Writer,
        bytes: u64,
        mut write: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        if bytes > 0 && self.allowance(needs, writer) < bytes {
            let reason = "no space left on device; the rest is reserved for the WAL";
            return Err(io::Error::new(io::ErrorKind::StorageFull, reason));
        }

        let polls = self.polls();
        let mut result = write();
        if !result.as_ref().is_err_and(is_full) {
            return result;
        }

        // The lock keeps `poll` from taking the space back before the write has it.
        let needs = needs();
        let mut reserve = self.reserve.lock();
        if self.polls() != polls {
            // That poll may have had the space for a moment.
            result = write();
            if !result.as_ref().is_err_and(is_full) {
                return result;
            }
        }

        // Only a poll lifts a limit, and the offline tools never poll.
        let is_hidden = polls > 0 && self.is_limit_hidden(&reserve, needs, bytes);
        let floor = needs.floor(writer);
        let mut released = bytes.max(needs.step_bytes().div_ceil(RELEASE_DIVISOR));
        while result.as_ref().is_err_and(is_full) && reserve.bytes > floor {
            let kept = reserve.bytes.saturating_sub(released).max(floor);
            if self.resize(&mut reserve, kept).is_err() {
                break;
            }
            result = write();
            released = released.saturating_mul(2);
        }

        if is_hidden {
            reserve.note_refusal();
        }
        result
    }

    /// Returns how many bytes `writer` may try to add.
    fn allowance(&self, needs: &dyn Fn() -> Space, writer: Writer) -> u64 {
        match writer {
            // The WAL may use everything, so its hot path measures nothing.
            Writer::Log => u64::MAX,
            // The last probe may be out of date, so a hidden limit is left to the kernel.
            Writer::Store | Writer::Database => {
                let needs = needs();
                let free_bytes = self.shown_bytes(&self.reserve.lock());
                Space { free_bytes, ..needs }.allowance(writer)
            }
            Writer::Optional => self.measure(needs()).0.allowance(writer),
        }
    }

    /// Allocates the space reserved for the WAL and the next checkpoint, as far as it is free, so
    /// that other processes cannot take it.
    fn allocate(&self, reserve: &mut Reserve, needs: Space) {
        let free_bytes = self.believed(reserve, needs).free_bytes;
        // The free space is unknown.
        if free_bytes == u64::MAX {
            return;
        }

        let step = needs.step_bytes();
        let wanted = needs.allocated_bytes();
        let bytes = wanted.min(free_bytes / step * step);

        // Each change costs a journal commit, so give space back only when much of it is unneeded.
        if reserve.bytes >= bytes && reserve.bytes <= 2 * wanted {
            return;
        }

        let added = bytes.saturating_sub(reserve.bytes);
        let is_refused = self.resize(reserve, bytes).is_err_and(|error| is_full(&error));
        if is_refused && self.is_limit_hidden(reserve, needs, added) {
            reserve.note_refusal();
        }
    }

    /// Measures a hidden limit by allocating space, and keeps as much of that as the reserve needs.
    fn probe(&self, reserve: &mut Reserve, needs: Space) {
        let step = needs.step_bytes();
        let wanted = needs.allocated_bytes();
        self.resize(reserve, wanted.min(reserve.bytes)).ok();
        let files = ProbeFiles::create(self.fs.as_ref(), &self.dir);

        let enough = match &files {
            None => wanted,
            // Each byte of this probe goes to the device.
            Some(_) if reserve.is_unsupported => needs.resumption_bytes() + step,
            Some(_) => needs.plenty_bytes(),
        };
        let ceiling = enough.min(self.shown_bytes(reserve).saturating_sub(step));

        let granted_bytes = match &files {
            Some(files) if reserve.is_unsupported => files.fill(step, ceiling),
            Some(_) | None => {
                search(reserve.bytes, ceiling, step, |bytes| self.resize(reserve, bytes).is_ok())
            }
        };
        self.resize(reserve, wanted.min(reserve.bytes)).ok();

        // The pause bounds the average rate at which probes allocate.
        let pause_polls =
            granted_bytes.saturating_sub(reserve.bytes) / needs.log_reserve_bytes.max(1);
        let is_refusing = files.is_none();
        let limit = HiddenLimit { granted_bytes, is_refusing, pause_polls };
        reserve.limit = (is_refusing || granted_bytes < ceiling).then_some(limit);
    }

    /// Returns whether `statvfs` fails to explain why the kernel has refused `bytes` more.
    fn is_limit_hidden(&self, reserve: &Reserve, needs: Space, bytes: u64) -> bool {
        // A step allows for the file system's own metadata.
        let explained = bytes.saturating_add(needs.step_bytes());
        reserve.limit.is_some() || self.fs.available_bytes(&self.path) > explained
    }

    /// Returns `needs` with the free space that both `statvfs` and the last probe show.
    fn believed(&self, reserve: &Reserve, needs: Space) -> Space {
        let mut free_bytes = self.shown_bytes(reserve);
        if let Some(limit) = reserve.limit {
            free_bytes = free_bytes.min(limit.granted_bytes);
            if limit.is_refusing {
                free_bytes = free_bytes.min(needs.reserve_bytes());
            }
        }
        Space { free_bytes, ..needs }
    }

    /// Returns the free space according to `statvfs`, including the reserve.
    fn shown_bytes(&self, reserve: &Reserve) -> u64 {
        self.fs.available_bytes(&self.path).saturating_add(reserve.bytes)
    }

    /// Sets the allocated size of the reserve to `bytes`. A failure keeps the recorded size.
    fn resize(&self, reserve: &mut Reserve, bytes: u64) -> io::Result<()> {
        if bytes == reserve.bytes {
            return Ok(());
        }
        if reserve.is_unsupported {
            return Err(io::ErrorKind::Unsupported.into());
        }

        let resized = match &mut reserve.allocation {
            Some(allocation) => allocation.resize(bytes),
            None => self
                .fs
                .reserve_space(&self.path)
                .and_then(|it| reserve.allocation.insert(it).resize(bytes)),
        };
        match &resized {
            Ok(()) => reserve.bytes = bytes,
            Err(error) if error.kind() == io::ErrorKind::Unsupported && reserve.bytes == 0 => {
                reserve.is_unsupported = true;
            }
            Err(_) => {}
        }
        resized
    }
}

impl Reserve {
    /// Records that the kernel grants nothing beyond the reserve.
    fn note_refusal(&mut self) {
        let granted_bytes = self.bytes;
        self.limit = Some(HiddenLimit { granted_bytes, is_refusing: true, pause_polls: 0 });
    }
}
