//! Importing a database file: from its rows to a store.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use quoin_api::etcdserverpb::AlarmMember;
use quoin_api::leasepb;
use quoin_bbolt::{BoltError, Bucket, Db, Pair};
use quoin_vfs::FileSystem;

use super::keys::{Keys, read_row_key};
use super::replay::ClusterReplay;
use super::rows::{ConfStateRow, DowngradeRow};
use super::v2_row::{self, V2_STORE};
use super::{
    ALARM, AUTH, AUTH_ENABLED, AUTH_REVISION, AUTH_ROLES, AUTH_USERS, CLUSTER, CLUSTER_VERSION,
    CONF_STATE, CONSISTENT_INDEX, DEFERRED_LEARNERS, DOWNGRADE, FINISHED_COMPACT, KEY, LEASE,
    MEMBERS, MEMBERS_REMOVED, META, SCHEDULED_COMPACT, STORAGE_VERSION, TERM, is_of_old_cluster,
};
use crate::alarm::Alarms;
use crate::auth::Auth;
use crate::checkpoint::Loaded;
use crate::cluster::Cluster;
use crate::kv::{FIRST_REVISION, Kv, NEVER_COMPACTED};
use crate::lease::Leases;
use crate::membership::{ClusterVersion, ConfState, Downgrade, Member, Membership, read_member};
use crate::store::Store;
use crate::v2::V2Store;

/// The newest minor version of etcd 3 whose files are understood.
const NEWEST_MINOR: u64 = 7;

