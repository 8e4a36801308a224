//! Converts Raft messages to and from raftpb, the format that etcd peers exchange.
//!
//! raftpb uses one flat message for all kinds, while [`quoin_raft::Body`] has one variant per kind.
//! Encoding always succeeds. Decoding rejects any message that no peer sends.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::peer_extensions::{BLANK_VOTER, FEED, FENCED_PROPOSAL, SUBSCRIBE};
use quoin_api::raftpb;
use quoin_raft::{
    Body, ConfChange, ConfChangeKind, ConfState, Entry, EntryKind, HardState, Index, Message,
    NodeId, Proposal, RaftSnapshot, Rejection, SnapshotMeta, Term,
};
use quoin_store::AnnouncedSnapshot;
use raftpb::MessageType as Type;
use thiserror::Error;

/// The vote request context that marks an election triggered by a leadership transfer.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

/// An error from decoding a raftpb message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum WireError {
    /// The message type is unknown or local to a node.
    #[error("message type {0} is not for peers")]
    Type(i32),
    /// An entry has an unknown type.
    #[error("unknown entry type {0}")]
    EntryType(i32),
    /// A snapshot message carries no snapshot.
    #[error("snapshot message without a snapshot")]
    NoSnapshot,
    /// The membership is a joint configuration, which etcd never uses, or lists a member as both
    /// voter and learner.
    #[error("joint configuration")]
    JointConfiguration,
}

/// Encodes a message as raftpb.
#[must_use]
pub fn encode(message: Message) -> raftpb::Message {
    let mut wire = raftpb::Message {
        to: message.to.0,
        from: message.from.0,
        term: message.term.0,
        ..raftpb::Message::default()
    };
    wire.r#type = encode_body(message.body, &mut wire);
    wire
}

/// Fills in the fields of `wire` and returns its message type. That is a plain number, because
/// quoin's own types, such as those for read replicas, are not in raftpb's enum.
fn encode_body(body: Body, wire: &mut raftpb::Message) -> i32 {
    let kind = match body {
        Body::Append { prev_index, prev_term, entries, commit } => {
            encode_entries(prev_index, prev_term, entries, wire);
            wire.commit = commit.0;
            Type::MsgApp
        }
        Body::AppendResponse { index, reject } => append_response(index, reject, wire),
        // etcd reads neither `reject_hint` nor `reject` in these two messages.
        Body::Heartbeat { commit, context, full_voter } => {
            wire.reject_hint = full_voter.0;
            wire.commit = commit.0;
            wire.context = context;
            Type::MsgHeartbeat
        }
        Body::HeartbeatResponse { context, lacks_space, receipt, reach } => {
            wire.reject_hint = reach;
            wire.commit = receipt.0;
            wire.reject = lacks_space;
            wire.context = context;
            Type::MsgHeartbeatResp
        }
        Body::Vote { last_index, last_term, transfer } => {
            wire.index = last_index.0;
            wire.log_term = last_term.0;
            // Voters ignore vote requests while they have a live leader, unless this flag is set.
            if transfer {
                wire.context = Bytes::from_static(CAMPAIGN_TRANSFER);
            }
            Type::MsgVote
        }
        Body::VoteResponse { reject, is_blank } => {
            vote_response(Type::MsgVoteResp, reject, is_blank, wire)
        }
        Body::PreVote { last_index, last_term } => {
            wire.index = last_index.0;
            wire.log_term = last_term.0;
            Type::MsgPreVote
        }
        Body::PreVoteResponse { reject, is_blank } => {
            vote_response(Type::MsgPreVoteResp, reject, is_blank, wire)
        }
        Body::Snapshot(snapshot) => {
            wire.snapshot = Some(encode_snapshot(snapshot));
            Type::MsgSnap
        }
        Body::Propose { entries } => return encode_proposals(entries, wire),
        Body::TransferLeader { transferee } => {
            // raftpb has no field for the transferee, so etcd reads it from `from`.
            wire.from = transferee.0;
            Type::MsgTransferLeader
        }
        Body::TimeoutNow => Type::MsgTimeoutNow,
        Body::ReadIndex { context } => {
            wire.entries = context_entries(context);
            Type::MsgReadIndex
        }
        Body::ReadIndexResponse { index, context } => {
            wire.index = index.0;
            wire.entries = context_entries(context);
            Type::MsgReadIndexResp
        }
        Body::Subscribe { source, commit } => {
            wire.index = source.0;
            wire.commit = commit.0;
            return SUBSCRIBE;
        }
        Body::Feed { prev_index, prev_term, entries } => {
            encode_entries(prev_index, prev_term, entries, wire);
            return FEED;
        }
    };
    kind.into()
}

