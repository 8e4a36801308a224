//! Unit tests for request IDs, waiters, reads, the raftpb mapping and fatal errors. The simulator
//! tests complete clusters.

mod retries;

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest};
use quoin_api::membershippb::ClusterVersionSetRequest;
use quoin_api::raftpb;
use quoin_datadir::{Bootstrap, DataDir, RecoverError};
use quoin_raft::{
    Body, ConfState, Entry, EntryKind, Index, Message, NodeId, Proposal, RaftSnapshot, Rejection,
    Role, SnapshotMeta, StepError, Term,
};
use quoin_store::{EntryData, Member, MemberChange, Store};

use crate::{
    Completion, Node, NodeEvent, NodeFatal, NodeOptions, RequestFailure, RequestIds, Turn, Urgency,
};
use quoin_vfs::{CrashMode, Fault, FaultFs, FileSystem, MemFs};
use quoin_wal::{Wal, WalMetadata};

use crate::reads::PendingReads;
use crate::recover::{Recovered, recover};
use crate::waiters::Waiters;
use crate::wire::{self, WireError};

#[test]
fn request_ids_contain_member_id_and_increase() {
    let ids = RequestIds::new(NodeId(0x1234_5678_9abc_def0), 0x01_0203_0405);
    let (first, second) = (ids.next(), ids.next());
    assert_eq!(first, 0xdef0_0102_0304_0501);
    assert_eq!(second, first + 1);
}

#[test]
fn request_ids_keep_member_id_when_suffix_wraps() {
    let ids = RequestIds::new(NodeId(7), u64::MAX);
    for _ in 0..300 {
        assert_eq!(ids.next() >> 48, 7);
    }
}

#[test]
fn waiters_expire_in_deadline_order() {
    let mut waiters = Waiters::new();
    assert!(waiters.insert(1, 10, "a").is_none());
    assert!(waiters.insert(2, 20, "b").is_none());
    assert_eq!(waiters.take_expired(9), None);
    assert_eq!(waiters.take_expired(10), Some((1, "a")));
    assert_eq!(waiters.take_expired(10), None);
    assert_eq!(waiters.take(2), Some("b"));
    assert_eq!(waiters.len(), 0);
}

#[test]
fn duplicate_request_id_returns_previous_waiter() {
    let mut waiters = Waiters::new();
    assert!(waiters.insert(1, 10, "a").is_none());
    assert_eq!(waiters.insert(1, 10, "b"), Some("a"));
    assert_eq!(waiters.drain().collect::<Vec<_>>(), ["b"]);
}

#[test]
fn read_joins_only_rounds_started_after_it() {
    let mut reads = PendingReads::new(100);
    reads.push(50, "early");
    let first = reads.start_round(5).expect("a read waits");
    reads.push(50, "late");
    reads.confirm(&first, Index(3));
    assert_eq!(reads.take_ready(|index, _| index <= Index(2)), Vec::<&str>::new());
    assert_eq!(reads.take_ready(|index, _| index <= Index(3)), ["early"]);
    let second = reads.start_round(5).expect("the late read waits");
    assert_ne!(first, second);
    reads.confirm(&second, Index(3));
    assert_eq!(reads.take_ready(|index, _| index <= Index(3)), ["late"]);
}

/// etcd served stale reads after a pause (etcd issue 20418): a retried read index request reused
/// its ID, so the acknowledgment of an old heartbeat satisfied the retry.
#[test]
fn retry_has_a_new_context() {
    let mut reads = PendingReads::new(100);
    reads.push(50, "read");
    let first = reads.start_round(5).expect("a read waits");
    let retry = reads.retry_rounds(5, 10).expect("the round is late");
    assert_ne!(first, retry);
    reads.confirm(&retry, Index(2));
    assert_eq!(reads.take_ready(|index, _| index <= Index(9)), ["read"]);

    reads.push(50, "later");
    reads.start_round(15).expect("a read waits");
    reads.confirm(&first, Index(1));
    assert_eq!(reads.take_ready(|index, _| index <= Index(9)), Vec::<&str>::new());
}

