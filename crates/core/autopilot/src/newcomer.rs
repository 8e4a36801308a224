//! The policy of a node without data: found a cluster, or wait until one has added this node.
//!
//! A node is ready to found a cluster once *every* address that it knows responds, and none of them
//! has data or remembers a cluster. It then publishes all these nodes as its plan. It
//! founds the cluster when all of them publish the same plan. Two groups can therefore found
//! separate clusters only if no node of one knows an address of the other. A member may know this
//! node without being known to it, so the node also waits for probes first.

use std::collections::{BTreeMap, BTreeSet};

use crate::PilotSettings;
use crate::contacts::Contacts;
use crate::pilot::leaderless_advice;
use crate::report::{
    Hello, NodeState, Probe, Profile, Report, Seat, SeatRole, name_order, reports, verified,
};

/// The state of a node without data.
#[derive(Debug)]
pub struct Newcomer {
    profile: Profile,
    settings: PilotSettings,
    contacts: Contacts,
    may_found: bool,
    plan: Vec<Profile>,
    /// The voters of the last plan.
    planned: Vec<Seat>,
    wants: Option<u64>,
    /// The time of the first round.
    started_ms: Option<u64>,
}

/// The result of a newcomer's round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewcomerStep {
    /// Run another round. The text is the reason, for the operator.
    Wait(String),
    /// Bootstrap a cluster with these voters, which include this node.
    Found(Vec<Seat>),
    /// Start as a member of an existing cluster.
    Join {
        /// The cluster ID.
        cluster: u64,
        /// The voters of this node's last plan. If the cluster was founded with them, bootstrap
        /// too, so that it does not depend on its first founder. Otherwise start with an empty log.
        planned: Vec<Seat>,
    },
    /// This node's ID has been used. Generate a new one and pass it to [`Newcomer::renew_id`].
    RenewId,
}

impl Newcomer {
    /// Creates the state. `may_found` must be false if the node knows of an earlier cluster.
    #[must_use]
    pub fn new(profile: Profile, settings: PilotSettings, may_found: bool) -> Self {
        let contacts = Contacts::default();
        Self {
            profile,
            settings,
            contacts,
            may_found,
            plan: Vec::new(),
            planned: Vec::new(),
            wants: None,
            started_ms: None,
        }
    }

    /// Returns false once the node knows of a cluster. The caller should store that.
    #[must_use]
    pub fn may_found(&self) -> bool {
        self.may_found
    }

    /// Replaces the node's ID.
    pub fn renew_id(&mut self, id: u64) {
        self.profile.id = id;
    }

    /// Returns the probe request and the URLs to send it to.
    #[must_use]
    pub fn probes(&self) -> (Hello, BTreeSet<String>) {
        let hello = Hello { profile: self.profile.clone(), cluster: None, members: Vec::new() };
        (hello, self.contacts.targets(&self.settings, &self.profile))
    }

    /// Responds to a probe.
    pub fn respond(&mut self, hello: &Hello, now_ms: u64) -> Report {
        if hello.profile.token == self.profile.token {
            self.contacts.add(&hello.profile.peer_urls, now_ms);
            self.may_found &= hello.cluster.is_none();
        }
        let (may_found, plan, wants) = (self.may_found, self.plan.clone(), self.wants);
        let state = NodeState::Blank { may_found, plan, wants };
        Report { profile: self.profile.clone(), contacts: self.contacts.responding(), state }
    }

    /// Completes a round with the results of its probes.
    pub fn round(&mut self, probes: &[Probe], now_ms: u64) -> NewcomerStep {
        let related = reports(probes).filter(|report| report.profile.token == self.profile.token);
        let related: Vec<&Report> = related.collect();
        self.contacts.update(related.iter().copied(), &self.settings, now_ms);
        let published = std::mem::take(&mut self.plan);
        self.wants = None;
        if related.iter().any(|report| report.member().is_some()) {
            self.may_found = false;
            return self.join(&related);
        }
        let waited_ms = now_ms.saturating_sub(*self.started_ms.get_or_insert(now_ms));
        let has_waited = waited_ms >= self.settings.founding_wait_ms();
        match self.nodes(probes) {
            Ok(nodes) => self.found(&nodes, &published, has_waited),
            Err(reason) => NewcomerStep::Wait(reason),
        }
    }