fn encode_entries(
    prev_index: Index,
    prev_term: Term,
    entries: Vec<Entry>,
    wire: &mut raftpb::Message,
) {
    wire.index = prev_index.0;
    wire.log_term = prev_term.0;
    wire.entries = entries.into_iter().map(encode_entry).collect();
}

fn append_response(index: Index, reject: Option<Rejection>, wire: &mut raftpb::Message) -> Type {
    wire.index = index.0;
    // A rejection carries its hint term in `log_term`.
    if let Some(Rejection { hint_index, hint_term }) = reject {
        wire.reject = true;
        wire.reject_hint = hint_index.0;
        wire.log_term = hint_term.0;
    }
    Type::MsgAppResp
}

/// Fills in forwarded proposals and returns the message type. A nonzero term selects quoin's fenced
/// type, which only the leader of that term may append.
fn encode_proposals(entries: Vec<Proposal>, wire: &mut raftpb::Message) -> i32 {
    wire.entries = entries.into_iter().map(encode_proposal).collect();
    if wire.term == 0 { Type::MsgProp.into() } else { FENCED_PROPOSAL }
}

/// Fills in a vote or pre-vote response. `is_blank` means that the voter has no entry from an
/// elected leader. It travels in `context`, which etcd ignores here.
fn vote_response(kind: Type, reject: bool, is_blank: bool, wire: &mut raftpb::Message) -> Type {
    wire.reject = reject;
    if is_blank {
        wire.context = Bytes::from_static(BLANK_VOTER);
    }
    kind
}

/// Encodes a read context as the data of an entry that is never appended.
fn context_entries(context: Bytes) -> Vec<raftpb::Entry> {
    vec![encode_proposal(Proposal { kind: EntryKind::Normal, data: context })]
}

/// Decodes a raftpb message.
///
/// # Errors
/// Fails if the message is malformed, or of a type that peers may not send.
pub fn decode(wire: raftpb::Message) -> Result<Message, WireError> {
    let to = NodeId(wire.to);
    let from = NodeId(wire.from);
    let term = Term(wire.term);

    let body = match wire.r#type {
        FENCED_PROPOSAL if term != Term::ZERO => decode_body(Type::MsgProp, wire)?,
        SUBSCRIBE => Body::Subscribe { source: NodeId(wire.index), commit: Index(wire.commit) },
        FEED => Body::Feed {
            prev_index: Index(wire.index),
            prev_term: Term(wire.log_term),
            entries: wire.entries.into_iter().map(decode_entry).collect::<Result<_, _>>()?,
        },
        kind => decode_body(Type::try_from(kind).map_err(|_| WireError::Type(kind))?, wire)?,
    };
    Ok(Message { to, from, term, body })
}

