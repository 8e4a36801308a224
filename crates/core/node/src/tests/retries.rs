//! The writes that a follower forwards around a leader change.

use std::cell::Cell;
use std::rc::Rc;

use super::*;
use crate::{ClientWaiters, Contact, LeaderLink};

const NONE: [u64; 0] = [];
/// The clients of the writes from this ID on would try another member.
const RETRIED: u64 = 100;

#[derive(Debug)]
enum Clients {}

impl ClientWaiters for Clients {
    /// The request ID, and whether the client has left.
    type Write = (u64, Rc<Cell<bool>>);
    type Read = ();
    type Lease = ();
    type LeaseList = ();

    fn is_abandoned((_, has_left): &Self::Write) -> bool {
        has_left.get()
    }

    fn is_retried((id, _): &Self::Write) -> bool {
        *id >= RETRIED
    }
}

/// Member 1 of three, which follows member 2.
struct Follower {
    node: Node<Clients>,
    /// The IDs of the writes that failed without effect.
    dropped: Vec<u64>,
    /// The context of the last read index request.
    asked: Option<Bytes>,
}

impl Follower {
    /// Returns a follower that has applied the first entry of term 2.
    fn start() -> Self {
        let fs: Arc<dyn FileSystem> = Arc::new(MemFs::new());
        let dir = DataDir::new(Path::new("/data"));
        let node = start_with(&fs, &dir, 3).expect("an empty directory can be bootstrapped").node;
        let mut follower = Self { node, dropped: Vec::new(), asked: None };
        follower.node.set_leader_link(LeaderLink::Extended);
        follower.commit(2, Bytes::new());
        assert_eq!(follower.forwarded(), NONE);
        follower.node.set_connected(&[NodeId(2), NodeId(3)]);
        follower
    }

    /// Submits a write, and returns the flag with which its client leaves.
    fn write(&mut self, id: u64) -> Rc<Cell<bool>> {
        let has_left = Rc::default();
        self.node.propose(id, entry_data(id), Urgency::Normal, (id, Rc::clone(&has_left)));
        has_left
    }

    fn receive(&mut self, term: u64, body: Body) {
        let message = Message { to: NodeId(1), from: NodeId(2), term: Term(term), body };
        self.node.step(message).expect("the message is valid");
    }

    /// Appends a committed entry of `term`.
    fn commit(&mut self, term: u64, data: Bytes) {
        let last = self.node.raft().last_entry();
        let index = last.index.next();
        let entries = vec![Entry { kind: EntryKind::Normal, term: Term(term), index, data }];
        let append =
            Body::Append { prev_index: last.index, prev_term: last.term, entries, commit: index };
        self.receive(term, append);
    }

    /// Passes `ticks` with heartbeats, and confirms each read index at `index`, if there is one.
    fn contact_after(&mut self, ticks: u32, index: Option<Index>) -> Contact {
        for _ in 0..ticks {
            let (commit, context, full_voter) = (Index::ZERO, Bytes::new(), NodeId::NONE);
            self.receive(2, Body::Heartbeat { commit, context, full_voter });
            self.node.tick();
            self.forwarded();
            if let Some((index, context)) = index.zip(self.asked.clone()) {
                self.receive(2, Body::ReadIndexResponse { index, context });
                self.forwarded();
            }
        }
        self.node.status().contact
    }

    /// Runs the node until it is idle, and returns the IDs of the writes that it forwards.
    fn forwarded(&mut self) -> Vec<u64> {
        let mut ids = Vec::new();
        for _ in 0..20 {
            let turn = self.node.turn();
            if let Some(ready) = turn.log.ready {
                self.node.persisted(ready);
            }
            for message in turn.messages {
                if let Body::ReadIndex { context } = &message.body {
                    self.asked = Some(context.clone());
                }
                if let Body::Propose { entries } = message.body {
                    let decode = |it: Proposal| InternalRaftRequest::decode(it.data).unwrap().id;
                    ids.extend(entries.into_iter().map(decode));
                }
            }
            for completion in turn.completions {
                if let Completion::Write((id, _), Err(failure)) = completion {
                    assert_eq!(failure, RequestFailure::NeverProposed);
                    self.dropped.push(id);
                }
            }
            if turn.idle {
                return ids;
            }
        }
        panic!("the node does not become idle");
    }
}

