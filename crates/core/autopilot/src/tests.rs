//! The rules by example. The simulator checks them under faults.

use std::assert_matches;
use std::collections::BTreeSet;

use super::*;

const ELECTION_MS: u64 = 1000;
const GRACE_MS: u64 = 60_000;

fn settings(peers: &[u64]) -> PilotSettings {
    let peers = peers.iter().map(|host| url(*host)).collect();
    PilotSettings { peers, grace_ms: GRACE_MS, election_ms: ELECTION_MS }
}

fn url(host: u64) -> String {
    format!("http://h{host}:1")
}

fn profile(id: u64, size: usize) -> Profile {
    Profile { id, name: format!("n{id}"), peer_urls: vec![url(id)], size, ..Profile::default() }
}

/// Runs a new leader of `members` for `duration_ms` and returns its last step as text.
fn lead(members: &str, size: usize, duration_ms: u64) -> String {
    let mut pilot = Pilot::new(profile(1, size), settings(&[]));
    lead_round(&mut pilot, members, size, 0);
    lead_round(&mut pilot, members, size, duration_ms)
}

/// Runs one round of the leader of `members` and returns its step as text. Each letter is a member,
/// with IDs from 1: `v` voter, `p` voter with a priority, `o` voter with another size, `l` learner,
/// `f` learner with a full disk, `r` replica, `e` etcd voter. An upper-case member is down, and `W`
/// has come back blank. `+` is a new node, and `=` one with the name of member 2.
/// `h` is a voter with a hung disk, and `q` one that retires. `s` is a voter and `t` a replica that
/// is connected, but whose probe times out. `c` has a priority, but cannot reach member 2.
fn lead_round(pilot: &mut Pilot, members: &str, size: usize, now_ms: u64) -> String {
    let seat = |(id, letter): (u64, char)| {
        let role = match letter.to_ascii_lowercase() {
            'l' | 'f' => SeatRole::Learner,
            'r' | 't' => SeatRole::Replica,
            _ => SeatRole::Voter,
        };
        Seat { id, name: format!("n{id}"), peer_urls: vec![url(id)], role, is_started: true }
    };
    let members = (1..).zip(members.chars());
    let seats = members.clone().filter(|it| it.1.is_alphabetic()).map(seat).collect();
    let state = MemberState {
        cluster: 7,
        leader: 1,
        term: 2,
        is_intact: true,
        seats,
        ..Default::default()
    };
    let probe = |(id, letter): (u64, char)| {
        let profile = Profile { priority: u32::from(letter == 'p'), ..profile(id, size) };
        let report = |profile, state| Ok(Report { profile, contacts: Vec::new(), state });
        let blank = NodeState::Blank { may_found: false, plan: Vec::new(), wants: Some(7) };
        let result = match letter {
            '+' => report(Profile { name: "new".to_owned(), ..profile }, blank),
            '=' => report(Profile { name: "n2".to_owned(), ..profile }, blank),
            'W' => report(Profile { id: 99, ..profile }, blank),
            'o' => report(Profile { size: size + 2, ..profile }, NodeState::Member(state.clone())),
            'f' => {
                let state = MemberState { lacks_space: true, ..state.clone() };
                report(profile, NodeState::Member(state))
            }
            'h' => {
                let mut state = state.clone();
                state.evidence.is_disk_stalled = true;
                report(profile, NodeState::Member(state))
            }
            'c' => {
                let mut state = state.clone();
                state.evidence.unreachable = vec![2];
                report(Profile { priority: 1, ..profile }, NodeState::Member(state))
            }
            'q' => {
                report(Profile { is_retiring: true, ..profile }, NodeState::Member(state.clone()))
            }
            'e' => Err(ProbeFailure::Unsupported),
            'v' | 'p' | 'l' | 'r' => report(profile, NodeState::Member(state.clone())),
            _ => Err(ProbeFailure::Failed("refused".to_owned())),
        };
        Probe { url: url(id), result }
    };
    let probes: Vec<Probe> = members.clone().skip(1).map(probe).collect();
    let connected: BTreeSet<u64> =
        members.filter(|it| it.1.is_lowercase()).map(|it| it.0).collect();
    let step = pilot.round(&state, &connected, &probes, now_ms);
    step.decision.map(|it| it.to_string()).or(step.waiting).unwrap_or_default()
}