fn decode_body(kind: Type, wire: raftpb::Message) -> Result<Body, WireError> {
    let index = Index(wire.index);
    let log_term = Term(wire.log_term);
    let is_blank = wire.context == BLANK_VOTER;

    Ok(match kind {
        Type::MsgApp => Body::Append {
            prev_index: index,
            prev_term: log_term,
            entries: wire.entries.into_iter().map(decode_entry).collect::<Result<_, _>>()?,
            commit: Index(wire.commit),
        },
        Type::MsgAppResp => {
            let hint = Rejection { hint_index: Index(wire.reject_hint), hint_term: log_term };
            let reject = if wire.reject { Some(hint) } else { None };
            Body::AppendResponse { index, reject }
        }
        Type::MsgHeartbeat => Body::Heartbeat {
            commit: Index(wire.commit),
            context: wire.context,
            full_voter: NodeId(wire.reject_hint),
        },
        Type::MsgHeartbeatResp => {
            let receipt = Index(wire.commit);
            let raftpb::Message { context, reject: lacks_space, reject_hint: reach, .. } = wire;
            Body::HeartbeatResponse { context, lacks_space, receipt, reach }
        }
        Type::MsgVote => {
            let transfer = wire.context == CAMPAIGN_TRANSFER;
            Body::Vote { last_index: index, last_term: log_term, transfer }
        }
        Type::MsgVoteResp => Body::VoteResponse { reject: wire.reject, is_blank },
        Type::MsgPreVote => Body::PreVote { last_index: index, last_term: log_term },
        Type::MsgPreVoteResp => Body::PreVoteResponse { reject: wire.reject, is_blank },
        Type::MsgSnap => {
            Body::Snapshot(decode_snapshot(wire.snapshot.ok_or(WireError::NoSnapshot)?)?)
        }
        Type::MsgProp => {
            let entries = wire.entries.into_iter().map(decode_proposal);
            Body::Propose { entries: entries.collect::<Result<_, _>>()? }
        }
        Type::MsgTransferLeader => Body::TransferLeader { transferee: NodeId(wire.from) },
        Type::MsgTimeoutNow => Body::TimeoutNow,
        Type::MsgReadIndex => Body::ReadIndex { context: read_context(wire.entries) },
        Type::MsgReadIndexResp => {
            Body::ReadIndexResponse { index, context: read_context(wire.entries) }
        }
        // These types are local to a node. From a peer, they could start elections or acknowledge
        // writes that never happened.
        Type::MsgHup
        | Type::MsgBeat
        | Type::MsgUnreachable
        | Type::MsgSnapStatus
        | Type::MsgCheckQuorum
        | Type::MsgStorageAppend
        | Type::MsgStorageAppendResp
        | Type::MsgStorageApply
        | Type::MsgStorageApplyResp
        | Type::MsgForgetLeader => return Err(WireError::Type(wire.r#type)),
    })
}

/// Returns the context of a read index message, which raftpb carries in the first entry.
fn read_context(entries: Vec<raftpb::Entry>) -> Bytes {
    entries.into_iter().next().map(|entry| entry.data).unwrap_or_default()
}

fn encode_entry(entry: Entry) -> raftpb::Entry {
    raftpb::Entry {
        r#type: entry.kind as i32,
        term: entry.term.0,
        index: entry.index.0,
        data: entry.data,
    }
}

fn decode_entry(wire: raftpb::Entry) -> Result<Entry, WireError> {
    let term = Term(wire.term);
    let index = Index(wire.index);
    let Proposal { kind, data } = decode_proposal(wire)?;
    Ok(Entry { kind, term, index, data })
}

fn encode_proposal(Proposal { kind, data }: Proposal) -> raftpb::Entry {
    encode_entry(Entry { kind, data, ..Entry::default() })
}

fn decode_proposal(wire: raftpb::Entry) -> Result<Proposal, WireError> {
    let kind =
        raftpb::EntryType::try_from(wire.r#type).map_err(|_| WireError::EntryType(wire.r#type))?;
    let kind = match kind {
        raftpb::EntryType::EntryNormal => EntryKind::Normal,
        raftpb::EntryType::EntryConfChange => EntryKind::ConfChange,
        raftpb::EntryType::EntryConfChangeV2 => EntryKind::ConfChangeV2,
    };
    Ok(Proposal { kind, data: wire.data })
}

/// Returns the index, term, membership and v2 store that a snapshot message declares for the
/// database that follows it.
#[must_use]
pub fn announced(snapshot: &RaftSnapshot) -> AnnouncedSnapshot {
    let RaftSnapshot { meta: SnapshotMeta { index, term, conf }, data } = snapshot;
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let voters = ids(&conf.voters);
    let learners = ids(&conf.learners);
    let conf = quoin_store::StoredConfState { voters, learners };
    AnnouncedSnapshot { index: index.0, term: term.0, conf, v2_store: data.clone(), local_v2: None }
}

fn encode_snapshot(snapshot: RaftSnapshot) -> raftpb::Snapshot {
    let SnapshotMeta { index, term, conf } = snapshot.meta;
    let ids = |nodes: Vec<NodeId>| nodes.into_iter().map(|node| node.0).collect();
    let conf_state = raftpb::ConfState {
        voters: ids(conf.voters),
        learners: ids(conf.learners),
        ..raftpb::ConfState::default()
    };
    let metadata =
        raftpb::SnapshotMetadata { conf_state: Some(conf_state), index: index.0, term: term.0 };
    raftpb::Snapshot { data: snapshot.data, metadata: Some(metadata) }
}

fn decode_snapshot(wire: raftpb::Snapshot) -> Result<RaftSnapshot, WireError> {
    let metadata = wire.metadata.ok_or(WireError::NoSnapshot)?;
    let conf = metadata.conf_state.unwrap_or_default();
    // A joint configuration needs two majorities. Treating it as a simple one would commit with
    // only one.
    if !conf.voters_outgoing.is_empty() || !conf.learners_next.is_empty() || conf.auto_leave {
        return Err(WireError::JointConfiguration);
    }

    // Peers may list members in any order. Sort them so that configurations can be compared.
    let sorted = |mut ids: Vec<u64>| -> Vec<NodeId> {
        ids.sort_unstable();
        ids.dedup();
        ids.into_iter().map(NodeId).collect()
    };
    let conf = ConfState { voters: sorted(conf.voters), learners: sorted(conf.learners) };
    if conf.learners.iter().any(|learner| conf.voters.contains(learner)) {
        return Err(WireError::JointConfiguration);
    }

    let meta = SnapshotMeta { index: Index(metadata.index), term: Term(metadata.term), conf };
    Ok(RaftSnapshot { meta, data: wire.data })
}

/// Converts a raftpb configuration change to Raft's type. An unknown change type becomes a no-op,
/// as on every other member.
#[must_use]
pub fn conf_change(wire: &raftpb::ConfChange) -> ConfChange {
    let node = NodeId(wire.node_id);
    let kind = match raftpb::ConfChangeType::try_from(wire.r#type) {
        Ok(raftpb::ConfChangeType::ConfChangeAddNode) => ConfChangeKind::AddVoter,
        Ok(raftpb::ConfChangeType::ConfChangeRemoveNode) => ConfChangeKind::Remove,
        Ok(raftpb::ConfChangeType::ConfChangeUpdateNode) => ConfChangeKind::Update,
        Ok(raftpb::ConfChangeType::ConfChangeAddLearnerNode) => ConfChangeKind::AddLearner,
        Err(_) => return ConfChange { kind: ConfChangeKind::Update, node: NodeId::NONE },
    };
    ConfChange { kind, node }
}

/// Decodes the payload of a membership change.
pub(crate) fn decode_conf_change(data: &[u8]) -> Option<ConfChange> {
    raftpb::ConfChange::decode(data).ok().as_ref().map(conf_change)
}

/// Returns the initial hard state of every member of a new cluster. It commits the first entries,
/// one per member, in term 1.
#[must_use]
pub fn bootstrap_hard_state(members: u64) -> HardState {
    HardState { term: Term(1), vote: NodeId::NONE, commit: Index(members) }
}
