//! Follows the verdicts of each running member's survey, as `cluster::survey::running` does.

use std::time::Duration;

use quoin_api::history::HistoryId;
use quoin_node::agreement::{StateReport, StateVerdict};
use quoin_node::life::{Departure, LifeAction, LifeVerdict, OwnStart, SurveyFacts};
use quoin_node::standing::Standing;
use quoin_node::survey::{PeerSurvey, Rejections};
use quoin_raft::{NodeId, Term};
use quoin_store::MemberChange;

use super::{CLUSTER, LISTED, OperatorRun, member};
use crate::check::{CheckResult, ensure, unexpected};
use crate::coverage::Mark;
use crate::member::SimInput;
use crate::sabotage::Sabotage;

impl OperatorRun {
    /// Runs one round of the member at address `id`, if it runs, and follows the verdict.
    pub(super) fn survey(&mut self, id: NodeId, must_compare: bool) -> CheckResult {
        if self.node(id).is_none() {
            return Ok(());
        }
        let verdict = self.round(id, must_compare);
        self.check_comparison(id, &verdict)?;
        self.publish_facts(id, verdict.facts)?;
        for missed in &verdict.missed_members {
            self.submit(id, SimInput::SenderConfirmed(NodeId(missed.id)))?;
        }

        match verdict.action.filter(|_| self.node(id).is_some()) {
            Some(action) => self.follow(id, action),
            None => Ok(()),
        }
    }

    /// Returns the verdict of one round of the member that runs at address `id`.
    pub(super) fn round(&mut self, id: NodeId, must_compare: bool) -> LifeVerdict {
        let start = self.own_start(id);
        let rejected = self.rejections(id);
        let now = self.now;
        let process = self.process(id);
        process.rounds += 1;
        let survey = PeerSurvey {
            number: process.rounds,
            started_at: Duration::from_micros(now - process.started),
            rejected,
            must_compare,
            ..PeerSurvey::default()
        };

        let mut life = std::mem::take(&mut process.life);
        let verdict = self.running_round(id, &mut life, &start, survey);
        self.process(id).life = life;
        verdict
    }

    /// Returns whether the member at address `from` runs, and lists a peer at address `to`.
    pub(super) fn dials(&self, from: NodeId, to: NodeId) -> bool {
        let is_cut = self.isolated.is_some_and(|id| id == from || id == to);
        let Some(node) = self.node(from).filter(|_| !is_cut && from != to) else { return false };
        node.options().id != to && node.store().membership().member(to.0).is_some()
    }

    pub(in crate::operator) fn state_report(&self, id: NodeId) -> StateReport {
        let view = self.view(id);
        let node = self.node(id).expect("only a running member reports");
        let mut report = StateReport {
            member: node.options().id.0,
            process: node.options().seed,
            history: view.history_id(),
            revision: view.revision(),
            members: view.membership().members().map(|member| member.id).collect(),
            withdrawal: node.status().service.to_serving,
            points: vec![view.state_point()],
            content: view.content_hash(view.revision()).ok(),
            ..StateReport::default()
        };

        if self.holds_changed_value(id) && !self.has_bug(Sabotage::ValuesAreNotCompared) {
            report.content.iter_mut().for_each(|content| content.hash ^= 1);
        }
        if self.forks.diverged == Some(id) {
            report.points[0].state ^= 1;
            report.points[0].without_leases ^= 1;
        }
        if self.has_bug(Sabotage::ForkIsCompared) {
            report.history = HistoryId::FOUNDING;
            report.members = LISTED.map(|id| id.0).into();
        }
        if self.has_bug(Sabotage::V2IsNotCompared) {
            report.points[0].v2 = 0;
        }
        report
    }

    /// Returns whether the member at address `id` runs on etcd's snapshot with a changed value.
    fn holds_changed_value(&self, id: NodeId) -> bool {
        let is_from_etcd =
            self.node(id).is_some_and(|it| it.store().history_id() == HistoryId::UNKNOWN);
        self.forks.has_changed_value == Some(id) && is_from_etcd
    }

    fn own_start(&self, id: NodeId) -> OwnStart {
        let process = self.machines[&id].process.as_ref().expect("callers name running members");
        let mut last_entry = process.started_at;
        if self.has_bug(Sabotage::MemberWithDataRejoins) {
            last_entry.term = Term(1);
        }

        let can_rebuild =
            !self.forks.bars_rebuilds && !self.has_bug(Sabotage::EmptiedMemberStaysOut);
        let check_interval = Duration::from_secs(5);
        OwnStart {
            cluster: CLUSTER,
            last_entry,
            has_voted: true,
            can_rebuild,
            check_interval,
            ..OwnStart::default()
        }
    }

