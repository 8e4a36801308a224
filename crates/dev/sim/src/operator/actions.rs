//! Operator actions other than file edits.

use std::path::Path;
use std::sync::Arc;

use quoin_datadir::export::export;
use quoin_raft::{Index, NodeId};
use quoin_store::{DEFAULT_MAX_LEARNERS, Member, MemberChange};
use quoin_vfs::FileSystem;
use quoin_wal::WalMetadata;

use super::files::DirectoryImage;
use super::histories::snapshot_of;
use super::machine::{CLUSTER, OperatorMachine, StoppedMember, learner, member, restored_member};
use super::{ClusterBackup, OperatorRun};
use crate::check::{CheckResult, ensure, unexpected};
use crate::coverage::Mark;
use crate::member::{SimInput, SimWaiter};
use crate::simulation::data_dir;
use crate::workload::ClientRequest;

const MEMBERS_MAX: usize = 5;
const EXPORT_ROOT: &str = "/export";

impl OperatorRun {
    pub(super) fn bootstrap_cluster(&mut self) -> CheckResult {
        self.last_id = self.plan.members as u64;
        let founders: Vec<Member> = (1..=self.last_id).map(member).collect();
        for founder in &founders {
            let metadata = WalMetadata { node: NodeId(founder.id), cluster: CLUSTER };
            let stopped = StoppedMember::new(metadata, founders.clone());
            self.machines.insert(metadata.node, OperatorMachine::new(stopped));
        }
        self.start_all()?;
        // The first write sets the cluster version, as servers do before they serve clients.
        self.settle()?;
        let version = self.next_write();
        self.propose(NodeId(1), version)?;
        self.serve()?;
        self.back_up()
    }

    /// Serves clients, performs a random operator action, and checks the result.
    pub(super) fn act(&mut self) -> CheckResult {
        self.serve()?;
        match self.rng.between(0, 99) {
            0..42 => self.tamper(),
            42..46 => self.restart(),
            46..50 => self.cut_power(),
            50..60 => self.back_up(),
            60..68 => self.export(),
            68..78 => self.roll_back(),
            78..85 => self.restore(),
            85..90 => self.force_new_cluster(),
            90..97 => self.grow(),
            _ => self.shrink(),
        }?;
        self.settle()
    }

    /// Restarts some members, each with newly drawn options. Some must repair their index first.
    fn restart(&mut self) -> CheckResult {
        self.coverage.hit(Mark::Reconfigured);
        let mut ids = self.ids();
        ids.retain(|_| self.rng.chance(700));
        self.note(&format!("restart {ids:?}"));
        for id in &ids {
            if self.rng.chance(500) {
                self.corrupt_index(*id)?;
            }
        }
        ids.iter().for_each(|id| self.stop(*id));
        ids.into_iter().try_for_each(|id| self.start(id))
    }

    /// Cuts the power of a member whose disk has hung while clients wrote.
    fn cut_power(&mut self) -> CheckResult {
        self.settle()?;
        let id = *self.rng.pick(&self.ids());
        self.lose_unsynced(id, Self::serve)
    }

    /// Stops the cluster, backs up all data directories and the current state, and restarts it.
    fn back_up(&mut self) -> CheckResult {
        self.stop_all()?;
        self.keep_backup(false);
        self.start_all()
    }

    fn keep_backup(&mut self, is_exported: bool) {
        let (history, view) = (self.histories.current_number(), self.histories.latest().clone());
        self.note(&format!("backup {} at {}", self.backups.len(), view.applied().index));
        let members = self.machines.iter().map(|(id, it)| (*id, it.stopped.clone())).collect();
        self.backups.push(ClusterBackup { history, view, members, is_exported });
    }

    /// Exports one member or all to etcd's format and restarts on the exported directories. If all
    /// are exported, etcd may run on them in between.
    fn export(&mut self) -> CheckResult {
        self.coverage.hit(Mark::Exported);
        let ids = self.ids();
        if self.rng.chance(300) {
            let id = *self.rng.pick(&ids);
            self.stop(id);
            self.export_member(id)?;
            return self.start(id);
        }
        self.stop_all()?;
        ids.into_iter().try_for_each(|id| self.export_member(id))?;
        self.keep_backup(true);
        if self.rng.chance(500) {
            ensure(self.serve_with_etcd()?, || "etcd cannot open an export".to_owned())?;
        }
        self.start_all()
    }

    fn export_member(&mut self, id: NodeId) -> CheckResult {
        self.note(&format!("export {id}"));
        let stopped = &mut self.machine(id).stopped;
        let disk = stopped.files.mount();
        let fs: Arc<dyn FileSystem> = Arc::new(disk.clone());
        export(&fs, &data_dir(), Path::new(EXPORT_ROOT), None, None).map_err(unexpected)?;
        stopped.files = DirectoryImage::read(&disk, EXPORT_ROOT);
        stopped.has_force_flag = false;
        Ok(())
    }

