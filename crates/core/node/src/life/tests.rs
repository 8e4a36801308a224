use std::collections::BTreeMap;

use quoin_api::history::HistoryId;
use quoin_health::{Obstacle, VoterReport};
use quoin_raft::{EntryId, Term};
use quoin_store::{ContentHash, EntryData, HistoryChange, MemberChange, StatePoint, Store};

use super::*;
use crate::agreement::StateReport;
use crate::survey::{Answer, ExistingCluster, PeerAnswer, RebuildRoom};

/// Far more steps than a round has.
const STEPS_MAX: usize = 100;

/// A member, and the nodes that respond to it.
pub(crate) struct TestSite {
    pub(crate) start: OwnStart,
    pub(crate) state: StateReport,
    pub(crate) store: Store,
    pub(crate) leader: u64,
    pub(crate) has_had_leader: bool,
    pub(crate) uses_v2: bool,
    pub(crate) is_corrupt: bool,
    pub(crate) room: RebuildRoom,
    /// The nodes that run, by the ID in their URL.
    pub(crate) nodes: BTreeMap<u64, TestNode>,
    /// The hosts that refuse connections. Any other is silent.
    pub(crate) stopped: Vec<u64>,
    pub(crate) rejected: Rejections,
    pub(crate) now: Duration,
    life: Life,
    rounds: u64,
}

/// Another node.
#[derive(Clone)]
pub(crate) struct TestNode {
    /// `None` for etcd.
    pub(crate) state: Option<StateReport>,
    pub(crate) cluster: ExistingCluster,
    pub(crate) health: VoterReport,
    pub(crate) serves_reads: bool,
}

pub(crate) fn url(id: u64) -> String {
    format!("http://h{id}:1")
}

pub(crate) fn member(id: u64) -> Member {
    Member { id, name: format!("m{id}"), peer_urls: vec![url(id)], ..Member::default() }
}

fn state(id: u64, history: &str, members: &[u64]) -> StateReport {
    StateReport {
        member: id,
        process: id,
        history: history.parse().unwrap(),
        revision: 1,
        members: members.to_vec(),
        points: vec![StatePoint { index: 9, state: 1, without_leases: 1, v2: 0 }],
        content: Some(ContentHash { revision: 1, hash: 1 }),
        ..StateReport::default()
    }
}

impl TestSite {
    /// Returns the first of `members`, which has data and has no leader yet.
    pub(crate) fn new(history: &str, members: &[u64]) -> Self {
        let start = OwnStart {
            cluster: 7,
            last_entry: EntryId { term: Term(2), ..EntryId::default() },
            has_voted: true,
            can_rebuild: true,
            election_timeout: Duration::from_secs(1),
            check_interval: Duration::from_secs(5),
            ..OwnStart::default()
        };
        let mut site = Self {
            start,
            state: state(members[0], history, members),
            store: Store::new(),
            leader: 0,
            has_had_leader: false,
            uses_v2: false,
            is_corrupt: false,
            room: RebuildRoom::default(),
            nodes: BTreeMap::new(),
            stopped: Vec::new(),
            rejected: Rejections::default(),
            now: Duration::ZERO,
            life: Life::default(),
            rounds: 0,
        };
        members.iter().for_each(|id| site.change(&MemberChange::Add(member(*id))));
        site
    }

    /// Returns member 1 of a healthy cluster of three, which `leader` leads.
    fn healthy(history: &str, leader: u64) -> Self {
        let mut site = Self::new(history, &[1, 2, 3]);
        site.follow(leader);
        for id in [2, 3] {
            site.run(id, history, &[1, 2, 3]);
        }
        site
    }

    pub(crate) fn change(&mut self, change: &MemberChange) {
        let index = self.store.applied().index + 1;
        self.store.apply(index, 1, EntryData::ConfChange(&change.encode(0))).unwrap();
    }

    pub(crate) fn follow(&mut self, leader: u64) {
        self.leader = leader;
        self.has_had_leader = true;
    }

    /// Starts node `id` as a member of a working cluster.
    pub(crate) fn run(&mut self, id: u64, history: &str, members: &[u64]) -> &mut TestNode {
        let listed = members.iter().copied().map(member).collect();
        let node = TestNode {
            state: Some(state(id, history, members)),
            cluster: ExistingCluster { id: 7, history: history.parse().unwrap(), members: listed },
            health: VoterReport { id, is_up: true, ..VoterReport::default() },
            serves_reads: true,
        };
        self.nodes.entry(id).insert_entry(node).into_mut()
    }

    pub(crate) fn node(&mut self, id: u64) -> &mut TestNode {
        self.nodes.get_mut(&id).unwrap()
    }

