//! The server's work outside the node: the start of a blank node or a copy, the publication of a
//! member's attributes, and the comparison of states. The decisions are those of `quoin_node`.

use std::time::Duration;

use quoin_api::history::HistoryId;
use quoin_api::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use quoin_datadir::Marker;
use quoin_datadir::inventory::Overview;
use quoin_datadir::plan::{BlankRule, FoundingFlags, StartKind};
use quoin_node::agreement::{Agreement, Relation, StateReport, StateVerdict};
use quoin_node::founding::{BlankNode, NO_QUORUM};
use quoin_node::startup::{Opening, PeerAnswer, StartCase, StartStep, Startup};
use quoin_raft::NodeId;
use quoin_store::MemberChange;

use super::{LISTED, OperatorRun, founders, member, metadata};
use crate::check::{CheckResult, Violation, ensure, unexpected};
use crate::coverage::Mark;
use crate::operator::survey::survey_of;
use crate::sabotage::Sabotage;
use crate::simulation::data_dir;

/// Ticks that suffice for several elections.
const SETTLE_TICKS_MAX: usize = 100;
/// Ticks within which a leader without a quorum steps down, and its followers notice that.
const CALM_TICKS: usize = 25;

impl OperatorRun {
    /// Runs until every node has had a leader for a while, or is unlikely to get one.
    pub(super) fn settle_forks(&mut self) -> CheckResult {
        let mut calm_ticks = 0;
        for _ in 0..SETTLE_TICKS_MAX {
            self.run_for(1)?;
            let is_busy = self.machines.values().any(|it| it.is_waiting || it.is_rebuilding);
            let is_calm = !is_busy && self.serving() == self.running();
            calm_ticks = if is_calm { calm_ticks + 1 } else { 0 };
            if calm_ticks == CALM_TICKS {
                break;
            }
        }
        Ok(())
    }

    /// Lets time pass, during which blank nodes look for their cluster and members publish.
    pub(super) fn run_for(&mut self, ticks: usize) -> CheckResult {
        for _ in 0..ticks {
            for id in self.ids() {
                if self.machines[&id].is_waiting {
                    self.start_blank(id)?;
                }
                self.arbitrate(id)?;
                self.publish_once(id)?;
            }
            self.tick()?;
        }
        Ok(())
    }

    /// Takes the next step of a node without data, as `server::boot` does.
    fn start_blank(&mut self, id: NodeId) -> CheckResult {
        let node = self.blank_node(id)?;
        let others = || LISTED.into_iter().filter(|other| *other != id);
        // A sole founder knows no peer until one dials it.
        let is_alone = node.peers.is_empty();
        let knows_peers = !is_alone || others().any(|other| self.dials(other, id));
        let answer = |other: NodeId| (member(other.0).peer_urls, self.answer(other));
        let answers = others().filter(|_| knows_peers).map(answer);
        let survey = survey_of(answers, |it| LISTED.contains(&it) && self.is_in_full_cluster(it));

        let votes_at_once =
            node.rule == BlankRule::Existing && self.has_bug(Sabotage::EmptiedMemberVotes);
        let mut step = Startup::new(StartCase::Blank(node)).step(&survey, Duration::ZERO);
        if votes_at_once && step == StartStep::Wait(NO_QUORUM) {
            step = StartStep::Open(Opening::Join(metadata(id)));
        }

        match step {
            StartStep::Open(Opening::Found) => {
                let is_second = self.forks.has_found_once && self.forks.has_founded;
                ensure(!is_second, || "a second cluster is founded".to_owned())?;
                let members = if is_alone { vec![member(id.0)] } else { founders() };
                self.machine(id).stopped.initial_members = members;
            }
            // The process would exit until that leader has stepped down, as etcd's does.
            StartStep::Open(Opening::Join(_)) if self.is_counted_on(id) => return Ok(()),
            StartStep::Open(Opening::Join(own)) => self.machine(id).stopped.promises.metadata = own,
            StartStep::Open(Opening::Force(_) | Opening::Unchanged) => {
                return Err(unexpected("a blank node opens its files"));
            }
            StartStep::Rebuild(_) => self.quarantine(id)?,
            StartStep::Wait(_) | StartStep::Refuse(_) => return Ok(()),
        }
        self.machine(id).is_waiting = false;
        self.start(id)
    }

