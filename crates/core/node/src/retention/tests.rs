//! Tests log retention on a leader whose followers are simulated by injected messages.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest};
use quoin_datadir::{Bootstrap, DataDir};
use quoin_raft::{Body, Message, Term};
use quoin_store::Member;
use quoin_vfs::{FileSystem, MemFs};
use quoin_wal::{EntrySpan, Wal, WalMetadata};

use super::*;
use crate::life::SurveyFacts;
use crate::recover::recover;
use crate::{Node, NodeEvent, NodeOptions, Urgency};

/// The `catchup_entries` setting for these tests.
const CATCHUP: u64 = 10;

/// The leader of a new cluster, with a record of the messages and events that it produced.
struct LeaderFixture {
    node: Node<()>,
    wal: Wal,
    appends: Vec<(NodeId, Index, usize)>,
    /// The recipient and index of each snapshot sent.
    snapshots: Vec<(NodeId, Index)>,
    spans: Vec<EntrySpan>,
    fs: Arc<dyn FileSystem>,
    puts: u64,
}

impl LeaderFixture {
    fn new(members: u64) -> Self {
        Self::with_budget(members, 1 << 20)
    }

    fn with_budget(members: u64, memory_budget: usize) -> Self {
        Self::with_options(members, NodeOptions { memory_budget, ..crate::tests::options() })
    }

    fn with_options(members: u64, options: NodeOptions) -> Self {
        let fs: Arc<dyn FileSystem> = Arc::new(MemFs::new());
        let member =
            |id| Member { id, peer_urls: vec![format!("http://m{id}")], ..Member::default() };
        let metadata = WalMetadata { node: NodeId(1), cluster: 9 };
        let bootstrap = Bootstrap { metadata, members: (1..=members).map(member).collect() };
        let options = NodeOptions { catchup_entries: CATCHUP, ..options };
        let dir = DataDir::new(Path::new("/data"));
        let recovered = recover(&fs, &dir, &quoin_wal::WalOptions::default(), options, &bootstrap);
        let recovered = recovered.expect("an empty directory can be bootstrapped");
        let (node, wal) = (recovered.node, recovered.wal);
        let (appends, snapshots) = (Vec::new(), Vec::new());
        let mut world = Self { node, wal, appends, snapshots, spans: Vec::new(), fs, puts: 0 };
        world.settle();
        world.node.campaign();
        world.settle();
        let term = world.node.raft().term();
        world.deliver(2, term.next(), Body::PreVoteResponse { reject: false, is_blank: false });
        world.deliver(2, term.next(), Body::VoteResponse { reject: false, is_blank: false });
        assert!(world.node.status().is_leader);
        world
    }

    /// Delivers a message from `from`, if that node is a member, and runs the leader until it is
    /// idle.
    fn deliver(&mut self, from: u64, term: Term, body: Body) {
        let from = NodeId(from);
        if self.node.raft().conf().contains(from) {
            let message = Message { from, to: NodeId(1), term, body };
            self.node.step(message).expect("the message is valid");
        }
        self.settle();
    }

    /// Makes member `from` acknowledge all entries up to `index`.
    fn acknowledge(&mut self, from: u64, index: Index) {
        let term = self.node.raft().term();
        self.deliver(from, term, Body::AppendResponse { index, reject: None });
    }

    fn settle(&mut self) {
        for _ in 0..100 {
            let turn = self.node.turn();
            turn.log.append_to(&mut self.wal).expect("in-memory writes succeed");
            if let Some(ready) = turn.log.ready {
                self.node.persisted(ready);
            }
            for message in turn.messages {
                if let Body::Append { prev_index, entries, .. } = message.body {
                    self.appends.push((message.to, prev_index, entries.len()));
                }
            }
            for event in turn.events {
                if let NodeEvent::SendSnapshot(snapshot) = event {
                    self.snapshots.push((snapshot.to, Index(snapshot.checkpoint.id().index)));
                } else if let NodeEvent::Backfill(span) = event {
                    self.spans.push(span);
                }
            }
            if turn.idle {
                return;
            }
        }
        panic!("the node does not become idle");
    }

    /// Proposes `times` puts, each acknowledged by member 2.
    fn write(&mut self, times: u64) {
        self.write_values(times, &Bytes::new());
    }

    fn write_values(&mut self, times: u64, value: &Bytes) {
        for _ in 0..times {
            self.puts += 1;
            let key = Bytes::from_static(b"key");
            let put = Some(PutRequest { key, value: value.clone(), ..PutRequest::default() });
            let request = InternalRaftRequest { put, ..InternalRaftRequest::default() };
            let data = Bytes::from(request.encode_to_vec());
            self.node.propose(self.puts, data, Urgency::Normal, ());
            self.settle();
            self.acknowledge(2, self.node.raft().last_entry().index);
            self.tick();
        }
    }

