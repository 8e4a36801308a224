//! A reference model of the log, based on a list of everything that was appended.

use std::collections::BTreeMap;

use fastrand::Rng;
use quoin_raft::{Entry, HardState, Index, SnapshotMeta};
use quoin_vfs::FileSystem;

use super::{LoadedReplay, entry, snapshot, state};
use crate::{Wal, WalError};

/// A record that was appended to the log.
#[derive(Clone, Debug)]
pub(super) enum Appended {
    Entry(Entry),
    State(HardState),
    Snapshot(SnapshotMeta),
}

/// The expected log state after a prefix of the history.
#[derive(Clone, Debug, Default)]
pub(super) struct ModelLog {
    entries: BTreeMap<Index, Entry>,
    pub(super) last: Index,
    pub(super) state: HardState,
    snapshot_records: Vec<SnapshotMeta>,
}

/// The hard state and entries from which a node restarts.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RecoveredState {
    state: HardState,
    entries: Vec<Entry>,
}

impl ModelLog {
    pub(super) fn apply(&mut self, appended: &Appended) {
        match appended {
            Appended::Entry(entry) => {
                self.entries.split_off(&entry.index);
                self.entries.insert(entry.index, entry.clone());
                self.last = entry.index;
            }
            Appended::State(state) => self.state = *state,
            Appended::Snapshot(snapshot) => {
                if self.entries.get(&snapshot.index).is_none_or(|e| e.term != snapshot.term) {
                    self.entries.clear();
                    self.last = snapshot.index;
                }
                self.snapshot_records.push(snapshot.clone());
            }
        }
    }

    pub(super) fn term(&self, index: Index) -> u64 {
        self.entries.get(&index).map_or(0, |entry| entry.term.0)
    }

    /// Returns the expected result of replaying from snapshot `from`, or `None` if the log does not
    /// contain that snapshot.
    pub(super) fn view(&self, from: &SnapshotMeta) -> Option<RecoveredState> {
        let mut state = self.state;
        let known = self.snapshot_records.contains(from) || from.index == Index(0);
        let known = known || self.term(from.index) == from.term.0;
        state.commit = state.commit.max(from.index);
        let entries = self.entries.range(from.index.next()..).map(|(_, e)| e.clone());
        known.then(|| RecoveredState { state, entries: entries.collect() })
    }
}

impl From<&LoadedReplay> for RecoveredState {
    fn from(replay: &LoadedReplay) -> Self {
        Self { state: replay.hard_state, entries: replay.entries.clone() }
    }
}

/// A simulated member that performs random, Raft-conforming operations on a log.
#[derive(Clone)]
pub(super) struct ModelMember {
    pub(super) random: Rng,
    pub(super) history: Vec<Appended>,
    pub(super) log: ModelLog,
    /// Length of the synced prefix of `history`.
    pub(super) synced: usize,
    /// The durable snapshots outside the log, oldest first. Replay may start from any of them.
    pub(super) snapshots: Vec<SnapshotMeta>,
    /// A durable snapshot from the leader, which takes effect once the log records it.
    received: Option<SnapshotMeta>,
    term: u64,
}

