//! Starts and stops members, and checks the state that they recover.

use std::sync::Arc;

use quoin_datadir::etcd_db::{EtcdDb, EtcdDbError};
use quoin_datadir::{Bootstrap, Marker, OtherMembers, RecoverError};
use quoin_node::life::{Life, SurveyFacts};
use quoin_node::recover::recover_with;
use quoin_node::{Node, NodeOptions};
use quoin_raft::{Index, NodeId};
use quoin_store::View;
use quoin_vfs::FileSystem;
use quoin_wal::WalMetadata;

use super::OperatorRun;
use super::files::DirectoryImage;
use super::histories::HistoryBranch;
use super::machine::{OperatorProcess, Promises, draw_options};
use crate::check::{CheckResult, Violation, ensure};
use crate::coverage::Mark;
use crate::member::{Requests, SimInput};
use crate::queue::MS;
use crate::sabotage::Sabotage;
use crate::simulation::{DATA_ROOT, data_dir};
use crate::store_files;

const DISK_WORKS: &str = "the disks of operator runs do not fail";

/// A process that has completed recovery but not yet run a turn.
pub(super) struct RecoveredProcess {
    process: OperatorProcess,
    metadata: WalMetadata,
    /// Whether the state was imported from an etcd database.
    pub(super) is_imported: bool,
    /// The corruption that the scrub reported, if any.
    corruption: Option<String>,
}

impl OperatorRun {
    /// Stops a member, if it runs.
    pub(super) fn stop(&mut self, id: NodeId) {
        if let Some(process) = &self.machines[&id].process {
            self.refresh_database(id, &process.node.store().view());
        }
        let machine = self.machine(id);
        machine.stopped = machine.capture();
        machine.process = None;
        machine.is_waiting = false;
    }

    /// Randomly refreshes `member/snap/db` from `view`, as the server does periodically.
    pub(super) fn refresh_database(&mut self, id: NodeId, view: &View) {
        let (is_due, now_ms) = (self.rng.chance(300), self.now / MS);
        let machine = self.machine(id);
        let Some(process) = machine.process.as_mut().filter(|_| is_due) else { return };
        let is_withheld = process.database.withhold(true).expect(DISK_WORKS).is_some();
        if !is_withheld && let Err(error) = process.database.update(view, now_ms, &|| true) {
            // A member with corrupt values cannot export its state, and keeps the old copy.
            let is_expected = machine.is_corrupt || matches!(error, EtcdDbError::Canceled);
            assert!(is_expected, "member {id} cannot refresh its database: {error}");
        }
    }

    /// Starts a member whose files are intact.
    pub(super) fn start(&mut self, id: NodeId) -> CheckResult {
        let started = self.recover(id);
        let started = started.map_err(|error| format!("member {id} does not start: {error}"))?;
        if let Some(what) = &started.corruption {
            return Err(format!("member {id} has corrupted its own files: {what}").into());
        }
        self.admit(id, started)
    }

    /// Recovers a member with newly drawn options. On failure, its files keep any changes that the
    /// attempt made.
    pub(super) fn recover(&mut self, id: NodeId) -> Result<RecoveredProcess, RecoverError> {
        let has_force_flag = self.machines[&id].stopped.has_force_flag;
        self.recover_as(id, if has_force_flag { OtherMembers::Removed } else { OtherMembers::Kept })
    }

    /// Like `recover`, with the given role of the other members.
    pub(super) fn recover_as(
        &mut self,
        id: NodeId,
        others: OtherMembers,
    ) -> Result<RecoveredProcess, RecoverError> {
        let (mut options, wal_options) = draw_options(id, self.now / MS, &mut self.rng);
        if self.has_forks() {
            // Forks settle within a fixed time, and a member that misses a few writes needs help.
            options =
                NodeOptions { catchup_entries: 2, pre_vote: true, election_ticks: 6, ..options };
        }

        let stopped = &self.machines[&id].stopped;
        let disk = self.visible_files(&stopped.files).mount();
        let fs: Arc<dyn FileSystem> = Arc::new(disk.clone());
        // Once a member has run, `--initial-cluster-state` may have either value.
        let is_new = stopped.promises.last_index() == Index::ZERO || self.rng.chance(700);
        let members = if is_new { stopped.initial_members.clone() } else { Vec::new() };
        let bootstrap = Bootstrap { metadata: stopped.promises.metadata, members };

        let dir = data_dir();
        let mut is_imported = false;
        let mut database = EtcdDb::lock(&fs, &dir).expect(DISK_WORKS);
        let recovered = recover_with(&fs, &dir, &wal_options, options.clone(), &bootstrap, others)
            .inspect(|recovered| is_imported = recovered.imported.is_some())
            .map(|recovered| (recovered.node, recovered.wal, recovered.metadata))
            .or_else(|error| self.recover_without_checkpoint(&fs, options, &wal_options, error));
        let (mut node, mut wal, metadata) = match recovered {
            Ok(recovered) => recovered,
            Err(error) => {
                self.note(&format!("{id} refuses: {error}"));
                // With this bug the disk lacks the hidden files, so keep the original ones.
                if !self.has_bug(Sabotage::IndexIsIdentity) {
                    self.machine(id).stopped.files = DirectoryImage::read(&disk, DATA_ROOT);
                }
                return Err(error);
            }
        };
        database.recovered().expect(DISK_WORKS);

        if self.has_forks() {
            node.set_facts(SurveyFacts::PENDING);
        }
        // With etcd's default for `--max-wals`, the newest value files are also WAL segments.
        if self.plan.load.large_values > 0 {
            wal.keep_segments(5);
        }

        let started_at = node.raft().last_entry();
        let applied = node.status().applied;
        let last = started_at.index;
        self.note(&format!("{id} starts at {applied} with a log up to {last}"));

        let corruption = store_files::scrub(&disk);
        let process = OperatorProcess {
            node,
            wal,
            database,
            disk,
            segment_bytes: wal_options.segment_bytes / 4,
            max_learners: self.rng.below(3) + 1,
            inbox: std::collections::VecDeque::new(),
            durable: 0,
            is_disk_hung: false,
            compared: applied,
            is_published: false,
            life: Life::default(),
            rounds: 0,
            facts: SurveyFacts::PENDING,
            started: self.now,
            started_at,
        };
        Ok(RecoveredProcess { process, metadata, is_imported, corruption })
    }

