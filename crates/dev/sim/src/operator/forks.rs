//! Runs of forks: several histories side by side, with the same cluster and member IDs.
//!
//! The operator wipes, restores, copies and forces any members while the others run, and etcd sends
//! snapshots without v2 keys. Since no history is the current one, members are compared with each
//! other instead of the tree of histories.
//!
//! This file has the operator's random actions, and `accidents` those with a known right outcome.
//! `tasks` and `rounds` have the server's work outside the node, and `checks` has the invariants:
//! - Of two sides, at most one acknowledges writes if a member of one dials a member of the other.
//! - A member and its leader have the same state at the same index.
//! - No member loses a key, is stopped or is called corrupt, except by the operator's command. One
//!   that has lost its data may set aside what it has written since, if the other side has more.
//! - A member that has stopped serving for another side does not resume because that side is
//!   silent.
//! - Two members that accept writes and have different keys state conflicting histories.
//! - Files with `--found-once` found one cluster.

mod accidents;
mod checks;
mod rounds;
mod tasks;

use bytes::Bytes;
use quoin_api::etcdserverpb::{PutRequest, Request};
use quoin_datadir::choice::{discard_history, permit_founding};
use quoin_datadir::set_aside_if_removed;
use quoin_raft::NodeId;
use quoin_store::{Member, MemberChange};
use quoin_wal::WalMetadata;

use super::OperatorRun;
use super::files::is_wal_segment;
use super::histories::snapshot_of;
use super::machine::{CLUSTER, OperatorMachine, StoppedMember, member, restored_member};
use super::network::CatchUp;
use crate::check::{CheckResult, ensure};
use crate::sabotage::Sabotage;
use crate::simulation::data_dir;
use crate::workload::ClientRequest;

/// The machines at the addresses of the founders.
const LISTED: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// The machine that no member lists, which runs copies.
const SPARE: NodeId = NodeId(4);

/// The state that only a run of forks has.
#[derive(Debug, Default)]
pub(super) struct ForkState {
    /// Whether the members have `--found-once`.
    pub(super) has_found_once: bool,
    has_founded: bool,
    /// Whether the first member's flags list only itself, and those of the others have
    /// `--initial-cluster-state=existing`.
    is_grown: bool,
    /// The first member of a grown cluster, from when it was alone.
    alone: Option<StoppedMember>,
    /// The member that reports another state hash than it has.
    diverged: Option<NodeId>,
    /// The member to which etcd sends a snapshot with a changed value.
    has_changed_value: Option<NodeId>,
    /// Whether the members cannot set their files aside.
    bars_rebuilds: bool,
    /// A snapshot of each cluster from before each action.
    snapshots: Vec<Bytes>,
}

impl OperatorRun {
    /// Founds a cluster on blank machines that have the permission.
    pub(super) fn found_cluster(&mut self) -> CheckResult {
        self.forks.has_found_once = self.rng.chance(400);
        self.catch_up = CatchUp::Transfer;
        self.forks.is_grown = !self.forks.has_found_once && self.rng.chance(600);
        self.last_id = SPARE.0;
        LISTED.into_iter().try_for_each(|id| self.wipe(id, true))?;
        if self.forks.is_grown {
            self.found_and_grow()?;
        } else {
            LISTED.into_iter().try_for_each(|id| self.boot(id))?;
        }

        self.settle_and_check()?;
        self.forks.has_founded = true;
        ensure(self.is_whole(), || "no cluster is founded".to_owned())
    }

    /// Saves a snapshot of each cluster, performs a random action, and checks the result.
    pub(super) fn fork(&mut self) -> CheckResult {
        for id in self.leaders() {
            self.forks.snapshots.push(snapshot_of(&self.view(id))?);
        }
        self.machines.remove(&SPARE);
        self.isolated = None;

        let mut named = self.running();
        named.retain(|id| self.view(*id).history_id().name.is_some());
        let id = named.get(self.rng.below(named.len().max(1))).copied();
        let meets_accident = self.is_whole() && self.rng.chance(400);
        match (self.rng.between(0, 99), id) {
            _ if meets_accident => self.meet_accident(),
            (0..15, Some(id)) => self.copy(id, id, true),
            (15..20, Some(id)) => self.copy(id, SPARE, true),
            // The copy of a sole member is a twin that no peer could tell from the original.
            (20..25, Some(id)) if self.view(id).conf().voters.len() > 1 => {
                self.copy(id, SPARE, false)
            }
            (25..35, Some(id)) => self.keep(id),
            (35..55, Some(id)) if self.is_whole() => self.pass_through_etcd(id),
            (88..95, Some(id)) if self.is_whole() => self.lose_unsynced(id, Self::write),
            (95.., _) => self.restore_follower_twice(),
            _ => self.replace_data(),
        }?;
        self.settle_and_check()
    }

