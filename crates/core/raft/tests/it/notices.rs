//! Tests the notices that a node emits, and their limit.

use quoin_raft::{
    Body, ConfState, Config, EntryId, Index, Message, NOTICES_MAX, NodeId, Notice, Raft, Restored,
    Role, Term, VoteKind,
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
    Raft::new(config, restored).expect("the initial state is valid")
}

fn step(raft: &mut Raft, term: u64, body: Body) {
    let message = Message { to: ID, from: OTHER, term: Term(term), body };
    raft.step(message).expect("the message is well formed");
}

fn heartbeat() -> Body {
    Body::Heartbeat { commit: Index::ZERO, context: Default::default(), full_voter: NodeId::NONE }
}

#[test]
fn startup_and_campaign_notices_are_in_order() {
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
    let poll = VoteKind::Pre;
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
fn heartbeats_in_current_term_emit_no_notices() {
    let mut raft = raft();
    step(&mut raft, 1, heartbeat());
    raft.take_notices();
    for _ in 0..3 {
        step(&mut raft, 1, heartbeat());
    }
    assert_eq!(raft.take_notices(), []);
}

#[test]
fn notices_are_bounded_under_stale_message_flood() {
    let mut raft = raft();
    step(&mut raft, 5, heartbeat());
    for _ in 0..10 * NOTICES_MAX {
        step(&mut raft, 3, Body::VoteResponse { reject: true, is_blank: false });
    }
    assert_eq!(raft.take_notices().len(), NOTICES_MAX);
}
