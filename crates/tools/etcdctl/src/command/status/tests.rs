//! Tests the conclusions from a survey, and their formats.

use quoin_api::etcdserverpb::{Member, ResponseHeader};
use quoin_api::quoinpb::witness_status_response::State;
use quoin_api::replica::replica_id;
use quoin_diagnose::{Alarm, Diagnosis, Observed, ObservedMember, ObservedStatus, QuorumState};

use super::report;

/// Lists members `m1`, `m2` and so on. The letters are `v` for a voter, `l` for a learner, `r` for
/// a replica and `n` for a learner that has not started.
pub(crate) fn listed(roles: &str) -> Vec<Member> {
    let member = |(number, kind): (u64, char)| Member {
        id: if kind == 'r' { replica_id(number << 32) } else { number },
        name: if kind == 'n' { String::new() } else { format!("m{number}") },
        is_learner: kind != 'v',
        peer_ur_ls: vec![format!("http://m{number}:2380")],
        ..Member::default()
    };
    (1..).zip(roles.to_ascii_lowercase().chars()).map(member).collect()
}

/// Observes the [`listed`] members, led by the first. Capitals are down.
pub(crate) fn cluster(roles: &str) -> Observed {
    let member = |(listed, role): (&Member, char)| {
        let mut member = ObservedMember::from(listed);
        if role.is_ascii_uppercase() {
            member.failure = "refused".to_owned();
            return member;
        }
        member.status = Some(ObservedStatus {
            version: "3.7.1".to_owned(),
            quoin_version: "1.0.0".to_owned(),
            member_id: member.id,
            leader: 1,
            term: 2,
            commit_index: 50,
            applied_index: 50,
            db_bytes: 2_400_000,
            ..ObservedStatus::default()
        });
        member
    };
    let members = listed(roles).iter().zip(roles.chars()).map(member).collect();
    Observed { members, ..Observed::default() }
}

fn status(survey: &mut Observed, index: usize) -> &mut ObservedStatus {
    survey.members[index].status.as_mut().unwrap()
}

fn raise(survey: &mut Observed, member_id: u64, name: &str) {
    survey.alarms.insert(Alarm { member_id, name: name.to_owned() });
}

fn text(survey: &Observed, now_ms: u64) -> String {
    report::text(&Diagnosis::new(survey.clone()), now_ms)
}

fn is_healthy(survey: &Observed) -> bool {
    Diagnosis::new(survey.clone()).is_cluster_healthy()
}

#[test]
fn table_shows_each_role() {
    let mut survey = cluster("vvVlrN");
    status(&mut survey, 0).has_backup = true;
    status(&mut survey, 0).backup_unix_ms = 1000;
    status(&mut survey, 1).quoin_version.clear();
    status(&mut survey, 3).applied_index = 8;
    raise(&mut survey, 2, "NOSPACE");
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
    assert_eq!(text(&survey, 301_000), expected);
}

#[test]
fn alarms_of_the_cluster_and_of_a_former_member_differ() {
    let mut survey = cluster("vvv");
    raise(&mut survey, 0, "CORRUPT");
    raise(&mut survey, 0xab, "NOSPACE");
    let text = text(&survey, 0);
    assert!(text.contains("Alarm:    CORRUPT on the whole cluster\n"), "{text}");
    assert!(text.contains("Alarm:    NOSPACE on ab\n"), "{text}");
}

#[test]
fn long_and_hostile_texts_stay_within_80_columns() {
    let mut survey = cluster("vvV");
    survey.members[0].name = format!("etcd-0.{}.east", "x".repeat(200));
    survey.members[1].name = "\u{6f22}".repeat(70);
    status(&mut survey, 1).quoin_version = "9".repeat(99);
    status(&mut survey, 1).commit_index = u64::MAX;
    survey.members[2].name = "\x1b[2J\n".repeat(30);
    survey.members[2].failure = "very long ".repeat(30);
    let text = text(&survey, 0);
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
        survey.members.iter_mut().flat_map(|it| &mut it.status).for_each(|it| it.leader = 0);
        assert_eq!(survey.quorum(), expected);
    }
    let mut pair = cluster("vv");
    for member in &mut pair.members {
        member.witness.header = Some(ResponseHeader::default());
        member.witness.set_state(State::Ready);
    }
    assert_eq!((pair.quorum(), is_healthy(&pair)), (available(1), true));
    pair.members[0].witness.excluded = listed("vv").split_off(1);
    assert_eq!((pair.quorum(), is_healthy(&pair)), (available(0), false));
    assert!(text(&pair, 0).contains("continues without m2"));
}

#[test]
fn member_without_a_leader_is_unhealthy() {
    let mut survey = cluster("vvv");
    assert!(is_healthy(&survey));
    status(&mut survey, 2).leader = 0;
    assert!(!is_healthy(&survey));
    assert!(text(&survey, 0).contains("Cut off:  m3 has no leader\n"));
}
