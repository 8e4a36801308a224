//! A deterministic Raft core that performs no I/O.
//!
//! The inputs are ticks, messages, proposals and a seed. The outputs are [`Ready`] values, which
//! list the entries to write and apply, the messages to send, and the order that durability
//! requires. The same inputs always produce the same outputs. The crate uses no files, sockets,
//! clocks, threads or global randomness, and treats entry payloads as opaque.
//!
//! The semantics match etcd's raft, so nodes of both implementations can form one group. This
//! includes pre-vote, quorum checks, learners, single-node membership changes that take effect when
//! applied, read index, leadership transfer and pipelined storage writes.
//!
//! ```text
//! tick, step, propose, read_index ... -> Raft -> Ready { write, send, send after sync, apply }
//!                                         ^
//!     persisted(number), set_applied(index), report_snapshot(id, ok) ...
//! ```
//!
//! A single-node group, with a driver that treats every write as instantly durable:
//!
//! ```
//! use quoin_raft::{Config, ConfState, NodeId, Raft, Restored, Role};
//!
//! let id = NodeId(1);
//! let config = Config {
//!     id,
//!     election_ticks: 10,
//!     heartbeat_ticks: 1,
//!     max_size_per_message: 1 << 20,
//!     max_inflight_messages: 512,
//!     max_committed_bytes_per_ready: 1 << 20,
//!     max_uncommitted_bytes: 1 << 30,
//!     pre_vote: true,
//!     check_quorum: true,
//!     seed: 42,
//! };
//! let conf = ConfState { voters: vec![id], learners: vec![] };
//! let mut raft = Raft::new(config, Restored { conf, ..Restored::default() })?;
//! let mut applied = Vec::new();
//! let mut drive = |raft: &mut Raft| {
//!     while let Some(ready) = raft.ready() {
//!         // Send `messages`; write and sync; send `messages_after_sync`.
//!         raft.persisted(ready.number);
//!         for entry in ready.committed {
//!             raft.set_applied(entry.index);
//!             applied.push(entry.data);
//!         }
//!     }
//! };
//!
//! raft.campaign();
//! drive(&mut raft);
//! assert_eq!(raft.role(), Role::Leader);
//! raft.propose(vec!["hello".into()])?;
//! drive(&mut raft);
//! // The leader's first entry is empty.
//! assert_eq!(applied, ["", "hello"]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # State ownership
//!
//! Each part of the state belongs to one module, which keeps its fields private and enforces its
//! invariant:
//!
//! | state | module | invariant |
//! |---|---|---|
//! | term and vote | `ballot` | the term never decreases; one vote per term |
//! | role | `role` | only a candidate becomes leader; only a leader tracks followers |
//! | entries and their progress | `log` | committed entries never change |
//! | membership | `membership` | there is always a voter |
//! | in-flight writes | `write_queue` | writes become durable in order |
//! | recovery from a lost log | `lost_log` | no voting until the log is refilled |
//! | outgoing messages | `outbox` | sent once, in order; votes and acks only after the sync |
//! | leader state | `leader` | cannot change the term, vote or role |
//!
//! The protocol logic is in `election`, `failover` and `tiebreak` (elections), `follower` (handling
//! a leader's messages), `replica_relay` (read replicas) and the submodules of `leader`
//! (replication, reads, transfer and the leader's own removal). The logic modules depend on the
//! state modules, never the reverse.
//!
//! `quorum` decides which voters are enough to elect, commit or confirm, with or without a witness.
//! `space` keeps entries away from a member whose disk is full. `reach` moves the leadership across
//! a broken link.
//!
//! Where to look:
//! - `pace` and `progress`: the followers that lag, as one with a slow disk does.
//! - `witness`: the requests to a witness, and its record.

mod ballot;
mod config;
mod election;
mod error;
mod failover;
mod follower;
mod inspect;
mod leader;
mod log;
mod lost_log;
mod membership;
mod message;
mod notice;
mod outbox;
mod output;
mod pace;
mod progress;
mod quorum;
mod raft;
mod reach;
mod read_only;
mod ready;
mod replica_relay;
mod replica_reset;
mod role;
mod space;
mod space_reports;
mod status;
mod subscription;
mod tiebreak;
mod timer;
mod types;
mod validate;
pub mod witness;
mod witness_link;
mod write_queue;

pub use config::{Config, Restored};
pub use error::{ProposalDropped, ReadDropped, RestoreError, StepError};
pub use message::{Body, Message, Proposal, Rejection};
pub use notice::{NOTICES_MAX, Notice, VoteDecision, VoteKind};
pub use progress::ProgressState;
pub use quorum::majority;
pub use raft::Raft;
pub use ready::{ReadState, Ready, SoftState};
pub use status::{FollowerLag, PeerStatus, RaftStatus, Role};
pub use types::{
    ConfChange, ConfChangeKind, ConfState, Entry, EntryId, EntryKind, HardState, Index, NodeId,
    RaftSnapshot, SnapshotMeta, Term,
};
pub use witness::{
    Candidacy, Grant, WitnessCall, WitnessPosition, WitnessRecord, WitnessRequest, WitnessResponse,
};
pub use witness_link::ConfChangeDecoder;
