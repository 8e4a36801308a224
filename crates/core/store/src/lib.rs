//! The replicated state machine: keys, revisions, leases, alarms, membership and checkpoints.
//!
//! [`Store`] applies log entries in order and is a pure function of them: it uses no clock,
//! randomness, threads or local configuration. Members that apply the same entries have the same
//! state and return the same responses. A [`View`] is the immutable state after some entry, shared
//! without locks. File I/O is confined to [`Checkpoint`], which saves and loads the state,
//! `history::segment`, which stores the records, and `bbolt`, which handles etcd's database format.
//!
//! Modules, from the bottom up:
//! - `tree`: a copy-on-write ordered map.
//! - `index`: the changes of each key.
//! - `record`, `history`: all changes in revision order.
//! - `kv`: etcd's key-value semantics.
//! - `lease`, `alarm`, `membership`: the lease, alarm and member tables.
//! - `auth`: users, roles and permissions.
//! - `v2`: the store of the v2 API.
//! - `cluster`: keeps the v2 and v3 membership data consistent.
//! - `check`: request validation.
//! - `view`, `store`: the reader's and the writer's interface.
//! - `request`, `apply`, `pending`: decoding an entry, executing it, and its deferred response.
//! - `state_hash`: the hash by which members compare their states.
//! - `history_id`: the founding, restore or forced start that a state descends from.
//! - `tally`: metric counters.
//! - `watch`: event delivery to watchers.
//! - `checkpoint`: saves and loads the state.
//! - `key_loader`: builds the index and history from records in revision order.
//! - `bbolt`: imports and exports etcd's database file.
//! - `transfer`: streams the state to another quoin member.
//! - `file_error`: errors for unusable files.
//! - `salvage`: recovers keys from corrupt files.
//!
//! Raft, the WAL, lease expiry and client authentication are in other crates.
//!
//! Where to look:
//! - `history::segment::compress` compresses values, and `checkpoint::links` leaves large ones in
//!   the WAL.
//! - `kv::readable` keeps a write that needs a corrupt value out of the log.
//! - `membership::version` and `membership::witness` hold the cluster version and the witness.
//! - `view::usage` measures the key space.

// Revisions, versions, TTLs and lease IDs are signed, and `clippy.toml` exempts unsigned types.
#![cfg_attr(not(test), warn(clippy::arithmetic_side_effects))]

mod alarm;
mod apply;
mod auth;
mod bbolt;
mod check;
mod checkpoint;
mod cluster;
mod file_error;
mod history;
mod history_id;
mod index;
mod key_loader;
mod kv;
mod lease;
mod membership;
mod pending;
mod private_keys;
mod record;
mod request;
mod restore;
mod revision;
pub mod salvage;
mod state_hash;
mod store;
mod tally;
mod transfer;
mod tree;
mod v2;
mod view;
mod watch;

pub use auth::{
    Auth, AuthChange, AuthReply, Password, PermissionChecker, RequestUser, without_secrets,
};
pub use bbolt::{
    AnnouncedSnapshot, ClusterReplay, DbContents, DbExport, DbImport, DbOutput, ExportError,
    ImportError, ReceiveError, ReceivedDatabase, SnapFile,
};
pub use check::{
    MAX_TXN_DEPTH, check_delete, check_put, check_range, check_range_stream, check_txn,
    is_txn_readonly, is_txn_serializable,
};
pub use checkpoint::{
    Checkpoint, CheckpointId, Erasure, ErasureStep, LoadedStore, ReceivedId, SealedLog,
    WriteOptions, WrittenCheckpoint,
};
pub use cluster::V2Changes;
pub use file_error::CheckpointError;
pub use history_id::HistoryChange;
pub use kv::{PlannedResponse, RangeRead, ReadBudget, ResponseEncoder};
pub use lease::{Lease, LeaseChange, MAX_LEASE_TTL_S};
pub use membership::{
    ClusterVersion, DEFAULT_MAX_LEARNERS, Downgrade, MalformedConfChange, Member, MemberChange,
    Membership, StoredConfState, VersionStep, Witness, WitnessChange, cluster_id, member_id,
};
pub use pending::{Effect, EntryReply, PendingReply};
pub use revision::Revision;
pub use state_hash::{
    ContentHash, STATE_HASH_VERSION, STATE_POINT_INTERVAL, StatePart, StatePoint,
};
pub use store::{Applied, AppliedEntry, EntryData, Fatal, SegmentUsage, Store};
pub use tally::{RequestKind, Tally};
pub use transfer::{
    ResumePoint, TRANSFER_BATCH_BYTES, TransferOffer, TransferOrigin, TransferReceiver,
    TransferStream,
};
pub use v2::{
    V2Action, V2Delivery, V2Error, V2ErrorCode, V2Event, V2Listing, V2Node, V2Notice, V2Outcome,
    V2Row, V2Stats, V2Store, V2View, V2Watch, V2WatchHub, V2WatchOptions, V2WatcherId,
    push_json_string,
};
pub use view::{CompactionHash, HashKv, HistoryEvent, KeyStatus, RangeSummary, RangeUsage, View};
pub use watch::{WatchHub, WatchLimits, WatchOptions, WatchRejection, WatchStats, WatchStreamId};