#[test]
fn leader_takes_one_safe_step() {
    let (soon, stable) = (ELECTION_MS, 5 * ELECTION_MS);
    for (members, size, duration_ms, expected) in [
        ("vvvlr", 3, GRACE_MS, ""),
        ("vvl", 3, soon, "the cluster has 2 of 3 voters and too few stable spares"),
        ("vvl", 3, stable, "promote n3 (3): the cluster has 2 of 3 voters"),
        ("vvr", 3, GRACE_MS, "the cluster has 2 of 3 voters and too few stable spares"),
        ("vl", 3, stable, "the cluster has 1 of 3 voters and too few stable spares"),
        ("vll", 3, stable, "promote n2"),
        ("vvVl", 3, stable, "n3 is down; it is replaced after the grace period"),
        ("vvV", 3, GRACE_MS, "n3 is down, and no spare is stable"),
        ("vvVl", 3, GRACE_MS, "remove n3"),
        ("vvVf", 3, GRACE_MS, "n3 is down, and no spare is stable"),
        ("vvhl", 3, stable, "n3 is unhealthy; it is replaced after the grace period"),
        ("vvhl", 3, GRACE_MS, "remove n3"),
        ("vvWt", 3, soon, "remove n3"),
        ("vqv", 3, GRACE_MS, "n2 retires, and no spare is stable"),
        ("vqvl", 3, stable, "promote n4 (4): n2 retires"),
        ("vqVl", 3, stable, "n3 is down"),
        ("vqvv", 3, stable, "remove n2"),
        ("vvfl", 3, stable, "promote n4"),
        ("vVVl", 3, GRACE_MS, "too few voters are healthy"),
        ("vvW", 3, soon, "remove n3 (3): it has come back without its data"),
        ("vvvL", 3, stable, ""),
        ("vvvL", 3, GRACE_MS, "remove n4"),
        ("vvvR", 3, GRACE_MS, ""),
        ("vvV+", 3, soon, "add new"),
        ("vvVr+", 3, stable, "new cannot be added, because n3 is down and may not run autopilot"),
        ("vvVr+", 3, GRACE_MS, "add new"),
        ("vvv=", 3, stable, "n2 cannot be added, because a running member has its name"),
        ("vvvvv", 3, stable, "remove n5 (5): the cluster has 5 voters and needs 3"),
        ("vvvvv", 3, soon, "the cluster has 5 voters and needs 3, but not all"),
        ("vVvvv", 3, GRACE_MS - 1, "n2 is down and may have another --autopilot-size"),
        ("vVvvv", 3, GRACE_MS, "remove n2"),
        ("vvvVV", 3, GRACE_MS, "remove n4"),
        ("vvVVV", 3, GRACE_MS, "too few voters are healthy"),
        ("vvVl", 5, stable, "n3 is down and may have another --autopilot-size"),
        ("vvVl", 5, GRACE_MS, "remove n3"),
        ("vpp", 1, stable, "transfer leadership to n2"),
        ("vvel", 5, stable, "n3 does not respond as an autopilot"),
        ("vvc", 0, GRACE_MS, ""),
        ("vvp", 0, soon, ""),
        ("vvp", 0, stable, "transfer leadership to n3 (3): its leader priority is 1"),
    ] {
        let found = lead(members, size, duration_ms);
        let is_expected = found.starts_with(expected) && found.is_empty() == expected.is_empty();
        assert!(is_expected, "{members} of size {size} after {duration_ms} ms: {found:?}");
    }
}

/// Runs one leader through `rounds`: the time, the members, and the start of the expected step.
fn follow(size: usize, rounds: &[(u64, &str, &str)]) {
    let mut pilot = Pilot::new(profile(1, size), settings(&[]));
    for (now_ms, members, expected) in rounds {
        let found = lead_round(&mut pilot, members, size, *now_ms);
        assert!(found.starts_with(expected), "{members} at {now_ms} ms: {found:?}");
    }
}

