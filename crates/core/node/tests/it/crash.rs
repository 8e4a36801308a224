//! Crash test that simulates a crash before every disk operation of a running member.
//!
//! The member runs random requests with checkpoints, compactions and segment rewrites. Whichever
//! unsynced data survives, the member must restart, keep every acknowledged write, and match the
//! state obtained by replaying its log on an empty store.
//!
//! `SLOW_TESTS=1` runs 2,000 requests instead of 200.

mod corruption;
mod hook;
mod sample;
mod script;

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use quoin_datadir::{DataDir, write_checkpoint};
use quoin_node::{Completion, Node, Urgency};
use quoin_raft::{Entry, EntryKind, SnapshotMeta};
use quoin_store::{Checkpoint, EntryData, Store, View, WriteOptions, WrittenCheckpoint};
use quoin_vfs::{CrashMode, FileSystem, MemFs};
use quoin_wal as wal;

use crate::machine::{Machine, Observer, Settings};
use hook::HookFs;
use script::{Requests, Values};

const ROOT: &str = "/data";
const SETTINGS: Settings = Settings {
    wal: wal::WalOptions { segment_bytes: 32 * 1024, fill_bytes: 4096 },
    syncs: true,
    snapshot_count: 25,
    catchup_entries: 10,
    memory_budget: 0,
};
const SEGMENTS: WriteOptions = WriteOptions::new(8 * 1024);
/// Number of random subsets of unsynced data to try at each crash point.
const SUBSETS: u64 = 3;
/// Once per this many recoveries, the member serves more requests and is restarted a second time.
const SECOND_RESTART_INTERVAL: u64 = 29;

/// The client-visible state, which must be identical after a restart.
#[derive(Clone, Debug, PartialEq)]
struct VisibleState {
    revision: i64,
    compacted: i64,
    hash: u32,
    leases: Vec<(i64, i64, Vec<Vec<u8>>)>,
    members: usize,
}

fn seen(view: &View) -> VisibleState {
    let leases = view.leases().map(|lease| (lease.id, lease.ttl_s, lease.keys().collect()));
    VisibleState {
        revision: view.revision(),
        compacted: view.compact_revision(),
        hash: view.hash_kv(0).expect("the store is readable").hash,
        leases: leases.collect(),
        members: view.membership().members().count(),
    }
}

/// The reference model: the log replayed on an empty store, the last acknowledged index, and test
/// statistics.
#[derive(Default)]
struct Ledger {
    store: Store,
    /// The expected state after each entry, starting at index 1.
    states: Vec<VisibleState>,
    acknowledged: u64,
    seed: u64,
    operations: u64,
    recoveries: u64,
    from_checkpoint: u64,
    replayed: u64,
}

impl Ledger {
    fn append(&mut self, entry: &Entry) {
        assert_eq!(
            entry.index.0,
            self.store.applied().index + 1,
            "a sole member never truncates its log"
        );
        let data = match entry.kind {
            EntryKind::Normal => EntryData::Normal(&entry.data),
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => EntryData::ConfChange(&entry.data),
        };
        let applied = self.store.apply(entry.index.0, entry.term.0, data);
        applied.expect("the script has only valid requests");
        self.states.push(seen(&self.store.view()));
    }

    /// Returns the expected state after the entry at `index`.
    fn state(&self, index: u64) -> &VisibleState {
        &self.states[usize::try_from(index - 1).expect("the script is short")]
    }
}

/// The member under test, with its disk and its checkpoint job.
struct Subject<'a> {
    fs: Arc<dyn FileSystem>,
    machine: Machine,
    job: Job<'a>,
}

/// A simulated background checkpoint job, which also records entries and acknowledgments in the
/// ledger.
#[derive(Default)]
struct Job<'a> {
    ledger: Option<&'a Mutex<Ledger>>,
    taken: Option<(SnapshotMeta, Checkpoint)>,
    written: Option<(SnapshotMeta, WrittenCheckpoint)>,
    checkpoints: u64,
    /// The most value files and key files that one checkpoint had.
    value_files: usize,
    key_files: usize,
}

impl Observer for Job<'_> {
    fn entries(&mut self, entries: &[Entry]) {
        if let Some(ledger) = self.ledger {
            entries.iter().for_each(|entry| ledger.lock().append(entry));
        }
    }

    fn complete(&mut self, node: &Node<()>, answer: Completion<()>) {
        let Completion::Write((), Ok(_)) = answer else { panic!("{answer:?}") };
        if let Some(ledger) = self.ledger {
            ledger.lock().acknowledged = node.status().applied.0;
        }
    }

    fn checkpoint(&mut self, _: &mut Node<()>, meta: SnapshotMeta, checkpoint: Checkpoint) {
        self.taken = Some((meta, checkpoint));
    }
}

impl<'a> Subject<'a> {
    /// Starts the member. Panics if recovery fails, because it must succeed after any crash.
    fn start(fs: Arc<dyn FileSystem>, ledger: Option<&'a Mutex<Ledger>>) -> Self {
        let machine = Machine::start(&fs, Path::new(ROOT), &SETTINGS);
        Self { fs, machine, job: Job { ledger, ..Job::default() } }
    }

    fn node(&self) -> &Node<()> {
        &self.machine.node
    }

    fn settle(&mut self) {
        self.machine.settle(&mut self.job);
    }

    fn lead(&mut self) {
        self.machine.lead(&mut self.job);
    }

