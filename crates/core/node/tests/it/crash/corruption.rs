//! Injects one disk fault at a time into each kind of member file. The member must detect the
//! corruption before serving it, and keep enough information to rebuild from its peers.
//!
//! `SLOW_TESTS=1` injects 10,000 faults instead of 400.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;

use fastrand::Rng;
use quoin_datadir::rebuild::SurvivingState;
use quoin_vfs::OpenMode;

use super::*;

const SECTOR: usize = 512;

/// A way in which a disk can corrupt a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    /// One bit is flipped.
    Flipped,
    /// A sector is zeroed, as after a lost or torn write.
    Lost,
    /// A sector reverts to its earlier contents.
    Stale,
    /// A sector is overwritten with data from another location.
    Misdirected,
    /// The file is truncated.
    Truncated,
}

const FAULTS: [Fault; 5] =
    [Fault::Flipped, Fault::Lost, Fault::Stale, Fault::Misdirected, Fault::Truncated];

/// The effect of a fault on the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// The member still has all its data.
    Harmless,
    /// The member detects the corruption and knows enough to rebuild from its peers.
    Rebuilt,
    /// The member detects the corruption but needs an operator.
    Refused,
}

/// The disk of a killed member, an earlier copy of that disk, and the expected state.
struct Victim {
    disk: MemFs,
    before: MemFs,
    seen: VisibleState,
    last: u64,
}

impl Victim {
    fn new(seed: u64, values: Values) -> Self {
        let disk = MemFs::new();
        let mut subject = Subject::start(Arc::new(disk.clone()), None);
        subject.lead();
        let mut script = Requests::new(seed, values);
        (1..=200).for_each(|id| subject.step(&mut script, id));
        let before = disk.crash(CrashMode::KeepAll);
        (201..=300).for_each(|id| subject.step(&mut script, id));
        if values == Values::Large {
            let has_all = || count_files(&disk, "values-") > 0 && count_files(&disk, "keys-") > 1;
            (301..1000).take_while(|_| !has_all()).for_each(|id| subject.step(&mut script, id));
        }
        assert!(subject.job.checkpoints > 3);
        let seen = seen(&subject.node().store().view());
        let last = subject.node().raft().last_entry().index.0;
        drop(subject);
        Self { disk, before, seen, last }
    }

