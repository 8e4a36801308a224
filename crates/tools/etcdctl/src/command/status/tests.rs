//! Tests the conclusions from a survey, and their formats.

use quoin_api::etcdserverpb::Member;
use quoin_api::quoinpb::MemberState;
use quoin_api::quoinpb::witness_status_response::State;
use quoin_api::replica::replica_id;

use super::health::QuorumState;
use super::report;
use super::survey::{Survey, SurveyedMember};

/// Builds members `m1`, `m2` and so on, led by the first. The letters are `v` for a voter, `l` for
/// a learner, `r` for a replica and `n` for a learner that has not started. Capitals are down.
pub(crate) fn cluster(roles: &str) -> Survey {
    let member = |(number, role): (u64, char)| {
        let kind = role.to_ascii_lowercase();
        let listed = Member {
            id: if kind == 'r' { replica_id(number << 32) } else { number },
            name: if kind == 'n' { String::new() } else { format!("m{number}") },
            is_learner: kind != 'v',
            peer_ur_ls: vec![format!("http://m{number}:2380")],
            ..Member::default()
        };
        let state = match role.is_ascii_lowercase() {
            false => MemberState { error: "refused".to_owned(), ..MemberState::default() },
            true => MemberState {
                version: "3.7.1".to_owned(),
                quoin_version: "1.0.0".to_owned(),
                leader: 1,
                raft_term: 2,
                commit_index: 50,
                applied_index: 50,
                db_size: 2_400_000,
                ..MemberState::default()
            },
        };
        SurveyedMember { listed, state, ..SurveyedMember::default() }
    };
    Survey { members: (1..).zip(roles.chars()).map(member).collect(), ..Survey::default() }
}

#[test]
fn table_shows_each_role() {
    let mut survey = cluster("vvVlrN");
    let states = &mut survey.members;
    (states[0].state.has_backup, states[0].state.backup_unix_ms) = (true, 1000);
    states[1].state.quoin_version.clear();
    states[3].state.applied_index = 8;
    survey.alarms.insert((2, "NOSPACE".to_owned()));
    let expected = "\
NAME  ROLE      LAG    SIZE  VERSION        BACKUP
m1    leader      0  2.4 MB  quoin 1.0.0    5m ago
m2    follower    0  2.4 MB  etcd 3.7.1     -
m3    voter       -       -  (down)         -
m4    learner    42  2.4 MB  quoin 1.0.0    -
m5    replica     0  2.4 MB  quoin 1.0.0    -
6     learner     -       -  (not started)  -

Quorum:   ok, 2 of 3 voters up, tolerates no failure
Alarm:    NOSPACE on m2
Down:     m3: refused
Down:     6: refused
Next:     run `etcdctl diagnose` for causes and fixes
";
    assert_eq!(report::text(&survey, 301_000), expected);
}

#[test]
fn alarms_of_the_cluster_and_of_a_former_member_differ() {
    let mut survey = cluster("vvv");
    survey.alarms.insert((0, "CORRUPT".to_owned()));
    survey.alarms.insert((0xab, "NOSPACE".to_owned()));
    let text = report::text(&survey, 0);
    assert!(text.contains("Alarm:    CORRUPT on the whole cluster\n"), "{text}");
    assert!(text.contains("Alarm:    NOSPACE on ab\n"), "{text}");
}

#[test]
fn long_and_hostile_texts_stay_within_80_columns() {
    let mut survey = cluster("vvV");
    survey.members[0].listed.name = format!("etcd-0.{}.east", "x".repeat(200));
    survey.members[1].listed.name = "\u{6f22}".repeat(70);
    survey.members[1].state.quoin_version = "9".repeat(99);
    survey.members[1].state.commit_index = u64::MAX;
    survey.members[2].listed.name = "\x1b[2J\n".repeat(30);
    survey.members[2].state.error = "very long ".repeat(30);
    let text = report::text(&survey, 0);
    let columns = |line: &str| line.chars().count() + line.matches('\u{6f22}').count();
    assert!(text.lines().all(|line| columns(line) <= 80), "{text}");
    assert!(text.contains("\netcd..east ") && !text.contains('\x1b'), "{text}");
}

#[test]
fn quorum_counts_voters_and_the_witness() {
    let available = |tolerance| QuorumState::Available { tolerance };
    assert_eq!(cluster("vvvvv").quorum(), available(2));
    assert_eq!(cluster("vvll").quorum(), available(0));
    assert_eq!(cluster("vVVl").quorum(), QuorumState::Unconfirmed);
    for (roles, expected) in [("vVV", QuorumState::Lost), ("vvv", QuorumState::NoLeader)] {
        let mut survey = cluster(roles);
        survey.members.iter_mut().for_each(|it| it.state.leader = 0);
        assert_eq!(survey.quorum(), expected);
    }
    let mut pair = cluster("vv");
    pair.witness.set_state(State::Ready);
    assert_eq!((pair.quorum(), pair.is_healthy()), (available(1), true));
    pair.witness.excluded = vec![pair.members[1].listed.clone()];
    assert_eq!((pair.quorum(), pair.is_healthy()), (available(0), false));
    assert!(report::text(&pair, 0).contains("continues without m2"));
}

#[test]
fn member_without_a_leader_is_unhealthy() {
    let mut survey = cluster("vvv");
    assert!(survey.is_healthy());
    survey.members[2].state.leader = 0;
    assert!(!survey.is_healthy());
    assert!(report::text(&survey, 0).contains("Cut off:  m3 has no leader\n"));
}
