use std::assert_matches;

use super::PeerAnswer::{Blank, Founder, Unavailable};
use super::*;
use crate::startup::tests::survey;

const OWN: WalMetadata = WalMetadata { node: NodeId(1), cluster: 7 };

fn urls(id: u64) -> Vec<String> {
    vec![format!("h{id}")]
}

/// Returns a member that lists this node as `id`, with `client_urls` once it has started.
fn listing(history: &str, id: u64, client_urls: &[&str]) -> PeerAnswer {
    let client_urls = client_urls.iter().map(ToString::to_string).collect();
    let own = Member { id, peer_urls: urls(1), client_urls, ..Member::default() };
    let history = history.parse().unwrap();
    PeerAnswer::Member(ExistingCluster { id: 7, history, members: vec![own] })
}

/// Returns a member of a cluster of `size` voters that have all started.
fn intact(size: u64) -> PeerAnswer {
    let voter = |id| Member { id, peer_urls: urls(id), client_urls: urls(id), ..Member::default() };
    let members = (1..=size).map(voter).collect();
    PeerAnswer::Member(ExistingCluster { id: 7, history: HistoryId::UNKNOWN, members })
}

/// Returns the step, or `None` for a wait. `answers` are those of members 2 and up.
fn step(rule: BlankRule, is_alone: bool, answers: &[PeerAnswer]) -> Option<StartStep> {
    let planned = (rule != BlankRule::Forbidden).then_some(OWN);
    let peers = if is_alone { Vec::new() } else { vec![urls(2), urls(3)] };
    let needs_quorum = matches!(rule, BlankRule::Permitted | BlankRule::Forbidden);
    let node = BlankNode { rule, needs_quorum, peer_urls: urls(1), planned, peers };
    let step = node.step(&survey(answers, &[2, 3]));
    Some(step).filter(|step| !matches!(step, StartStep::Wait(_)))
}

/// Returns the steps with and without the permission.
fn steps(answers: &[PeerAnswer]) -> [Option<StartStep>; 2] {
    [BlankRule::Permitted, BlankRule::Forbidden].map(|rule| step(rule, false, answers))
}

#[test]
fn founding_needs_every_member_and_the_permission() {
    assert_eq!(steps(&[]), [Some(StartStep::Open(Opening::Found)), None]);
    assert_eq!(steps(&[Founder, Founder]), [Some(StartStep::Open(Opening::Found)), None]);
    assert_eq!(steps(&[Founder, Unavailable]), [None, None]);
    assert_eq!(steps(&[Founder, Blank]), [None, None]);
    let begun = [listing("0-x", 1, &[]), Unavailable];
    assert_eq!(
        steps(&begun),
        [Some(StartStep::Open(Opening::Found)), Some(StartStep::Open(Opening::Join(OWN)))]
    );
}

#[test]
fn node_joins_a_restored_cluster_with_an_empty_log() {
    let answers = [listing("5-x", 1, &[]), Founder];
    assert_eq!(steps(&answers), [const { Some(StartStep::Open(Opening::Join(OWN))) }; 2]);
}

#[test]
fn node_that_has_run_is_rebuilt() {
    let answers = [listing("0-a", 1, &[]), intact(3)];
    assert_eq!(steps(&answers), [const { Some(StartStep::Rebuild(OWN)) }; 2]);
}

#[test]
fn node_waits_while_the_members_disagree() {
    assert_eq!(steps(&[listing("0-a", 1, &[]), listing("0-b", 1, &[])]), [None, None]);
    assert_eq!(steps(&[listing("0-a", 1, &[]), listing("0-a", 2, &[])]), [None, None]);
}

#[test]
fn one_of_several_founders_exits_if_it_has_run() {
    assert_eq!(
        step(BlankRule::New, false, &[Unavailable, Blank]),
        Some(StartStep::Open(Opening::Found))
    );
    let refusal = StartStep::Refuse("member 1 has already been bootstrapped".to_owned());
    assert_eq!(step(BlankRule::New, false, &[intact(3), Unavailable]), Some(refusal));
}

#[test]
fn sole_founder_ignores_a_caller_of_another_cluster() {
    let PeerAnswer::Member(cluster) = intact(2) else { unreachable!() };
    let foreign = PeerAnswer::Member(ExistingCluster { id: 8, ..cluster });
    assert_eq!(step(BlankRule::New, true, &[foreign]), Some(StartStep::Open(Opening::Found)));
}

#[test]
fn emptied_member_votes_only_if_waiting_can_save_no_entry() {
    for (rule, is_alone) in [(BlankRule::Existing, false), (BlankRule::New, true)] {
        let step = |answers: &[PeerAnswer]| step(rule, is_alone, answers);
        assert_eq!(step(&[intact(3), intact(3)]), Some(StartStep::Rebuild(OWN)));
        assert_eq!(step(&[intact(3), Unavailable]), None);
        assert_eq!(step(&[intact(3)]), None);
        // Only a learner has the data.
        assert_eq!(step(&[intact(1)]), None);
        assert_eq!(step(&[intact(3), Blank]), Some(StartStep::Open(Opening::Join(OWN))));
        assert_eq!(step(&[intact(2)]), Some(StartStep::Open(Opening::Join(OWN))));
        assert_eq!(
            step(&[listing("0-a", 1, &[]), Unavailable]),
            Some(StartStep::Open(Opening::Join(OWN)))
        );
    }
}

#[test]
fn added_member_exits_once_the_cluster_has_removed_it() {
    let step = step(BlankRule::Existing, false, &[listing("1-f", 2, &[])]);
    assert_matches!(step, Some(StartStep::Refuse(_)));
}