#[test]
fn shrink_waits_for_the_last_voter_of_a_rolling_restart() {
    let unknown = "n2 is down and may have another --autopilot-size";
    follow(
        3,
        &[
            (0, "vovvv", "n2 has another --autopilot-size"),
            (1000, "vVvvv", unknown),
            (GRACE_MS, "vVvvv", unknown),
            (GRACE_MS + 500, "vvvvv", "the cluster has 5 voters and needs 3, but not all"),
            (GRACE_MS + 5500, "vvvvv", "remove n5"),
            (GRACE_MS + 6000, "vvvv", "remove n4"),
        ],
    );
}

#[test]
fn shrink_keeps_a_restarting_voter_that_has_the_new_size() {
    let waiting = "the cluster has 5 voters and needs 3, but not all";
    follow(
        3,
        &[
            (0, "vvvvp", waiting),
            (1000, "vvvvP", waiting),
            (GRACE_MS, "vvvvP", waiting),
            (GRACE_MS + 500, "vvvvp", waiting),
            (GRACE_MS + 5500, "vvvvp", "remove n4"),
        ],
    );
}

#[test]
fn shrink_removes_a_dead_voter_and_not_a_restarting_one() {
    let waiting = "the cluster has 5 voters and needs 3, but not all";
    follow(
        3,
        &[
            (0, "vvvvv", waiting),
            (1000, "vvvVv", waiting),
            (GRACE_MS - 9000, "vVvVv", waiting),
            (GRACE_MS + 1000, "vVvVv", "remove n4"),
        ],
    );
}

#[test]
fn growth_waits_for_a_silent_voter_that_had_another_size() {
    let unknown = "n3 is down and may have another --autopilot-size";
    follow(
        5,
        &[
            (0, "vvoll", "n3 has another --autopilot-size"),
            (5000, "vvVll", unknown),
            (GRACE_MS, "vvVll", unknown),
            (GRACE_MS + 500, "vvvll", "promote n4"),
        ],
    );
}

#[test]
fn silent_voter_with_the_same_size_does_not_delay_a_promotion() {
    follow(5, &[(0, "vvvvl", "the cluster has 4 of 5 voters"), (5000, "vvvVl", "promote n5")]);
}

/// Runs ten rounds of blank nodes with IDs from 1, and returns their last steps. Each node is given
/// by the hosts that it has configured.
fn start(size: usize, peers: &[&[u64]]) -> Vec<NewcomerStep> {
    let new = |(id, peers): (u64, &&[u64])| Newcomer::new(profile(id, size), settings(peers), true);
    let mut nodes: Vec<Newcomer> = (1..).zip(peers).map(new).collect();
    let mut steps = Vec::new();
    for (at, now_ms) in (0..nodes.len()).cycle().take(10 * nodes.len()).zip((0..).step_by(200)) {
        let (hello, urls) = nodes[at].probes();
        let mut probe = |target: String| {
            let node = (1..).zip(&mut nodes).find(|(id, _)| url(*id) == target);
            let result = node
                .map(|(_, node)| node.respond(&hello, now_ms))
                .ok_or(ProbeFailure::Failed("refused".to_owned()));
            Probe { url: target, result }
        };
        let probes: Vec<Probe> = urls.into_iter().map(&mut probe).collect();
        steps.push(nodes[at].round(&probes, now_ms));
    }
    steps.split_off(9 * nodes.len())
}

#[test]
fn cluster_is_founded_only_if_all_known_nodes_agree() {
    let founders = |step: &NewcomerStep| match step {
        NewcomerStep::Found(seats) => seats.iter().map(|seat| seat.id).collect(),
        _ => Vec::new(),
    };
    // Either half could found a cluster, but node 4 knows node 3.
    let steps = start(3, &[&[2, 3], &[1, 3], &[1, 2], &[3, 5, 6], &[4, 6], &[4, 5]]);
    assert!(steps[..3].iter().all(|step| founders(step) == [1, 2, 3]), "{steps:?}");
    assert!(steps[3..].iter().all(|step| founders(step).is_empty()), "{steps:?}");
    let steps = start(2, &[&[2], &[1, 9]]);
    assert!(steps.iter().all(|step| founders(step).is_empty()), "{steps:?}");
    assert_eq!(steps[1], NewcomerStep::Wait("http://h9:1 does not respond: refused".to_owned()));
}