    /// Checks that a recovered member kept its identity, vote and acknowledged entries, and starts
    /// running it.
    pub(super) fn admit(&mut self, id: NodeId, started: RecoveredProcess) -> CheckResult {
        let checked = self.check_promises(id, &started);
        checked.map_err(|violation| format!("member {id} starts, but {violation}"))?;
        if let Some(what) = &started.corruption {
            self.coverage.hit(Mark::CorruptValue);
            self.note(&format!("{id} runs with corruption: {what}"));
        }
        let stopped = &self.machines[&id].stopped;
        if stopped.has_force_flag && stopped.files.has(Marker::Forced) && self.machines.len() > 1 {
            self.coverage.hit(Mark::ForceFlagLeft);
        }
        let machine = self.machine(id);
        machine.is_corrupt = started.corruption.is_some();
        machine.is_rebuilding = started.process.node.raft().is_refilling();
        machine.exit = None;
        machine.process = Some(Box::new(started.process));
        self.submit(id, SimInput::Tick)
    }

    pub(super) fn check_promises(&self, id: NodeId, started: &RecoveredProcess) -> CheckResult {
        let machine = &self.machines[&id];
        let Promises { metadata, term, vote, commit, tail } = &machine.stopped.promises;
        ensure(started.metadata == *metadata, || format!("it is now {:?}", started.metadata))?;

        let raft = started.process.node.raft();
        if raft.is_refilling() {
            ensure(machine.is_rebuilding, || "it discarded its log without a rebuild".to_owned())?;
            return self.check_current(started, Index::ZERO);
        }

        let status = raft.status();
        let has_vote = status.term == *term && (vote.is_none() || status.vote == *vote);
        ensure(status.term > *term || has_vote, || {
            format!("it forgot its vote for {vote} in term {term}")
        })?;

        let promised = machine.stopped.promises.last_index();
        // A rebuilt member got its log from a leader, which may have overwritten the uncommitted
        // tail.
        let (needed, tail) =
            if machine.is_rebuilding { (*commit, &[][..]) } else { (promised, &tail[..]) };
        ensure(status.last_index >= needed, || {
            format!("its log ends at {} instead of {needed}", status.last_index)
        })?;

        let log = raft.entries_from(commit.next(), u64::MAX);
        let mut kept = tail.iter().filter(|entry| entry.index > status.compacted);
        ensure(kept.all(|entry| log.contains(entry)), || {
            format!("its entries after {commit} are not those that it acknowledged")
        })?;

        self.check_current(started, *commit)
    }

    /// Checks a recovered member against the current history, if the run has one.
    fn check_current(&self, started: &RecoveredProcess, commit: Index) -> CheckResult {
        if self.has_forks() {
            return Ok(());
        }
        started.check_history(self.histories.current(), commit)
    }

    /// Returns whether a member starts with more entries than it had when it stopped.
    pub(super) fn has_longer_log(&self, id: NodeId, started: &RecoveredProcess) -> bool {
        let promised = self.machines[&id].stopped.promises.last_index();
        started.process.node.raft().last_entry().index > promised
    }

    /// Checks that the state and log of a member whose WAL was replaced match one point of a single
    /// history.
    pub(super) fn check_not_mixed(&self, id: NodeId, started: &RecoveredProcess) -> CheckResult {
        let commit = started.process.node.raft().commit();
        let fits = |history| started.check_history(history, commit).is_ok();
        ensure(self.histories.all().iter().any(fits), || {
            format!("member {id} starts with a state and a log that no single history has")
        })
    }
}

impl RecoveredProcess {
    /// Returns the files as they are after recovery.
    pub(super) fn files(&self) -> DirectoryImage {
        DirectoryImage::read(&self.process.disk, DATA_ROOT)
    }

    /// Replaces `member/snap/db` with a placeholder, as the server does when the copy is disabled.
    pub(super) fn mark_database(&mut self) {
        self.process.database.withhold(false).expect(DISK_WORKS);
    }

    /// Checks that the state, and the log up to `commit`, match `history`.
    fn check_history(&self, history: &HistoryBranch, commit: Index) -> Result<(), Violation> {
        let node: &Node<Requests> = &self.process.node;
        if node.raft().last_entry().index == Index::ZERO {
            return Ok(());
        }
        history.check_state(&node.store().view(), self.corruption.is_some())?;
        let entries = node.raft().entries_from(node.status().applied.next(), u64::MAX);
        let mut committed = entries.iter().take_while(|entry| entry.index <= commit);
        committed.try_for_each(|entry| history.check_entry(entry))
    }
}