    /// Runs one request, and randomly a tick and one step of the checkpoint job.
    fn step(&mut self, requests: &mut Requests, id: u64) {
        let data = requests.request(id, self.node().store().view().revision());
        self.machine.node.propose(id, data, Urgency::Normal, ());
        self.settle();
        if requests.random.u8(..4) == 0 {
            self.machine.node.tick();
            self.settle();
        }
        if requests.random.u8(..3) > 0 {
            return;
        }
        if let Some(written) = self.job.written.take() {
            self.machine.node.checkpointed(Some(written));
            self.settle();
        } else if let Some((meta, checkpoint)) = self.job.taken.take() {
            let (fs, dir) = (self.fs.as_ref(), DataDir::new(Path::new(ROOT)));
            let position = self.machine.wal.durable_position().get();
            let written = write_checkpoint(fs, &dir, &checkpoint, position, &SEGMENTS, &mut |_| ());
            self.job.written = Some((meta, written.expect("in-memory writes succeed")));
            self.job.checkpoints += 1;
            self.job.value_files = self.job.value_files.max(count_files(fs, "values-"));
            self.job.key_files = self.job.key_files.max(count_files(fs, "keys-"));
        }
    }
}

fn count_files(fs: &dyn FileSystem, prefix: &str) -> usize {
    let names = fs.list(&DataDir::new(Path::new(ROOT)).store()).expect("the directory exists");
    names.iter().filter(|name| name.starts_with(prefix)).count()
}

/// Simulates a crash of `disk` now, restarts the member, and checks its state against the ledger.
fn check(ledger: &Mutex<Ledger>, disk: &MemFs, mode: CrashMode, values: Values) {
    let mut ledger = ledger.lock();
    ledger.recoveries += 1;
    let after = disk.crash(mode);
    let mut subject = Subject::start(Arc::new(after.clone()), None);
    let start_index = subject.node().store().applied().index;
    let last = subject.node().raft().last_entry().index.0;
    let what = format!("seed {}, operation {}, {mode:?}", ledger.seed, ledger.operations);
    assert!(last >= ledger.acknowledged, "{what}: entries up to {last} of {}", ledger.acknowledged);
    ledger.from_checkpoint += u64::from(start_index > 0);
    ledger.replayed += last - start_index;
    if start_index > 0 {
        let found = seen(&subject.node().store().view());
        assert_eq!(
            &found,
            ledger.state(start_index),
            "{what}: the checkpoint of entry {start_index}"
        );
    }
    subject.lead();
    assert!(
        subject.node().status().applied.0 > last,
        "{what}: the member becomes leader and applies entries"
    );
    assert_eq!(&seen(&subject.node().store().view()), ledger.state(last), "{what}: entry {last}");
    if ledger.recoveries.is_multiple_of(SECOND_RESTART_INTERVAL) {
        let mut requests = Requests::new(ledger.recoveries, values);
        (0..40).for_each(|nth| subject.step(&mut requests, 1_000_000 + nth));
        let expected = seen(&subject.node().store().view());
        drop(subject);
        let mut again = Subject::start(Arc::new(after.crash(CrashMode::KeepSynced)), None);
        again.lead();
        assert_eq!(seen(&again.node().store().view()), expected, "{what}: a second start");
    }
}

fn run(seed: u64, requests: u64, values: Values) {
    let disk = MemFs::new();
    let ledger = Arc::new(Mutex::new(Ledger { seed, ..Ledger::default() }));
    let hooked = Arc::clone(&ledger);
    let hook = move |disk: &MemFs| {
        let operations = {
            let mut ledger = hooked.lock();
            ledger.operations += 1;
            // Skip crashes during bootstrap, which have their own test.
            if ledger.acknowledged == 0 {
                return;
            }
            ledger.operations
        };
        check(&hooked, disk, CrashMode::KeepSynced, values);
        check(&hooked, disk, CrashMode::KeepAll, values);
        for nth in 0..SUBSETS {
            check(
                &hooked,
                disk,
                CrashMode::Subset { seed: seed ^ (operations * SUBSETS + nth) },
                values,
            );
        }
    };
    let fs = HookFs { disk, hook: Arc::new(hook) };
    let mut subject = Subject::start(Arc::new(fs), Some(&ledger));
    for index in 1..=subject.node().raft().last_entry().index.0 {
        let entries = subject.node().raft().entries_from(quoin_raft::Index(index), 1);
        entries.iter().take(1).for_each(|entry| ledger.lock().append(entry));
    }
    subject.lead();
    let mut script = Requests::new(seed, values);
    for id in 1..=requests {
        subject.step(&mut script, id);
    }
    let Job { checkpoints, value_files, key_files, .. } = subject.job;
    drop(subject);
    let ledger = ledger.lock();
    println!(
        "seed {seed}: {requests} requests, {} operations, {checkpoints} checkpoints, {} \
         recoveries, {} of them from a checkpoint, {} entries replayed; 0 unbootable, 0 lost, \
         0 different",
        ledger.operations, ledger.recoveries, ledger.from_checkpoint, ledger.replayed,
    );
    assert!(checkpoints > requests / 100 && ledger.from_checkpoint > 0);
    if values == Values::Large {
        assert!(value_files > 1 && key_files > 1, "{value_files} value, {key_files} key files");
    }
}

#[test]
fn crash_at_any_operation_loses_nothing() {
    let slow = std::env::var_os("SLOW_TESTS").is_some();
    let requests = if slow { 2_000 } else { 200 };
    run(7, requests, Values::Small);
}

#[test]
fn crash_at_any_operation_loses_no_large_value() {
    let slow = std::env::var_os("SLOW_TESTS").is_some();
    run(8, if slow { 1_500 } else { 130 }, Values::Large);
}