    /// Advances one tick and delivers a heartbeat response from member 2.
    fn tick(&mut self) {
        self.node.tick();
        let term = self.node.raft().term();
        self.deliver(
            2,
            term,
            Body::HeartbeatResponse {
                context: Bytes::new(),
                lacks_space: false,
                receipt: Index::ZERO,
                reach: 0,
            },
        );
    }

    /// Returns the number of applied entries that are still in memory.
    fn kept(&self) -> u64 {
        let raft = self.node.raft();
        (self.node.status().applied.0 + 1).saturating_sub(raft.first_index().0)
    }

    /// Writes past the catch-up window, then reconnects member 3.
    fn reconnect_third(&mut self) {
        self.reconnect_third_after(5 * CATCHUP);
    }

    fn reconnect_third_after(&mut self, writes: u64) {
        self.write(writes);
        self.snapshots.clear();
        let term = self.node.raft().term();
        let hint_index = Index(3);
        let reject = Some(quoin_raft::Rejection { hint_index, hint_term: Term(1) });
        let asked = self.appends.iter().rfind(|(to, ..)| *to == NodeId(3));
        let index = asked.expect("the leader probed member 3").1;
        self.deliver(3, term, Body::AppendResponse { index, reject });
        self.heartbeat_from_third();
    }

    fn heartbeat_from_third(&mut self) {
        let term = self.node.raft().term();
        self.deliver(
            3,
            term,
            Body::HeartbeatResponse {
                context: Bytes::new(),
                lacks_space: false,
                receipt: Index::ZERO,
                reach: 0,
            },
        );
    }

    /// Reconnects member 3 and returns the index of the snapshot that the leader sends it.
    fn send_snapshot_to_third(&mut self) -> Index {
        self.reconnect_third();
        let [(to, index)] = self.snapshots[..] else { panic!("{:?}", self.snapshots) };
        assert_eq!(to, NodeId(3));
        index
    }
}

/// The entries after a snapshot must be retained while the follower installs it, not only while it
/// is sent. Otherwise the follower falls behind again and needs one snapshot after another.
#[test]
fn entries_after_snapshot_are_retained_until_acknowledged() {
    let mut world = LeaderFixture::new(3);
    let index = world.send_snapshot_to_third();
    world.write(3 * CATCHUP);
    world.node.report_snapshot(NodeId(3), true);
    // Writes continue while the follower installs the snapshot.
    world.write(3 * CATCHUP);
    world.appends.clear();
    world.acknowledge(3, index);
    assert_eq!(world.snapshots.len(), 1, "no second snapshot is needed");
    let sent = world.appends.iter().filter(|(to, ..)| *to == NodeId(3));
    let sent: Vec<_> = sent.map(|(_, after, count)| (*after, *count)).collect();
    let missing = world.node.raft().last_entry().index - index;
    assert_eq!(sent, [(index, usize::try_from(missing).expect("the count fits in usize"))]);
    // Once the follower catches up, retention returns to the normal window.
    world.acknowledge(3, world.node.raft().last_entry().index);
    world.tick();
    world.write(1);
    assert_eq!(world.kept(), CATCHUP);
}

/// The follower rejects an append that overtook the snapshot, then acknowledges the snapshot in the
/// same turn. The rejection must not cause a second snapshot.
#[test]
fn snapshot_is_not_sent_if_obsolete_by_end_of_turn() {
    let mut world = LeaderFixture::new(3);
    let index = world.send_snapshot_to_third();
    world.node.report_snapshot(NodeId(3), true);
    world.settle();
    let (from, to, term) = (NodeId(3), NodeId(1), world.node.raft().term());
    let refused = quoin_raft::Rejection { hint_index: Index(3), hint_term: Term(1) };
    for body in [
        Body::AppendResponse { index, reject: Some(refused) },
        Body::HeartbeatResponse {
            context: Bytes::new(),
            lacks_space: false,
            receipt: Index::ZERO,
            reach: 0,
        },
        Body::AppendResponse { index, reject: None },
    ] {
        world.node.step(Message { from, to, term, body }).expect("the message is valid");
    }
    world.settle();
    assert_eq!(world.snapshots.len(), 1, "the follower acknowledged the first snapshot");
}

