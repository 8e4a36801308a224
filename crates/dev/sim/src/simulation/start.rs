//! Starts a member, and checks the state that it recovers.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::sync::Arc;

use quoin_datadir::RecoverError;
use quoin_datadir::budget::Budget;
use quoin_datadir::etcd_db::EtcdDbError;
use quoin_datadir::plan::{RebuildObstacle, RebuildSite, plan_rebuild};
use quoin_datadir::rebuild::SurvivingState;
use quoin_node::recover::{Recovered, recover};
use quoin_node::{MemoryBudget, NodeOptions, RequestIds};
use quoin_raft::{Index, NodeId, SnapshotMeta, Term};
use quoin_store::{AppliedEntry, TransferReceiver, View};
use quoin_vfs::{CrashMode, FileSystem};
use quoin_wal::{LogReader, WalError};

use super::storage::SECTOR_BYTES;
use super::{ProcessEvent, SimEvent, Simulation, TICK, TraceEvent, data_dir};
use crate::check::shadow::ShadowLog;
use crate::check::{CheckResult, unexpected};
use crate::coverage::Mark;
use crate::member::{PlantedBugState, Requests, SimMachine, SimProcess, SpaceWatch};
use crate::plan::{LocalSettings, SharedSettings, SpacePlan};
use crate::queue::{MS, SECOND};
use crate::sabotage::Sabotage;
use crate::workload::Workload;

/// Wall clock time at the start of a run, in milliseconds since the Unix epoch.
const EPOCH_MS: u64 = 1_700_000_000_000;
/// A memory limit that allows about 25 unsynced entries.
const LIMIT_BYTES: usize = 256 << 10;
/// The size of a write call with the `LogWrittenInPieces` bug.
const PIECE_BYTES: usize = 2 * SECTOR_BYTES;

impl Simulation {
    /// Starts a member and checks the state that it recovers.
    pub(super) fn start(&mut self, member: usize) -> CheckResult {
        // A member removed while down does not know it, and still restarts until the healing phase.
        let id = self.members[member].id.0;
        if self.healing.is_some() && self.history.model().members().is_removed(id) {
            return Ok(());
        }
        self.check_log_by_etcd_rules(member)?;
        self.check_database(member)?;
        self.divide_writes(member);

        let crash = self.plan.faults.crash_in_write.is_some() && self.healing.is_none();
        if crash && self.faults.chance(100) {
            let operations = self.faults.between(0, 45);
            self.members[member].disk.stop_after(operations);
        }
        self.size_disk(member);
        self.start_without_log(member)?;
        if self.has_bug(Sabotage::Amnesia) {
            self.wipe_disk(member);
        } else if self.faults.chance(self.plan.faults.corrupt_disk) && self.may_corrupt(member) {
            self.corrupt_disk(member)?;
        }
        let database = match self.lock_database(member) {
            Ok(database) => database,
            Err(error) => return self.start_failed(member, &error),
        };
        let machine = &self.members[member];
        let disk: Arc<dyn FileSystem> = Arc::new(machine.files.clone());
        let (options, wal_options) = self.options(member);
        let bootstrap = self.bootstrap(member);
        let recovered =
            recover::<Requests>(&disk, &data_dir(), &wal_options, options.clone(), &bootstrap);
        let recovered = match recovered {
            Ok(recovered) => recovered,
            Err(error) => return self.start_failed(member, &error),
        };
        if self.members[member].disk.stopped() {
            // Recovery ignores the errors of its optional writes.
            return self.disk_failed(member, &"stopped");
        }
        self.members[member].disk.stop_after(u64::MAX);
        if !self.has_bug(Sabotage::PathBasedAccess) {
            data_dir().anchor(disk.as_ref()).map_err(unexpected)?;
        }
        self.count_recovery(&recovered);
        self.check_recovered_log(member, &recovered, bootstrap.members.len())?;
        self.try_misdirected_write(member, options, &wal_options)?;
        let view = recovered.node.store().view();
        let applied = Index(view.applied().index);
        let process = SimProcess {
            database: database.map(|file| self.open_database(file, &recovered.budget, applied)),
            compared: applied,
            unrecorded: self.unrecorded_checkpoint(member, &view),
            node: recovered.node,
            wal: recovered.wal,
            space: SpaceWatch::default(),
            budget: recovered.budget,
            ids: RequestIds::new(self.members[member].id, self.clock_ms(member)),
            view,
            is_sole_and_current: false,
            inbox: VecDeque::new(),
            is_scheduled: false,
            ticks: 0,
            work: VecDeque::new(),
            syncing: None,
            syncing_since: 0,
            durable: 0,
            leader_reachable: true,
            receiving: false,
            transfer: TransferReceiver::new(&data_dir().store(), self.store_segment_bytes(member)),
            snapshots_sent: BTreeMap::new(),
            bug_state: PlantedBugState::default(),
        };
        self.started(member, process)
    }

