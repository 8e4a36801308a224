//! Consensus as a value: a Raft core without input or output.
//!
//! Ticks, messages, proposals and a seed come in; [`Ready`] values go out and say what must be
//! durable before what may be sent or applied. The same inputs give the same outputs, always.
//! The semantics are those of etcd's raft, so that nodes of both can form one group: pre-vote,
//! quorum checks, learners, membership changes of one node that are active when applied, reads
//! confirmed by a majority, leadership transfer, and storage writes that overlap.
//!
//! ```text
//! tick, step, propose, read_index ... -> Raft -> Ready { write, send, send after sync, apply }
//!                                         ^
//!     persisted(number), set_applied(index), report_snapshot(id, ok) ...
//! ```
//!
//! A group of one, whose driver has a perfect disk:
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
//! # Who may change what
//!
//! The state is grouped by owner. Fields are private, so these modules are the only ones that can
//! break the promise of their group:
//!
//! | group | owner | promise |
//! |---|---|---|
//! | term and vote | `ballot` | the term never goes back, one vote in a term |
//! | role | `role` | only a candidate is elected; only a leader has followers to look after |
//! | entries and their fate | `log` | what is committed never changes |
//! | members | `membership` | there is always a voter |
//! | writes in flight | `write_queue` | durable in order |
//! | promises that were lost | `lost_log` | no vote before the log is there again |
//! | messages | `outbox` | sent once, in order, promises after the sync |
//! | leadership | `leader` | cannot touch term, vote or role |
//!
//! The rules are in `raft::election` (who leads), `raft::follower` (what a leader's messages do)
//! and below `leader` (replication, reads, transfer, the leader's own removal). No two modules need
//! each other: everything points from the rules to the groups.
//!
//! Not here: files, sockets, clocks, threads, ambient randomness, the meaning of an entry's bytes.

mod ballot;
mod config;
mod election;
mod error;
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
mod progress;
mod quorum;
mod raft;
mod read_only;
mod ready;
mod role;
mod status;
mod timer;
mod types;
mod validate;
mod write_queue;

pub use config::{Config, Restored};
pub use error::{ProposalDropped, ReadDropped, RestoreError, StepError};
pub use message::{Body, Message, Proposal, Rejection};
pub use notice::{NOTICES_MAX, Notice, Poll, VoteAnswer};
pub use progress::ProgressState;
pub use raft::Raft;
pub use ready::{ReadState, Ready, SoftState};
pub use status::{PeerStatus, Role, Status};
pub use types::{
    ConfChange, ConfChangeKind, ConfState, Entry, EntryId, EntryKind, HardState, Index, NodeId,
    Snapshot, SnapshotMeta, Term,
};
