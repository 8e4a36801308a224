//! Builds a store from the rows of an etcd database file.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;
use quoin_api::etcdserverpb::AlarmMember;
use quoin_api::leasepb;
use quoin_bbolt::{BboltError, Bucket, Db, Pair};
use quoin_vfs::FileSystem;

use super::keys::{KeyImporter, read_row_key};
use super::replay::ClusterReplay;
use super::v2_row::{self, V2_NODES, V2_STORE};
use super::{
    ALARM, AUTH, AUTH_ENABLED, AUTH_REVISION, AUTH_ROLES, AUTH_USERS, CLUSTER, CLUSTER_VERSION,
    CONF_STATE, CONSISTENT_INDEX, DEFERRED_LEARNERS, DOWNGRADE, FINISHED_COMPACT, KEY, LEASE,
    MEMBERS, MEMBERS_REMOVED, META, SCHEDULED_COMPACT, STORAGE_VERSION, TERM, WITNESS,
};
use crate::alarm::Alarms;
use crate::auth::Auth;
use crate::checkpoint::LoadedStore;
use crate::cluster::ClusterMetadata;
use crate::kv::{FIRST_REVISION, Kv, NEVER_COMPACTED};
use crate::lease::Leases;
use crate::membership::{
    ClusterVersion, Downgrade, Member, Membership, StoredConfState, Witness, read_member,
};
use crate::store::Store;
use crate::v2::V2Store;

/// An error from importing a database file.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The file is unreadable or corrupt.
    #[error(transparent)]
    File(#[from] BboltError),
    /// A row is malformed.
    #[error("{path:?} has a bad row in bucket {bucket:?}: {reason}")]
    Row {
        /// Path of the database file.
        path: PathBuf,
        /// The bucket that contains the row.
        bucket: &'static str,
        /// The reason why the row is invalid.
        reason: &'static str,
    },
    /// A newer etcd wrote the file.
    #[error("{path:?} cannot be imported: its {kind} version is {version}")]
    Newer {
        /// Path of the database file.
        path: PathBuf,
        /// `storage` or `cluster`.
        kind: &'static str,
        /// The version that this release does not support.
        version: ClusterVersion,
    },
    /// The file is not an etcd database, or has data that this release would lose.
    #[error("{path:?} cannot be imported: {reason}")]
    Unsupported {
        /// Path of the database file.
        path: PathBuf,
        /// The reason why the file is unsupported.
        reason: String,
    },
}

/// A parsed and validated database file. Its records are not loaded into memory, so the file must
/// not change until the store has been checkpointed or dropped.
pub struct DbImport {
    kv: Kv,
    leases: Leases,
    alarms: Alarms,
    auth: Auth,
    membership: Membership,
    index: u64,
    /// Only present if the file and its cluster version are from etcd 3.5 or later.
    term: Option<u64>,
    conf: Option<StoredConfState>,
    /// True for files from etcd 3.6 or later.
    has_storage_version: bool,
    v2_store: Option<Bytes>,
}

impl DbImport {
    /// Reads and validates a database file. Rejects the entire file if any row is invalid or if
    /// this release cannot preserve its contents.
    pub fn read(fs: &dyn FileSystem, path: &Path) -> Result<Self, ImportError> {
        Self::from_db(Db::open(fs, path)?)
    }