    /// Founds the cluster on its first member, and adds the others.
    fn found_and_grow(&mut self) -> CheckResult {
        let first = LISTED[0];
        self.boot(first)?;
        self.settle_forks()?;
        self.write()?;
        self.forks.alone = Some(self.machines[&first].capture());

        for id in LISTED.into_iter().skip(1) {
            self.add_voter(id)?;
        }
        Ok(())
    }

    /// Adds a voter to the only cluster, and starts it without data.
    fn add_voter(&mut self, id: NodeId) -> CheckResult {
        let leader = *self.leaders().first().ok_or_else(|| "no leader adds a member".to_owned())?;
        self.change_members(leader, MemberChange::Add(member(id.0)))?;
        self.wipe(id, false)?;
        self.start(id)?;
        self.settle_forks()
    }

    fn settle_and_check(&mut self) -> CheckResult {
        // A side can start to serve during the write, and each side needs a key of its own.
        for _ in 0..LISTED.len() {
            self.settle_forks()?;
            let leaders = self.leaders();
            self.write()?;
            if self.leaders() == leaders {
                break;
            }
        }
        self.check_one_side_serves()?;
        self.compare_all()?;
        self.check_forks()
    }

    /// Writes a new v3 key and a new v2 key through each leader.
    fn write(&mut self) -> CheckResult {
        for id in self.leaders() {
            let key = Bytes::from(format!("k{}", self.last_request));
            self.request(id, &PutRequest { key, ..PutRequest::default() }.into())?;

            let path = Bytes::from(format!("/1/k{}", self.last_request));
            let v2 = Request { method: "PUT".to_owned(), path, ..Request::default() };
            self.request(id, &ClientRequest::V2(Box::new(v2)))?;
        }
        self.run_for(3)
    }

    /// Wipes and restores any members, and starts all in a random order.
    fn replace_data(&mut self) -> CheckResult {
        let favorite = self.rng.below(self.forks.snapshots.len());
        let usual = self.rng.between(0, 9);
        let mut stopped = Vec::new();
        for id in LISTED {
            let kind = if self.rng.chance(500) { usual } else { self.rng.between(0, 9) };
            let other = self.rng.below(self.forks.snapshots.len());
            match kind {
                0 if self.node(id).is_some() => continue,
                0..3 => self.stop(id),
                3..5 => self.wipe(id, self.has_bug(Sabotage::PermissionIsConfigured))?,
                5..8 => self.restore_one(id, favorite, &founders())?,
                8 => self.restore_one(id, other, &founders())?,
                _ => self.restore_one(id, favorite, &[member(1)])?,
            }
            stopped.insert(self.rng.below(stopped.len() + 1), id);
        }

        for id in stopped {
            self.boot(id)?;
            let ticks = *self.rng.pick(&[0, 1, 10, 30]);
            self.run_for(ticks)?;
        }
        Ok(())
    }

    /// Restores all members, and then a follower again, although its leader counts on its log. An
    /// append reaches it before a heartbeat does.
    fn restore_follower_twice(&mut self) -> CheckResult {
        let snapshot = self.rng.below(self.forks.snapshots.len());
        LISTED.into_iter().try_for_each(|id| self.restore_one(id, snapshot, &founders()))?;
        LISTED.into_iter().try_for_each(|id| self.boot(id))?;
        self.settle_forks()?;

        let follower = LISTED.into_iter().find(|id| Some(*id) != self.leader());
        let follower = follower.expect("only one member leads");
        self.restore_one(follower, snapshot, &founders())?;
        self.write()?;
        self.boot(follower)?;
        self.write()
    }

    fn wipe(&mut self, id: NodeId, may_found: bool) -> CheckResult {
        self.note(&format!("wipe {id}"));
        let mut stopped = StoppedMember::new(metadata(id), Vec::new());
        if may_found {
            stopped.files.change(|disk| permit_founding(disk, &data_dir()))?;
        }
        self.machines.insert(id, OperatorMachine::new(stopped));
        Ok(())
    }

