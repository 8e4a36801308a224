//! The policy of a member: find members that have moved, and on the leader, take the next decision.

use std::collections::{BTreeMap, BTreeSet};

use quoin_health::majority;

use crate::PilotSettings;
use crate::contacts::Contacts;
use crate::health::Health;
use crate::policy::{Action, Decision, Situation};
use crate::report::{
    Hello, MemberState, NodeState, Probe, ProbeFailure, Profile, Report, Seat, reports, verified,
};

/// The pause after a leadership transfer doubles up to this many times, and is reset after twice
/// the longest pause. A preferred member that keeps failing thus gets leadership ever more rarely.
const BACKOFF_DOUBLINGS_MAX: u32 = 7;

/// The state of a member's policy.
#[derive(Debug)]
pub struct Pilot {
    profile: Profile,
    settings: PilotSettings,
    contacts: Contacts,
    health: Health,
    /// The last time that a member with a higher leader priority sent a probe.
    outranked_ms: Option<u64>,
    /// The last time that the leader sent a probe that lists this member.
    probed_ms: u64,
    /// The last reported size of each member that is known to run autopilot.
    sizes: BTreeMap<u64, usize>,
    /// The time since which this member has been reported as removed.
    disowned_ms: Option<u64>,
    /// The number of recent leadership transfers by this member, and the time of the last one.
    transfers: Option<(u32, u64)>,
}

/// The result of a member's round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PilotStep {
    /// The URLs at which members respond. They take precedence over the membership, which can
    /// only be updated through a leader. May include members that this one does not know yet.
    pub routes: BTreeMap<u64, Vec<String>>,
    /// Whether this member has been removed from the cluster.
    pub is_removed: bool,
    /// The change to make, as the leader.
    pub decision: Option<Decision>,
    /// The reason why a necessary change is not possible.
    pub waiting: Option<String>,
}

impl Pilot {
    /// Creates the state. With a `profile.size` of 0, it only acts on leader priorities.
    #[must_use]
    pub fn new(profile: Profile, settings: PilotSettings) -> Self {
        let (contacts, health) = (Contacts::default(), Health::default());
        Self {
            profile,
            settings,
            contacts,
            health,
            outranked_ms: None,
            probed_ms: 0,
            sizes: BTreeMap::new(),
            disowned_ms: None,
            transfers: None,
        }
    }

    /// Responds to a probe. `state` is this member's.
    pub fn respond(&mut self, hello: &Hello, state: MemberState, now_ms: u64) -> Report {
        if self.is_related(&hello.profile, hello.cluster, &state) {
            if self.profile.size > 0 {
                self.contacts.add(&hello.profile.peer_urls, now_ms);
                self.note_settings(&hello.profile, &state);
            }
            if hello.profile.id == state.leader && hello.members.contains(&self.profile.id) {
                self.probed_ms = now_ms;
            }
            if hello.cluster.is_some() && hello.profile.priority > self.profile.priority {
                self.outranked_ms = Some(now_ms);
            }
        }
        let (profile, contacts) = (self.profile.clone(), self.contacts.responding());
        Report { profile, contacts, state: NodeState::Member(state) }
    }

    /// Returns the probe request and the URLs to send it to. `connected` has the members to which
    /// the transport is connected. A follower that is connected to all has no need to search.
    #[must_use]
    pub fn probes(
        &self,
        state: &MemberState,
        connected: &BTreeSet<u64>,
        now_ms: u64,
    ) -> (Hello, BTreeSet<String>) {
        let own = &self.profile;
        let is_leader = state.leader == own.id;
        let others = state.seats.iter().filter(|seat| seat.id != own.id);

        // A replica that a follower feeds would not notice that its leader has dropped it.
        let is_settled = state.leader != 0
            && now_ms.saturating_sub(self.probed_ms) < self.settings.stable_ms()
            && state.seat(own.id).is_some_and(|seat| seat.peer_urls == own.peer_urls)
            && others.clone().all(|seat| connected.contains(&seat.id));
        let searches = own.size > 0 && (is_leader || !is_settled);

        let is_recent = |at_ms| now_ms.saturating_sub(at_ms) < self.settings.memory_ms();
        let probes_all = searches || (is_leader && self.outranked_ms.is_some_and(is_recent));
        let seats = others.filter(|it| probes_all || (own.priority > 0 && it.id == state.leader));
        let mut urls: BTreeSet<String> = seats.flat_map(|seat| seat.peer_urls.clone()).collect();
        if searches {
            urls.extend(self.contacts.targets(&self.settings, own));
            // A member that has moved is checked like any other, even if it is the leader.
            let moved = state.seat(own.id).filter(|seat| seat.peer_urls != own.peer_urls);
            urls.extend(moved.iter().flat_map(|it| [&it.peer_urls[..], &own.peer_urls].concat()));
        }

        let members = state.seats.iter().map(|seat| seat.id).collect();
        (Hello { profile: own.clone(), cluster: Some(state.cluster), members }, urls)
    }

