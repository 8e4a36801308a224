//! The members' comparison of their states in a run of forks, and the run's invariants.

use quoin_api::history::HistoryId;
use quoin_node::agreement::{Agreement, Relation, StateReport, StateVerdict};
use quoin_store::MemberChange;

use super::host::all_keys;
use super::{ForkBug, ForkWorld, MEMBERS};
use crate::check::{CheckResult, ensure};

impl ForkWorld {
    /// Runs one round of every member's comparison, as `cluster::state_check` does.
    pub(super) fn survey(&mut self) -> CheckResult {
        for host in self.running() {
            let own = self.report(host);
            let listed = self.running().into_iter().filter(|other| *other < MEMBERS);
            let others: Vec<StateReport> = listed.map(|other| self.report(other)).collect();
            let agreement = Agreement::of(&own, &others, self.node(host).store().membership());

            if self.node(host).status().is_leader
                && let Some(change) = agreement.adoption(&own, &others, own.process)
            {
                self.counts.adoptions += 1;
                self.serial += 1;
                let id = self.serial;
                let data = MemberChange::History(change).encode(id);
                self.process(host).node.change_members(id, data, None, ());
                self.flush(host)?;
            }

            match agreement.verdict {
                StateVerdict::StaleV2 { stale, .. } if stale.contains(&own.member) => {
                    self.rebuild(host)?;
                    self.settle()?;
                }
                StateVerdict::Same | StateVerdict::StaleV2 { .. } => {}
                StateVerdict::Undecided | StateVerdict::Split | StateVerdict::Minority { .. } => {
                    return Err(format!("host {host} finds corruption in intact members").into());
                }
            }
        }
        Ok(())
    }

    /// Isolates `copy` if `original` responds at its listed address with its ID.
    pub(super) fn isolate_if_twin(&mut self, copy: usize, original: usize) {
        if self.report(copy).relation(&self.report(original)) == Relation::Twin {
            self.counts.twins += 1;
            self.process(copy).is_isolated = true;
        }
    }

    fn report(&self, host: usize) -> StateReport {
        let view = self.view(host);
        let options = self.node(host).options();
        let mut report = StateReport {
            member: options.id.0,
            process: options.seed,
            history: view.history_id(),
            members: view.membership().members().map(|member| member.id).collect(),
            points: vec![view.state_point()],
        };
        if self.has_bug(ForkBug::ForkIsCompared) {
            report.history = HistoryId::FOUNDING;
            report.members = (1..=MEMBERS as u64).collect();
        }
        if self.has_bug(ForkBug::V2IsNotCompared) {
            report.points[0].v2 = 0;
        }
        report
    }

    /// Checks the invariants of a settled world.
    pub(super) fn check(&mut self) -> CheckResult {
        self.check_no_key_is_lost()?;

        let mut serving = self.running();
        serving.retain(|host| !self.node(*host).raft().leader().is_none());
        let stated = |host: usize| {
            let history = self.view(host).history_id();
            if self.has_bug(ForkBug::OriginIsIdentity) {
                HistoryId { name: None, ..history }
            } else {
                history
            }
        };
        for (one, other) in serving.iter().flat_map(|one| serving.iter().map(|it| (*one, *it))) {
            let differ = all_keys(&self.view(one)) != all_keys(&self.view(other));
            ensure(differ == stated(one).conflicts_with(stated(other)), || {
                format!("hosts {one} and {other} differ: {differ}, but status shows the opposite")
            })?;
        }
        Ok(())
    }

    pub(super) fn check_no_key_is_lost(&mut self) -> CheckResult {
        for host in self.running() {
            let keys = all_keys(&self.view(host));
            ensure(keys.is_superset(&self.hosts[host].keys), || {
                format!("host {host} has lost keys")
            })?;
            self.hosts[host].keys = keys;
        }
        Ok(())
    }
}
