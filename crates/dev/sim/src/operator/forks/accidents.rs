//! Accidents of a whole cluster, each of which has one right outcome.

use bytes::Bytes;
use quoin_api::etcdserverpb::PutRequest;
use quoin_datadir::choice::force_again;
use quoin_datadir::inventory::Overview;
use quoin_datadir::repeated_force::{BOOT_WAIT, ForceEffect, RepeatedForce};
use quoin_node::life::Life;
use quoin_node::startup::{Opening, StartCase, StartStep};
use quoin_node::survey::PeerSurvey;
use quoin_raft::NodeId;

use super::{LISTED, OperatorMachine, OperatorRun, member};
use crate::check::{CheckResult, ensure, unexpected};
use crate::member::SimInput;
use crate::sabotage::Sabotage;
use crate::simulation::data_dir;

/// The ticks for which a side stays silent, which outlast any timeout.
const SILENT_TICKS: usize = 120;

impl OperatorRun {
    pub(super) fn meet_accident(&mut self) -> CheckResult {
        let mut order = LISTED;
        order.rotate_left(self.rng.below(LISTED.len()));

        match self.rng.between(0, 7) {
            0 if self.forks.is_grown => self.lose_first_member(),
            1 if self.forks.is_grown => self.lose_disk_while_one_lags(order),
            0..=2 => self.return_after_force(order),
            3 => self.force_next_to_cluster(order[0]),
            4 => self.diverge(order[0]),
            5 if !self.forks.has_found_once => self.boot_emptied_first(order),
            _ => self.force_twice(order[0]),
        }
    }

    /// Empties, restores or reverts the member that lists only itself, before or while the others
    /// run.
    fn lose_first_member(&mut self) -> CheckResult {
        let [first, others @ ..] = LISTED;
        let keys = self.view(first).keys();
        let starts_alone = self.rng.chance(500);
        self.stop(first);
        if starts_alone {
            others.into_iter().for_each(|id| self.stop(id));
        }

        match self.rng.between(0, 2) {
            0 => self.wipe(first, false)?,
            1 => self.restore_one(first, 0, &[member(first.0)])?,
            _ => {
                self.note(&format!("revert {first}"));
                let alone = self.forks.alone.clone().expect("the cluster was grown");
                self.machines.insert(first, OperatorMachine::new(alone));
            }
        }
        self.boot(first)?;
        self.run_for(10)?;
        if starts_alone {
            let writes = *self.rng.pick(&[0, 1, keys + 1]);
            self.put_keys(first, writes)?;
            others.into_iter().try_for_each(|id| self.boot(id))?;
        }

        self.settle_forks()?;
        let serves = |id: &NodeId| self.serving().contains(id) && self.view(*id).keys() >= keys;
        ensure(others.iter().all(serves), || "one member stops the running cluster".to_owned())?;

        let has_conceded = self.node(first).is_some_and(|it| it.status().service.is_withdrawn());
        if has_conceded && self.rng.chance(500) {
            self.lose_other_side(first, others)
        } else {
            Ok(())
        }
    }

    /// Cuts an outsider off from the `others`, and then stops them.
    fn lose_other_side(&mut self, outsider: NodeId, others: [NodeId; 2]) -> CheckResult {
        self.isolated = Some(outsider);
        self.run_for(SILENT_TICKS)?;
        ensure(!self.leaders().contains(&outsider), || "silence ends a concession".to_owned())?;

        self.isolated = None;
        others.into_iter().for_each(|id| self.stop(id));
        self.settle_forks()?;
        ensure(self.leaders() == [outsider], || "the last member stays withdrawn".to_owned())
    }

    /// Writes `count` v3 keys through the member at address `id`.
    fn put_keys(&mut self, id: NodeId, count: usize) -> CheckResult {
        for _ in 0..count {
            let key = Bytes::from(format!("k{}", self.last_request));
            self.request(id, &PutRequest { key, ..PutRequest::default() }.into())?;
        }
        Ok(())
    }

    /// Two members acknowledge a write. One reboots and the other loses its disk, while the third
    /// returns.
    fn lose_disk_while_one_lags(
        &mut self,
        [lagging, emptied, rebooted]: [NodeId; 3],
    ) -> CheckResult {
        self.stop(lagging);
        self.settle_forks()?;
        self.write()?;
        let keys = self.view(rebooted).keys();

        self.stop(rebooted);
        self.wipe(emptied, false)?;
        self.boot(lagging)?;
        self.boot(emptied)?;
        self.settle_forks()?;
        for id in self.serving() {
            ensure(self.view(id).keys() >= keys, || format!("{id} lacks an acknowledged write"))?;
        }

        self.boot(rebooted)?;
        self.settle_forks()?;
        ensure(self.is_whole(), || "the emptied member does not return".to_owned())
    }

    /// Forces a survivor. The other machines boot while it runs, or while it is down. Then it is
    /// cut off for long.
    fn return_after_force(&mut self, [survivor, former @ ..]: [NodeId; 3]) -> CheckResult {
        self.force_alone(survivor)?;
        let is_down = self.rng.chance(500);
        if is_down {
            self.stop(survivor);
        }

        former.into_iter().try_for_each(|id| self.boot(id))?;
        self.settle_forks()?;
        if is_down {
            self.boot(survivor)?;
            self.settle_forks()?;
        }
        ensure(self.leaders().contains(&survivor), || "the forced member stops".to_owned())?;
        self.check_one_side_serves()?;

        self.isolated = Some(survivor);
        self.run_for(SILENT_TICKS)?;
        self.isolated = None;
        ensure(self.leaders() == [survivor], || "the former members serve again".to_owned())
    }