    /// Completes a round. `state` must be from before the probes were sent.
    pub fn round(
        &mut self,
        state: &MemberState,
        connected: &BTreeSet<u64>,
        probes: &[Probe],
        now_ms: u64,
    ) -> PilotStep {
        let cluster = |report: &Report| report.member().map(|it| it.cluster);
        let related = reports(probes).filter(|it| self.is_related(&it.profile, cluster(it), state));
        let mut related: Vec<&Report> = related.collect();

        let mut step = PilotStep::default();
        if self.profile.size > 0 {
            self.contacts.update(related.iter().copied(), &self.settings, now_ms);
            related.iter().for_each(|report| self.note_settings(&report.profile, state));
            self.forget_unsupported(state, probes);
            step.is_removed = self.is_removed(state, &related, now_ms);
            step.routes = routes(state, probes);
        }

        if state.leader == self.profile.id {
            self.lead(state, connected, probes, now_ms, &mut step);
        } else if self.profile.size > 0 && !connected.contains(&state.leader) {
            let profile = self.profile.clone();
            let state = NodeState::Member(state.clone());
            let own = Report { profile, contacts: Vec::new(), state };
            let blank = related.iter().filter(|it| it.member().is_none()).map(|it| &it.profile);
            let blank: Vec<&Profile> = blank.collect();
            related.push(&own);
            step.waiting = Some(leaderless_advice(&related, &blank));
        }

        // A member that was removed in the normal way rejoins by itself.
        if self.profile.size > 0 && self.disowned_ms.is_none() {
            step.waiting = self.rival(state, probes).or(step.waiting);
        }
        step
    }

    fn note_settings(&mut self, other: &Profile, state: &MemberState) {
        self.sizes.retain(|id, _| *id != other.id && state.seat(*id).is_some());
        if other.size > 0 {
            self.sizes.insert(other.id, other.size);
        }
    }

    /// Forgets the settings of members that have moved back to etcd.
    fn forget_unsupported(&mut self, state: &MemberState, probes: &[Probe]) {
        let is_unsupported = |it: &&Probe| matches!(it.result, Err(ProbeFailure::Unsupported));
        for probe in probes.iter().filter(is_unsupported) {
            self.sizes.retain(|id, _| {
                state.seat(*id).is_none_or(|it| !it.peer_urls.contains(&probe.url))
            });
        }
    }

    /// Returns true if a leader has reported this member as removed for a while, and no leader has
    /// contradicted it. A member that was forced to form a new cluster keeps the cluster ID, and
    /// must not dissolve the old cluster if that still works.
    fn is_removed(&mut self, state: &MemberState, related: &[&Report], now_ms: u64) -> bool {
        let own = self.profile.id;
        let mut leaders = related.iter().filter_map(|report| report.leader());
        let is_listed = state.leader == own || leaders.clone().any(|it| it.seat(own).is_some());
        let is_disowned = !is_listed && leaders.any(|leader| leader.is_caller_removed);
        self.disowned_ms = is_disowned.then(|| self.disowned_ms.unwrap_or(now_ms));
        self.disowned_ms.is_some_and(|at_ms| now_ms - at_ms >= self.settings.stable_ms())
    }

    /// Describes a second cluster that has this one's token, if its leader has responded.
    fn rival(&self, state: &MemberState, probes: &[Probe]) -> Option<String> {
        let is_rival =
            |leader: &MemberState| leader.cluster != state.cluster || leader.is_caller_removed;
        let mut ours = reports(probes).filter(|report| report.profile.token == self.profile.token);
        let rival = ours.find(|report| report.leader().is_some_and(is_rival))?;
        Some(format!(
            "{} leads another cluster, which was forced or restored; stop the members of the \
             obsolete one and empty their data directories",
            rival.profile.name
        ))
    }