    /// Runs a round, in which the nodes that run respond first.
    pub(crate) fn round(&mut self) -> LifeVerdict {
        self.round_until(|_| false)
    }

    /// Runs a round until it is over, has an action, or is about to ask a question that `stops` it.
    pub(crate) fn round_until(&mut self, stops: impl Fn(&Question) -> bool) -> LifeVerdict {
        self.rounds += 1;
        let mut survey = PeerSurvey {
            number: self.rounds,
            started_at: self.now,
            rejected: self.rejected.clone(),
            ..PeerSurvey::default()
        };

        let mut comparison = None;
        for _ in 0..STEPS_MAX {
            let mut verdict = self.step(&survey);
            comparison = comparison.or(verdict.comparison.take());
            let next = verdict.questions.iter().find(|question| !stops(question));
            match next.filter(|_| verdict.action.is_none()) {
                Some(question) => survey.answers.insert(question.clone(), self.answer(question)),
                None => return LifeVerdict { comparison, ..verdict },
            };
        }
        panic!("the round does not end");
    }

    fn step(&mut self, survey: &PeerSurvey) -> LifeVerdict {
        let own = OwnSide {
            start: &self.start,
            state: &self.state,
            membership: self.store.membership(),
            applied: self.state.points[0].index,
            compacted: 0,
            uses_v2: self.uses_v2,
            leader: self.leader,
            has_had_leader: self.has_had_leader,
            is_refilling: false,
            is_corrupt: self.is_corrupt,
            was_rebuilt: false,
            may_have_alarm: false,
            has_cluster_alarm: false,
            lacks_versions: false,
        };
        self.life.step(LifeStage::Running(&own), survey, self.now)
    }

    fn answer(&self, question: &Question) -> Answer {
        let at = |at: &String| self.nodes.iter().find(|(id, _)| url(**id) == *at).map(|it| it.1);
        match question {
            Question::Node(urls) => Answer::Node(match at(&urls[0]) {
                Some(node) => PeerAnswer::Member(node.cluster.clone()),
                None if self.stopped.iter().any(|id| url(*id) == urls[0]) => PeerAnswer::Stopped,
                None => PeerAnswer::Unavailable,
            }),
            Question::Members(url) => {
                Answer::Members(Vec::from_iter(at(url).map(|it| it.cluster.clone())))
            }
            Question::States(url) => {
                Answer::States(Vec::from_iter(at(url).and_then(|it| it.state.clone())))
            }
            Question::Health(to, _) => {
                let node =
                    at(&to.urls[0]).filter(|it| !it.cluster.history.conflicts_with(to.history));
                Answer::Health(node.map(|it| it.health.clone()))
            }
            Question::Read(to) => Answer::Read(at(&to.urls[0]).is_some_and(|it| it.serves_reads)),
            Question::OwnRead(_) => Answer::Read(true),
            Question::OwnDisk => Answer::OwnDisk(self.room),
            Question::OwnAddress(_) => unreachable!("the member runs"),
        }
    }

    /// Gives this member another state hash than its peers.
    fn diverge(&mut self) {
        self.state.points[0].state = 2;
        self.state.points[0].without_leases = 2;
    }
}

impl TestNode {
    pub(crate) fn state(&mut self) -> &mut StateReport {
        self.state.as_mut().unwrap()
    }
}

#[test]
fn idle_cluster_is_compared_once_a_minute() {
    let mut site = TestSite::healthy("0-a", 2);
    let mut compared = Vec::new();
    for seconds in (0..=60).step_by(4) {
        site.now = Duration::from_secs(seconds);
        let verdict = site.round();
        assert_eq!((verdict.action, verdict.pause), (None, PAUSE));
        compared.extend(verdict.comparison.map(|_| seconds));
    }
    assert_eq!(compared, [0, 56]);

    site.state.points[0].index += 1;
    site.now += PAUSE;
    assert!(site.round().comparison.is_some());
}

#[test]
fn leader_that_differs_hands_over_to_each_willing_voter_in_turn() {
    let mut site = TestSite::healthy("x-x", 1);
    site.diverge();
    for successor in [2, 3, 2] {
        let verdict = site.round();
        assert!(verdict.facts.has_diverged);
        assert_eq!(verdict.action, Some(LifeAction::TransferLeader(successor)));
    }

    site.node(3).health.evidence.service.to_leading = Some(Obstacle::Corrupt);
    assert_eq!(site.round().action, Some(LifeAction::TransferLeader(2)));
    site.node(2).serves_reads = false;
    assert_eq!(site.round().action, None);
}