    /// Forces a member while the others work. Then stops it, and starts them again.
    fn force_next_to_cluster(&mut self, id: NodeId) -> CheckResult {
        self.stop(id);
        self.settle_forks()?;
        self.copy(id, id, true)?;
        // The others' messages reach it before they have asked it anything.
        self.tick()?;
        self.settle_forks()?;
        ensure(self.serving() == [id], || "the forced member does not serve alone".to_owned())?;

        self.stop(id);
        LISTED.into_iter().filter(|other| *other != id).try_for_each(|other| self.boot(other))?;
        self.settle_forks()?;
        ensure(self.serving().len() == 2, || "a majority stays withdrawn".to_owned())
    }

    /// Stops all members. One loses its data, and boots long before the others.
    fn boot_emptied_first(&mut self, [emptied, others @ ..]: [NodeId; 3]) -> CheckResult {
        let keys = self.view(emptied).keys();
        LISTED.into_iter().for_each(|id| self.stop(id));
        self.wipe(emptied, false)?;
        self.boot(emptied)?;
        self.run_for(30)?;

        others.into_iter().try_for_each(|id| self.boot(id))?;
        self.settle_forks()?;
        self.settle_forks()?;
        let has_returned = self.is_whole() && self.view(emptied).keys() >= keys;
        ensure(has_returned, || "an emptied member stays out of its cluster".to_owned())
    }

    /// Lets one member, which may lead, report another state hash. It is then rebuilt, or agrees
    /// again.
    fn diverge(&mut self, id: NodeId) -> CheckResult {
        self.forks.diverged = Some(id);
        self.forks.bars_rebuilds = true;
        self.compare_all()?;
        self.check_withdrawn(Some(id))?;

        for leader in self.leaders() {
            self.submit(leader, SimInput::TransferLeader(id))?;
        }
        self.settle_forks()?;
        ensure(!self.leaders().contains(&id), || format!("{id} differs, but leads"))?;

        self.forks.bars_rebuilds = false;
        if self.rng.chance(500) {
            self.forks.diverged = None;
            self.survey(id, true)?;
        }
        self.compare_all()?;
        self.forks.diverged = None;
        self.compare_all()?;
        self.check_withdrawn(None)
    }

    fn check_withdrawn(&self, expected: Option<NodeId>) -> CheckResult {
        let is_withdrawn =
            |any: &NodeId| self.node(*any).is_some_and(|it| it.status().service.is_withdrawn());
        let withdrawn: Vec<NodeId> = LISTED.into_iter().filter(is_withdrawn).collect();
        ensure(withdrawn == expected.as_slice(), || {
            format!("{expected:?} differs, but {withdrawn:?} withdraw")
        })
    }

    /// Forces a survivor and grows its cluster. It restarts with the flag, first while the new
    /// members run, and then after they are lost.
    fn force_twice(&mut self, survivor: NodeId) -> CheckResult {
        self.force_alone(survivor)?;
        let added: Vec<NodeId> =
            (1..=self.rng.between(1, 2)).map(|it| NodeId(self.last_id + it)).collect();
        self.last_id += added.len() as u64;
        added.iter().try_for_each(|id| self.add_voter(*id))?;

        self.restart_with_flag(survivor)?;
        let voters = self.view(survivor).conf().voters.len();
        ensure(voters == added.len() + 1, || "the flag removes members that respond".to_owned())?;

        self.machines.retain(|id, _| !added.contains(id));
        self.restart_with_flag(survivor)?;
        ensure(self.leaders() == [survivor], || "the survivor stays without a quorum".to_owned())
    }

    /// Stops all members, and lets `survivor` serve as a new cluster.
    fn force_alone(&mut self, survivor: NodeId) -> CheckResult {
        LISTED.into_iter().for_each(|id| self.stop(id));
        self.copy(survivor, survivor, true)?;
        self.settle_forks()?;
        self.write()
    }

    /// Restarts a member whose last start had `--force-new-cluster` too, as `server::boot::force`
    /// does.
    fn restart_with_flag(&mut self, id: NodeId) -> CheckResult {
        self.stop(id);
        let disk = self.machines[&id].stopped.files.mount();
        let overview = Overview::read(&disk, &data_dir()).map_err(unexpected)?;
        let force = RepeatedForce::read(&disk, &overview, &member(id.0).peer_urls, false);
        let case = StartCase::Forced(force);
        let survey = PeerSurvey { started_at: BOOT_WAIT, ..PeerSurvey::default() };
        let step =
            self.start_step(&mut Life::default(), &case, survey, |at| self.answer(at), |_| None);

        let forces = (step == StartStep::Open(Opening::Force(ForceEffect::Forces))
            && !self.has_bug(Sabotage::ForceActsOnce))
            || self.has_bug(Sabotage::ForceActsAlways);
        let stopped = &mut self.machine(id).stopped;
        if forces {
            stopped.files.change(|disk| force_again(disk, &data_dir()))?;
        }
        stopped.has_force_flag = true;
        self.start(id)?;
        self.machine(id).stopped.has_force_flag = false;
        self.settle_forks()
    }
}
