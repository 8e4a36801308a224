//! The server's work outside the node and its survey: the start of a blank node or a copy, and the
//! publication of a member's attributes.

use quoin_api::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use quoin_datadir::inventory::Overview;
use quoin_datadir::plan::{BlankRule, FoundingFlags, StartKind};
use quoin_node::founding::{BlankNode, NO_QUORUM};
use quoin_node::life::Life;
use quoin_node::startup::{Opening, StartCase, StartStep};
use quoin_node::survey::PeerSurvey;
use quoin_raft::NodeId;

use super::{LISTED, OperatorRun, founders, member, metadata};
use crate::check::{CheckResult, Violation, ensure, unexpected};
use crate::coverage::Mark;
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
                self.survey(id, false)?;
                self.publish_once(id)?;
            }
            self.tick()?;
        }
        Ok(())
    }

    /// Takes the next step of a node without data, as `server::boot` does.
    fn start_blank(&mut self, id: NodeId) -> CheckResult {
        let node = self.blank_node(id)?;
        // A sole founder knows no peer until one dials it.
        let is_alone = node.peers.is_empty();
        let mut survey = PeerSurvey::default();
        for caller in LISTED.into_iter().filter(|other| is_alone && self.dials(*other, id)) {
            survey.rejected.add_node(&member(caller.0).peer_urls[0], true);
        }

        let votes_at_once =
            node.rule == BlankRule::Existing && self.has_bug(Sabotage::EmptiedMemberVotes);
        let case = StartCase::Blank(node);
        let health = |at| self.health_at(at).filter(|_| self.is_in_full_cluster(at));
        let mut step =
            self.start_step(&mut Life::default(), &case, survey, |at| self.answer(at), health);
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

    /// Starts `copy` isolated. It stays so if its survey finds the original.
    pub(super) fn start_copy(&mut self, copy: NodeId) -> CheckResult {
        self.isolated = Some(copy);
        self.start(copy)?;

        self.isolated = None;
        if self.round(copy, true).is_copy == Some(true) {
            self.coverage.hit(Mark::TwinIsolated);
            self.isolated = Some(copy);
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

    /// Lets every member compare its state, and waits for the repairs.
    pub(super) fn compare_all(&mut self) -> CheckResult {
        for _ in LISTED {
            self.running().into_iter().try_for_each(|id| self.survey(id, true))?;
            self.run_for(2)?;
            if self.machines.values().any(|it| it.is_rebuilding) {
                self.settle_forks()?;
            }
        }
        Ok(())
    }
}