    /// Returns the kind and path of each file that can be corrupted.
    fn files(&self) -> Vec<(&'static str, PathBuf)> {
        let dir = DataDir::new(Path::new(ROOT));
        let mut files = Vec::new();
        for (dir, kinds) in [
            (dir.wal(), ["wal", "synced"].as_slice()),
            (dir.store(), ["checkpoint", "segment", "values", "keys"].as_slice()),
        ] {
            for name in self.disk.list(&dir).expect("the directory exists") {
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

/// Injects `fault` at a random offset of a file. Returns false if the contents did not change.
fn inject(victim: &Victim, fs: &MemFs, path: &Path, fault: Fault, random: &mut Rng) -> bool {
    let before = read(fs, path).expect("the file exists");
    // Skip the zero padding at the end of a WAL segment, where corruption is harmless.
    let end = before.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    if end == 0 {
        return false;
    }
    let mut bytes = before.clone();
    let offset = random.usize(..end);
    let start = offset / SECTOR * SECTOR;
    let sector = start..(start + SECTOR).min(bytes.len());
    match fault {
        Fault::Flipped => bytes[offset] ^= 1 << random.u32(..8),
        Fault::Lost => bytes[sector].fill(0),
        Fault::Stale => {
            let Some(old) = read(&victim.before, path) else { return false };
            let old = old.get(sector.clone()).map_or_else(|| vec![0; sector.len()], <[u8]>::to_vec);
            bytes[sector].copy_from_slice(&old);
        }
        Fault::Misdirected => {
            let files = victim.files();
            let (_, other) = &files[random.usize(..files.len())];
            let other = read(fs, other).expect("the file exists");
            let from = random.usize(..other.len().div_ceil(SECTOR)) * SECTOR;
            let length = sector.len().min(other.len() - from);
            bytes[start..start + length].copy_from_slice(&other[from..from + length]);
        }
        Fault::Truncated => bytes.truncate(offset),
    }
    if bytes == before {
        return false;
    }
    let file = fs.create(path).expect("in-memory writes succeed");
    file.write_at(&bytes, 0).expect("in-memory writes succeed");
    true
}

/// Starts the member, reads all its data, and classifies the effect of the fault.
fn outcome(victim: &Victim, fs: &MemFs, what: &str) -> Outcome {
    let shared: Arc<dyn FileSystem> = Arc::new(fs.clone());
    let machine = match Machine::try_start(&shared, Path::new(ROOT), &SETTINGS) {
        Ok(machine) => machine,
        Err(error) => {
            let text = error.to_string();
            assert!(text.contains(ROOT) || error.is_corruption(), "{what}: {text}");
            let remains = SurvivingState::read(fs, &DataDir::new(Path::new(ROOT)));
            let is_known = remains.metadata.is_some() && !remains.members.is_empty();
            let is_rebuilt = error.is_corruption() && is_known;
            return if is_rebuilt { Outcome::Rebuilt } else { Outcome::Refused };
        }
    };
    let mut subject = Subject { fs: shared, machine, job: Job::default() };
    let last = subject.node().raft().last_entry().index.0;
    assert!(last >= victim.last, "{what}: acknowledged entries were silently lost");
    // Replaying an entry that needs a corrupt value stops the member.
    let led = catch_unwind(AssertUnwindSafe(|| subject.lead()));
    let store = subject.node().store();
    if led.is_err() {
        assert!(
            store.corruption().is_some(),
            "{what}: the member stopped without reporting corruption"
        );
        return Outcome::Rebuilt;
    }
    match store.view().hash_kv(0) {
        Ok(_) => {
            assert_eq!(seen(&store.view()), victim.seen, "{what}: the member serves corrupt data");
            Outcome::Harmless
        }
        Err(_) => {
            assert!(store.corruption().is_some(), "{what}: the corruption is not reported");
            Outcome::Rebuilt
        }
    }
}

#[test]
fn corruption_is_detected_and_member_can_be_rebuilt() {
    check_faults(&Victim::new(11, Values::Small), &["wal", "checkpoint", "segment"]);
}

#[test]
fn corruption_of_value_files_and_key_files_is_detected() {
    check_faults(&Victim::new(12, Values::Large), &["segment", "values", "keys"]);
}

/// Injects faults into all files. Each of `kinds` must cause a rebuild at least once.
fn check_faults(victim: &Victim, kinds: &[&str]) {
    let slow = std::env::var_os("SLOW_TESTS").is_some();
    let faults: u64 = if slow { 10_000 } else { 400 };
    let files = victim.files();
    let mut outcomes = std::collections::BTreeMap::new();
    let mut injected = 0;
    for seed in 0.. {
        if injected == faults {
            break;
        }
        let mut random = Rng::with_seed(seed);
        let fault = FAULTS[random.usize(..FAULTS.len())];
        let (kind, path) = &files[random.usize(..files.len())];
        let fs = victim.disk.crash(CrashMode::KeepAll);
        if !inject(victim, &fs, path, fault, &mut random) {
            continue;
        }
        injected += 1;
        let outcome = outcome(victim, &fs, &format!("seed {seed}, {fault:?} in {path:?}"));
        *outcomes.entry((outcome, *kind, fault)).or_insert(0_u64) += 1;
    }
    println!("{outcomes:#?}");
    let refused = outcomes.iter().filter(|((outcome, ..), _)| *outcome == Outcome::Refused);
    let refused: u64 = refused.map(|(_, count)| count).sum();
    println!("{faults} faults, {refused} needed an operator, 0 served corrupt data");
    assert!(refused * 100 <= faults, "{refused} of {faults} need an operator");
    for kind in kinds {
        assert!(outcomes.keys().any(|it| it.0 == Outcome::Rebuilt && it.1 == *kind), "{kind}");
    }
    let is_rebuildable = |kind: &str| matches!(kind, "values" | "keys");
    assert!(!outcomes.keys().any(|it| it.0 == Outcome::Refused && is_rebuildable(it.1)));
}
