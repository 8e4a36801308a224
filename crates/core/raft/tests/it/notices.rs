//! What a node tells operators, and how much of it.

use quoin_raft::{
    Body, ConfState, Config, EntryId, Index, Message, NOTICES_MAX, NodeId, Notice, Poll, Raft,
    Restored, Role, Term,
};

const ID: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);

fn raft() -> Raft {
    let config = Config {
        id: ID,
        election_ticks: 10,
        heartbeat_ticks: 1,
        max_size_per_message: 1 << 20,
        max_inflight_messages: 256,
        max_committed_bytes_per_ready: 1 << 20,
        max_uncommitted_bytes: 1 << 30,
        pre_vote: true,
        check_quorum: true,
        seed: 42,
    };
    let conf = ConfState { voters: vec![ID, OTHER], learners: vec![] };
    let restored = Restored { conf, ..Restored::default() };
    Raft::new(config, restored).expect("nothing contradicts itself")
}

fn step(raft: &mut Raft, term: u64, body: Body) {
    let message = Message { to: ID, from: OTHER, term: Term(term), body };
    raft.step(message).expect("the message is well formed");
}

#[test]
fn a_start_and_a_lonely_campaign_are_told_in_order() {
    let mut raft = raft();
    let (term, last) = (Term::ZERO, EntryId { index: Index::ZERO, term: Term::ZERO });
    let peers = vec![ID, OTHER];
    let (commit, applied) = (Index::ZERO, Index::ZERO);
    assert_eq!(
        raft.take_notices(),
        [
            Notice::Became { role: Role::Follower, term },
            Notice::Started { peers, term, commit, applied, last },
        ]
    );
    raft.campaign();
    let poll = Poll::Pre;
    assert_eq!(
        raft.take_notices(),
        [
            Notice::ElectionStarted { term },
            Notice::Became { role: Role::PreCandidate, term },
            Notice::VoteRequested { poll, to: OTHER, last, term },
            Notice::VoteReceived { poll, from: ID, granted: true, term },
            Notice::VotesCounted { poll, granted: 1, rejected: 0 },
        ]
    );
    assert_eq!(raft.take_notices(), []);
}

#[test]
fn appends_and_heartbeats_in_the_present_term_make_no_notices() {
    let mut raft = raft();
    step(&mut raft, 1, Body::Heartbeat { commit: Index::ZERO, context: Default::default() });
    raft.take_notices();
    for _ in 0..3 {
        step(&mut raft, 1, Body::Heartbeat { commit: Index::ZERO, context: Default::default() });
    }
    assert_eq!(raft.take_notices(), []);
}

#[test]
fn a_flood_of_old_messages_takes_no_memory() {
    let mut raft = raft();
    step(&mut raft, 5, Body::Heartbeat { commit: Index::ZERO, context: Default::default() });
    for _ in 0..10 * NOTICES_MAX {
        step(&mut raft, 3, Body::VoteResponse { reject: true });
    }
    assert_eq!(raft.take_notices().len(), NOTICES_MAX);
}