    /// Like [`Self::read`], for a database that is already open.
    pub(super) fn from_db(db: Db) -> Result<Self, ImportError> {
        let source = RowReader { db: &db };
        source.check_supported()?;

        let meta = source.meta()?;
        let mut leases = source.leases()?;
        // Leases must be loaded first, because loading keys attaches them to their leases.
        let kv = source.keys(&meta, &mut leases)?;
        let alarms = source.alarms()?;
        let auth = source.auth()?;
        let membership = source.membership()?;
        let has_storage_version = source.value(META, STORAGE_VERSION)?.is_some();

        let MetaRows { index, mut term, mut conf, .. } = meta;
        // etcd 3.4 does not update these rows, so values from a later version may be stale.
        // Trusting them could start Raft with the wrong voters.
        if membership.version.is_some_and(ClusterVersion::allows_etcd_3_4) {
            term = None;
            conf = None;
        }

        let v2_store = source.v2_store(index, kv.revision)?;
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

    /// Returns the index of the last applied entry, or 0 if there is none.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Raises the applied index to at least `index`, an entry that the file is known to contain.
    /// etcd 3.4 saves the index only for some entry types, so the stored value can lag.
    #[must_use]
    pub fn with_min_index(self, index: u64) -> Self {
        Self { index: self.index.max(index), ..self }
    }

    /// Returns whether the key-value store has never been written to or compacted.
    pub fn is_empty(&self) -> bool {
        self.kv.revision == FIRST_REVISION && self.kv.compacted == NEVER_COMPACTED
    }

    /// Returns whether the file's member rows are authoritative, given that its last applied entry
    /// has `term`. The rows are unreliable before etcd 3.6 and in a restored backup.
    pub fn has_authoritative_members(&self, term: u64) -> bool {
        self.has_storage_version && self.term == Some(term)
    }

    /// Returns the term of the last applied entry, or `None` for files from etcd before 3.5.
    pub fn term(&self) -> Option<u64> {
        self.term
    }

    /// Returns the voters and learners stored in the file. They are stale in a restored backup.
    pub fn conf(&self) -> Option<&StoredConfState> {
        self.conf.as_ref()
    }

    /// Returns the membership stored in the file.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Builds the store using the file's membership and a v2 store without user keys. `term` is the
    /// term of the file's last applied entry.
    pub fn into_loaded(self, term: u64) -> LoadedStore {
        let cluster = ClusterMetadata::from_membership(self.members(term));
        self.load(term, cluster)
    }

    /// Like [`Self::into_loaded`], but uses `membership` instead of the file's members.
    pub fn into_loaded_with_members(self, term: u64, membership: Membership) -> LoadedStore {
        let downgrade = self.membership.downgrade.clone();
        let cluster = ClusterMetadata::from_membership(Membership { downgrade, ..membership });
        self.load(term, cluster)
    }

    /// Builds the store using the file's membership, and its v2 store if [`DbExport::with_v2`]
    /// embedded one.
    ///
    /// # Errors
    /// Fails if the embedded v2 store is malformed.
    ///
    /// [`DbExport::with_v2`]: super::DbExport::with_v2
    pub fn into_loaded_with_v2(self, term: u64) -> Result<LoadedStore, String> {
        let membership = self.membership.clone();
        let cluster = match &self.v2_store {
            Some(row) => ClusterMetadata::from_parts(
                membership,
                v2_row::decode(row.clone(), &V2Store::new())?,
            ),
            None => ClusterMetadata::from_membership(membership),
        };
        Ok(self.load(term, cluster))
    }

    /// Like [`Self::into_loaded_with`], but prefers the v2 keys embedded in the file. `replayed` is
    /// derived from JSON, which replaces bytes that are not valid UTF-8.
    ///
    /// # Errors
    /// Fails if the embedded v2 store is malformed.
    pub fn into_loaded_with_exact_v2(
        self,
        term: u64,
        replayed: ClusterReplay,
    ) -> Result<LoadedStore, String> {
        let mut cluster = replayed.finish();
        if let Some(row) = &self.v2_store {
            let v2 = v2_row::decode(row.clone(), cluster.v2())?;
            cluster = ClusterMetadata::from_parts(cluster.membership().as_ref().clone(), v2);
        }
        Ok(self.into_loaded_with_cluster(term, cluster))
    }

    /// Builds the store using the membership and v2 store replayed from the `.snap` file and the
    /// log. `term` is the term of the file's last applied entry.
    pub fn into_loaded_with(self, term: u64, replayed: ClusterReplay) -> LoadedStore {
        self.into_loaded_with_cluster(term, replayed.finish())
    }

    /// Like [`Self::into_loaded_with`]. The file's members override those of `cluster` if they are
    /// authoritative. The downgrade state always comes from the file.
    pub(super) fn into_loaded_with_cluster(
        self,
        term: u64,
        cluster: ClusterMetadata,
    ) -> LoadedStore {
        let downgrade = self.membership.downgrade.clone();
        // Before etcd 3.6 the member rows can be newer than the file's index, and in a restored
        // backup they belong to another cluster.
        let membership = if self.has_authoritative_members(term) {
            self.members(term)
        } else {
            let mut replayed = cluster.membership().as_ref().clone();
            // The v2 store omits deferred learners, so `replayed` only has those from the replayed
            // log.
            if replayed.deferred.is_empty() {
                replayed.deferred.clone_from(&self.membership.deferred);
            }
            // etcd's restore leaves the version out of the v2 store. Without it, the first leader
            // would cancel the hold.
            let held = self.membership.version.filter(|version| version.is_held());
            replayed.version = replayed.version.or(held);

            let witness = self.membership.witness.clone();
            Membership { downgrade, witness, ..self.fill_unpublished_attributes(replayed) }
        };
        self.load(term, cluster.with_membership(membership))
    }

    /// Returns the file's members, with `is_learner` corrected from Raft's `confState`.
    ///
    /// The member rows can be wrong: etcd clears the flag when a learner is updated, and some
    /// releases did not persist promotions. A member that disagrees about the voters could elect a
    /// second leader.
    fn members(&self, term: u64) -> Membership {
        let mut membership = self.membership.clone();
        let Some(conf) = &self.conf else { return membership };
        if !self.has_authoritative_members(term) {
            return membership;
        }

        for member in membership.members.values_mut() {
            // In a restored backup, `conf` lists another cluster's IDs, so skip unknown members.
            if conf.voters.contains(&member.id) || conf.learners.contains(&member.id) {
                member.is_learner = conf.learners.contains(&member.id);
            }
        }
        membership
    }

    /// Copies names and client URLs from the file for members that have not published their
    /// attributes. Members that applied the log know them from the add entry, but the v2 store only
    /// contains published attributes.
    fn fill_unpublished_attributes(&self, mut replayed: Membership) -> Membership {
        for known in self.membership.members() {
            let is_unpublished =
                |member: &Member| member.name.is_empty() && member.client_urls.is_empty();
            if replayed.member(known.id).is_some_and(is_unpublished) {
                replayed.set_attributes(known.id, known.name.clone(), known.client_urls.clone());
            }
        }
        replayed
    }

    /// Builds the store with the membership and v2 store of `cluster`. `term` is the term of the
    /// file's last applied entry.
    fn load(self, term: u64, cluster: ClusterMetadata) -> LoadedStore {
        let Self { kv, leases, alarms, auth, index, .. } = self;
        let conf = cluster.membership().conf();
        let store = Store::restored(index, term, kv, leases, alarms, auth, cluster);
        LoadedStore { store, index, term, conf }
    }
}

/// The decoded rows of the `meta` bucket.
struct MetaRows {
    index: u64,
    term: Option<u64>,
    conf: Option<StoredConfState>,
    compacted: i64,
}

/// Decodes the rows of an open database file.
#[derive(Clone, Copy)]
struct RowReader<'a> {
    db: &'a Db,
}