    /// Returns the nodes whose dial the member at address `id` rejects, or that reject its dial.
    fn rejections(&self, id: NodeId) -> Rejections {
        let own = self.node(id).expect("callers name running members").store();
        let mut rejected = Rejections::default();
        for other in self.running().into_iter().filter(|other| *other != id) {
            let theirs = self.node(other).expect("it runs");
            let has_other_history = theirs.history_claim().applied.conflicts_with(own.history_id());
            let is_unknown = own.membership().member(theirs.options().id.0).is_none()
                && !self.has_bug(Sabotage::MembersAreNotCompared);

            let has_dialed = self.dials(other, id) && (has_other_history || is_unknown);
            if has_dialed || (self.dials(id, other) && has_other_history) {
                rejected.add_node(&member(other.0).peer_urls[0], has_dialed);
            }
        }
        rejected
    }

    fn check_comparison(&self, id: NodeId, verdict: &LifeVerdict) -> CheckResult {
        let Some(comparison) = &verdict.comparison else { return Ok(()) };
        let has_changed_value = LISTED.into_iter().any(|any| self.holds_changed_value(any));
        let adopts = matches!(verdict.action, Some(LifeAction::Adopt(_)));
        ensure(!(adopts && has_changed_value), || "a changed value is adopted".to_owned())?;

        let is_intact = matches!(
            comparison.agreement.verdict,
            StateVerdict::Same | StateVerdict::StaleV2 { .. }
        );
        ensure(is_intact || has_changed_value || self.forks.diverged.is_some(), || {
            format!("member {id} finds corruption in intact members")
        })
    }

    fn publish_facts(&mut self, id: NodeId, mut facts: SurveyFacts) -> CheckResult {
        if facts == std::mem::replace(&mut self.process(id).facts, facts) {
            return Ok(());
        }
        self.note(&format!("{id} has {facts:?}"));

        if facts.standing == Standing::Outsider {
            self.coverage.hit(Mark::OutsiderConceded);
            if self.has_bug(Sabotage::OutsiderServes) {
                facts.standing = Standing::Uncontested;
            }
        }
        facts.has_diverged &= !self.has_bug(Sabotage::DivergedMemberServes);
        self.submit(id, SimInput::Facts(facts))
    }

    fn follow(&mut self, id: NodeId, action: LifeAction) -> CheckResult {
        let ignoring_bug = match action {
            LifeAction::Leave(Departure::Superseded) => Some(Sabotage::FormerMembersServe),
            LifeAction::Leave(Departure::Outlasted) => Some(Sabotage::OutsiderNeverExits),
            LifeAction::TransferLeader(_) => Some(Sabotage::DivergedMemberLeads),
            LifeAction::Start(_)
            | LifeAction::Leave(_)
            | LifeAction::RaiseAlarm
            | LifeAction::Adopt(_)
            | LifeAction::Rebuild(_)
            | LifeAction::ClearAlarm => None,
        };
        if ignoring_bug.is_some_and(|bug| self.has_bug(bug)) {
            return Ok(());
        }

        self.note(&format!("{id} follows {action:?}"));
        match action {
            LifeAction::Leave(departure) => self.leave(id, departure),
            LifeAction::Adopt(change) => {
                self.coverage.hit(Mark::HistoryAdopted);
                self.change_members(id, MemberChange::History(change))
            }
            LifeAction::TransferLeader(to) => {
                self.coverage.hit(Mark::FaultyLeaderReplaced);
                self.submit(id, SimInput::TransferLeader(NodeId(to)))
            }
            LifeAction::Rebuild(_) => {
                self.forks.diverged.take_if(|diverged| *diverged == id);
                self.stop(id);
                self.quarantine(id)?;
                self.start(id)
            }
            LifeAction::Start(_) | LifeAction::RaiseAlarm | LifeAction::ClearAlarm => {
                Err(unexpected(format!("member {id} takes the action {action:?}")))
            }
        }
    }

    /// Stops a member. Its supervisor restarts it only after a failure.
    fn leave(&mut self, id: NodeId, departure: Departure) -> CheckResult {
        match departure {
            Departure::Superseded => {
                self.coverage.hit(Mark::SupersededExited);
                self.stop(id);
                Ok(())
            }
            Departure::Outlasted => {
                self.coverage.hit(Mark::OutsiderExited);
                self.stop(id);
                self.start(id)
            }
            Departure::Refounded | Departure::Discarded => self.rejoin(id),
        }
    }

    /// Lets a member discard the history that it has founded.
    fn rejoin(&mut self, id: NodeId) -> CheckResult {
        let started_at = self.process(id).started_at;
        ensure(started_at.term <= Term(1), || format!("member {id} discards its data"))?;

        let keys = self.view(id).keys();
        let has_less = self.running().into_iter().any(|other| self.view(other).keys() > keys);
        ensure(keys == 0 || has_less, || format!("member {id} discards the most keys"))?;

        self.coverage.hit(Mark::EmptiedMemberRejoined);
        self.discard(id)
    }
}