#[test]
fn member_that_differs_withdraws_before_a_silent_peer_times_out() {
    let members = [1, 2, 3, 4, 5];
    let mut site = TestSite::new("x-x", &members);
    site.follow(2);
    for id in [2, 3, 4] {
        site.run(id, "x-x", &members);
    }
    site.diverge();

    let verdict = site.round_until(|question| *question == Question::States(url(5)));
    assert!(verdict.facts.has_diverged && verdict.comparison.is_none());
}

#[test]
fn member_that_differs_stays_withdrawn_while_its_peers_are_silent() {
    let mut site = TestSite::healthy("x-x", 2);
    site.diverge();
    assert!(site.round().facts.has_diverged);

    site.nodes.clear();
    site.now = Duration::from_mins(10);
    let verdict = site.round();
    assert_eq!((verdict.facts.has_diverged, verdict.action), (true, None));
}

#[test]
fn rebuild_is_announced_one_round_before_it_starts() {
    let mut site = TestSite::healthy("0-a", 2);
    site.diverge();
    let verdict = site.round();
    assert_eq!((verdict.is_leaving, verdict.action, verdict.pause), (true, None, Duration::ZERO));
    assert_eq!(site.round().action, Some(LifeAction::Rebuild(RebuildCause::Diverged(9))));
}

#[test]
fn rebuild_is_called_off_if_a_peer_has_announced_its_own() {
    let mut site = TestSite::healthy("0-a", 2);
    site.is_corrupt = true;
    assert!(site.round().is_leaving);

    site.node(3).health.evidence.is_rebuilding = true;
    let verdict = site.round();
    assert_eq!((verdict.is_leaving, verdict.action), (false, None));
    assert_eq!(verdict.blocked_rebuild, Some((RebuildCause::Corrupt, RebuildBlock::NoQuorum)));
}

#[test]
fn corrupt_member_without_room_keeps_running() {
    let mut site = TestSite::healthy("0-a", 2);
    site.is_corrupt = true;
    site.room.missing_bytes = 5;
    let verdict = site.round();
    assert!(verdict.facts.is_corrupt && !verdict.is_leaving);
    assert_eq!(verdict.blocked_rebuild, Some((RebuildCause::Corrupt, RebuildBlock::NoRoom(5))));
}

#[test]
fn only_the_leader_adopts_a_history_or_raises_the_alarm() {
    let adoption = HistoryChange::Adopt { origin: HistoryId::DECLARED_ORIGIN, name: 1 };
    assert_eq!(TestSite::healthy("x-x", 1).round().action, Some(LifeAction::Adopt(adoption)));
    assert_eq!(TestSite::healthy("x-x", 2).round().action, None);

    for (leader, action) in [(1, Some(LifeAction::RaiseAlarm)), (2, None)] {
        let mut site = TestSite::healthy("0-a", leader);
        site.diverge();
        site.node(2).state().points[0].state = 3;
        assert_eq!(site.round().action, action);
    }
}

#[test]
fn history_is_discarded_only_if_the_operator_has_not_kept_it_too() {
    for (own_choice, action) in
        [(None, Some(LifeAction::Leave(Departure::Discarded))), (Some("0-b"), None)]
    {
        let mut site = TestSite::new("0-a", &[1, 2]);
        site.run(2, "0-b", &[1, 2]).state().discards = vec!["0-a".parse().unwrap()];
        assert_eq!(site.round().action, None);

        site.state.discards.extend(own_choice.map(|it| it.parse::<HistoryId>().unwrap()));
        assert_eq!(site.round().action, action);
    }
}

#[test]
fn copy_stays_apart_after_its_original_has_stopped() {
    let mut site = TestSite::healthy("0-a", 2);
    assert_eq!(site.round().is_copy, Some(false));

    let mut site = TestSite::healthy("0-a", 2);
    site.run(1, "0-a", &[1, 2, 3]).state().process = 99;
    assert_eq!(site.round().is_copy, Some(true));
    site.nodes.remove(&1);
    assert_eq!(site.round().is_copy, Some(true));
}

#[test]
fn member_that_leads_alone_on_reverted_files_is_a_conflict_on_both_sides() {
    let conflicts = |mut site: TestSite| site.round().comparison.unwrap().conflicts.len();

    let mut reverted = TestSite::new("0-a", &[1]);
    reverted.state.leads_alone = true;
    reverted.run(2, "0-a", &[1, 2, 3]).serves_reads = false;
    reverted.rejected.add_node(&url(2), true);
    assert_eq!(conflicts(reverted), 1);

    for (leads_alone, has_removed, expected) in
        [(true, false, 1), (false, false, 0), (true, true, 0)]
    {
        let mut site = TestSite::new("0-a", &[2, 1, 3]);
        let first = site.run(1, "0-a", &[1]).state();
        first.leads_alone = leads_alone;
        first.supersedes_asker = has_removed;
        assert_eq!(conflicts(site), expected);
    }
}