/// A database file cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The file cannot be read or is damaged.
    #[error(transparent)]
    File(#[from] BoltError),
    /// A row is not what etcd writes.
    #[error("{path:?} has a bad row in bucket {bucket:?}: {reason}")]
    Row {
        /// The file.
        path: PathBuf,
        /// The bucket.
        bucket: &'static str,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The file holds what this release would lose.
    #[error("{path:?} cannot be taken over: {reason}")]
    Unsupported {
        /// The file.
        path: PathBuf,
        /// What is in the way.
        reason: String,
    },
}

/// A database file that was read. Its records are still there and not in memory: the file must
/// not change until a checkpoint of the store was written, or the store is no longer used.
pub struct DbImport {
    kv: Kv,
    leases: Leases,
    alarms: Alarms,
    auth: Auth,
    membership: Membership,
    index: u64,
    /// Since etcd 3.5, in a cluster of that version.
    term: Option<u64>,
    conf: Option<ConfState>,
    /// Since etcd 3.6.
    has_storage_version: bool,
    v2_store: Option<Bytes>,
}

impl DbImport {
    /// Reads a file. It is refused as a whole if any part of it is wrong, or if it holds something
    /// that this release cannot keep.
    pub fn read(fs: &dyn FileSystem, path: &Path) -> Result<Self, ImportError> {
        let db = Db::open(fs, path)?;
        let source = Source { db: &db };
        source.check_supported()?;
        let meta = source.meta()?;
        let mut leases = source.leases()?;
        // Leases come before the keys, which are attached to them.
        let kv = source.keys(&meta, &mut leases)?;
        let (alarms, auth) = (source.alarms()?, source.auth()?);
        let membership = source.membership()?;
        let has_storage_version = source.value(META, STORAGE_VERSION)?.is_some();
        let Meta { index, mut term, mut conf, .. } = meta;
        // An etcd 3.4 leaves these rows as they are if a later one has written them. They are old
        // then, and a start that believed them would begin with the wrong voters.
        if is_of_old_cluster(membership.version) {
            (term, conf) = (None, None);
        }
        let v2_store = source.value(META, V2_STORE)?;
        let v2_store = v2_store.and_then(|row| v2_row::current_content(&row, index, kv.revision));
        Ok(Self {
            kv,
            leases,
            alarms,
            auth,
            membership,
            index,
            term,
            conf,
            has_storage_version,
            v2_store,
        })
    }

    /// Index of the last entry applied, or 0.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Raises the index to that of an entry which the file is known to contain. etcd 3.4 records
    /// the index only with some kinds of entries, so its own can be too low.
    #[must_use]
    pub fn containing(self, index: u64) -> Self {
        Self { index: self.index.max(index), ..self }
    }

    /// Whether no write of a client is in the file.
    pub fn is_empty(&self) -> bool {
        self.kv.revision == FIRST_REVISION && self.kv.compacted == NEVER_COMPACTED
    }

    /// Whether the file itself says which members there were after an entry of this term. Files
    /// of etcd before 3.6 may be wrong about it, and so may a restored backup.
    pub fn knows_members(&self, term: u64) -> bool {
        self.has_storage_version && self.term == Some(term)
    }

    /// Term of the last entry applied; none if an etcd before 3.5 wrote the file.
    pub fn term(&self) -> Option<u64> {
        self.term
    }

    /// Who voted and who learned, as the file has it. After a restored backup that is wrong.
    pub fn conf(&self) -> Option<&ConfState> {
        self.conf.as_ref()
    }

    /// The members as the file has them.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The store at the entry of the file, which is of this term, with the members as the file
    /// has them and nothing else in the v2 store.
    pub fn into_loaded(self, term: u64) -> Loaded {
        let cluster = Cluster::of_members(self.members(term));
        self.load(term, cluster)
    }

    /// As [`Self::into_loaded`], with members from elsewhere.
    pub fn into_loaded_with_members(self, term: u64, membership: Membership) -> Loaded {
        let downgrade = self.membership.downgrade.clone();
        let cluster = Cluster::of_members(Membership { downgrade, ..membership });
        self.load(term, cluster)
    }

    /// The store with the members of the file, and with its v2 store if [`DbExport::with_v2`] wrote
    /// one.
    ///
    /// # Errors
    /// If the v2 store cannot be read.
    ///
    /// [`DbExport::with_v2`]: super::DbExport::with_v2
    pub fn into_loaded_with_v2(self, term: u64) -> Result<Loaded, String> {
        let membership = self.membership.clone();
        let cluster = match &self.v2_store {
            Some(row) => {
                Cluster::of_both(membership, v2_row::decode(row.clone(), &V2Store::new())?)
            }
            None => Cluster::of_members(membership),
        };
        Ok(self.load(term, cluster))
    }

    /// As [`Self::into_loaded_with`], but the v2 keys are those of the file if it has them. `found`
    /// comes from JSON, which replaces bytes that are not UTF-8.
    ///
    /// # Errors
    /// If the v2 store cannot be read.
    pub fn into_loaded_with_exact_v2(
        self,
        term: u64,
        found: ClusterReplay,
    ) -> Result<Loaded, String> {
        let mut cluster = found.finish();
        if let Some(row) = &self.v2_store {
            let v2 = v2_row::decode(row.clone(), cluster.v2())?;
            cluster = Cluster::of_both(cluster.membership().as_ref().clone(), v2);
        }
        Ok(self.into_loaded_with_cluster(term, cluster))
    }

    /// The store at the entry of the file, which is of this term, with members and v2 store as they
    /// were found beside it.
    pub fn into_loaded_with(self, term: u64, found: ClusterReplay) -> Loaded {
        self.into_loaded_with_cluster(term, found.finish())
    }

    /// As [`Self::into_loaded_with`]. Members are those of the file if it knows them. A downgrade
    /// is taken from the file in any case.
    pub(super) fn into_loaded_with_cluster(self, term: u64, cluster: Cluster) -> Loaded {
        let downgrade = self.membership.downgrade.clone();
        // Before etcd 3.6 the rows of members can be newer than the index of the file, and in a
        // restored backup they are those of another cluster.
        let membership = if self.knows_members(term) {
            self.members(term)
        } else {
            let mut found = cluster.membership().as_ref().clone();
            // The v2 store does not show deferred learners, so only a replayed log has any.
            if found.deferred.is_empty() {
                found.deferred.clone_from(&self.membership.deferred);
            }
            Membership { downgrade, ..self.complete(found) }
        };
        self.load(term, cluster.with_membership(membership))
    }

    /// The members as the file has them, and whether each learns as Raft has it. Their rows can be
    /// wrong about that: an update of a learner makes it a voter there, and some releases of etcd
    /// did not store promotions. A member with other voters than the rest could elect a leader of
    /// its own.
    fn members(&self, term: u64) -> Membership {
        let mut membership = self.membership.clone();
        let Some(conf) = self.conf.as_ref().filter(|_| self.knows_members(term)) else {
            return membership;
        };
        for member in membership.members.values_mut() {
            // After a restored backup these are the voters of another cluster.
            if conf.voters.contains(&member.id) || conf.learners.contains(&member.id) {
                member.is_learner = conf.learners.contains(&member.id);
            }
        }
        membership
    }

    /// Adds the names of members that have not published themselves. Members that applied the log
    /// know them from the entries that added these, but the v2 store has only what is published.
    fn complete(&self, mut found: Membership) -> Membership {
        for known in self.membership.members() {
            let is_silent =
                |member: &Member| member.name.is_empty() && member.client_urls.is_empty();
            if found.member(known.id).is_some_and(is_silent) {
                found.set_attributes(known.id, known.name.clone(), known.client_urls.clone());
            }
        }
        found
    }

    fn load(self, term: u64, cluster: Cluster) -> Loaded {
        let Self { kv, leases, alarms, auth, index, .. } = self;
        let conf = cluster.membership().conf();
        let store = Store::restored(index, term, kv, leases, alarms, auth, cluster);
        Loaded { store, index, term, conf }
    }
}

/// What the bucket `meta` says.
struct Meta {
    index: u64,
    term: Option<u64>,
    conf: Option<ConfState>,
    compacted: i64,
}

/// The file that is being read.
#[derive(Clone, Copy)]
struct Source<'a> {
    db: &'a Db,
}