impl<'a> RowReader<'a> {
    fn bad_row(self, bucket: &'static str, reason: &'static str) -> ImportError {
        ImportError::Row { path: self.db.path().to_owned(), bucket, reason }
    }

    fn unsupported(self, reason: impl Into<String>) -> ImportError {
        ImportError::Unsupported { path: self.db.path().to_owned(), reason: reason.into() }
    }

    /// Iterates over the rows of `bucket`. A missing bucket is treated as empty.
    fn rows(
        self,
        bucket: &'static str,
    ) -> Result<impl Iterator<Item = Result<Pair, BboltError>> + use<'a>, ImportError> {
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
        let bytes = value.as_ref().try_into().map_err(|_| self.bad_row(bucket, "not a number"))?;
        Ok(Some(u64::from_be_bytes(bytes)))
    }

    fn version(
        self,
        bucket: &'static str,
        key: &[u8],
    ) -> Result<Option<ClusterVersion>, ImportError> {
        let Some(value) = self.value(bucket, key)? else { return Ok(None) };
        let version = std::str::from_utf8(&value).ok().and_then(|text| text.parse().ok());
        version.ok_or_else(|| self.bad_row(bucket, "not a version")).map(Some)
    }

    /// Rejects files that are not etcd databases or that are from a newer etcd version, whose data
    /// the import could silently drop.
    fn check_supported(self) -> Result<(), ImportError> {
        if self.db.bucket(KEY.as_bytes())?.is_none() {
            return Err(self.unsupported("it is a bbolt file, but not an etcd database"));
        }

        // The storage version lags the cluster version by a few seconds, so check both.
        let rows = [("storage", META, STORAGE_VERSION), ("cluster", CLUSTER, CLUSTER_VERSION)];
        for (kind, bucket, key) in rows {
            if let Some(version) = self.version(bucket, key)?.filter(|it| !it.is_supported()) {
                return Err(ImportError::Newer { path: self.db.path().to_owned(), kind, version });
            }
        }
        Ok(())
    }

    fn meta(self) -> Result<MetaRows, ImportError> {
        let conf = self.value(META, CONF_STATE)?.map(|value| self.conf(&value)).transpose()?;
        // A scheduled compaction is already visible to clients, even if it never finished.
        let finished = self.revision(FINISHED_COMPACT)?;
        let compacted = finished.max(self.revision(SCHEDULED_COMPACT)?);
        let index = self.number(META, CONSISTENT_INDEX)?.unwrap_or(0);
        Ok(MetaRows { index, term: self.number(META, TERM)?, conf, compacted })
    }

    fn conf(self, value: &[u8]) -> Result<StoredConfState, ImportError> {
        StoredConfState::from_json(value).map_err(|reason| self.bad_row(META, reason))
    }

    /// Reads the compact revision in row `key` of the `meta` bucket.
    fn revision(self, key: &[u8]) -> Result<i64, ImportError> {
        let Some(value) = self.value(META, key)? else { return Ok(NEVER_COMPACTED) };
        let change = read_row_key(&value).ok_or_else(|| self.bad_row(META, "not a revision"))?;
        Ok(change.revision.main)
    }

    fn leases(self) -> Result<Leases, ImportError> {
        let mut leases = Leases::default();
        for pair in self.rows(LEASE)? {
            let Pair { key, value, .. } = pair?;
            let lease =
                leasepb::Lease::decode(value).map_err(|_| self.bad_row(LEASE, "not a lease"))?;
            // Lease ID 0 is reserved for keys without a lease.
            if key != lease.id.to_be_bytes().as_slice() || lease.id == 0 {
                return Err(self.bad_row(LEASE, "the lease ID is zero or differs from its key"));
            }
            // quoin logs a Raft term as a negative remaining TTL, which etcd persists. Ignore it.
            leases.restore(lease.id, lease.ttl, lease.remaining_ttl.max(0));
        }
        Ok(leases)
    }

    fn keys(self, meta: &MetaRows, leases: &mut Leases) -> Result<Kv, ImportError> {
        let mut keys = KeyImporter::of(self.db);
        for row in self.rows(KEY)? {
            keys.push(&row?).map_err(|reason| self.bad_row(KEY, reason))?;
        }

        // Compaction removes tombstones, which may have been the newest records. Include the
        // compact revision so that no revision is reused.
        let newest = FIRST_REVISION.max(keys.last().main);
        let (index, history) = keys.finish(meta.compacted, leases);
        Ok(Kv::restored(index, history, newest.max(meta.compacted), meta.compacted))
    }

    /// Returns the payload of the v2 store's rows, unless they predate `index` and `revision`.
    fn v2_store(self, index: u64, revision: i64) -> Result<Option<Bytes>, ImportError> {
        let row = self.value(META, V2_STORE)?;
        let content = row.and_then(|row| v2_row::current_content(&row, index, revision));
        let Some([v2_row::CONTINUED, start @ ..]) = content.as_deref() else { return Ok(content) };

        let mut message = start.to_vec();
        for pair in self.rows(V2_NODES)? {
            message.extend_from_slice(&pair?.value);
        }
        Ok(Some(message.into()))
    }

    fn alarms(self) -> Result<Alarms, ImportError> {
        let mut alarms = Alarms::default();
        for pair in self.rows(ALARM)? {
            let alarm = AlarmMember::decode(pair?.key);
            alarms.raise(alarm.map_err(|_| self.bad_row(ALARM, "not an alarm"))?);
        }
        Ok(alarms)
    }

    fn auth(self) -> Result<Auth, ImportError> {
        let is_enabled = self.value(AUTH, AUTH_ENABLED)?.is_some_and(|value| value.as_ref() == [1]);
        let revision = self.number(AUTH, AUTH_REVISION)?.unwrap_or(0);
        let users = self.messages(AUTH_USERS)?;
        let roles = self.messages(AUTH_ROLES)?;
        let auth = Auth::restored(is_enabled, revision, users, roles);
        auth.ok_or_else(|| self.bad_row(AUTH_USERS, "a name is duplicated or not UTF-8"))
    }

    /// Decodes all values of `bucket` as protobuf messages.
    fn messages<T: Message + Default>(self, bucket: &'static str) -> Result<Vec<T>, ImportError> {
        let decode = |pair: Result<Pair, BboltError>| {
            T::decode(pair?.value).map_err(|_| self.bad_row(bucket, "not a message"))
        };
        self.rows(bucket)?.map(decode).collect()
    }

    fn membership(self) -> Result<Membership, ImportError> {
        let mut membership = Membership::default();
        for pair in self.rows(MEMBERS)? {
            let Pair { key, value, .. } = pair?;
            let id = hex_id(&key).ok_or_else(|| self.bad_row(MEMBERS, "not an ID"))?;
            let (member, _) =
                read_member(&value).map_err(|_| self.bad_row(MEMBERS, "not a member"))?;
            if member.id != id {
                return Err(self.bad_row(MEMBERS, "the member ID differs from its key"));
            }
            membership.members.insert(id, member);
        }

        for pair in self.rows(MEMBERS_REMOVED)? {
            let id =
                hex_id(&pair?.key).ok_or_else(|| self.bad_row(MEMBERS_REMOVED, "not an ID"))?;
            membership.removed.insert(id);
        }

        membership.version = self.version(CLUSTER, CLUSTER_VERSION)?;
        if let Some(lines) = self.value(CLUSTER, DEFERRED_LEARNERS)? {
            for line in lines.split(|byte| *byte == b'\n') {
                let (learner, _) =
                    read_member(line).map_err(|_| self.bad_row(CLUSTER, "not a learner"))?;
                // etcd does not update this row, so skip learners that were added or removed since.
                if membership.member(learner.id).is_none() && !membership.is_removed(learner.id) {
                    membership.deferred.push(learner);
                }
            }
        }

        let url =
            self.value(CLUSTER, WITNESS)?.map(|url| String::from_utf8_lossy(&url).into_owned());
        membership.witness = url.map(|url| Witness { url, record: None });
        if let Some(value) = self.value(CLUSTER, DOWNGRADE)? {
            membership.downgrade = Downgrade::from_json(&value)
                .ok_or_else(|| self.bad_row(CLUSTER, "a downgrade row is malformed"))?;
        }
        Ok(membership)
    }
}

/// Parses a hexadecimal member ID.
pub(super) fn hex_id(text: &[u8]) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(text).ok()?, 16).ok()
}
