//! The store: what log entries do, one after another.
//!
//! [`Store::apply`] is a pure function of the state and the entry. An entry that asks for
//! something that cannot be done is answered with an error and is applied all the same; every
//! member gives the same answer. An entry that cannot be understood ends with [`Fatal`]: other
//! members may have changed their state by it, so this one must stop.
//!
//! Not here: checks that depend on the request alone (see `check`), quotas, and who may do what
//! (`auth`).

use std::sync::Arc;

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::{
    AlarmResponse, CompactionResponse, DeleteRangeResponse, LeaseCheckpointResponse,
    LeaseGrantResponse, LeaseRevokeResponse, PutResponse, RangeResponse, TxnResponse,
};
use quoin_api::raftpb::ConfChange;

use crate::alarm::Alarms;
use crate::auth::{Auth, AuthChange, AuthReply};
use crate::cluster::{Cluster, V2Changes};
use crate::kv::Kv;
use crate::lease::{Lease, LeaseChange, Leases};
use crate::membership::{BadChange, ClusterVersion, Member, Membership};
use crate::state_hash::{self, Rest, StatePoint};
use crate::tally::Tally;
use crate::v2::{V2Error, V2Outcome, V2Store};
use crate::view::{CompactionHash, View};

#[cfg(test)]
mod tests;

use crate::pending::PendingReply;

/// Keys that each entry looks at for garbage, and records of it that it drops, so that garbage
/// shrinks also in a store that is never idle.
pub(crate) const COLLECT_PER_ENTRY: usize = 4;

/// Views from before compactions that are kept until they are taken, which is after every batch of
/// entries.
const PRE_COMPACTION_VIEWS_MAX: usize = 16;

/// The replicated state.
pub struct Store {
    pub(crate) kv: Kv,
    pub(crate) leases: Leases,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) auth: Arc<Auth>,
    pub(crate) cluster: Cluster,
    pub(crate) applied: (u64, u64),
    /// Tells this store from another one that takes its place.
    pub(crate) lineage: Arc<()>,
    /// The states right before the last compactions, until they are taken.
    pre_compaction_views: Vec<View>,
    /// What the last compaction leaves behind, until it is taken.
    pub(crate) compaction: Option<CompactionHash>,
    /// What happened to users and roles, until it is taken.
    pub(crate) auth_changes: Vec<AuthChange>,
    /// What other members compare, until it is taken.
    state_point: Option<StatePoint>,
}

/// How much the segment files hold, and how much of it is still needed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentUse {
    /// How many files there are.
    pub files: usize,
    /// Bytes of the files.
    pub bytes: u64,
    /// Bytes of the records in them that were not dropped.
    pub live_bytes: u64,
}

/// What an entry carries.
#[derive(Clone, Copy, Debug)]
pub enum EntryData<'a> {
    /// A request, or nothing in the first entry of a leader.
    Normal(&'a Bytes),
    /// A change of members.
    ConfChange(&'a Bytes),
}

/// What an entry did.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The ID by which the proposer waits for the reply; 0 if none can wait.
    pub request_id: u64,
    /// The reply, or why the entry was refused. Without a client that waits, the reply is empty.
    pub result: Result<PendingReply, Error>,
    /// The change of members to hand to Raft, which goes to no member if it was refused.
    pub conf_change: Option<Box<ConfChange>>,
    /// What the entry did to leases, for the member that counts their time.
    pub lease_change: Option<LeaseChange>,
    /// Whether the entry is a request of the v2 API, which etcd 3.6 and later cannot replay.
    pub is_v2: bool,
}

impl Applied {
    pub(crate) fn new(request_id: u64, result: Result<PendingReply, Error>) -> Self {
        Self { request_id, result, conf_change: None, lease_change: None, is_v2: false }
    }

    /// Makes the reply; see [`PendingReply::make`].
    pub fn reply(&self) -> Result<EntryReply, Error> {
        self.result.as_ref().map_err(|error| *error)?.make()
    }
}

/// The answer to a request. Of headers only the revision is filled; responses inside a transaction
/// have no more than that in etcd either.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum EntryReply {
    /// The entry has no reply, or no client waits for it.
    #[default]
    None,
    /// Keys were read.
    Range(RangeResponse),
    /// A key was put.
    Put(PutResponse),
    /// Keys were deleted.
    DeleteRange(DeleteRangeResponse),
    /// A transaction ran.
    Txn(TxnResponse),
    /// Older revisions became unreachable.
    Compaction(CompactionResponse),
    /// A lease was granted.
    LeaseGrant(LeaseGrantResponse),
    /// A lease and its keys are gone.
    LeaseRevoke(LeaseRevokeResponse),
    /// What is left of leases was noted.
    LeaseCheckpoint(LeaseCheckpointResponse),
    /// Alarms were listed, raised or cleared.
    Alarm(AlarmResponse),
    /// Users and roles were changed or looked at, at this revision of the store.
    Auth(i64, AuthReply),
    /// The members after a change of them.
    Members(Vec<Member>),
    /// A request of the v2 API was carried out or refused.
    V2(Result<V2Outcome, V2Error>),
}