    /// Rolls all data directories back to a backup, which discards later writes.
    pub(super) fn roll_back(&mut self) -> CheckResult {
        self.coverage.hit(Mark::RolledBack);
        let count = self.backups.len();
        let number = self.rng.below(count).max(self.rng.below(count));
        let backup = self.backups[number].clone();
        self.note(&format!("roll back to backup {number}"));

        self.ids().into_iter().for_each(|id| self.stop(id));
        self.histories.fork(backup.history, Index(backup.view.applied().index))?;
        let machines =
            backup.members.iter().map(|(id, it)| (*id, OperatorMachine::new(it.clone())));
        let previous = std::mem::replace(&mut self.machines, machines.collect());

        if backup.is_exported {
            // etcd ignores quoin's files, so it runs even if the old directory was not removed
            // first.
            for (id, machine) in &mut self.machines {
                let mut files = previous.get(id).map(|it| it.stopped.files.clone());
                let files = files.get_or_insert_default();
                files.unpack(machine.stopped.files.clone());
                machine.stopped.files = files.clone();
            }
            self.note("the backup is unpacked over the directories");
            if self.serve_with_etcd()? {
                return self.take_over_again();
            }
            for (id, stopped) in backup.members {
                self.machine(id).stopped = stopped;
            }
        }

        self.start_all()
    }

    /// Restores a new cluster from a snapshot, often with the original cluster and member IDs.
    fn restore(&mut self) -> CheckResult {
        self.coverage.hit(Mark::Restored);
        let number = self.rng.below(self.backups.len());
        self.note(&format!("restore the snapshot of backup {number}"));
        let snapshot = snapshot_of(&self.backups[number].view)?;
        let members: Vec<Member> = (1..=self.plan.members as u64).map(member).collect();
        let cluster = if self.rng.chance(700) { CLUSTER } else { CLUSTER + self.actions };
        self.histories.restore(snapshot.clone(), members.clone())?;
        self.machines.clear();
        for id in members.iter().map(|member| NodeId(member.id)) {
            let metadata = WalMetadata { node: id, cluster };
            let mut stopped = restored_member(&snapshot, metadata, &members)?;
            stopped.promises.commit = self.histories.last_index();
            self.machines.insert(id, OperatorMachine::new(stopped));
        }
        self.start_all()?;
        if self.rng.chance(500) { self.back_up() } else { Ok(()) }
    }

    /// Restarts one member with `--force-new-cluster`, keeping its whole log, and drops the others.
    /// The flag may be left set.
    fn force_new_cluster(&mut self) -> CheckResult {
        self.coverage.hit(Mark::Forced);
        let ids = self.ids();
        let id = *self.rng.pick(&ids);
        self.note(&format!("force a new cluster on {id}"));
        self.stop(id);
        self.machines.retain(|other, _| *other == id);
        let stopped = &mut self.machine(id).stopped;
        stopped.force();
        let commit = stopped.promises.commit;
        self.histories.fork(self.histories.current_number(), commit)?;
        self.start(id)?;
        self.machine(id).stopped.has_force_flag = self.rng.chance(500);
        if self.rng.chance(700) { self.grow() } else { Ok(()) }
    }

    /// Adds as many learners as the leader allows, and promotes them.
    fn grow(&mut self) -> CheckResult {
        self.settle()?;
        let Some(leader) = self.leader() else { return Ok(()) };
        let process = self.machines[&leader].process.as_ref();
        let allowed = process.map_or(0, |process| process.max_learners);
        let cluster = self.machines[&leader].stopped.promises.metadata.cluster;

        let mut learners = Vec::new();
        for _ in 0..allowed.min(MEMBERS_MAX.saturating_sub(self.machines.len())) {
            self.last_id += 1;
            let id = NodeId(self.last_id);
            let is_default = allowed == DEFAULT_MAX_LEARNERS;
            let add = if is_default { MemberChange::Add } else { MemberChange::AddCheckedLearner };
            self.change_members(leader, add(learner(id.0)))?;
            if !self.histories.latest().conf().learners.contains(&id.0) {
                break;
            }

            self.coverage.hit(Mark::Grown);
            let stopped = StoppedMember::new(WalMetadata { node: id, cluster }, Vec::new());
            self.machines.insert(id, OperatorMachine::new(stopped));
            self.start(id)?;
            learners.push(id);
        }

        for id in learners {
            self.settle()?;
            let Some(leader) = self.leader() else { break };
            self.change_members(leader, MemberChange::Promote(id.0))?;
        }
        Ok(())
    }

    /// Removes a follower.
    fn shrink(&mut self) -> CheckResult {
        self.settle()?;
        let (ids, leader) = (self.ids(), self.leader());
        let id = *self.rng.pick(&ids);
        let Some(leader) = leader.filter(|leader| *leader != id && ids.len() > 2) else {
            return Ok(());
        };
        self.stop(id);
        self.change_members(leader, MemberChange::Remove(id.0))?;
        if self.histories.latest().membership().members().any(|member| member.id == id.0) {
            return self.start(id);
        }
        self.machines.remove(&id);
        Ok(())
    }

    pub(super) fn change_members(&mut self, leader: NodeId, change: MemberChange) -> CheckResult {
        self.note(&format!("{change:?}"));
        let promotes = change.promotes().map(NodeId);
        let data = self.encode(&ClientRequest::Change(Box::new(change)));
        let id = self.last_request;
        self.submit(
            leader,
            SimInput::ChangeMembers { id, data, promotes, waiter: SimWaiter::new(id) },
        )
    }

    /// Waits until all members have applied the same entry, then stops them.
    fn stop_all(&mut self) -> CheckResult {
        self.settle()?;
        self.ids().into_iter().for_each(|id| self.stop(id));
        Ok(())
    }

    fn start_all(&mut self) -> CheckResult {
        self.ids().into_iter().try_for_each(|id| self.start(id))
    }
}
