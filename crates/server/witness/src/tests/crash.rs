//! Runs seeded operations on the record files under I/O errors, process crashes and power loss.
//!
//! The checker tracks the states that each record may have. An acknowledged write leaves one, and a
//! failed write adds one. A read must return one of them and then leaves only that one, so serving
//! a write that is later lost is a violation too.

use std::assert_matches;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use fastrand::Rng;
use quoin_vfs::{CrashMode, Fault, FaultFs, File, FileSystem, Lock, MemFs, OpKind, OpenMode};

use crate::server::files::{RECORDS_MAX, RecordFiles, RecordFilesError};

const DIR: &str = "/var/witness";
const NAMES: [&str; 3] = ["a", "b", "c"];
const SEEDS: u64 = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PlantedWitnessBug {
    /// The temporary file is renamed before its content is durable.
    NoFileSync,
    /// A rename or removal is acknowledged without a directory sync.
    NoDirectorySync,
    /// A restart does not sync what the previous process left behind.
    NoSyncOnOpen,
    /// A failed directory sync goes unnoticed.
    IgnoredSyncError,
}

#[test]
fn acknowledged_and_served_writes_survive_crashes() {
    for seed in 0..SEEDS {
        assert_eq!(simulate(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn checker_finds_each_planted_bug() {
    use PlantedWitnessBug::{IgnoredSyncError, NoDirectorySync, NoFileSync, NoSyncOnOpen};
    for bug in [NoFileSync, NoDirectorySync, NoSyncOnOpen, IgnoredSyncError] {
        assert!((0..SEEDS).any(|seed| simulate(seed, Some(bug)).is_err()), "{bug:?}");
    }
}

#[test]
fn corruption_costs_only_that_record() {
    let fs = Arc::new(MemFs::new());
    let mut files = RecordFiles::open(fs.clone(), Path::new(DIR)).unwrap();
    files.write("a", b"1").unwrap();
    files.write("b", b"2").unwrap();
    let file = fs.open(&Path::new(DIR).join("a.record"), OpenMode::ReadWrite).unwrap();
    file.write_at(b"x", 12).unwrap();
    assert_eq!(files.read("a").unwrap(), None);
    assert_eq!(files.read("b").unwrap().unwrap().value, "2");
    files.write("a", b"3").unwrap();
    assert_eq!(files.read("a").unwrap().unwrap().value, "3");
}

#[test]
fn directory_is_locked_and_bounded() {
    let (fs, dir) = (Arc::new(MemFs::new()), Path::new(DIR));
    let mut files = RecordFiles::open(fs.clone(), dir).unwrap();
    assert_eq!(RecordFiles::open(fs.clone(), dir).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    fs.remove(&dir.join("lock")).unwrap();
    assert_eq!(RecordFiles::open(fs.clone(), dir).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    for number in 1..RECORDS_MAX {
        fs.create(&dir.join(format!("{number}.record"))).unwrap();
    }
    files.write("a", b"").unwrap();
    assert_matches!(files.write("b", b""), Err(RecordFilesError::Full));
    files.write("a", b"replacing needs no capacity").unwrap();
    files.delete("a").unwrap();
    files.write("b", b"").unwrap();
}

#[derive(Default)]
struct RecordChecker {
    possible: BTreeMap<&'static str, Vec<Option<Bytes>>>,
    contents_by_etag: BTreeMap<String, Bytes>,
}

fn simulate(seed: u64, bug: Option<PlantedWitnessBug>) -> Result<(), String> {
    let (mut rng, mut disk) = (Rng::with_seed(seed), MemFs::new());
    let mut checker = RecordChecker::default();
    for _ in 0..40 {
        let faults = FaultFs::new(Arc::new(disk.clone()));
        if rng.bool() {
            faults.count_only(&[OpKind::Rename, OpKind::Remove, OpKind::SyncDir]);
        }
        match rng.u8(..4) {
            0 | 1 => faults.fail_nth(rng.u64(1..16), Fault::Device),
            2 => disk.fail_sync(rng.u64(1..4)),
            _ => disk.stop_after(disk.ops() + rng.u64(..30)),
        }
        let fs = Arc::new(BuggyFs { inner: faults, bug, has_changed: false.into() });
        if let Ok(mut files) = RecordFiles::open(fs, Path::new(DIR)) {
            for name in NAMES {
                checker.read(&mut files, name)?;
            }
            // Half of the processes only read, because any write would sync the directory.
            for _ in 0..rng.u8(..10) * rng.u8(..2) {
                checker.step(&mut files, &mut rng)?;
            }
        }
        disk = match rng.u8(..3) {
            // Only the process crashes: unsynced changes stay visible, and stay at risk.
            0 if !disk.stopped() => {
                disk.stop_after(u64::MAX);
                disk
            }
            1 => disk.crash(CrashMode::KeepSynced),
            _ => disk.crash(CrashMode::Subset { seed: rng.u64(..) }),
        };
    }
    let disk = Arc::new(disk.crash(CrashMode::KeepSynced));
    let mut files = RecordFiles::open(disk, Path::new(DIR)).unwrap();
    let mut read = |name| files.read(name).unwrap().map(|record| record.value);
    NAMES.into_iter().try_for_each(|name| checker.observe(name, read(name)))
}

impl RecordChecker {
    fn step(&mut self, files: &mut RecordFiles, rng: &mut Rng) -> Result<(), String> {
        let name = NAMES[rng.usize(..NAMES.len())];
        match rng.u8(..5) {
            0 => self.change(name, None, files.delete(name).is_ok()),
            1 | 2 => {
                let value = Bytes::from(rng.u64(..).to_le_bytes().repeat(rng.usize(..=100)));
                let written = files.write(name, &value);
                self.change(name, Some(value.clone()), written.is_ok());
                if let Ok(etag) = written
                    && *self.contents_by_etag.entry(etag).or_insert(value.clone()) != value
                {
                    return Err("different contents share a version".to_owned());
                }
            }
            _ => self.read(files, name)?,
        }
        Ok(())
    }

    fn read(&mut self, files: &mut RecordFiles, name: &'static str) -> Result<(), String> {
        let Ok(record) = files.read(name) else { return Ok(()) };
        self.observe(name, record.map(|record| record.value))
    }

    fn change(&mut self, name: &'static str, state: Option<Bytes>, is_acknowledged: bool) {
        let possible = self.possible.entry(name).or_insert(vec![None]);
        if is_acknowledged {
            possible.clear();
        }
        possible.push(state);
    }

    fn observe(&mut self, name: &'static str, state: Option<Bytes>) -> Result<(), String> {
        let possible = self.possible.insert(name, vec![state.clone()]).unwrap_or(vec![None]);
        if possible.contains(&state) { Ok(()) } else { Err(format!("{name} lost a write")) }
    }
}

/// Plants a bug by dropping syncs on their way to the disk.
#[derive(Debug)]
struct BuggyFs {
    inner: FaultFs,
    bug: Option<PlantedWitnessBug>,
    /// Whether this process has renamed or removed a file.
    has_changed: AtomicBool,
}

impl FileSystem for BuggyFs {
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let has_changed = self.has_changed.load(Relaxed);
        match self.bug {
            Some(PlantedWitnessBug::NoDirectorySync) if has_changed => Ok(()),
            Some(PlantedWitnessBug::NoSyncOnOpen) if !has_changed && dir == Path::new(DIR) => {
                Ok(())
            }
            Some(PlantedWitnessBug::IgnoredSyncError) => self.inner.sync_dir(dir).or(Ok(())),
            _ => self.inner.sync_dir(dir),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.has_changed.store(true, Relaxed);
        if self.bug == Some(PlantedWitnessBug::NoFileSync) {
            // The file's sync has no effect if its content is dropped and written again.
            let file = self.inner.open(from, OpenMode::ReadWrite)?;
            let mut content = vec![0; file.len()? as usize];
            file.read_exact_at(&mut content, 0)?;
            file.set_len(0)?;
            file.sync_data()?;
            file.write_at(&content, 0)?;
        }
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.has_changed.store(true, Relaxed);
        self.inner.remove(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir_all(path)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.inner.create(path)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        self.inner.open(path, mode)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.inner.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        self.inner.lock(path)
    }
}
