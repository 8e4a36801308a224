use quoin_api::history::HistoryId;
use quoin_raft::{EntryId, Index, NodeId, Term};
use quoin_store::Member;

use super::PeerAnswer::{Forcing, Starting, Unavailable};
use super::*;
use crate::survey::Answer;

const OWN: WalMetadata = WalMetadata { node: NodeId(1), cluster: 7 };
const SECOND: Duration = Duration::from_secs(1);

fn urls(id: u64) -> Vec<String> {
    vec![format!("h{id}")]
}

fn member_of(id: u64, voters: &[u64]) -> PeerAnswer {
    let voter =
        |&id| Member { id, peer_urls: urls(id), client_urls: urls(id), ..Member::default() };
    let members = voters.iter().map(voter).collect();
    PeerAnswer::Member(ExistingCluster { id, history: HistoryId::UNKNOWN, members })
}

/// Returns a member of a cluster of three that this member has never joined.
fn never_seen() -> PeerAnswer {
    let mut cluster = member_of(7, &[1, 2, 3]).cluster().unwrap().clone();
    cluster.members[0].client_urls.clear();
    PeerAnswer::Member(cluster)
}

/// Returns the survey with these responses of members 2 and up, of which `healthy` serve reads.
pub(crate) fn survey(answers: &[PeerAnswer], healthy: &[u64]) -> PeerSurvey {
    let mut survey = PeerSurvey::default();
    for (id, answer) in (2..).zip(answers) {
        survey.answers.insert(Question::Node(urls(id)), Answer::Node(answer.clone()));
    }

    for cluster in answers.iter().filter_map(PeerAnswer::cluster) {
        for voter in cluster.voters().filter(|voter| healthy.contains(&voter.id)) {
            let report = VoterReport { id: voter.id, is_up: true, ..VoterReport::default() };
            survey.answers.insert(cluster.health_question(voter), Answer::Health(Some(report)));
            survey.answers.insert(cluster.read_question(&voter.peer_urls), Answer::Read(true));
        }
    }
    survey
}

fn corrupt_step(answers: &[PeerAnswer], healthy: &[u64], waited: Duration) -> StartStep {
    let rebuild = Rebuild { metadata: OWN, term: Term::ZERO, contacts: Vec::new() };
    StartCase::Corrupt(rebuild).step(&survey(answers, healthy), &mut None, waited)
}

fn refusal(reason: &str) -> StartStep {
    StartStep::Refuse(reason.to_owned())
}

#[test]
fn corrupt_member_is_rebuilt_only_by_a_healthy_quorum() {
    let both = [member_of(7, &[1, 2, 3]), member_of(7, &[1, 2, 3])];
    assert_eq!(corrupt_step(&both, &[2, 3], SECOND), StartStep::Rebuild(OWN));
    assert_eq!(corrupt_step(&both, &[2], SECOND), StartStep::Wait(NO_QUORUM));
    assert_eq!(corrupt_step(&both, &[2], QUORUM_WAIT_MAX), refusal(NO_QUORUM));

    let too_few = refusal("the other 1 of 2 voters do not form a majority");
    assert_eq!(corrupt_step(&[member_of(7, &[1, 2])], &[], SECOND), too_few);
}

#[test]
fn corrupt_member_is_not_rebuilt_from_a_majority_that_started_empty() {
    assert_eq!(corrupt_step(&[never_seen()], &[2, 3], SECOND), refusal(NEVER_JOINED));
}

#[test]
fn only_a_working_cluster_proves_that_a_corrupt_member_is_not_listed() {
    let removed = refusal("this member was removed from the cluster");
    assert_eq!(corrupt_step(&[member_of(7, &[2])], &[2], SECOND), removed);
    assert_eq!(corrupt_step(&[member_of(7, &[2])], &[], SECOND), StartStep::Wait(NO_QUORUM));

    let foreign = refusal("the peers belong to cluster 8, not 7");
    assert_eq!(corrupt_step(&[member_of(8, &[1, 2, 3])], &[2, 3], SECOND), foreign);
}

#[test]
fn short_log_waits_again_after_the_responding_voters_were_no_quorum() {
    let last = EntryId { index: Index(9), term: Term(2) };
    let other_voters = [2, 3].map(|id| (NodeId(id), urls(id))).into();
    let log = ShortLog { metadata: OWN, last, is_voter: true, other_voters };
    let case = StartCase::ShortLog(log);
    let quorum_since = &mut None;

    let none = survey(&[], &[]);
    let one = survey(&[member_of(7, &[1, 2, 3])], &[]);
    for (survey, at) in [(&one, 0), (&none, 20), (&one, 100), (&one, 129)] {
        assert_eq!(
            case.step(survey, quorum_since, SECOND * at),
            StartStep::Wait(NO_QUORUM),
            "{at}"
        );
    }
    assert_eq!(case.step(&one, quorum_since, SECOND * 130), StartStep::Open(Opening::Unchanged));
}

#[test]
fn forced_member_counts_only_the_voters_of_its_own_cluster() {
    let other_voters = [2, 3].map(|id| (id, urls(id))).into();
    let force =
        RepeatedForce { metadata: OWN, is_voter: true, other_voters, ..RepeatedForce::default() };
    let is_ignored = |answer| {
        let step =
            StartCase::Forced(force.clone()).step(&survey(&[answer], &[]), &mut None, SECOND);
        step == StartStep::Open(Opening::Force(ForceEffect::Ignored))
    };

    assert_eq!([Forcing, member_of(7, &[1, 2, 3])].map(is_ignored), [true; 2]);
    let others = [Unavailable, Starting, member_of(8, &[1, 2, 3]), member_of(7, &[1, 9])];
    assert_eq!(others.map(is_ignored), [false; 4]);
}
