//! The model by example. The simulator and the chaos test check it against real failures.

use super::*;

/// Assesses voters 1, 2 and so on, led by the first. The letters are `v` for a healthy voter, `w`
/// for one that also writes the witness, `d` down, `s` stalled, `r` rebuilding, `c` cut off, `l`
/// lagging, `x` excluded, and `p` for one that does not reach voter 2.
fn cluster(letters: &str) -> Assessment {
    let voters = || (1..).zip(letters.chars());
    let ids = |letter| voters().filter(|it| it.1 == letter).map(|it| it.0).collect();
    let report = |(id, letter)| VoterReport {
        id,
        is_up: letter != 'd',
        leader: Some(u64::from(letter != 'c')),
        term: 2,
        evidence: HealthEvidence {
            is_disk_stalled: letter == 's',
            is_rebuilding: letter == 'r',
            service: Service::default(),
            writes_witness: "wx".contains(letter),
            unreachable: if letter == 'p' { vec![2] } else { ids('d') },
            lagging: if id == 1 { ids('l') } else { Vec::new() },
            excluded: if id == 1 { ids('x') } else { Vec::new() },
        },
    };
    assess(&voters().map(report).collect::<Vec<_>>())
}

#[test]
fn only_proven_voters_and_witnesses_count() {
    for (tolerance, clusters) in [
        (Some(2), "vvvvv wwww"),
        (Some(1), "vvv ww vvvv wwwv wwwl vvvvd vvvvp vvppp vvvsv"),
        (Some(0), "v vv wv vw wd ws wx vx wwxx wwdd wvdd vvd vvs svv vvr vvc vvl vvp vdp"),
        (None, "s vd vl vsd wddd vwdd ccc"),
    ] {
        for letters in clusters.split(' ') {
            assert_eq!(cluster(letters).tolerance(), tolerance, "{letters}");
        }
    }
}

#[test]
fn learner_needs_its_disk_and_the_leader_but_no_follower() {
    let missing = |id| HealthEvidence { unreachable: vec![id], ..HealthEvidence::default() };
    let stalled = HealthEvidence { is_disk_stalled: true, ..HealthEvidence::default() };

    assert_eq!(cluster("vvv").learner_impairment(&stalled), Some(Impairment::DiskStalled));
    assert_eq!(cluster("vvv").learner_impairment(&missing(1)), Some(Impairment::Partitioned));
    assert_eq!(cluster("vvv").learner_impairment(&missing(2)), None);
    assert_eq!(cluster("dvv").learner_impairment(&missing(1)), None);
}

#[test]
fn membership_change_needs_a_majority_afterward() {
    assert!(cluster("vvs").survives_removal(3) && !cluster("vvs").survives_removal(2));
    assert!(cluster("wl").survives_removal(2) && !cluster("wl").survives_removal(1));
    assert!(cluster("vvp").survives_removal(2) && !cluster("vvp").survives_removal(1));
    assert!(cluster("vvs").survives_addition(None));
    assert!(!cluster("vvs").survives_addition(Some(Impairment::Down)));
}

#[test]
fn slow_survivors_do_not_prevent_the_removal_of_a_dead_voter() {
    let survives = |letters: &str| cluster(letters).survives_removal(letters.len() as u64);
    for letters in ["vsd", "vld", "svd", "ssd", "sd", "vvsdd", "wsdd"] {
        assert!(survives(letters), "{letters}");
    }

    // The last voter may be the one that stores entries, or the survivor is more than slow.
    for letters in ["vss", "vsl", "vsv", "wssw", "vrd", "vcd", "vsddd"] {
        assert!(!survives(letters), "{letters}");
    }
}

#[test]
fn voters_that_commit_a_removal_need_no_witness_afterward() {
    for voters in 2..=9 {
        assert!(quorum_size(voters, true) >= majority(voters - 1), "{voters}");
    }
}

#[test]
fn witness_waits_until_every_voter_has_entries() {
    assert!(cluster("vvvv").admits_witness() && cluster("vl").admits_witness());
    assert!(!cluster("vvvl").admits_witness() && !cluster("vvvd").admits_witness());
}

#[test]
fn member_is_spared_only_if_the_others_can_elect_and_commit() {
    for letters in ["vvv", "vvd", "vvvdv", "wwwww"] {
        assert!(cluster(letters).can_spare(3), "{letters}");
    }
    for letters in ["vsv", "vlv", "vrv", "vdv", "wwwd", "vvvpd"] {
        assert!(!cluster(letters).can_spare(3), "{letters}");
    }

    // A learner needs only the quorum that the voters have.
    assert!(cluster("wd").can_spare(9) && !cluster("vd").can_spare(9));
}

#[test]
fn leader_that_no_follower_can_dial_is_partitioned() {
    let report = |id| {
        let unreachable = if id == 1 { Vec::new() } else { vec![1] };
        let evidence = HealthEvidence { unreachable, ..HealthEvidence::default() };
        VoterReport { id, is_up: true, leader: Some(1), term: 2, evidence }
    };
    let assessment = assess(&[1, 2, 3].map(report));
    assert_eq!(Vec::from_iter(assessment.impaired()), [(1, Impairment::Partitioned)]);
    assert_eq!(assessment.tolerance(), Some(0));
}

#[test]
fn voter_that_has_conceded_or_diverged_is_not_fit() {
    let conceded = Service { to_voting: Some(Obstacle::Outsider), ..Service::default() };
    let diverged = Service { to_serving: Some(Obstacle::Diverged), ..Service::default() };
    for (service, impairment) in
        [(conceded, Impairment::Conceded), (diverged, Impairment::Diverged)]
    {
        let mut reports = [1, 2, 3].map(|id| VoterReport { id, is_up: true, ..Default::default() });
        reports[0].evidence.service = service;

        let assessment = assess(&reports);
        assert_eq!(assessment.impairment(1), Some(impairment));
        assert_eq!(assessment.tolerance(), Some(0));
        assert!(assessment.can_spare(1) && !assessment.can_spare(2));
    }
}