fn entry_data(id: u64) -> Bytes {
    let put = Some(PutRequest { key: Bytes::from("k"), ..PutRequest::default() });
    InternalRaftRequest { id, put, ..InternalRaftRequest::default() }.encode_to_vec().into()
}

#[test]
fn lost_write_is_not_retried_after_its_client_left() {
    let mut follower = Follower::start();
    let has_left = follower.write(1);
    follower.write(2);
    assert_eq!(follower.forwarded(), [1, 2]);

    has_left.set(true);
    follower.commit(3, Bytes::new());
    assert_eq!(follower.forwarded(), [2]);
    assert_eq!(follower.dropped, [1]);
}

#[test]
fn postponed_write_is_not_proposed_after_its_client_left() {
    let mut follower = Follower::start();
    follower.node.set_leader_link(LeaderLink::Down);
    let has_left = follower.write(1);
    assert_eq!(follower.forwarded(), NONE);

    has_left.set(true);
    follower.node.set_leader_link(LeaderLink::Extended);
    assert_eq!(follower.forwarded(), NONE);
    assert_eq!(follower.dropped, [1]);
}

/// The follower knows the new leader before it knows the outcome of its earlier proposals.
#[test]
fn lost_write_is_retried_before_newer_writes() {
    let mut follower = Follower::start();
    follower.write(1);
    assert_eq!(follower.forwarded(), [1]);

    follower.receive(
        3,
        Body::Heartbeat { commit: Index::ZERO, context: Bytes::new(), full_voter: NodeId::NONE },
    );
    follower.write(2);
    assert_eq!(follower.forwarded(), NONE);

    follower.commit(3, Bytes::new());
    assert_eq!(follower.forwarded(), [1, 2]);
}

/// The network loses one proposal, and the leader commits the next before it fails. The order of
/// proposing counts, not that of the request IDs.
#[test]
fn lost_write_is_not_retried_after_a_newer_write_was_applied() {
    let mut follower = Follower::start();
    for id in [2, 3, 1] {
        follower.write(id);
        assert_eq!(follower.forwarded(), [id]);
    }

    follower.commit(2, entry_data(3));
    follower.commit(3, Bytes::new());
    assert_eq!(follower.forwarded(), [1]);
    assert_eq!(follower.dropped, [2]);
}

/// Large packets are lost, so the follower gets heartbeats and confirmations, but no entries.
#[test]
fn follower_is_out_of_touch_until_entries_arrive() {
    let mut follower = Follower::start();
    let timeout = follower.node.options().election_ticks;
    let commit = follower.node.raft().commit();
    assert_eq!(follower.contact_after(5 * timeout, Some(commit)), Contact::InTouch);

    let ahead = Some(commit + 100);
    assert_eq!(follower.contact_after(timeout + 4, ahead), Contact::OutOfTouch);
    assert_eq!(follower.contact_after(2 * timeout, ahead), Contact::Stranded);

    follower.commit(2, Bytes::new());
    follower.forwarded();
    assert_eq!(follower.node.status().contact, Contact::InTouch, "catching up is contact");
}

#[test]
fn only_unproposed_writes_of_clients_that_retry_are_returned() {
    let mut follower = Follower::start();
    let timeout = follower.node.options().election_ticks;
    follower.contact_after(timeout, Some(Index::ZERO));
    follower.write(RETRIED);
    assert_eq!(follower.forwarded(), [RETRIED]);
    follower.node.set_leader_link(LeaderLink::Down);
    follower.write(1);
    follower.write(RETRIED + 1);

    assert_eq!(follower.contact_after(2, None), Contact::InTouch);
    assert_eq!(follower.contact_after(3, None), Contact::OutOfTouch);
    assert_eq!(follower.dropped, NONE, "an election may be in progress");
    assert_eq!(follower.contact_after(2 * timeout, None), Contact::Stranded);
    assert_eq!(follower.dropped, [RETRIED + 1]);

    follower.node.set_leader_link(LeaderLink::Extended);
    assert_eq!(follower.forwarded(), [1]);
}

#[test]
fn clients_stay_if_the_other_voters_were_no_quorum() {
    let mut follower = Follower::start();
    let timeout = follower.node.options().election_ticks;
    follower.node.set_connected(&[NodeId(2)]);
    follower.contact_after(timeout, Some(Index::ZERO));
    assert_eq!(follower.contact_after(5 * timeout, None), Contact::InTouch);
}