    /// Restores a machine as one of `members`: its own member, or else the first.
    fn restore_one(&mut self, id: NodeId, snapshot: usize, members: &[Member]) -> CheckResult {
        self.note(&format!("restore {id} from snapshot {snapshot} as one of {}", members.len()));
        let own = members.iter().find(|member| member.id == id.0).unwrap_or(&members[0]);
        let own = metadata(NodeId(own.id));
        let stopped = restored_member(&self.forks.snapshots[snapshot], own, members)?;
        self.machines.insert(id, OperatorMachine::new(stopped));
        Ok(())
    }

    /// Starts `to` on the files of `from`, while all other members run.
    fn copy(&mut self, from: NodeId, to: NodeId, is_forced: bool) -> CheckResult {
        self.note(&format!("start {to} on the files of {from}, forced: {is_forced}"));
        let mut copy = OperatorMachine::new(self.machines[&from].capture());
        copy.keys = self.machines[&from].keys.clone();
        if is_forced {
            copy.stopped.force();
        }
        self.machines.insert(to, copy);

        self.start_copy(to)?;
        self.machine(to).stopped.has_force_flag = false;
        Ok(())
    }

    /// Runs `etcdutl cluster keep` on `kept`, for all other histories.
    fn keep(&mut self, kept: NodeId) -> CheckResult {
        self.note(&format!("keep {kept}"));
        let history = self.view(kept).history_id();
        for id in self.running() {
            if self.view(id).history_id().conflicts_with(history) {
                self.discard(id)?;
            }
        }
        Ok(())
    }

    /// Restarts a member with its files set aside.
    fn discard(&mut self, id: NodeId) -> CheckResult {
        let mut files = self.machines[&id].capture().files;
        files.change(|disk| discard_history(disk, &data_dir()))?;
        files.change(|disk| set_aside_if_removed(disk, &data_dir(), false))?;

        let stopped = StoppedMember { files, ..StoppedMember::new(metadata(id), Vec::new()) };
        self.machines.insert(id, OperatorMachine::new(stopped));
        self.boot(id)
    }

    /// Lets a member miss writes, and then catch up from an etcd leader.
    fn pass_through_etcd(&mut self, id: NodeId) -> CheckResult {
        self.note(&format!("etcd catches {id} up"));
        self.stop(id);
        self.settle_forks()?;
        (0..4).try_for_each(|_| self.write())?;

        self.catch_up = *self.rng.pick(&[CatchUp::Etcd34, CatchUp::Etcd37]);
        self.forks.has_changed_value = Some(id).filter(|id| *id == LISTED[1]);
        self.boot(id)?;
        self.settle_forks()?;
        self.catch_up = CatchUp::Transfer;
        if self.forks.has_changed_value.is_some() {
            self.compare_all()?;
            self.forks.has_changed_value = None;
            self.compare_all()?;
        }
        self.check_no_key_is_lost()?;
        self.compare_all()
    }

    /// Starts the server on a stopped machine. Without a log, it first looks for its cluster.
    fn boot(&mut self, id: NodeId) -> CheckResult {
        let machine = self.machine(id);
        machine.is_waiting = !machine.stopped.files.contents().any(|it| is_wal_segment(it.0));
        if machine.is_waiting { Ok(()) } else { self.start(id) }
    }

    /// Returns the members that accept writes.
    fn serving(&self) -> Vec<NodeId> {
        let serves = |id: &NodeId| self.node(*id).is_some_and(|it| !it.raft().leader().is_none());
        self.ids().into_iter().filter(serves).collect()
    }

    pub(super) fn leaders(&self) -> Vec<NodeId> {
        let is_leader = |id: &NodeId| self.node(*id).is_some_and(|node| node.status().is_leader);
        self.ids().into_iter().filter(is_leader).collect()
    }

    /// Returns whether all members run as one cluster.
    fn is_whole(&self) -> bool {
        let history = |id| self.view(id).history_id();
        LISTED.into_iter().all(|id| self.is_in_full_cluster(id))
            && LISTED.into_iter().all(|id| !history(id).conflicts_with(history(LISTED[0])))
    }

    fn is_in_full_cluster(&self, id: NodeId) -> bool {
        let Some(raft) = self.node(id).map(|node| node.raft()) else { return false };
        !raft.leader().is_none() && raft.conf().voters.len() == LISTED.len()
    }
}

fn founders() -> Vec<Member> {
    LISTED.into_iter().map(|id| member(id.0)).collect()
}

fn metadata(node: NodeId) -> WalMetadata {
    WalMetadata { node, cluster: CLUSTER }
}