/// An entry that this member cannot apply although others may have. The process must stop.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// The bytes are no request.
    #[error("entry {index} cannot be decoded: {reason}")]
    Undecodable {
        /// Index of the entry.
        index: u64,
        /// What the decoder says.
        reason: String,
    },
    /// The request is one that this release does not know or does not support.
    #[error("entry {index} has a request that is not understood: {what}")]
    NotUnderstood {
        /// Index of the entry.
        index: u64,
        /// Which request.
        what: String,
    },
    /// The change of members is malformed.
    #[error("entry {index} changes members in a way that is not understood: {reason}")]
    ConfChange {
        /// Index of the entry.
        index: u64,
        /// What is wrong with it.
        reason: BadChange,
    },
    /// The history of this member cannot be read, or is damaged. The entry may have been applied
    /// in part.
    #[error(
        "entry {index} needs a stored value that cannot be read: {reason}; replace this member, or \
         run `etcdutl salvage` if no other member has the data"
    )]
    Unreadable {
        /// Index of the entry.
        index: u64,
        /// Which file, and what is wrong with it.
        reason: String,
    },
    /// The entry is not the one after the last.
    #[error("entry {index} does not follow entry {applied}")]
    OutOfOrder {
        /// Index of the entry.
        index: u64,
        /// Index of the last entry applied.
        applied: u64,
    },
}

impl Default for Store {
    fn default() -> Self {
        Self::new()
    }
}

impl Store {
    /// A store before the first entry.
    pub fn new() -> Self {
        Self {
            kv: Kv::new(),
            leases: Leases::default(),
            alarms: Arc::default(),
            auth: Arc::default(),
            cluster: Cluster::default(),
            applied: (0, 0),
            lineage: Arc::default(),
            compaction: None,
            auth_changes: Vec::new(),
            pre_compaction_views: Vec::new(),
            state_point: None,
        }
    }

    /// The store as a checkpoint has it.
    pub(crate) fn restored(
        index: u64,
        term: u64,
        kv: Kv,
        leases: Leases,
        alarms: Alarms,
        auth: Auth,
        cluster: Cluster,
    ) -> Self {
        let (applied, alarms, auth) = ((index, term), Arc::new(alarms), Arc::new(auth));
        Self { kv, leases, alarms, auth, cluster, applied, ..Self::new() }
    }

    /// Index and term of the last entry applied.
    pub fn applied(&self) -> (u64, u64) {
        self.applied
    }

    /// The newest revision.
    pub fn revision(&self) -> i64 {
        self.kv.revision
    }

    /// The members of the cluster.
    pub fn membership(&self) -> &Membership {
        self.cluster.membership()
    }

    /// The lease with an ID.
    pub fn lease(&self, id: i64) -> Option<Lease> {
        self.leases.get(id)
    }