impl<'a> Source<'a> {
    fn bad(self, bucket: &'static str, reason: &'static str) -> ImportError {
        ImportError::Row { path: self.db.path().to_owned(), bucket, reason }
    }

    fn unsupported(self, reason: impl Into<String>) -> ImportError {
        ImportError::Unsupported { path: self.db.path().to_owned(), reason: reason.into() }
    }

    /// The rows of a bucket, which may be missing.
    fn rows(
        self,
        bucket: &'static str,
    ) -> Result<impl Iterator<Item = Result<Pair, BoltError>> + use<'a>, ImportError> {
        let bucket = self.db.bucket(bucket.as_bytes())?;
        Ok(bucket.map(|bucket: Bucket<'a>| bucket.pairs()).into_iter().flatten())
    }

    fn value(self, bucket: &'static str, key: &[u8]) -> Result<Option<Bytes>, ImportError> {
        match self.db.bucket(bucket.as_bytes())? {
            Some(bucket) => Ok(bucket.get(key)?),
            None => Ok(None),
        }
    }

    fn number(self, bucket: &'static str, key: &[u8]) -> Result<Option<u64>, ImportError> {
        let Some(value) = self.value(bucket, key)? else { return Ok(None) };
        let bytes = value.as_ref().try_into().map_err(|_| self.bad(bucket, "not a number"))?;
        Ok(Some(u64::from_be_bytes(bytes)))
    }

    fn version(
        self,
        bucket: &'static str,
        key: &[u8],
    ) -> Result<Option<ClusterVersion>, ImportError> {
        let Some(value) = self.value(bucket, key)? else { return Ok(None) };
        let version = std::str::from_utf8(&value).ok().and_then(|text| text.parse().ok());
        version.ok_or_else(|| self.bad(bucket, "not a version")).map(Some)
    }

    /// Refuses a file with content that the import would lose silently.
    fn check_supported(self) -> Result<(), ImportError> {
        if self.db.bucket(KEY.as_bytes())?.is_none() {
            return Err(self.unsupported("it is a bbolt file, but not a database of etcd"));
        }
        let version = self.version(META, STORAGE_VERSION)?;
        if let Some(newer) = version.filter(|v| (v.major, v.minor) > (3, NEWEST_MINOR)) {
            return Err(self.unsupported(format!("its storage version is {newer}")));
        }
        // The storage version follows some seconds behind.
        let version = self.version(CLUSTER, CLUSTER_VERSION)?;
        if let Some(newer) = version.filter(|v| (v.major, v.minor) > (3, NEWEST_MINOR)) {
            return Err(self.unsupported(format!("its cluster version is {newer}")));
        }
        Ok(())
    }

    fn meta(self) -> Result<Meta, ImportError> {
        let conf = self.value(META, CONF_STATE)?.map(|value| self.conf(&value)).transpose()?;
        // A compaction that was begun moved what clients see, so it counts also if it was not
        // finished.
        let finished = self.revision(FINISHED_COMPACT)?;
        let compacted = finished.max(self.revision(SCHEDULED_COMPACT)?);
        let index = self.number(META, CONSISTENT_INDEX)?.unwrap_or(0);
        Ok(Meta { index, term: self.number(META, TERM)?, conf, compacted })
    }

    fn conf(self, value: &[u8]) -> Result<ConfState, ImportError> {
        // Go writes an empty list as null, or leaves it out.
        let row: ConfStateRow = serde_json::from_slice(value)
            .map_err(|_| self.bad(META, "confState is not what etcd writes"))?;
        let is_empty = |ids: &Option<Vec<u64>>| ids.as_ref().is_none_or(Vec::is_empty);
        // During a joint change, two majorities must agree. A member that read only one of them
        // could elect a second leader.
        if !is_empty(&row.voters_outgoing) || !is_empty(&row.learners_next) {
            return Err(self.bad(META, "confState is of a joint change, which no etcd makes"));
        }
        let (voters, learners) = (row.voters.unwrap_or_default(), row.learners.unwrap_or_default());
        Ok(ConfState { voters, learners })
    }

    fn revision(self, key: &[u8]) -> Result<i64, ImportError> {
        let Some(value) = self.value(META, key)? else { return Ok(NEVER_COMPACTED) };
        let change = read_row_key(&value).ok_or_else(|| self.bad(META, "not a revision"))?;
        Ok(change.revision.main)
    }

    fn leases(self) -> Result<Leases, ImportError> {
        let mut leases = Leases::default();
        for pair in self.rows(LEASE)? {
            let Pair { key, value, .. } = pair?;
            let lease =
                leasepb::Lease::decode(value).map_err(|_| self.bad(LEASE, "not a lease"))?;
            // No lease has ID 0: a key with lease 0 has none.
            if key != lease.id.to_be_bytes().as_slice() || lease.id == 0 {
                return Err(self.bad(LEASE, "a lease under another ID"));
            }
            // etcd stores the negative values that it finds in the log; see the export.
            leases.restore(lease.id, lease.ttl, lease.remaining_ttl.max(0));
        }
        Ok(leases)
    }

    fn keys(self, meta: &Meta, leases: &mut Leases) -> Result<Kv, ImportError> {
        let mut keys = Keys::of(self.db);
        for row in self.rows(KEY)? {
            keys.push(&row?).map_err(|reason| self.bad(KEY, reason))?;
        }
        // The compaction may have removed the newest records: deletions leave nothing. Revisions
        // must not be given out again, so the compacted one counts too.
        let newest = FIRST_REVISION.max(keys.last().main);
        let (index, history) = keys.finish(meta.compacted, leases);
        Ok(Kv::restored(index, history, newest.max(meta.compacted), meta.compacted))
    }

    fn alarms(self) -> Result<Alarms, ImportError> {
        let mut alarms = Alarms::default();
        for pair in self.rows(ALARM)? {
            let alarm = AlarmMember::decode(pair?.key);
            alarms.raise(alarm.map_err(|_| self.bad(ALARM, "not an alarm"))?);
        }
        Ok(alarms)
    }

    fn auth(self) -> Result<Auth, ImportError> {
        let is_enabled = self.value(AUTH, AUTH_ENABLED)?.is_some_and(|value| value.as_ref() == [1]);
        let revision = self.number(AUTH, AUTH_REVISION)?.unwrap_or(0);
        let (users, roles) = (self.messages(AUTH_USERS)?, self.messages(AUTH_ROLES)?);
        let auth = Auth::restored(is_enabled, revision, users, roles);
        auth.ok_or_else(|| self.bad(AUTH_USERS, "a name that is no text, or comes twice"))
    }

    /// The values of a bucket as messages.
    fn messages<T: Message + Default>(self, bucket: &'static str) -> Result<Vec<T>, ImportError> {
        let decode = |pair: Result<Pair, BoltError>| {
            T::decode(pair?.value).map_err(|_| self.bad(bucket, "not a message"))
        };
        self.rows(bucket)?.map(decode).collect()
    }

    fn membership(self) -> Result<Membership, ImportError> {
        let mut membership = Membership::default();
        for pair in self.rows(MEMBERS)? {
            let Pair { key, value, .. } = pair?;
            let id = hex_id(&key).ok_or_else(|| self.bad(MEMBERS, "not an ID"))?;
            let (member, _) = read_member(&value).map_err(|_| self.bad(MEMBERS, "not a member"))?;
            if member.id != id {
                return Err(self.bad(MEMBERS, "a member under another ID"));
            }
            membership.members.insert(id, member);
        }
        for pair in self.rows(MEMBERS_REMOVED)? {
            let id = hex_id(&pair?.key).ok_or_else(|| self.bad(MEMBERS_REMOVED, "not an ID"))?;
            membership.removed.insert(id);
        }
        membership.version = self.version(CLUSTER, CLUSTER_VERSION)?;
        if let Some(lines) = self.value(CLUSTER, DEFERRED_LEARNERS)? {
            for line in lines.split(|byte| *byte == b'\n') {
                let (learner, _) =
                    read_member(line).map_err(|_| self.bad(CLUSTER, "not a learner"))?;
                // etcd does not update the row, so it can name a learner that was admitted since.
                if membership.member(learner.id).is_none() && !membership.is_removed(learner.id) {
                    membership.deferred.push(learner);
                }
            }
        }
        if let Some(value) = self.value(CLUSTER, DOWNGRADE)? {
            // After a downgrade was cancelled, the row stays and says that it is not enabled.
            let row: DowngradeRow = serde_json::from_slice(&value)
                .map_err(|_| self.bad(CLUSTER, "a downgrade that is not what etcd writes"))?;
            let target_version = row.enabled.then_some(row.target_version);
            membership.downgrade = Downgrade { target_version };
        }
        Ok(membership)
    }
}

/// Reads an ID in hexadecimal.
pub(super) fn hex_id(text: &[u8]) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(text).ok()?, 16).ok()
}