#[test]
fn reads_expire_at_every_stage() {
    let mut reads = PendingReads::new(0);
    reads.push(10, "confirmed");
    let context = reads.start_round(5).expect("a read waits");
    reads.confirm(&context, Index(9));
    reads.push(10, "in a round");
    reads.start_round(5).expect("a read waits");
    reads.push(10, "arrived");
    reads.push(11, "later");
    let mut expired = reads.take_expired(10);
    expired.sort_unstable();
    assert_eq!(expired, ["arrived", "confirmed", "in a round"]);
    assert_eq!(reads.len(), 1);
}

#[test]
fn confirmation_with_unknown_context_is_ignored() {
    let mut reads = PendingReads::new(7);
    reads.push(10, "read");
    reads.start_round(5).expect("a read waits");
    reads.confirm(b"short", Index(1));
    reads.confirm(&8_u64.to_be_bytes(), Index(1));
    assert_eq!(reads.take_ready(|index, _| index <= Index(9)), Vec::<&str>::new());
}

fn bodies() -> Vec<Body> {
    let context = Bytes::from_static(b"12345678");
    let entry = Entry {
        kind: EntryKind::ConfChange,
        term: Term(2),
        index: Index(8),
        data: context.clone(),
    };
    let meta = SnapshotMeta {
        index: Index(9),
        term: Term(3),
        conf: ConfState { voters: vec![NodeId(1), NodeId(2)], learners: vec![NodeId(3)] },
    };
    let rejection = Rejection { hint_index: Index(4), hint_term: Term(1) };
    vec![
        Body::Append {
            prev_index: Index(7),
            prev_term: Term(2),
            entries: vec![entry],
            commit: Index(6),
        },
        Body::AppendResponse { index: Index(8), reject: None },
        Body::AppendResponse { index: Index(7), reject: Some(rejection) },
        Body::Heartbeat { commit: Index(6), context: context.clone(), full_voter: NodeId::NONE },
        Body::Heartbeat { commit: Index(6), context: context.clone(), full_voter: NodeId(3) },
        Body::HeartbeatResponse {
            context: context.clone(),
            lacks_space: false,
            receipt: Index::ZERO,
            reach: 0,
        },
        Body::HeartbeatResponse {
            context: context.clone(),
            lacks_space: true,
            receipt: Index::ZERO,
            reach: 0,
        },
        Body::Vote { last_index: Index(8), last_term: Term(2), transfer: true },
        Body::Vote { last_index: Index(8), last_term: Term(2), transfer: false },
        Body::VoteResponse { reject: true, is_blank: false },
        Body::PreVote { last_index: Index(8), last_term: Term(2) },
        Body::PreVoteResponse { reject: false, is_blank: false },
        Body::Snapshot(RaftSnapshot { meta, data: context.clone() }),
        Body::Propose {
            entries: vec![Proposal { kind: EntryKind::Normal, data: context.clone() }],
        },
        Body::TimeoutNow,
        Body::ReadIndex { context: context.clone() },
        Body::ReadIndexResponse { index: Index(8), context },
    ]
}

#[test]
fn every_message_round_trips_through_raftpb() {
    for body in bodies() {
        let message = Message { to: NodeId(1), from: NodeId(2), term: Term(3), body };
        assert_eq!(wire::decode(wire::encode(message.clone())), Ok(message));
    }
}

#[test]
fn transfer_encodes_target_as_sender() {
    let body = Body::TransferLeader { transferee: NodeId(5) };
    let message = Message { to: NodeId(1), from: NodeId(2), term: Term(0), body: body.clone() };
    let wire = wire::encode(message);
    assert_eq!(wire.from, 5);
    assert_eq!(wire::decode(wire).map(|message| message.body), Ok(body));
}

