//! Tests the verdict on a cluster's health, where the sources of a member's state disagree.

use quoin_api::etcdserverpb::Member;
use quoin_api::quoinpb::{AssessResponse, MemberHealth, MemberState, MemberStatesResponse};
use quoin_health::{HealthEvidence, Obstacle, Service};

use super::*;

#[test]
fn load_and_expiring_certificates_leave_the_cluster_healthy() {
    let fault = |it: &mut Observed| {
        it.leases = Some(5000);
        it.certificates = vec![certificate("client.pem", 3)];
    };
    let diagnosis = check(fault, &[FindingKind::ForgottenLeases, FindingKind::CertificateEnding]);
    assert!(diagnosis.is_cluster_healthy() && !diagnosis.is_healthy());
}

#[test]
fn relayed_state_covers_an_unreachable_member_but_not_a_silent_one() {
    let relayed = |takes_connections| {
        move |it: &mut Observed| {
            it.members[2].takes_connections = takes_connections;
            it.members[2].failure = "failed".to_owned();
        }
    };
    assert!(check(relayed(false), &[FindingKind::MemberUnreachable]).is_healthy());
    assert!(!check(relayed(true), &[FindingKind::MemberDown]).is_cluster_healthy());

    let unknown = check(|it| down(it, 2, false, 1), &[FindingKind::MemberUnreachable]);
    assert!(!unknown.is_cluster_healthy());
}

#[test]
fn diverged_member_is_found_with_or_without_the_metrics_of_its_peers() {
    let by_metrics: fn(&mut Observed) = |it| {
        let id = it.members[2].id;
        it.members[0].metrics = metrics(&format!(
            "quoin_member_withdrawn{{member_id=\"{id:x}\",reason=\"diverged\"}} 1"
        ));
    };
    let by_evidence: fn(&mut Observed) = |it| {
        let member = Some(Member { id: it.members[2].id, ..Member::default() });
        let state =
            MemberState { member, leader: 1, applied_index: 50_000, ..MemberState::default() };
        let members = vec![state];
        let states = Some(MemberStatesResponse { members, ..MemberStatesResponse::default() });
        let evidence = vec![MemberHealth {
            member_id: it.members[2].id,
            obstacle_to_serving: "diverged".to_owned(),
            ..MemberHealth::default()
        }];
        it.add_relayed(&AssessResponse { states, evidence, ..AssessResponse::default() });
    };

    for report in [by_metrics, by_evidence] {
        let fault = |it: &mut Observed| {
            it.members[2].takes_connections = false;
            it.members[2].failure = "connection refused".to_owned();
            it.members[2].evidence = Some(HealthEvidence::default());
            report(it);
        };
        assert!(
            !check(fault, &[FindingKind::Corrupt, FindingKind::NoRedundancy]).is_cluster_healthy()
        );
    }
}

#[test]
fn failed_request_of_a_peer_outweighs_its_open_connection() {
    let fault = |it: &mut Observed| {
        down(it, 2, false, 1);
        it.members[2].peer_failure = "no response in 1s".to_owned();
    };
    let diagnosis = check(fault, &[FindingKind::MemberDown, FindingKind::NoRedundancy]);
    assert_eq!(diagnosis.observed().quorum(), QuorumState::Available { tolerance: 0 });
}

#[test]
fn deposed_leader_is_unhealthy() {
    let fault = |it: &mut Observed| {
        status(it, 0).term = 3;
        status(it, 2).term = 2;
        status(it, 2).leader = 3;
    };
    assert!(!check(fault, &[FindingKind::VoterImpaired]).is_cluster_healthy());
}

#[test]
fn replica_with_pending_writes_is_unhealthy_for_its_own_reason() {
    let replica = |evidence: HealthEvidence| {
        let pending = metrics("etcd_server_proposals_pending 1\n");
        let replica = ObservedMember {
            is_learner: true,
            is_read_replica: true,
            evidence: Some(evidence),
            before: pending.clone(),
            metrics: pending,
            ..member(4)
        };
        |it: &mut Observed| it.members.push(replica)
    };

    let hung = replica(HealthEvidence { is_disk_stalled: true, ..HealthEvidence::default() });
    let diagnosis = check(hung, &[FindingKind::SlowDisk, FindingKind::LearnerImpaired]);
    assert!(!diagnosis.is_cluster_healthy());

    let cut = replica(HealthEvidence { unreachable: vec![1], ..HealthEvidence::default() });
    let diagnosis = check(cut, &[FindingKind::LearnerImpaired]);
    assert!(!diagnosis.is_cluster_healthy());
    assert_eq!(diagnosis.observed().quorum(), QuorumState::Available { tolerance: 1 });
}

#[test]
fn later_state_wins_unless_it_says_less() {
    let state = |raft_term| MemberState { raft_term, ..MemberState::default() };
    let evidence = [MemberHealth { member_id: 1, ..MemberHealth::default() }];
    let mut member = ObservedMember { id: 1, ..ObservedMember::default() };
    for (term, evidence, expected) in [
        (0, &[][..], 0),
        (2, &[], 2),
        (0, &[], 2),
        (3, &evidence, 3),
        (4, &[], 3),
        (5, &evidence, 5),
    ] {
        member.add_state(&state(term), evidence);
        assert_eq!(member.status.as_ref().map(|it| it.term), Some(expected));
    }
}

/// Without the metrics of its peers, only the evidence that they relay shows why it refuses.
#[test]
fn member_that_refuses_for_its_disk_is_not_called_unreachable() {
    let refuses = |observed: &mut Observed| {
        for member in &mut observed.members {
            member.metrics = ScrapedMetrics::default();
        }
        let member = &mut observed.members[2];
        member.takes_connections = false;
        member.failure = "connection refused".to_owned();
        let service = Service { to_serving: Some(Obstacle::DiskStalled), ..Service::default() };
        member.evidence =
            Some(HealthEvidence { is_disk_stalled: true, service, ..Default::default() });
    };
    check(refuses, &[FindingKind::VoterImpaired, FindingKind::NoRedundancy]);
}

#[test]
fn missing_member_says_that_writes_work_only_if_they_do() {
    let says_so = |fault: &dyn Fn(&mut Observed)| {
        let mut observed = healthy();
        down(&mut observed, 2, false, 0);
        fault(&mut observed);
        Diagnosis::new(observed).to_string().contains("writes still work")
    };
    assert!(says_so(&|_| {}));
    assert!(says_so(&|it| it.members.extend([member(4), member(5)])), "five members");

    assert!(!says_so(&|it| down(it, 1, false, 0)), "no quorum");
    assert!(!says_so(&|it| no_space(it, 1)), "an alarm");
    assert!(!says_so(&|it| (0..2).for_each(|at| status(it, at).leader = 3)), "a failed leader");
    assert!(!says_so(&|it| it.members[0].read_failure = "no leader".to_owned()), "a failed read");
}