/// An unresponsive snapshot recipient must not pin the log forever.
#[test]
fn retention_for_silent_follower_expires() {
    let mut world = LeaderFixture::new(3);
    let index = world.send_snapshot_to_third();
    world.node.report_snapshot(NodeId(3), true);
    world.write(3 * CATCHUP);
    assert_eq!(world.kept(), world.node.status().applied.0 - index.0);
    for _ in 0..=RETENTION_MS.div_ceil(crate::tests::options().tick_ms) {
        world.tick();
    }
    world.write(1);
    assert_eq!(world.kept(), CATCHUP);
}

#[test]
fn retains_exactly_catchup_entries() {
    let mut world = LeaderFixture::new(3);
    world.write(30 * CATCHUP);
    assert_eq!(world.kept(), CATCHUP);
}

#[test]
fn large_entries_are_dropped_once_every_follower_has_them() {
    let mut world = LeaderFixture::new(3);
    let value = Bytes::from(vec![0; REPLICATED_BYTES_MAX / 2]);
    world.write_values(5, &value);
    assert!(world.kept() >= 5, "member 3 lacks them");

    world.acknowledge(3, world.node.raft().last_entry().index);
    world.write(1);
    assert_eq!(world.kept(), 2);
}

/// Retained entries can use hundreds of megabytes, which is wasted without followers.
#[test]
fn sole_member_retains_no_entries() {
    let mut world = LeaderFixture::new(1);
    world.write(3 * CATCHUP);
    assert_eq!(world.kept(), 0);
}

#[test]
fn backfilled_entries_are_sent_then_discarded() {
    let mut world = LeaderFixture::with_budget(3, 0);
    world.reconnect_third();
    // Writes continue during the backfill read.
    world.write(3 * CATCHUP);
    world.heartbeat_from_third();
    let [span] = world.spans[..] else { panic!("{:?}", world.spans) };
    world.wal.flush().expect("in-memory writes succeed");
    let span = EntrySpan { max_bytes: usize::MAX, ..span };
    world.node.backfilled(span.read(world.fs.as_ref(), world.wal.dir()));
    world.write(1);
    world.appends.clear();
    world.heartbeat_from_third();
    let last = world.node.raft().last_entry().index;
    assert_eq!(world.appends, [(NodeId(3), span.first, (last - span.first) as usize)]);
    assert_eq!(world.snapshots, []);
    world.acknowledge(3, last);
    world.write(2);
    assert_eq!(world.kept(), CATCHUP);
}

#[test]
fn snapshot_is_sent_if_backfill_fails() {
    let mut world = LeaderFixture::with_budget(3, 0);
    world.reconnect_third();
    assert_eq!((world.spans.len(), world.snapshots.len()), (1, 0));
    world.node.backfilled(None);
    world.heartbeat_from_third();
    assert_eq!((world.spans.len(), world.snapshots.len()), (1, 1));
}

/// The follower's state may be the only good one, and a snapshot would replace it.
#[test]
fn small_store_is_not_sent_for_a_gap_that_etcd_bridges_with_entries() {
    let memory = crate::MemoryBudget::new(8 * 3 * 7);
    let options = NodeOptions { memory, memory_budget: 1 << 20, ..crate::tests::options() };
    let mut world = LeaderFixture::with_options(3, options);
    world.reconnect_third_after(CATCHUP / 2);
    assert_eq!((world.spans.len(), world.snapshots.len()), (1, 0));
}

#[test]
fn leader_whose_state_differs_sends_entries_or_nothing() {
    let mut world = LeaderFixture::new(3);
    world.write(5 * CATCHUP);
    world.node.set_facts(SurveyFacts { has_diverged: true, ..SurveyFacts::default() });
    world.reconnect_third_after(0);
    assert_eq!((world.spans.len(), world.snapshots.len()), (1, 0));
    world.node.backfilled(None);
    world.heartbeat_from_third();
    assert_eq!(world.snapshots, []);

    world.node.set_facts(SurveyFacts::default());
    world.heartbeat_from_third();
    assert_eq!(world.snapshots.len(), 1);
}

#[test]
fn memory_limit_overrides_the_catch_up_window() {
    // A put of the fixture takes 7 bytes, and the retained entries get an eighth of the limit.
    let memory = crate::MemoryBudget::new(8 * 3 * 7);
    let options = NodeOptions { memory, ..crate::tests::options() };
    let mut limited = LeaderFixture::with_options(3, options);
    limited.write(2 * CATCHUP);
    assert_eq!(limited.kept(), 3);

    let mut unlimited = LeaderFixture::new(3);
    unlimited.write(2 * CATCHUP);
    assert_eq!(unlimited.kept(), CATCHUP);
}