impl ModelMember {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: Rng::with_seed(seed),
            history: Vec::new(),
            log: ModelLog::default(),
            synced: 0,
            snapshots: vec![SnapshotMeta::default()],
            received: None,
            term: 1,
        }
    }

    /// Performs one random operation.
    pub(super) fn step(&mut self, wal: &mut Wal) -> Result<(), WalError> {
        // Alternate between both kinds of growth. With the tests' small `fill_bytes`, nearly every
        // batch would otherwise count as large.
        let is_bulk = self.history.len() / 30 % 2 == 1;
        wal.growth.batch_bytes = if is_bulk { wal.growth.fill_bytes } else { 0 };
        match self.random.u64(..20) {
            0..=6 => self.append(wal, false),
            7..=8 => self.append(wal, true),
            9..=12 => self.commit(wal),
            13 => self.take_snapshot(wal),
            14 if self.random.u64(..3) == 0 => self.install_snapshot(wal),
            15 => self.release(wal),
            16 => prepare_spare(wal),
            17 => wal.flush(),
            _ => self.sync(wal),
        }
    }

    pub(super) fn sync(&mut self, wal: &mut Wal) -> Result<(), WalError> {
        wal.sync()?;
        self.synced = self.history.len();
        Ok(())
    }

    fn record(&mut self, appended: Appended) {
        self.log.apply(&appended);
        self.history.push(appended);
    }

    /// Appends entries after the last one or, if `over` is set, overwrites uncommitted entries.
    fn append(&mut self, wal: &mut Wal, over: bool) -> Result<(), WalError> {
        let mut first = self.log.last.0 + 1;
        let open = self.log.last.0 - self.log.state.commit.0.min(self.log.last.0);
        if over && open > 0 {
            first -= 1 + self.random.u64(..open);
        }
        if over {
            self.term += 1;
        }
        let entries: Vec<_> = (0..1 + self.random.u64(..5))
            .map(|position| {
                let size = match self.random.u64(..10) {
                    0 => 0,
                    1 => 900,
                    2 => 2_000,
                    _ => self.random.u64(..100),
                };
                entry(first + position, self.term, size as usize)
            })
            .collect();
        let with_state = self.random.u64(..2) == 0;
        let state = with_state.then(|| state(self.term, 3, self.log.state.commit.0));
        for entry in &entries {
            self.record(Appended::Entry(entry.clone()));
        }
        if let Some(state) = state {
            self.record(Appended::State(state));
        }
        wal.append(state.as_ref(), &entries)
    }

    fn commit(&mut self, wal: &mut Wal) -> Result<(), WalError> {
        let open = self.log.last.0 - self.log.state.commit.0.min(self.log.last.0);
        let commit = self.log.state.commit.0 + self.random.u64(..open + 1);
        let state = state(self.term, self.random.u64(..3), commit);
        self.record(Appended::State(state));
        wal.append(Some(&state), &[])
    }

    /// Takes a snapshot at a random committed index, and usually records it in the log.
    fn take_snapshot(&mut self, wal: &mut Wal) -> Result<(), WalError> {
        let base = self.snapshots.last().expect("a snapshot always exists").index;
        let commit = self.log.state.commit;
        if commit <= base {
            return Ok(());
        }
        let index = Index(base.0 + 1 + self.random.u64(..commit - base));
        let snapshot = snapshot(index.0, self.log.term(index));
        assert_ne!(snapshot.term.0, 0, "the log contains all committed entries");
        // A snapshot may only contain entries that are durable in the log.
        self.sync(wal)?;
        self.snapshots.push(snapshot.clone());
        if self.random.u64(..3) == 0 {
            return Ok(());
        }
        self.record(Appended::Snapshot(snapshot.clone()));
        wal.append_snapshot(&snapshot)
    }

    /// Installs a leader's snapshot at an index that may be within or beyond the log.
    fn install_snapshot(&mut self, wal: &mut Wal) -> Result<(), WalError> {
        let index = self.log.state.commit.0 + 1 + self.random.u64(..20);
        self.term += 1;
        let snapshot = snapshot(index, self.term);
        self.received = Some(snapshot.clone());
        self.record(Appended::Snapshot(snapshot.clone()));
        let state = state(self.term, 0, index);
        self.record(Appended::State(state));
        wal.append_snapshot(&snapshot)?;
        wal.append(Some(&state), &[])?;
        self.sync(wal)?;
        self.snapshots = self.received.take().into_iter().collect();
        Ok(())
    }

    fn release(&mut self, wal: &mut Wal) -> Result<(), WalError> {
        // Keep a random number of older snapshots, and the segments needed to replay from them.
        let keep = self.random.usize(..self.snapshots.len());
        self.snapshots.drain(..keep);
        wal.release_to(self.snapshots[0].index).map(drop)
    }

    /// Returns a random snapshot from which the log can be replayed.
    pub(super) fn any_snapshot(&mut self) -> SnapshotMeta {
        let choice = self.random.usize(..self.snapshots.len());
        self.snapshots[choice].clone()
    }

    /// Returns the snapshot to restart from after a crash: the received one if the log records it,
    /// otherwise the member's own latest.
    pub(super) fn start(&mut self, fs: &dyn FileSystem) -> SnapshotMeta {
        let named = crate::snapshots(fs, super::dir()).unwrap();
        if let Some(received) = self.received.take().filter(|it| named.contains(it)) {
            self.snapshots = vec![received];
        }
        self.snapshots.last().expect("a snapshot always exists").clone()
    }

    /// Rewinds the model to the prefix of the history that matches the recovered log `found`.
    /// Returns false if no prefix that includes all synced records matches.
    pub(super) fn restart(&mut self, from: &SnapshotMeta, found: &LoadedReplay) -> bool {
        let found_view = Some(RecoveredState::from(found));
        let mut log = ModelLog::default();
        for (position, appended) in self.history.iter().enumerate() {
            if position >= self.synced && log.view(from) == found_view {
                self.history.truncate(position);
                break;
            }
            log.apply(appended);
        }
        if log.view(from) != found_view {
            return false;
        }
        self.log = log;
        self.snapshots.retain(|snapshot| snapshot.index >= from.index);
        self.synced = self.history.len();
        self.term += 1;
        true
    }
}

fn prepare_spare(wal: &mut Wal) -> Result<(), WalError> {
    if let Some(job) = wal.spare_job() {
        wal.install_spare(job.run(&|_| true)?);
    }
    Ok(())
}