    /// All leases by ID.
    pub fn leases(&self) -> impl Iterator<Item = Lease> + '_ {
        self.leases.iter_from(i64::MIN)
    }

    /// The state after the last entry applied, for readers.
    pub fn view(&self) -> View {
        // Pointers and numbers only. There is a new view after every batch of entries, and the next
        // batch waits for it.
        View {
            index: self.kv.index.clone(),
            history: self.kv.history.view().clone(),
            revision: self.kv.revision,
            compacted: self.kv.compacted,
            size: self.kv.history.size() + self.cluster.v2().view().size(),
            has_garbage: self.kv.has_garbage(),
            leases: self.leases.clone(),
            alarms: Arc::clone(&self.alarms),
            auth: Arc::clone(&self.auth),
            membership: Arc::clone(self.cluster.membership()),
            v2: self.cluster.v2().view(),
            applied: self.applied,
            sums: self.kv.sums,
        }
    }

    /// The store of the v2 API.
    pub fn v2(&self) -> &V2Store {
        self.cluster.v2()
    }

    /// Takes what happened in the store of the v2 API since the last call.
    pub fn take_v2_changes(&mut self) -> V2Changes {
        self.cluster.take_v2_changes()
    }

    /// Takes what happened to users and roles since the last call.
    pub fn take_auth_changes(&mut self) -> Vec<AuthChange> {
        std::mem::take(&mut self.auth_changes)
    }

    /// Users, roles and what they may do.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Lowers the cluster version for a copy of the state that goes to an older etcd, which refuses
    /// a later one.
    pub fn lower_version(&mut self, version: ClusterVersion) {
        self.cluster.lower_version(version);
    }

    /// Takes the hash of the state after the last entry that members compare, if there was one
    /// since the last call.
    pub fn take_state_point(&mut self) -> Option<StatePoint> {
        self.state_point.take()
    }

    pub(crate) fn note_state_point(&mut self) {
        let (revision, leases) = (self.kv.revision, self.leases.sum());
        let (alarms, auth, membership) = (&self.alarms, &self.auth, self.cluster.membership());
        let rest = Rest { revision, leases, alarms, auth, membership };
        self.state_point = Some(state_hash::point(self.applied.0, self.kv.sums, &rest));
    }

    /// Takes the hash that the last compaction leaves behind, if it was not taken yet.
    pub fn take_compaction(&mut self) -> Option<CompactionHash> {
        self.compaction.take()
    }

    /// Takes what was counted since the last call.
    pub fn take_tally(&mut self) -> Tally {
        std::mem::take(&mut self.kv.tally)
    }

    /// Sets how many bytes of records may be in memory although they are in files. Others are read
    /// from there.
    pub fn set_memory_budget(&mut self, bytes: usize) {
        self.kv.history.set_cache_budget(bytes);
    }

    /// Bytes of the records that are in no file and so must be in memory, until a checkpoint was
    /// written and [placed](Self::placed).
    pub fn unflushed_bytes(&self) -> usize {
        self.kv.history.unflushed_bytes()
    }

    /// Bytes of files, and how many of them the next checkpoint would give back.
    pub fn file_bytes(&self) -> (u64, u64) {
        let listed = self.kv.history.segments().by_number.values();
        listed.fold((0, 0), |(all, dead), listed| {
            // A segment gives its dead bytes back only when it is rewritten, and that happens only
            // if most of it is dead.
            let is_spare = listed.is_mostly_dead();
            let spare = if is_spare { listed.length - listed.live_bytes } else { 0 };
            (all + listed.length, dead + spare)
        })
    }

    /// The segment files that the newest checkpoint names.
    pub fn segments(&self) -> SegmentUse {
        let listed = &self.kv.history.segments().by_number;
        let (bytes, live_bytes) = listed.values().fold((0, 0), |(bytes, live), listed| {
            (bytes + listed.length, live + listed.live_bytes)
        });
        SegmentUse { files: listed.len(), bytes, live_bytes }
    }

    /// Returns what was wrong with a stored record that somebody read, if anything ever was. What
    /// is damaged is never served, but other members still have it.
    pub fn damage(&self) -> Option<String> {
        let listed = &self.kv.history.segments().by_number;
        listed.values().find_map(|listed| listed.segment.damage()).map(str::to_owned)
    }

    /// Whether the work of a checkpoint's job is being taken over.
    pub fn is_placing(&self) -> bool {
        self.kv.history.is_installing()
    }

    /// Continues [`Self::placed`] for up to `chunks` chunks of a thousand records; true if some
    /// are left. Nothing that can be seen changes.
    pub fn place(&mut self, chunks: usize) -> bool {
        self.kv.history.install(chunks)
    }

    /// Takes the states right before the compactions since the last call, the oldest first. They
    /// still have the events that a compaction took before watchers had them.
    pub fn take_pre_compaction_views(&mut self) -> Vec<View> {
        std::mem::take(&mut self.pre_compaction_views)
    }

    pub(crate) fn keep_pre_compaction_view(&mut self, view: View) {
        if self.pre_compaction_views.len() == PRE_COMPACTION_VIEWS_MAX {
            // The oldest goes. Watchers that still needed it learn that compaction has overtaken
            // them, which they have to handle anyway.
            self.pre_compaction_views.remove(0);
        }
        self.pre_compaction_views.push(view);
    }

    /// Collects garbage of compactions: looks at keys and drops records, up to `limit` together,
    /// and returns whether some are left. Entries do a little of it; this is for the time between
    /// them. It reads no file, and changes what the store holds in memory and nothing that can be
    /// seen.
    pub fn collect(&mut self, limit: usize) -> bool {
        self.kv.collect(limit)
    }

    /// Whether garbage of compactions is left.
    pub fn has_garbage(&self) -> bool {
        self.kv.has_garbage()
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("applied", &self.applied).finish_non_exhaustive()
    }
}