    /// Returns a blank node as its flags and its directory describe it.
    fn blank_node(&self, id: NodeId) -> Result<BlankNode, Violation> {
        let is_alone = self.forks.is_grown && id == LISTED[0];
        let flags = FoundingFlags {
            is_new: is_alone || !self.forks.is_grown,
            found_once: self.forks.has_found_once,
            has_autopilot: false,
        };
        let disk = self.machines[&id].stopped.files.mount();
        let overview = Overview::read(&disk, &data_dir()).map_err(unexpected)?;
        let StartKind::Blank(rule) = flags.kind(&overview) else {
            return Err(unexpected("a waiting node has a log"));
        };

        let planned = (rule != BlankRule::Forbidden).then(|| metadata(id));
        let others = LISTED.into_iter().filter(|other| *other != id && !is_alone);
        let peers = others.map(|other| member(other.0).peer_urls).collect();
        let needs_quorum = self.forks.has_found_once;
        Ok(BlankNode { rule, needs_quorum, peer_urls: member(id.0).peer_urls, planned, peers })
    }

    /// Returns whether a leader remembers entries that member `id` has acknowledged.
    fn is_counted_on(&self, id: NodeId) -> bool {
        let statuses =
            self.running().into_iter().filter_map(|it| Some(self.node(it)?.raft().status()));
        statuses.filter_map(|it| Some(it.progress.get(&id)?.match_index)).any(|it| it.0 > 0)
    }

    pub(super) fn answer(&self, id: NodeId) -> PeerAnswer {
        if let Some(answer) = self.running_answer(id) {
            return answer;
        }
        let machine = &self.machines[&id];
        let is_founder = self.forks.has_found_once && machine.stopped.files.has(Marker::Founding);
        match (machine.is_waiting, is_founder) {
            (true, true) => PeerAnswer::Founder,
            (true, false) => PeerAnswer::Blank,
            (false, _) => PeerAnswer::Unavailable,
        }
    }

    /// Starts `copy` isolated. It stays so if `original` responds at its address with its ID.
    pub(super) fn start_copy(&mut self, copy: NodeId, original: NodeId) -> CheckResult {
        self.isolated = Some(copy);
        self.start(copy)?;

        if self.state_report(copy).relation(&self.state_report(original)) == Relation::Twin {
            self.coverage.hit(Mark::TwinIsolated);
        } else {
            self.isolated = None;
        }
        Ok(())
    }

    /// Proposes the member's client URLs when its process first knows a leader.
    fn publish_once(&mut self, id: NodeId) -> CheckResult {
        let Some(process) = &mut self.machine(id).process else { return Ok(()) };
        if process.is_published || process.node.raft().leader().is_none() {
            return Ok(());
        }
        process.is_published = true;

        let member_id = process.node.options().id.0;
        let attributes = Attributes { name: format!("host-{id}"), client_urls: vec!["url".into()] };
        let member_attributes = Some(attributes);
        self.request(id, &ClusterMemberAttrSetRequest { member_id, member_attributes }.into())
    }

    /// Runs one round of every member's comparison, as `cluster::state_check` does.
    pub(super) fn survey(&mut self) -> CheckResult {
        for id in self.running() {
            let own = self.state_report(id);
            let listed = self.running().into_iter().filter(|other| LISTED.contains(other));
            let others: Vec<StateReport> = listed.map(|other| self.state_report(other)).collect();
            let agreement = Agreement::of(&own, &others, self.view(id).membership());

            if self.leaders().contains(&id)
                && let Some(change) = agreement.adoption(&own, &others, own.process)
            {
                self.coverage.hit(Mark::HistoryAdopted);
                self.change_members(id, MemberChange::History(change))?;
            }

            match agreement.verdict {
                StateVerdict::StaleV2 { stale, .. } if stale.contains(&own.member) => {
                    self.stop(id);
                    self.quarantine(id)?;
                    self.start(id)?;
                    self.settle_forks()?;
                }
                StateVerdict::Same | StateVerdict::StaleV2 { .. } => {}
                StateVerdict::Undecided
                | StateVerdict::Split
                | StateVerdict::Minority { .. }
                | StateVerdict::UnevenLeases { .. } => {
                    return Err(format!("member {id} finds corruption in intact members").into());
                }
            }
        }
        Ok(())
    }

    pub(super) fn state_report(&self, id: NodeId) -> StateReport {
        let view = self.view(id);
        let node = self.node(id).expect("only a running member reports");
        let options = node.options();
        let mut report = StateReport {
            member: options.id.0,
            process: options.seed,
            history: view.history_id(),
            members: view.membership().members().map(|member| member.id).collect(),
            has_diverged: node.status().service.to_serving
                == Some(quoin_health::Obstacle::Diverged),
            points: vec![view.state_point()],
        };

        if self.has_bug(Sabotage::ForkIsCompared) {
            report.history = HistoryId::FOUNDING;
            report.members = LISTED.map(|id| id.0).into();
        }
        if self.has_bug(Sabotage::V2IsNotCompared) {
            report.points[0].v2 = 0;
        }
        report
    }
}