/// A member whose previous round waited for a silent node probes after 1.5 election timeouts.
#[test]
fn blank_node_waits_for_probes_before_it_founds() {
    for is_probed in [false, true] {
        let mut node = Newcomer::new(profile(1, 1), settings(&[]), true);
        for now_ms in [0, 500, 1000, 1500] {
            assert_matches!(node.round(&[], now_ms), NewcomerStep::Wait(_), "{now_ms}");
        }
        if is_probed {
            node.respond(
                &Hello { profile: profile(2, 1), cluster: Some(7), members: vec![2] },
                1600,
            );
        }
        assert_eq!(matches!(node.round(&[], 2000), NewcomerStep::Wait(_)), is_probed);
    }
}

/// Returns a report from member `id` of a cluster of `ids`.
fn member_probe(id: u64, ids: &[u64], state: MemberState) -> Probe {
    let seat = |&id: &u64| Seat {
        id,
        name: format!("n{id}"),
        peer_urls: vec![url(id)],
        role: SeatRole::Voter,
        is_started: true,
    };
    let state = NodeState::Member(MemberState { seats: ids.iter().map(seat).collect(), ..state });
    Probe {
        url: url(id),
        result: Ok(Report { profile: profile(id, 3), contacts: Vec::new(), state }),
    }
}

fn state_of(probe: &Probe) -> &MemberState {
    probe.result.as_ref().ok().and_then(Report::member).expect("a member's report")
}

#[test]
fn forced_copy_does_not_dissolve_a_working_cluster() {
    let led = MemberState { leader: 2, ..MemberState::default() };
    let [own, leader] = [1, 2].map(|id| member_probe(id, &[1, 2, 3], led.clone()));
    let forced = MemberState { leader: 3, is_caller_removed: true, ..MemberState::default() };
    let probes = [member_probe(3, &[3], forced), leader];
    let mut pilot = Pilot::new(profile(1, 3), settings(&[]));
    let mut round = |probes, now_ms| pilot.round(state_of(&own), &BTreeSet::new(), probes, now_ms);
    for now_ms in [0, GRACE_MS] {
        let step = round(&probes[..], now_ms);
        assert!(!step.is_removed && !step.routes.contains_key(&3), "{step:?}");
        assert!(step.waiting.is_some_and(|it| it.starts_with("n3 leads another cluster")));
    }
    // Without the leader, the report counts once it has outlasted an election.
    assert!(!round(&probes[..1], GRACE_MS).is_removed);
    assert!(round(&probes[..1], 2 * GRACE_MS).is_removed);
}

#[test]
fn advice_names_the_longest_log_even_if_it_is_not_applied() {
    let with = |id, applied, last_entry| {
        member_probe(
            id,
            &[1, 2, 3, 4, 5],
            MemberState { applied, last_entry, ..Default::default() },
        )
    };
    let probes = [with(2, 8, (3, 10)), with(3, 9, (3, 9))];
    let step = Newcomer::new(profile(9, 3), settings(&[]), true).round(&probes, 0);
    let expected = "start or reconnect the voters that do not respond and may have newer data: n1, \
                    n4, n5. Only if their disks are permanently lost, restart only n2,";
    assert_matches!(&step, NewcomerStep::Wait(text) if text.starts_with(expected));
}

#[test]
fn only_stability_restarts_the_grace_period() {
    let down = "n3 is down";
    for (up_ms, expected) in [(4 * ELECTION_MS, "remove n3"), (5 * ELECTION_MS, down)] {
        follow(
            3,
            &[
                (0, "vvVl", down),
                (1, "vvvl", ""),
                (1 + up_ms, "vvvl", ""),
                (GRACE_MS, "vvVl", expected),
            ],
        );
    }
}

#[test]
fn slow_member_is_not_taken_for_etcd() {
    follow(3, &[(0, "vvv", ""), (1, "vvs+", "add new"), (2, "vve+", "n3 does not respond as")]);
}

#[test]
fn voter_that_stores_entries_keeps_its_grace_period() {
    let down = (GRACE_MS + 2, "vvVl", "n3 is down");
    follow(3, &[(0, "vvel", "n3 does not"), (GRACE_MS, "vvel", "n3 does not"), down]);
    follow(3, &[(0, "vvvl", ""), (1, "vvsl", ""), (GRACE_MS + 1, "vvsl", ""), down]);
}