    fn lead(
        &mut self,
        state: &MemberState,
        connected: &BTreeSet<u64>,
        probes: &[Probe],
        now_ms: u64,
        step: &mut PilotStep,
    ) {
        let (own, settings) = (&self.profile, &self.settings);
        let wants_in = |report: &&Report| {
            matches!(report.state, NodeState::Blank { wants, .. } if wants == Some(state.cluster))
                && report.profile.token == own.token
        };
        let situation = Situation {
            own,
            settings,
            members: self.health.observe(
                own,
                state,
                probes,
                connected,
                settings.stable_ms(),
                now_ms,
            ),
            applicants: verified(probes).filter(wants_in).map(|it| &it.profile).collect(),
            routes: &step.routes,
            sizes: &self.sizes,
        };

        match situation.membership_change() {
            Ok(decision) => step.decision = decision,
            Err(reason) => step.waiting = Some(reason),
        }

        let pause_ms = |count: u32| settings.stable_ms() << count.min(BACKOFF_DOUBLINGS_MAX);
        let since = |at_ms: u64| now_ms.saturating_sub(at_ms);
        self.transfers.take_if(|(_, at_ms)| since(*at_ms) > 2 * pause_ms(u32::MAX));
        if self.transfers.is_none_or(|(count, at_ms)| since(at_ms) >= pause_ms(count)) {
            step.decision = step.decision.take().or_else(|| situation.preferred_leader());
        }

        if step.decision.as_ref().is_some_and(|it| it.action == Action::TransferLeadership) {
            let count = self.transfers.map_or(0, |(count, _)| count);
            self.transfers = Some((count.saturating_add(1), now_ms));
        }
    }

    /// Returns true if `other` is in this cluster, or is blank and could join it.
    fn is_related(&self, other: &Profile, cluster: Option<u64>, state: &MemberState) -> bool {
        cluster.map_or(other.token == self.profile.token, |cluster| cluster == state.cluster)
    }
}

/// Returns the URLs at which each member responds. The recorded ones win, so that a copy of a
/// running member's disk cannot take its place.
fn routes(state: &MemberState, probes: &[Probe]) -> BTreeMap<u64, Vec<String>> {
    let is_member = |report: &&Report| report.member_of(state.cluster).is_some();
    let advertised = verified(probes).filter(is_member).map(|report| &report.profile);
    let mut routes: BTreeMap<_, _> = advertised.map(|it| (it.id, it.peer_urls.clone())).collect();
    for Probe { url, result } in probes {
        let report = result.as_ref().ok().filter(is_member);
        let seat = report.and_then(|report| state.seat(report.profile.id));
        let seat = seat.filter(|seat| seat.peer_urls.contains(url));
        routes.extend(seat.map(|seat| (seat.id, seat.peer_urls.clone())));
    }
    routes
}

/// Explains a cluster without a leader, from the responses of its members and of the blank nodes.
pub(crate) fn leaderless_advice(reports: &[&Report], blank: &[&Profile]) -> String {
    let members = reports.iter().filter_map(|report| Some((&report.profile, report.member()?)));
    let newest =
        members.clone().max_by_key(|(it, state)| (state.is_intact, state.last_entry, it.id));
    let Some((best, state)) = newest else { return "no member responds".to_owned() };

    let voters = state.voters().count();
    let missing = state.voters().filter(|seat| members.clone().all(|(it, _)| it.id != seat.id));
    let is_wiped =
        |seat: &&Seat| blank.iter().any(|node| node.name == seat.name && node.id != seat.id);
    let (wiped, silent): (Vec<&Seat>, Vec<&Seat>) = missing.partition(is_wiped);
    if voters == 0 || voters - wiped.len() - silent.len() >= majority(voters) {
        return "no leader responds; check the connections between the voters".to_owned();
    }

    let remedy = format!(
        "restart only {}, which has the newest data of those that respond, with \
         --force-new-cluster, or restore a backup with etcdutl and empty the other members",
        best.name
    );
    let lost = format!("{} of {voters} voters have lost their data", wiped.len());
    let silent: Vec<String> = silent.into_iter().map(Seat::title).collect();
    if silent.is_empty() {
        return format!("{lost}, so no leader can be elected; {remedy}");
    }
    let lost = if wiped.is_empty() { String::new() } else { format!("{lost}; ") };
    format!(
        "{lost}start or reconnect the voters that do not respond and may have newer data: {}. Only \
         if their disks are permanently lost, {remedy}",
        silent.join(", ")
    )
}