/// etcd 3.5 includes an empty snapshot in every message.
#[test]
fn empty_snapshot_in_other_messages_is_ignored() {
    let empty = raftpb::Snapshot {
        metadata: Some(raftpb::SnapshotMetadata::default()),
        ..raftpb::Snapshot::default()
    };
    let mut wire = raftpb::Message { snapshot: Some(empty), ..raftpb::Message::default() };
    wire.set_type(raftpb::MessageType::MsgHeartbeat);
    let body =
        Body::Heartbeat { commit: Index(0), context: Bytes::new(), full_voter: NodeId::NONE };
    assert_eq!(wire::decode(wire).map(|message| message.body), Ok(body));
}

#[test]
fn local_and_malformed_messages_are_rejected() {
    let mut wire = raftpb::Message::default();
    assert_eq!(wire::decode(wire.clone()), Err(WireError::Type(0)));
    wire.r#type = 99;
    assert_eq!(wire::decode(wire.clone()), Err(WireError::Type(99)));
    wire.set_type(raftpb::MessageType::MsgSnap);
    assert_eq!(wire::decode(wire.clone()), Err(WireError::NoSnapshot));
    wire.set_type(raftpb::MessageType::MsgApp);
    wire.entries = vec![raftpb::Entry { r#type: 3, ..raftpb::Entry::default() }];
    assert_eq!(wire::decode(wire), Err(WireError::EntryType(3)));
}

/// A member cannot be both a voter and a learner. Accepting such a snapshot would install a
/// different membership from the one received.
#[test]
fn contradictory_membership_is_rejected() {
    let conf_state =
        raftpb::ConfState { voters: vec![1, 2], learners: vec![2], ..raftpb::ConfState::default() };
    let metadata = raftpb::SnapshotMetadata { conf_state: Some(conf_state), index: 1, term: 1 };
    let snapshot = raftpb::Snapshot { metadata: Some(metadata), data: Bytes::new() };
    let mut wire = raftpb::Message { snapshot: Some(snapshot), ..raftpb::Message::default() };
    wire.set_type(raftpb::MessageType::MsgSnap);
    assert_eq!(wire::decode(wire), Err(WireError::JointConfiguration));
}

/// Starts member 1 of a two-member cluster in `dir`.
fn start(fs: &Arc<dyn FileSystem>, dir: &DataDir) -> Result<Recovered<()>, RecoverError> {
    start_with(fs, dir, 2)
}

/// Like [`start`], with the waiter types `C`.
fn start_with<C: crate::ClientWaiters>(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
    voters: u64,
) -> Result<Recovered<C>, RecoverError> {
    let member = |id| Member { id, peer_urls: vec![format!("http://m{id}")], ..Member::default() };
    let metadata = WalMetadata { node: NodeId(1), cluster: 9 };
    let bootstrap = Bootstrap { metadata, members: (1..=voters).map(member).collect() };
    recover(fs, dir, &quoin_wal::WalOptions::default(), options(), &bootstrap)
}

/// Returns a newly bootstrapped follower in a two-member cluster. Entries 1 and 2, in term 1, add
/// the members.
fn follower() -> (Node<()>, Wal) {
    let fs: Arc<dyn FileSystem> = Arc::new(MemFs::new());
    let recovered = start(&fs, &DataDir::new(Path::new("/data")));
    let recovered = recovered.expect("an empty directory can be bootstrapped");
    (recovered.node, recovered.wal)
}

/// The WAL can be missing because its disk is not mounted or `--wal-dir` was omitted. Bootstrapping
/// again would lose acknowledged entries and could vote twice in one term.
#[test]
fn member_with_missing_wal_does_not_bootstrap_again() {
    let dir = DataDir::new(Path::new("/data"));
    let elsewhere = dir.clone().with_wal(Path::new("/wal"));
    let fs: Arc<dyn FileSystem> = Arc::new(MemFs::new());
    drop(start(&fs, &elsewhere).expect("a member with a separate WAL directory starts"));
    // There is no checkpoint yet.
    let Err(refused) = start(&fs, &dir) else { panic!("the member bootstrapped again") };
    assert_matches!(&refused, RecoverError::NoLog { .. }, "{refused}");
    let text = refused.to_string();
    assert!(text.contains("/data/member/store") && text.contains("/data/member/wal"), "{text}");
    assert!(text.contains("etcdutl salvage"), "the store may be the only copy: {text}");
    assert!(
        !Wal::exists(fs.as_ref(), &dir.wal()).expect("in-memory reads succeed"),
        "no WAL was created"
    );
    drop(start(&fs, &elsewhere).expect("the member restarts with its WAL"));

    // A checkpoint alone also proves that a WAL existed, even without the marker file.
    let fs: Arc<dyn FileSystem> = Arc::new(MemFs::new());
    fs.create_dir_all(&dir.store()).expect("in-memory writes succeed");
    let mut store = Store::new();
    let empty = Bytes::new();
    store.apply(1, 1, EntryData::Normal(&empty)).expect("an empty entry is valid");
    let checkpoint = store.checkpoint(quoin_store::StoredConfState::default());
    checkpoint.write(fs.as_ref(), &dir.store()).expect("in-memory writes succeed");
    assert_matches!(start(&fs, &dir), Err(RecoverError::NoLog { .. }));
}

/// A first startup that crashes before the WAL is durable must not block the next startup.
#[test]
fn interrupted_bootstrap_is_repeated() {
    let dir = DataDir::new(Path::new("/data"));
    for operations in 0..60 {
        let disk = MemFs::new();
        let faulty = FaultFs::new(Arc::new(disk.clone()));
        faulty.fail_after(operations, Fault::Device);
        let cut: Arc<dyn FileSystem> = Arc::new(faulty);
        drop(start(&cut, &dir));
        let after: Arc<dyn FileSystem> = Arc::new(disk.crash(CrashMode::KeepSynced));
        assert!(start(&after, &dir).is_ok(), "after {operations} operations");
    }
}

/// Runs one turn and immediately writes and syncs its log work.
fn turn(node: &mut Node<()>, wal: &mut Wal) -> Turn<()> {
    let turn = node.turn();
    turn.log.append_to(wal).expect("in-memory writes succeed");
    wal.sync().expect("in-memory syncs succeed");
    if let Some(ready) = turn.log.ready {
        node.persisted(ready);
    }
    turn
}

/// Runs turns until the node is idle, and returns their events.
fn settle(node: &mut Node<()>, wal: &mut Wal) -> Vec<NodeEvent> {
    let mut events = Vec::new();
    for _ in 0..20 {
        let turn = turn(node, wal);
        events.extend(turn.events);
        if turn.idle {
            return events;
        }
    }
    panic!("the node does not become idle: {events:?}");
}

/// Returns the only member of a new cluster, before its election.
fn only_member() -> (Node<()>, Wal) {
    let fs: Arc<dyn FileSystem> = Arc::new(MemFs::new());
    let metadata = WalMetadata { node: NodeId(1), cluster: 9 };
    let member = Member { id: 1, peer_urls: vec!["http://m1".to_owned()], ..Member::default() };
    let bootstrap = Bootstrap { metadata, members: vec![member] };
    let dir = DataDir::new(Path::new("/data"));
    let recovered =
        recover::<()>(&fs, &dir, &quoin_wal::WalOptions::default(), options(), &bootstrap);
    let Recovered { node, wal, .. } = recovered.expect("an empty directory can be bootstrapped");
    (node, wal)
}

/// Returns the leader of a single-member cluster.
fn leader() -> (Node<()>, Wal) {
    let (mut node, mut wal) = only_member();
    settle(&mut node, &mut wal);
    node.campaign();
    settle(&mut node, &mut wal);
    assert!(node.status().is_leader);
    (node, wal)
}

/// An undecodable entry in the log would crash every member, on apply and on every restart. The
/// leader must reject such a proposal from a peer.
#[test]
fn inapplicable_proposal_is_not_appended() {
    let (mut node, mut wal) = leader();
    let last = node.raft().last_entry().index;

    let version = |ver: &str| {
        let ver = ver.to_owned();
        let cluster_version_set = Some(ClusterVersionSetRequest { ver });
        let request = InternalRaftRequest { cluster_version_set, ..Default::default() };
        Bytes::from(request.encode_to_vec())
    };
    let change = raftpb::ConfChange { r#type: 9, node_id: 5, ..Default::default() };
    let proposal = |kind, data| Proposal { kind, data };
    let good = proposal(EntryKind::Normal, version("3.7.0"));
    let bad = [
        proposal(EntryKind::Normal, Bytes::from_static(b"\xff\xff")),
        proposal(EntryKind::Normal, version("latest")),
        // An unknown field, as a later release might send.
        proposal(EntryKind::Normal, Bytes::from_static(b"\xc2\xbb\x01\x00")),
        proposal(EntryKind::ConfChange, Bytes::from_static(b"\xff")),
        proposal(EntryKind::ConfChange, Bytes::from(change.encode_to_vec())),
        proposal(EntryKind::ConfChangeV2, Bytes::new()),
    ];
    let propose = |entries| Message {
        from: NodeId(2),
        to: NodeId(1),
        term: Term(0),
        body: Body::Propose { entries },
    };
    node.confirm_sender(NodeId(2));
    for entry in bad {
        // One invalid entry rejects the whole message.
        let refused = node.step(propose(vec![good.clone(), entry.clone()]));
        assert!(refused.is_err_and(|error| !error.is_fatal()), "{entry:?}");
        assert!(settle(&mut node, &mut wal).is_empty(), "{entry:?}");
        assert_eq!(node.raft().last_entry().index, last, "{entry:?}");
    }
    node.step(propose(vec![good])).expect("the proposal is valid");
    settle(&mut node, &mut wal);
    assert_eq!(node.raft().last_entry().index, last.next());
}

/// The second of two concurrent membership changes must fail immediately. A timeout would leave the
/// client unsure whether the change was applied.
#[test]
fn impossible_membership_change_fails_immediately() {
    let (mut node, mut wal) = leader();
    let change = |request: u64, id: u64, is_promote: bool| {
        let peer_urls = vec![format!("http://m{id}")];
        let member = Member { id, peer_urls, is_learner: !is_promote, ..Member::default() };
        let kind = match is_promote {
            true => raftpb::ConfChangeType::ConfChangeAddNode,
            false => raftpb::ConfChangeType::ConfChangeAddLearnerNode,
        };
        let context = Bytes::from(member.to_json(is_promote.then_some(true)));
        let change = raftpb::ConfChange { id: request, r#type: kind.into(), node_id: id, context };
        Bytes::from(change.encode_to_vec())
    };
    let mut completions = |node: &mut Node<()>| -> Vec<Result<(), RequestFailure>> {
        let turns = (0..5).flat_map(|_| turn(node, &mut wal).completions);
        let outcome = |completion| match completion {
            Completion::Write((), result) => result.map(drop),
            other @ (Completion::Read(..) | Completion::Lease(..) | Completion::LeaseList(..)) => {
                panic!("{other:?}")
            }
        };
        turns.map(outcome).collect()
    };
    node.change_members(7, change(7, 2, false), None, ());
    node.change_members(8, change(8, 3, false), None, ());
    assert_eq!(completions(&mut node), [Err(RequestFailure::ProposalDropped), Ok(())]);
    assert_eq!(node.raft().conf().learners, [NodeId(2)]);
    // The learner has not acknowledged any entries yet.
    node.change_members(9, change(9, 2, true), Some(NodeId(2)), ());
    assert_eq!(completions(&mut node), [Err(RequestFailure::LearnerNotReady)]);

    let (mut node, mut wal) = follower();
    settle(&mut node, &mut wal);
    node.change_members(7, change(7, 3, false), None, ());
    node.change_members(8, change(8, 3, true), Some(NodeId(3)), ());
    let refused = [RequestFailure::ProposalDropped, RequestFailure::NotLeader];
    let failures = node.turn().completions.into_iter().map(|completion| match completion {
        Completion::Write((), Err(failure)) => failure,
        other @ (Completion::Write(..)
        | Completion::Read(..)
        | Completion::Lease(..)
        | Completion::LeaseList(..)) => panic!("{other:?}"),
    });
    assert_eq!(failures.collect::<Vec<_>>(), refused);
}

/// Runs six turns. Returns `is_sole_and_current` of each, as `y` or `n`.
fn sole_turns(node: &mut Node<()>, wal: &mut Wal) -> String {
    let mut next = || {
        let Turn { status, messages, .. } = turn(node, wal);
        assert!(!status.is_sole_and_current || messages.is_empty(), "{messages:?}");
        if status.is_sole_and_current { 'y' } else { 'n' }
    };
    (0..6).map(|_| next()).collect()
}

#[test]
fn only_member_is_current_once_it_commits_in_its_term() {
    let (mut node, mut wal) = only_member();
    assert_eq!(sole_turns(&mut node, &mut wal), "nnnnnn", "not elected");
    node.campaign();
    // The turns write the vote and the leader's empty entry, and then apply that entry.
    assert_eq!(sole_turns(&mut node, &mut wal), "nnyyyy");
}

#[test]
fn member_is_not_sole_while_another_may_be_ahead_of_it() {
    let (mut node, mut wal) = leader();
    let peer_urls = vec!["http://m2".to_owned()];
    let learner = Member { id: 2, peer_urls, is_learner: true, ..Member::default() };
    node.change_members(7, MemberChange::Add(learner).encode(7), None, ());
    assert_eq!(sole_turns(&mut node, &mut wal), "ynnnnn");

    // The removal commits together with more entries than one turn applies.
    node.change_members(8, MemberChange::Remove(2).encode(8), None, ());
    for id in 9..12 {
        let value = Bytes::from(vec![0; 100 << 10]);
        let put = Some(PutRequest { key: Bytes::from("k"), value, ..PutRequest::default() });
        let request = InternalRaftRequest { id, put, ..InternalRaftRequest::default() };
        node.propose(id, Bytes::from(request.encode_to_vec()), Urgency::Normal, ());
    }
    assert_eq!(sole_turns(&mut node, &mut wal), "nnnyyy");
}

/// After a fatal entry in the middle of a batch, applying the next entry would trip the ordering
/// assertion and abort before the real error is reported.
#[test]
fn apply_stops_at_first_fatal_entry() {
    let (mut node, mut wal) = follower();
    settle(&mut node, &mut wal);
    assert_eq!(node.status().applied, Index(2));
    let entry =
        |index, kind| Entry { kind, term: Term(2), index: Index(index), ..Entry::default() };
    let body = Body::Append {
        prev_index: Index(2),
        prev_term: Term(1),
        entries: vec![entry(3, EntryKind::ConfChangeV2), entry(4, EntryKind::Normal)],
        commit: Index(4),
    };
    let append = Message { to: NodeId(1), from: NodeId(2), term: Term(2), body };
    node.step(append).expect("a leader may append");
    let fatal = (0..5).find_map(|_| turn(&mut node, &mut wal).fatal);
    assert_matches!(fatal, Some(NodeFatal::Apply(_)));
    assert_eq!(node.status().applied, Index(2));
}

/// A non-member's message must not reach Raft. A heartbeat with a higher term would depose the
/// leader, and a commit index beyond the log would look like corruption and stop the member.
#[test]
fn messages_from_unknown_sender_are_rejected() {
    let (mut node, mut wal) = follower();
    settle(&mut node, &mut wal);
    let before = (node.status(), node.raft().last_entry());
    let context = Bytes::new();
    let deadly = Body::Heartbeat { commit: Index(99), context, full_voter: NodeId::NONE };
    for body in bodies().into_iter().chain([deadly.clone()]) {
        let unknown_sender = Message { to: NodeId(1), from: NodeId(66), term: Term(7), body };
        let heard = if let Body::Snapshot(snapshot) = &unknown_sender.body {
            let index = snapshot.meta.index.0;
            let refused = node.step_snapshot(unknown_sender, Store::new());
            let work = node.turn().log;
            let discarded: Vec<u64> = work.discard.iter().map(|state| state.index).collect();
            assert_eq!((discarded, work.adopt), (vec![index], None));
            refused
        } else {
            node.step(unknown_sender)
        };
        assert_eq!(heard, Err(StepError::UnknownSender(NodeId(66))));
        settle(&mut node, &mut wal);
        assert_eq!((node.status(), node.raft().last_entry()), before);
    }

    // A leader that joined while this member was down is accepted once another member confirms it.
    let beat = |from, commit| {
        let body = Body::Heartbeat {
            commit: Index(commit),
            context: Bytes::new(),
            full_voter: NodeId::NONE,
        };
        Message { to: NodeId(1), from: NodeId(from), term: Term(7), body }
    };
    node.confirm_sender(NodeId(66));
    assert_eq!(node.step(beat(66, 0)), Ok(()));
    assert_eq!(node.raft().leader(), NodeId(66));

    // A sender is also accepted once the log has an entry that adds it, even if unapplied.
    let change = raftpb::ConfChange {
        r#type: raftpb::ConfChangeType::ConfChangeAddNode.into(),
        node_id: 3,
        ..Default::default()
    };
    assert_eq!(node.step(beat(3, 0)), Err(StepError::UnknownSender(NodeId(3))));
    let entry = Entry {
        kind: EntryKind::ConfChange,
        term: Term(7),
        index: Index(3),
        data: Bytes::from(change.encode_to_vec()),
    };
    let (prev_index, prev_term, entries) = (Index(2), Term(1), vec![entry]);
    let body = Body::Append { prev_index, prev_term, entries, commit: Index(2) };
    let append = Message { to: NodeId(1), from: NodeId(66), term: Term(7), body };
    node.step(append).expect("the sender is confirmed");
    assert_eq!(node.status().commit, Index(2));
    let vote = Body::Vote { last_index: Index(3), last_term: Term(7), transfer: true };
    let vote = Message { to: NodeId(1), from: NodeId(3), term: Term(8), body: vote };
    assert_eq!(node.step(vote), Ok(()));
    assert_eq!(node.status().term, Term(8));
}

/// After a full cluster restart there is no leader, so members should not wait a whole election
/// timeout for one.
#[test]
fn election_can_be_hastened_until_leader_is_known() {
    let ticks_to_campaign = |hastened: u32| {
        let (mut node, mut wal) = follower();
        settle(&mut node, &mut wal);
        node.advance_election_timer(hastened);
        let mut ticks = 0;
        while node.raft().role() == Role::Follower {
            node.tick();
            ticks += 1;
            assert!(ticks < 20, "no campaign after two election timeouts");
        }
        ticks
    };
    let whole = ticks_to_campaign(0);
    assert!(whole >= 10, "{whole}");
    assert_eq!(ticks_to_campaign(8), whole - 8);
    assert_eq!(ticks_to_campaign(u32::MAX), whole - 10);

    let (mut node, mut wal) = follower();
    settle(&mut node, &mut wal);
    let body =
        Body::Heartbeat { commit: Index::ZERO, context: Bytes::new(), full_voter: NodeId::NONE };
    let heartbeat = Message { to: NodeId(1), from: NodeId(2), term: Term(2), body };
    node.step(heartbeat).expect("the heartbeat is valid");
    node.advance_election_timer(u32::MAX);
    assert_eq!((node.raft().role(), node.raft().leader()), (Role::Follower, NodeId(2)));
}

#[test]
fn snapshot_message_without_data_is_rejected() {
    let (mut node, _wal) = follower();
    let body = Body::Snapshot(RaftSnapshot::default());
    let message = Message { to: NodeId(1), from: NodeId(2), term: Term(2), body };
    assert!(node.step(message).is_err());
}

pub(crate) fn options() -> NodeOptions {
    NodeOptions {
        id: NodeId(1),
        election_ticks: 10,
        heartbeat_ticks: 1,
        tick_ms: 100,
        lease_checkpoint_ticks: 100,
        lease_checkpoints: true,
        request_timeout_ticks: 70,
        read_retry_ticks: 5,
        snapshot_count: 10_000,
        memory_budget: 0,
        memory: crate::MemoryBudget::UNLIMITED,
        segment_bytes: 32 << 20,
        catchup_entries: 5_000,
        pre_vote: true,
        seed: 1,
        start_ms: 1,
    }
}
