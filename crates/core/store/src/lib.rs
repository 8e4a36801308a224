//! The replicated state machine: keys, revisions, leases, alarms, membership, checkpoint.
//!
//! [`Store`] applies log entries in order and is a pure function of them: no clock, no
//! randomness, no threads, no local settings. Every member that applies the same entries has the
//! same state and gives the same answers. [`View`] is the state after some entry, immutable and
//! shared without locks. Only three parts touch files: [`Checkpoint`] writes a state and reads it
//! back, `history::segment` holds the records, and `bbolt` is the state as etcd's database.
//!
//! The modules, from the bottom up: `tree` (an ordered map that is shared while it changes),
//! `index` (the changes of each key), `record` and `history` (the changes in their order), `kv`
//! (the rules of etcd's key space), `lease`, `alarm`, `auth` (users, roles and who may do what),
//! `membership`, `v2` (the store of the v2 API), `cluster` (the members as both of these show
//! them), `check` (what a request may not ask), `view`, `store`, `state_hash` (by which members
//! compare their states), `tally` (what it counts), `watch` (which client gets which changes),
//! `checkpoint`, `bbolt` (the state as etcd's database file, both ways), `file_error` (why a file
//! cannot be used), `salvage` (recovering keys from corrupt files).
//!
//! Not here: Raft, the WAL, when a lease expires, who a client is.

mod alarm;
mod apply;
mod auth;
mod bbolt;
mod check;
mod checkpoint;
mod cluster;
mod file_error;
mod history;
mod index;
mod kv;
mod lease;
mod membership;
mod pending;
mod record;
mod refound;
mod request;
mod revision;
pub mod salvage;
mod state_hash;
mod store;
mod tally;
mod tree;
mod v2;
mod view;
mod watch;

pub use auth::{Access, Auth, AuthChange, AuthReply, Password, RequestUser};
pub use bbolt::{
    Announced, ClusterReplay, DbExport, DbImport, ExportError, ImportError, ReceiveError,
    ReceivedDatabase, SnapFile,
};
pub use check::{
    MAX_TXN_DEPTH, check_delete, check_put, check_range, check_range_stream, check_txn,
    is_txn_readonly, is_txn_serializable,
};
pub use checkpoint::{
    Checkpoint, CheckpointId, CheckpointStream, Loaded, ReceivedId, WriteOptions, Written,
};
pub use cluster::V2Changes;
pub use file_error::CheckpointError;
pub use kv::{Bound, ChosenRange, RangeRead};
pub use lease::{Lease, LeaseChange, MAX_LEASE_TTL_S};
pub use membership::{
    BadChange, ClusterVersion, ConfState, DEFAULT_MAX_LEARNERS, Downgrade, Member, Membership,
    cluster_id, member_id,
};
pub use pending::{Effect, PendingReply};
pub use revision::Revision;
pub use state_hash::{STATE_HASH_VERSION, STATE_POINT_EVERY, StatePoint};
pub use store::{Applied, EntryData, EntryReply, Fatal, SegmentUse, Store};
pub use tally::{RequestKind, Tally};
pub use v2::{
    V2Action, V2Delivery, V2Error, V2ErrorCode, V2Event, V2Listing, V2Node, V2Notice, V2Outcome,
    V2Row, V2Stats, V2Store, V2View, V2Watch, V2WatchHub, V2WatchOptions, V2WatcherId,
    push_json_string,
};
pub use view::{CompactionHash, Event, HashKv, Usage, View};
pub use watch::{WatchHub, WatchLimits, WatchOptions, WatchStats, WatchStreamId};
