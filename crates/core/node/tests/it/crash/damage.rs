//! One fault of a disk at a time, in every kind of file that a member has. What is damaged must be
//! found before anybody is told of it, and enough must be left to rebuild the member from others.
//!
//! 10,000 faults with `SLOW_TESTS=1`, and some hundred without.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;

use fastrand::Rng;
use quoin_node::recover::rebuild::Remains;
use quoin_vfs::OpenMode;

use super::*;

const SECTOR: usize = 512;

/// What a disk can do to a file that was sound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    /// A bit is another one.
    Flipped,
    /// A sector was never written, or its write was torn.
    Lost,
    /// A sector has what was there some time ago.
    Stale,
    /// A sector has what belongs elsewhere.
    Misdirected,
    /// The end of the file is gone.
    Short,
}

const FAULTS: [Fault; 5] =
    [Fault::Flipped, Fault::Lost, Fault::Stale, Fault::Misdirected, Fault::Short];

/// What becomes of a member after a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// It has everything that it had.
    Harmless,
    /// The damage is found, and the member knows whom to ask.
    Rebuilt,
    /// The damage is found, and that is all.
    Refused,
}

/// A member that was killed, and its disk of some time before.
struct Victim {
    disk: MemFs,
    before: MemFs,
    seen: Seen,
    last: u64,
}

impl Victim {
    fn new(seed: u64) -> Self {
        let disk = MemFs::new();
        let mut subject = Subject::begin(Arc::new(disk.clone()), None);
        subject.lead();
        let mut script = Requests::new(seed);
        (1..=200).for_each(|id| subject.step(&mut script, id));
        let before = disk.crash(CrashMode::KeepAll);
        (201..=300).for_each(|id| subject.step(&mut script, id));
        assert!(subject.job.checkpoints > 3);
        let seen = seen(&subject.node().store().view());
        let last = subject.node().raft().last_entry().index.0;
        drop(subject);
        Self { disk, before, seen, last }
    }

    /// Returns the files with the part of their names that says what they are.
    fn files(&self) -> Vec<(&'static str, PathBuf)> {
        let dir = DataDir::new(Path::new(ROOT));
        let mut files = Vec::new();
        for (dir, kinds) in [
            (dir.wal(), ["wal", "synced"].as_slice()),
            (dir.store(), ["checkpoint", "segment"].as_slice()),
        ] {
            for name in self.disk.list(&dir).expect("it was made") {
                let kind = kinds.iter().find(|kind| name.contains(**kind));
                files.extend(kind.map(|kind| (*kind, dir.join(&name))));
            }
        }
        files
    }
}

fn read(fs: &MemFs, path: &Path) -> Option<Vec<u8>> {
    let file = fs.open(path, OpenMode::Read).ok()?;
    let mut bytes = vec![0; usize::try_from(file.len().ok()?).ok()?];
    file.read_exact_at(&mut bytes, 0).ok()?;
    Some(bytes)
}

/// Damages one place of a file. Returns false if that has changed nothing.
fn strike(victim: &Victim, fs: &MemFs, path: &Path, fault: Fault, random: &mut Rng) -> bool {
    let before = read(fs, path).expect("it is there");
    // A log ends in zeros, where nothing can be damaged that matters.
    let end = before.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    if end == 0 {
        return false;
    }
    let mut bytes = before.clone();
    let place = random.usize(..end);
    let start = place / SECTOR * SECTOR;
    let sector = start..(start + SECTOR).min(bytes.len());
    match fault {
        Fault::Flipped => bytes[place] ^= 1 << random.u32(..8),
        Fault::Lost => bytes[sector].fill(0),
        Fault::Stale => {
            let Some(old) = read(&victim.before, path) else { return false };
            let old = old.get(sector.clone()).map_or_else(|| vec![0; sector.len()], <[u8]>::to_vec);
            bytes[sector].copy_from_slice(&old);
        }
        Fault::Misdirected => {
            let files = victim.files();
            let (_, other) = &files[random.usize(..files.len())];
            let other = read(fs, other).expect("it is there");
            let from = random.usize(..other.len().div_ceil(SECTOR)) * SECTOR;
            let length = sector.len().min(other.len() - from);
            bytes[start..start + length].copy_from_slice(&other[from..from + length]);
        }
        Fault::Short => bytes.truncate(place),
    }
    if bytes == before {
        return false;
    }
    let file = fs.create(path).expect("memory takes every change");
    file.write_at(&bytes, 0).expect("memory takes every change");
    true
}

/// Starts the member and reads all that it has.
fn outcome(victim: &Victim, fs: &MemFs, what: &str) -> Outcome {
    let shared: Arc<dyn FileSystem> = Arc::new(fs.clone());
    let machine = match Machine::try_start(&shared, Path::new(ROOT), &SETTINGS) {
        Ok(machine) => machine,
        Err(error) => {
            let text = error.to_string();
            assert!(text.contains(ROOT) || error.is_damage(), "{what}: {text}");
            let remains = Remains::read(fs, &DataDir::new(Path::new(ROOT)));
            let is_known = remains.metadata.is_some() && !remains.members.is_empty();
            let is_rebuilt = error.is_damage() && is_known;
            return if is_rebuilt { Outcome::Rebuilt } else { Outcome::Refused };
        }
    };
    let job = Job { ledger: None, taken: None, written: None, checkpoints: 0 };
    let mut subject = Subject { fs: shared, machine, job };
    let last = subject.node().raft().last_entry().index.0;
    assert!(last >= victim.last, "{what}: acknowledged entries are gone without a word");
    // An entry that needs what is damaged ends the member.
    let led = catch_unwind(AssertUnwindSafe(|| subject.lead()));
    let store = subject.node().store();
    if led.is_err() {
        assert!(store.damage().is_some(), "{what}: it stops for no reason");
        return Outcome::Rebuilt;
    }
    match store.view().hash_kv(0) {
        Ok(_) => {
            assert_eq!(seen(&store.view()), victim.seen, "{what}: it serves what is damaged");
            Outcome::Harmless
        }
        Err(_) => {
            assert!(store.damage().is_some(), "{what}: the damage is not reported");
            Outcome::Rebuilt
        }
    }
}

#[test]
fn damage_is_found_and_leaves_enough_to_be_rebuilt() {
    let slow = std::env::var_os("SLOW_TESTS").is_some();
    let faults: u64 = if slow { 10_000 } else { 400 };
    let victim = Victim::new(11);
    let files = victim.files();
    let mut outcomes = std::collections::BTreeMap::new();
    let mut struck = 0;
    for seed in 0.. {
        if struck == faults {
            break;
        }
        let mut random = Rng::with_seed(seed);
        let fault = FAULTS[random.usize(..FAULTS.len())];
        let (kind, path) = &files[random.usize(..files.len())];
        let fs = victim.disk.crash(CrashMode::KeepAll);
        if !strike(&victim, &fs, path, fault, &mut random) {
            continue;
        }
        struck += 1;
        let outcome = outcome(&victim, &fs, &format!("seed {seed}, {fault:?} in {path:?}"));
        *outcomes.entry((outcome, *kind, fault)).or_insert(0_u64) += 1;
    }
    println!("{outcomes:#?}");
    let refused = outcomes.iter().filter(|((outcome, ..), _)| *outcome == Outcome::Refused);
    let refused: u64 = refused.map(|(_, count)| count).sum();
    println!("{faults} faults, {refused} of them for an operator, 0 served");
    assert!(refused * 100 <= faults, "{refused} of {faults} need an operator");
}
