//! The rounds of `cluster::standing`, in which a member learns whether another side must serve.

use std::collections::{BTreeMap, BTreeSet};

use quoin_datadir::choice::{concede, concession, end_concession};
use quoin_node::standing::{Arbiter, OtherSide, OwnSide, Sighting, Standing};
use quoin_node::startup::PeerAnswer;
use quoin_raft::NodeId;
use quoin_store::View;

use super::OperatorRun;
use crate::check::{CheckResult, unexpected};
use crate::coverage::Mark;
use crate::member::SimInput;
use crate::queue::MS;
use crate::sabotage::Sabotage;
use crate::simulation::data_dir;

impl OperatorRun {
    /// Runs one round of the member at address `id`, if it runs.
    pub(super) fn arbitrate(&mut self, id: NodeId) -> CheckResult {
        let Some(node) = self.node(id) else { return Ok(()) };
        let status = node.status();
        let has_own_vote = node.raft().status().vote == node.options().id;
        self.process(id).has_had_leader |= !status.leader.is_none();

        let sightings = self.sightings(id);
        let view = self.view(id);
        let own = self.own_side(id, &view);
        let now_ms = self.now / MS;
        let forgets = self.has_bug(Sabotage::ConcessionIsForgotten);
        let process = self.process(id);
        let stored = concession(&process.disk, &data_dir()).map_err(unexpected)?;
        let stored = stored.filter(|[history, _]| *history == own.history && !forgets);

        let new_arbiter = || Arbiter::new(&own, has_own_vote, stored.map(|[_, rival]| rival));
        let arbiter = process.arbiter.get_or_insert_with(new_arbiter);
        let before = arbiter.standing();
        arbiter.round(&own, &Vec::from_iter(sightings.values().cloned()), now_ms);
        let standing = arbiter.standing();
        let rival = arbiter.rival();

        process.watched = sightings.into_keys().filter(|_| rival.is_some()).collect();
        match rival.filter(|_| standing == Standing::Premature) {
            Some(_) if before == Standing::Premature => Ok(()),
            Some(rival) => concede(&process.disk, &data_dir(), own.history, rival),
            None if before == Standing::Premature => end_concession(&process.disk, &data_dir()),
            None => Ok(()),
        }
        .map_err(unexpected)?;

        let standing = if self.ignores(standing) { Standing::Uncontested } else { standing };
        if standing == status.standing {
            return Ok(());
        }
        match standing {
            Standing::Outsider => self.coverage.hit(Mark::OutsiderConceded),
            Standing::Superseded => self.coverage.hit(Mark::SupersededConceded),
            Standing::Premature => self.coverage.hit(Mark::PrematureConceded),
            Standing::Uncontested | Standing::Listening | Standing::Untried => {}
        }
        self.note(&format!("{id} is {standing:?}"));
        self.submit(id, SimInput::Standing(standing))
    }

    /// Returns whether the member at address `from` runs, and lists a peer at address `to`.
    pub(super) fn dials(&self, from: NodeId, to: NodeId) -> bool {
        let is_cut = self.isolated.is_some_and(|id| id == from || id == to);
        let Some(node) = self.node(from).filter(|_| !is_cut && from != to) else { return false };
        node.options().id != to && node.store().membership().member(to.0).is_some()
    }

    fn own_side<'a>(&self, id: NodeId, view: &'a View) -> OwnSide<'a> {
        let process = self.machines[&id].process.as_ref().expect("callers name running members");
        let status = process.node.status();
        let has_leader = !status.leader.is_none();
        let is_current = self.leaders().into_iter().any(|leader| self.is_on_side_of(id, leader));
        OwnSide {
            id: process.node.options().id.0,
            history: view.history_id(),
            membership: view.membership(),
            is_refilling: status.is_refilling,
            has_leader,
            has_had_leader: process.has_had_leader,
            is_current: has_leader && is_current,
        }
    }

    /// Asks the nodes that the transport of `id` rejects, that reject it, or that it watches.
    fn sightings(&self, id: NodeId) -> BTreeMap<NodeId, Sighting> {
        let watched = self.machines[&id].process.iter().flat_map(|process| &process.watched);
        let watched: BTreeSet<NodeId> = watched.copied().collect();
        let others = self.ids().into_iter().filter(|other| *other != id);

        let sight = |other| {
            let sighting = match (self.other_side(id, other), self.answer(other)) {
                (Some(side), _) => Sighting::Member(side),
                (None, _) if !watched.contains(&other) => return None,
                (None, PeerAnswer::Member(cluster)) => Sighting::Member(OtherSide {
                    cluster,
                    has_dialed: false,
                    is_working: false,
                    superseding: None,
                }),
                (None, PeerAnswer::Blank | PeerAnswer::Founder) => Sighting::Blank,
                (None, PeerAnswer::Unavailable | PeerAnswer::Starting | PeerAnswer::Forcing) => {
                    Sighting::Silent
                }
            };
            Some((other, sighting))
        };
        others.filter_map(sight).collect()
    }

    /// Returns the side of `other`, if one of the two has rejected the other's dial.
    fn other_side(&self, id: NodeId, other: NodeId) -> Option<OtherSide> {
        let own = self.node(id)?;
        let theirs = self.node(other)?;
        let cluster = self.answer(other).cluster()?.clone();
        let has_other_history = cluster.history.conflicts_with(own.store().history_id());
        let is_unknown = own.store().membership().member(theirs.options().id.0).is_none()
            && !self.has_bug(Sabotage::MembersAreNotCompared);
        let has_dialed = self.dials(other, id) && (has_other_history || is_unknown);
        let has_rejected = self.dials(id, other) && has_other_history;

        let status = theirs.status();
        let view = self.view(other);
        let supersedes =
            status.standing.supersedes(&self.own_side(other, &view), own.options().id.0);
        let superseding = (has_rejected && supersedes).then_some(theirs.options().id.0);
        let is_working = !status.leader.is_none() && !status.is_withdrawn;
        (has_dialed || has_rejected).then_some(OtherSide {
            cluster,
            has_dialed,
            is_working,
            superseding,
        })
    }

    /// Returns whether a planted bug keeps members from conceding for this reason.
    fn ignores(&self, standing: Standing) -> bool {
        match standing {
            Standing::Outsider => self.has_bug(Sabotage::OutsiderServes),
            Standing::Superseded => self.has_bug(Sabotage::FormerMembersServe),
            Standing::Premature => self.has_bug(Sabotage::PrematureForceServes),
            Standing::Uncontested | Standing::Listening | Standing::Untried => false,
        }
    }
}