    /// Compares a recovered log with what the member has written. `members` is the size of the
    /// cluster that it would bootstrap.
    fn check_recovered_log(
        &mut self,
        member: usize,
        recovered: &Recovered<Requests>,
        members: usize,
    ) -> CheckResult {
        let raft = recovered.node.raft();
        let is_rebuilding = recovered.rebuild.is_some();
        let founders = if is_rebuilding { 0 } else { members };

        // A member whose earlier rebuild was interrupted may have a term but no entries.
        let has_entry = raft.last_entry().index > Index::ZERO;
        let is_empty = !has_entry && raft.term().0 == 0;
        if is_rebuilding && !has_entry && !is_empty {
            self.coverage.hit(Mark::RebuildHasOnlyTerm);
        }

        let is_checked = !self.plan.only_consequences;
        let shadow = self.shadow_at_start(member, is_empty && is_rebuilding);
        if is_checked { shadow.recovered(raft, founders) } else { Ok(()) }
    }

    /// Checks that a crash has left no record that etcd would report as corrupt. Without its synced
    /// mark, a log is read by etcd's rules.
    fn check_log_by_etcd_rules(&self, member: usize) -> CheckResult {
        let wal = data_dir().wal();
        let reader = LogReader::new(&self.members[member].disk, &wal).without_mark();
        match reader.snapshots(Index(u64::MAX)) {
            Err(error @ WalError::Corrupt { .. }) => {
                Err(format!("member {member} leaves a log that etcd rejects: {error}").into())
            }
            // Recovery judges a missing log.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Sets the points inside a write at which the next process can crash.
    fn divide_writes(&self, member: usize) {
        let machine = &self.members[member];
        if self.plan.is_scaled_down {
            machine.disk.split_writes(SECTOR_BYTES as u64);
        }
        if self.has_bug(Sabotage::LogWrittenInPieces) {
            machine.files.write_in_pieces(PIECE_BYTES);
        }
    }

    fn start_failed(&mut self, member: usize, error: &dyn Error) -> CheckResult {
        let incarnation = self.members[member].incarnation;
        self.note(TraceEvent::FailedToStart { member, incarnation });
        if self.members[member].disk.stopped() {
            self.coverage.hit(Mark::CrashInRecovery);
        } else if is_disk_full(error) && self.has_no_entries(member) {
            self.queue.push(self.now + SECOND, SimEvent::Start { member });
            return Ok(());
        }
        self.disk_failed(member, &error)
    }

    /// Returns whether the member is new or rebuilding, so that it needs space in order to start.
    fn has_no_entries(&self, member: usize) -> bool {
        let machine = &self.members[member];
        machine.shadow.durable().last().index == Index::ZERO || machine.crashed_starting_rebuild
    }

    /// Returns the index of the loaded checkpoint, if the WAL has no record of it.
    fn unrecorded_checkpoint(&self, member: usize, view: &View) -> Option<Index> {
        let AppliedEntry { index, term } = view.applied();
        let meta = SnapshotMeta { index: Index(index), term: Term(term), ..Default::default() };
        let disk = &self.members[member].disk;
        let wal = data_dir().wal();
        let replay = quoin_wal::read(disk, &wal, Some(&meta));
        let records = replay.expect("recovery has just read the log").snapshots;
        (index > 0 && records.iter().all(|it| it.index != meta.index)).then_some(meta.index)
    }

    fn count_recovery(&mut self, recovered: &Recovered<Requests>) {
        if recovered.repaired.is_some() {
            self.coverage.hit(Mark::TornWrite);
        }
        if recovered.received.adopted.is_some() {
            self.coverage.hit(Mark::AdoptedAtStart);
        }
        if !recovered.received.discarded.is_empty() {
            self.coverage.hit(Mark::DiscardedAtStart);
        }
    }

    /// Returns the shadow log to check recovery against. After a crash while files were being moved
    /// aside, the member either starts a rebuild or still has all its files.
    fn shadow_at_start(&mut self, member: usize, is_rebuilding: bool) -> &mut ShadowLog {
        let SimMachine { crashed_starting_rebuild: was_emptied, shadow, .. } =
            &mut self.members[member];
        if std::mem::take(was_emptied) && is_rebuilding {
            shadow.start_rebuild();
        }
        shadow
    }

    /// Sometimes attempts recovery on a copy of the disk without the WAL, as if that volume were
    /// not mounted. The member must refuse to start rather than bootstrap again.
    fn start_without_log(&mut self, member: usize) -> CheckResult {
        if !self.faults.chance(self.plan.faults.lost_log) {
            return Ok(());
        }

        let disk = self.members[member].disk.crash(CrashMode::KeepAll);
        let wal = data_dir().wal();
        let names = disk.list(&wal).unwrap_or_default();
        let has_begun = self.members[member].shadow.durable().last().index > Index::ZERO;
        if names.is_empty() || !has_begun {
            return Ok(());
        }

        for name in names {
            disk.remove(&wal.join(name)).map_err(|error| error.to_string())?;
        }
        disk.set_capacity(u64::MAX);
        let disk: Arc<dyn FileSystem> = Arc::new(disk);

        let (options, wal_options) = self.options(member);
        let bootstrap = self.bootstrap(member);
        match recover::<Requests>(&disk, &data_dir(), &wal_options, options, &bootstrap) {
            Err(RecoverError::NoLog { .. }) => {
                self.coverage.hit(Mark::LostLogRefused);
                Ok(())
            }
            Err(error) => Err(error.to_string().into()),
            // A rebuilding member cannot vote, so it cannot vote twice.
            Ok(recovered) if recovered.node.raft().is_refilling() => Ok(()),
            Ok(_) => Err(format!("member {member} bootstraps again without its log").into()),
        }
    }

    /// Returns whether a starting member's disk may turn out to be corrupt.
    fn may_corrupt(&self, member: usize) -> bool {
        !self.drill.is_running() && self.can_be_spared(member)
    }

    /// Treats a stopped member's disk as corrupt, and starts a rebuild if the plan allows one.
    pub(super) fn corrupt_disk(&mut self, member: usize) -> CheckResult {
        let disk = self.members[member].disk.clone();
        let fs: Arc<dyn FileSystem> = Arc::new(disk.clone());
        let budget = Budget::new(&fs, &data_dir(), &self.wal_options(member));
        let ignores_space = self.has_bug(Sabotage::RebuildWithoutSpace);
        let site = RebuildSite {
            seed_urls: super::peer_urls(0),
            shortfall_bytes: if ignores_space { 0 } else { budget.rebuild_shortfall() },
            kept_bytes: budget.kept_bytes(),
            ..RebuildSite::default()
        };
        let rebuild = match plan_rebuild(&SurvivingState::read(&disk, &data_dir()), site) {
            Ok(rebuild) => rebuild,
            Err(RebuildObstacle::NoRoom(_) | RebuildObstacle::KeptFiles { .. }) => {
                self.coverage.hit(Mark::RebuildDoesNotFit);
                return Ok(());
            }
            Err(_) => return Ok(()),
        };

        self.coverage.hit(Mark::CorruptDisk);
        self.note(TraceEvent::CorruptDisk { member });
        match rebuild.start(&disk, &data_dir()) {
            Ok(()) => self.members[member].shadow.start_rebuild(),
            // The machine crashed partway. The next start finds either all the old files or only
            // the rebuild marker.
            Err(_) if disk.stopped() => self.members[member].crashed_starting_rebuild = true,
            Err(error) => return Err(error.to_string().into()),
        }
        Ok(())
    }

    /// Returns whether the cluster has a leader and a majority without this member.
    pub(super) fn can_be_spared(&self, member: usize) -> bool {
        let Some(leader) = self.leader() else { return false };
        let Some(process) = &self.members[leader].process else { return false };
        // A member that is about to be removed cannot count toward the majority.
        if self.members_are_changing() || !self.members[leader].is_active() {
            return false;
        }
        let voters = &process.node.raft().conf().voters;
        let is_healthy = |id: &&NodeId| {
            self.members.iter().enumerate().any(|(position, other)| {
                let process = other.process.as_ref().filter(|_| other.paused_events.is_none());
                other.id == **id
                    && position != member
                    && process.is_some_and(|process| !process.node.raft().is_refilling())
            })
        };
        voters.iter().filter(is_healthy).count() > voters.len() / 2
    }

    fn started(&mut self, member: usize, process: SimProcess) -> CheckResult {
        let id = self.members[member].id;
        let incarnation = self.members[member].incarnation;
        let applied = process.view.applied().index;
        if applied > 0 {
            self.coverage.hit(Mark::CheckpointRestored);
        }
        let status = process.node.status();
        let term = status.term.0;
        let commit = status.commit.0;
        let last = process.node.raft().last_entry().index.0;
        self.note(TraceEvent::Started { member, incarnation, term, commit, last, applied });
        self.states.check_view(id, &process.view, None, self.history.model())?;
        self.check_content(&process.view)?;
        self.members[member].process = Some(Box::new(process));
        self.compare(member)?;
        let first = self.rng.between(0, self.members[member].tick);
        self.schedule_in_process(member, first, ProcessEvent::Tick);
        self.wake(member);
        Ok(())
    }

    /// Checks every key of `view` against the model at the view's applied index.
    pub(super) fn check_content(&self, view: &View) -> CheckResult {
        let request = Workload::everything();
        let index = usize::try_from(view.applied().index).expect("a log fits in memory");
        self.history.check_range(index, &request, &view.range(&request))?;
        Ok(())
    }

    /// Returns the member's wall clock time, in milliseconds since the Unix epoch.
    fn clock_ms(&self, member: usize) -> u64 {
        (EPOCH_MS + self.now / MS).saturating_add_signed(self.members[member].clock_ahead_ms)
    }

    /// Gives the members of a fifth of the runs so little memory that they reach its bounds.
    fn memory_budget(&self) -> MemoryBudget {
        let is_limited = self.seed % 5 == 4 && !self.plan.has_finite_disk();
        if is_limited { MemoryBudget::new(LIMIT_BYTES) } else { MemoryBudget::UNLIMITED }
    }

    fn options(&mut self, member: usize) -> (NodeOptions, quoin_wal::WalOptions) {
        let SharedSettings {
            election_ticks,
            request_timeout_ticks,
            read_retry_ticks,
            lease_checkpoint_ticks,
            catchup_entries,
            pre_vote,
            drift: _,
        } = self.plan.limits;
        let LocalSettings { lease_checkpoints, snapshot_count, memory_budget, .. } =
            self.settings(member);

        let is_scaled = self.plan.has_finite_disk() && !self.has_bug(Sabotage::LogBytesUncounted);
        let options = NodeOptions {
            id: self.members[member].id,
            election_ticks,
            heartbeat_ticks: 1,
            tick_ms: TICK / MS,
            lease_checkpoint_ticks,
            lease_checkpoints,
            request_timeout_ticks,
            read_retry_ticks,
            snapshot_count,
            memory_budget,
            memory: self.memory_budget(),
            segment_bytes: if is_scaled { SpacePlan::SEGMENT_BYTES } else { 32 << 20 },
            catchup_entries,
            pre_vote,
            seed: self.rng.seed(),
            start_ms: self.clock_ms(member),
        };
        (options, self.wal_options(member))
    }
}

/// Returns whether a start failed because the disk is full.
fn is_disk_full(error: &dyn Error) -> bool {
    let text = error.to_string().to_lowercase();
    text.contains("no space left on device") || text == EtcdDbError::NoSpace.to_string()
}