    fn join(&mut self, related: &[&Report]) -> NewcomerStep {
        let states = related.iter().filter_map(|report| report.member());
        let mut own_seats = states.clone().filter_map(|state| state.seat(self.profile.id));

        // A started member has had a log, so this disk is an old copy of the one that joined.
        if own_seats.any(|it| it.is_started) || states.clone().any(|it| it.is_caller_removed) {
            return NewcomerStep::RenewId;
        }

        if let Some(state) = states.clone().find(|state| state.seat(self.profile.id).is_some()) {
            return NewcomerStep::Join { cluster: state.cluster, planned: self.planned.clone() };
        }

        let leaders =
            related.iter().filter_map(|it| Some((it.leader()?.cluster, &it.profile.name)));
        let leaders: BTreeSet<(u64, &String)> = leaders.collect();

        let reason = match leaders.into_iter().collect::<Vec<_>>()[..] {
            [] => {
                let blank = related.iter().filter(|report| report.member().is_none());
                let blank = blank.map(|report| &report.profile).chain([&self.profile]);
                leaderless_advice(related, &blank.collect::<Vec<_>>())
            }
            [(cluster, leader)] => {
                self.wants = Some(cluster);
                format!("the leader {leader} has not added this node yet")
            }
            [(_, first), (_, second), ..] => format!(
                "{first} and {second} lead separate clusters with the same \
                 --initial-cluster-token; stop the members of the obsolete one"
            ),
        };
        NewcomerStep::Wait(reason)
    }

    /// Returns the other nodes by ID if all of them could found a cluster with this one, or else
    /// the obstacle.
    fn nodes<'a>(&self, probes: &'a [Probe]) -> Result<BTreeMap<u64, &'a Report>, String> {
        const RESTORE: &str = "if no member is left, recover one from member/*.kept-N if that \
                               exists, or restore a backup with etcdutl";

        if !self.may_found {
            return Err(format!("no member of the existing cluster responds; {RESTORE}"));
        }

        let mut nodes = BTreeMap::new();
        for Probe { url, result } in probes {
            let report =
                result.as_ref().map_err(|error| format!("{url} does not respond: {error}"));
            let report = report?;
            let Profile { id, name, peer_urls, token, size, .. } = &report.profile;
            if *id == self.profile.id {
                continue;
            }

            if *token != self.profile.token || *size != self.profile.size {
                return Err(format!("{name} has another --initial-cluster-token or size"));
            }
            if !matches!(report.state, NodeState::Blank { may_found: true, .. }) {
                return Err(format!("{name} knows of an existing cluster; {RESTORE}"));
            }
            let is_reached = verified(probes).any(|other| other.profile.id == *id);
            if !is_reached || peer_urls.iter().any(|url| self.profile.peer_urls.contains(url)) {
                return Err(format!("{name} has not responded at {}", peer_urls.join(",")));
            }

            nodes.insert(*id, report);
        }

        // Include the nodes that were heard of during this round.
        let is_probed = |url: &String| probes.iter().any(|probe| probe.url == *url);
        match self.probes().1.into_iter().find(|url| !is_probed(url)) {
            Some(url) => Err(format!("{url} has not been probed yet")),
            None => Ok(nodes),
        }
    }

    fn found(
        &mut self,
        nodes: &BTreeMap<u64, &Report>,
        published: &[Profile],
        has_waited: bool,
    ) -> NewcomerStep {
        let profiles = nodes.values().map(|report| &report.profile).chain([&self.profile]);
        let mut founders: Vec<&Profile> = profiles.clone().filter(|it| !it.is_replica).collect();
        let count = founders.len();
        let size = self.profile.size;
        if count < size {
            return NewcomerStep::Wait(format!("found {count} of {size} nodes for a new cluster"));
        }

        let names: BTreeSet<&String> = profiles.clone().map(|profile| &profile.name).collect();
        if names.len() <= nodes.len() {
            return NewcomerStep::Wait("two nodes have the same --name".to_owned());
        }

        self.plan = profiles.cloned().collect();
        self.plan.sort_unstable_by_key(|profile| profile.id);

        founders.sort_by_key(|profile| (name_order(&profile.name), profile.id));
        founders.truncate(size);
        let seat = |profile: &Profile| Seat {
            id: profile.id,
            name: profile.name.clone(),
            peer_urls: profile.peer_urls.clone(),
            role: SeatRole::Voter,
            is_started: false,
        };
        self.planned = founders.into_iter().map(seat).collect();

        let agrees = |report: &&Report| match &report.state {
            NodeState::Blank { plan, .. } => *plan == self.plan,
            _ => false,
        };
        let is_founder = self.planned.iter().any(|seat| seat.id == self.profile.id);
        if !is_founder || !has_waited || self.plan != published || !nodes.values().all(agrees) {
            return NewcomerStep::Wait("the nodes are agreeing on a new cluster".to_owned());
        }
        NewcomerStep::Found(self.planned.clone())
    }
}
