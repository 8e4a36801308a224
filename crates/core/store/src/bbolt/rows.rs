//! Produces the database rows of a view in file order, in batches.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::AlarmType;
use quoin_api::leasepb;
use quoin_vfs::Threshold;

use super::export_error::ExportError;
use super::{
    ALARM, AUTH, AUTH_ENABLED, AUTH_REVISION, AUTH_ROLES, AUTH_USERS, CLUSTER, CLUSTER_VERSION,
    CONF_STATE, CONSISTENT_INDEX, DEFERRED_LEARNERS, DOWNGRADE, FINISHED_COMPACT, KEY, LEASE,
    MEMBERS, MEMBERS_REMOVED, META, SCHEDULED_COMPACT, STORAGE_VERSION, STORAGE_VERSION_SINCE,
    TERM, WITNESS,
};
use crate::AppliedEntry;
use crate::lease::Lease;
use crate::membership::StoredConfState;
use crate::record::Record;
use crate::revision::Revision;
use crate::view::{KeptRevisions, View};

/// Maximum number of records or leases per batch.
const BATCH_ROWS: Threshold = Threshold::new("store: rows per export batch", 256, 3);
/// Size in bytes at which a batch of records is complete.
const BATCH_BYTES: Threshold = Threshold::new("store: bytes per export batch", 4 << 20, 500);

/// A key-value pair of the database file, with its bucket.
#[derive(Clone, Debug)]
pub(super) struct DbRow {
    pub(super) bucket: &'static str,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
}

/// A cursor over all rows of a view. A clone iterates independently over the same view.
#[derive(Clone)]
pub(super) struct DbRows {
    view: View,
    conf: StoredConfState,
    next: RowPosition,
    /// The last compaction whose records are gone from the file.
    pub(super) finished: i64,
    /// An extra row to add to the `meta` bucket.
    pub(super) extra_meta: Option<(&'static [u8], Bytes)>,
}

/// The position at which the next batch starts.
#[derive(Clone, Copy)]
enum RowPosition {
    BeforeRecords,
    Records(Revision),
    /// Leases starting at this ID, compared as unsigned.
    Leases(u64),
    AfterLeases,
    End,
}

impl DbRows {
    pub(super) fn new(view: View, conf: &StoredConfState) -> Self {
        let finished = view.compact_revision();
        let next = RowPosition::BeforeRecords;
        Self { view, conf: conf.clone(), next, finished, extra_meta: None }
    }

    /// Returns the rows that are neither records, leases, roles nor users, in file order.
    pub(super) fn small_rows(&self) -> Vec<DbRow> {
        [self.before_roles(), self.cluster(), self.after_leases()].concat()
    }

    /// Returns the next batch of rows, which is empty at the end.
    pub(super) fn next_batch(&mut self) -> Result<Vec<DbRow>, Error> {
        loop {
            let batch = self.next_rows()?;
            if !batch.is_empty() || matches!(self.next, RowPosition::End) {
                return Ok(batch);
            }
        }
    }

    /// Returns the rows at the current position, of which there may be none, and advances.
    fn next_rows(&mut self) -> Result<Vec<DbRow>, Error> {
        Ok(match self.next {
            RowPosition::BeforeRecords => {
                self.next = RowPosition::Records(Revision::first_of(0));
                let mut rows = self.before_roles();
                rows.extend(role_rows(&self.view).chain(user_rows(&self.view)));
                rows.extend(self.cluster());
                rows
            }
            RowPosition::Records(from) => self.records(from)?,
            RowPosition::Leases(from) => self.leases(from),
            RowPosition::AfterLeases => {
                self.next = RowPosition::End;
                self.after_leases()
            }
            RowPosition::End => Vec::new(),
        })
    }

    /// Calls `visit` with the bucket, and the lengths of the key and the value, of each remaining
    /// row. Reads no records.
    pub(super) fn visit(
        mut self,
        mut visit: impl FnMut(&'static str, usize, usize) -> Result<(), ExportError>,
    ) -> Result<(), ExportError> {
        loop {
            if let RowPosition::Records(_) = self.next {
                let kept = KeptRevisions::of(&self.view);
                for (change, bytes) in self.view.history.lengths(Revision::default()) {
                    if kept.contains(change.revision) {
                        let key = change.revision.row_key(change.tombstone);
                        visit(KEY, key.as_bytes().len(), bytes)?;
                    }
                }
                self.next = RowPosition::Leases(0);
            }

            if let RowPosition::End = self.next {
                return Ok(());
            }
            for row in self.next_rows()? {
                visit(row.bucket, row.key.len(), row.value.len())?;
            }
        }
    }

    /// Returns the `storageVersion` value: the cluster version, or an empty string before 3.6.
    pub(super) fn storage_version(&self) -> String {
        let version = self.view.membership().version();
        // etcd 3.6 treats a file without this row as version 3.5, which suits an older cluster.
        let named =
            version.filter(|version| (version.major, version.minor) >= (3, STORAGE_VERSION_SINCE));
        named.map(|version| version.to_string()).unwrap_or_default()
    }

    /// Returns the rows of the buckets `alarm` and `auth`.
    fn before_roles(&self) -> Vec<DbRow> {
        let alarms = self.view.alarms(AlarmType::None).into_iter();
        let mut rows: Vec<DbRow> =
            alarms.map(|alarm| row(ALARM, alarm.encode_to_vec(), "")).collect();
        // bbolt requires bytewise key order, which differs from the numeric order of the alarms.
        rows.sort_by(|left, right| left.key.cmp(&right.key));

        let auth = self.view.auth();
        // etcd has no such row if authentication was never enabled.
        if auth.is_enabled() {
            rows.push(row(AUTH, AUTH_ENABLED, [1]));
        }
        rows.push(row(AUTH, AUTH_REVISION, auth.revision().to_be_bytes()));
        rows
    }

    fn cluster(&self) -> Vec<DbRow> {
        let membership = self.view.membership();
        let mut rows = Vec::new();
        if let Some(version) = membership.version() {
            rows.push(row(CLUSTER, CLUSTER_VERSION, version.to_string()));
        }
        if !membership.deferred.is_empty() {
            let lines: Vec<_> =
                membership.deferred.iter().map(|learner| learner.to_json(None)).collect();
            rows.push(row(CLUSTER, DEFERRED_LEARNERS, lines.join("\n")));
        }
        rows.extend(membership.downgrade().to_json().map(|json| row(CLUSTER, DOWNGRADE, json)));
        rows.extend(membership.witness().map(|witness| row(CLUSTER, WITNESS, witness.url.clone())));
        rows
    }

    /// Returns a batch of the `key` bucket from revision `from`, and advances the cursor past it.
    fn records(&mut self, from: Revision) -> Result<Vec<DbRow>, Error> {
        let mut rows = Vec::with_capacity(BATCH_ROWS.value());
        let mut size = 0;
        for record in records(&self.view, from) {
            let Record { revision, tombstone, bytes } = record?;
            if BATCH_ROWS.is_reached(rows.len()) || BATCH_BYTES.is_reached(size) {
                self.next = RowPosition::Records(revision);
                return Ok(rows);
            }
            size += bytes.len();
            let key = Bytes::copy_from_slice(revision.row_key(tombstone).as_bytes());
            rows.push(DbRow { bucket: KEY, key, value: bytes });
        }

        self.next = RowPosition::Leases(0);
        Ok(rows)
    }

    /// Returns a batch of the `lease` bucket from ID `from`, and advances the cursor past it.
    fn leases(&mut self, from: u64) -> Vec<DbRow> {
        let mut rows = Vec::new();
        for lease in leases(&self.view, from) {
            if BATCH_ROWS.is_reached(rows.len()) {
                self.next = RowPosition::Leases(lease.id as u64);
                return rows;
            }
            rows.push(lease_row(&lease));
        }

        self.next = RowPosition::AfterLeases;
        rows
    }

    /// Returns the last rows of an exported etcd database, from the buckets that sort after
    /// `lease`: members, removed IDs and `meta`.
    fn after_leases(&self) -> Vec<DbRow> {
        let membership = self.view.membership();
        let members = membership.members();
        // IDs are hexadecimal text ("10" sorts before "2"), so the rows are sorted below.
        let members =
            members.map(|member| row(MEMBERS, format!("{:x}", member.id), member.to_json(None)));
        let mut rows: Vec<DbRow> = members.collect();
        let removed = membership.removed();
        rows.extend(removed.map(|id| row(MEMBERS_REMOVED, format!("{id:x}"), "removed")));

        rows.extend(self.meta());
        let extra = self.extra_meta.clone();
        rows.extend(extra.map(|(key, value)| DbRow { bucket: META, key: key.into(), value }));
        rows.sort_by(|left, right| (left.bucket, &left.key).cmp(&(right.bucket, &right.key)));
        rows
    }

    fn meta(&self) -> Vec<DbRow> {
        // etcd 3.4 would not update `term` and `confState`, and a later etcd would then trust the
        // stale values.
        let is_old = self.view.membership().version().is_some_and(|it| it.allows_etcd_3_4());
        let mut rows = Vec::new();
        if !is_old {
            rows.push(row(META, CONF_STATE, self.conf.to_json()));
        }

        let AppliedEntry { index, term } = self.view.applied();
        // To etcd, index 0 is the same as a missing row.
        if index > 0 {
            rows.push(row(META, CONSISTENT_INDEX, index.to_be_bytes()));
            if !is_old {
                rows.push(row(META, TERM, term.to_be_bytes()));
            }
        }

        // If the two differ, etcd resumes the compaction at startup.
        let scheduled = self.view.compact_revision();
        for (key, main) in [(FINISHED_COMPACT, self.finished), (SCHEDULED_COMPACT, scheduled)] {
            if main >= 0 {
                rows.push(row(META, key, Revision::first_of(main).row_key(false).as_bytes()));
            }
        }

        let version = self.storage_version();
        if !version.is_empty() {
            rows.push(row(META, STORAGE_VERSION, version));
        }
        rows
    }
}

pub(super) fn role_rows(view: &View) -> impl Iterator<Item = DbRow> + '_ {
    view.auth().roles().map(|role| row(AUTH_ROLES, &role.name, role.encode_to_vec()))
}

pub(super) fn user_rows(view: &View) -> impl Iterator<Item = DbRow> + '_ {
    view.auth().users().map(|user| row(AUTH_USERS, &user.name, user.encode_to_vec()))
}

/// Returns the rows of the leases from the key `from` on, or all if it is empty.
pub(super) fn lease_rows<'a>(view: &'a View, from: &[u8]) -> impl Iterator<Item = DbRow> + use<'a> {
    let first = from.first_chunk().map_or(0, |id| u64::from_be_bytes(*id));
    leases(view, first).map(|lease| lease_row(&lease))
}

fn lease_row(&Lease { id, ttl_s, remaining_ttl_s, .. }: &Lease) -> DbRow {
    // A negative remaining TTL encodes a Raft term, and a restore resets terms, so omit it.
    let lease = leasepb::Lease { id, ttl: ttl_s, remaining_ttl: remaining_ttl_s.max(0) };
    row(LEASE, id.to_be_bytes(), lease.encode_to_vec())
}

/// Returns the records from revision `from` that survive compaction, in revision order.
fn records(view: &View, from: Revision) -> impl Iterator<Item = Result<Record, Error>> + '_ {
    let records = view.records_from(from).map(|record| record.map_err(|_| Error::Corrupt));
    records.filter(|record| record.as_ref().map_or(true, |record| view.is_kept(record)))
}

/// Returns the leases starting at ID `from`, in unsigned ID order.
fn leases(view: &View, from: u64) -> impl Iterator<Item = Lease> + '_ {
    // The file's big-endian keys sort negative IDs last, but the store's signed order puts them
    // first.
    let from = from as i64;
    let positive = if from >= 0 { Some(view.leases.iter_from(from)) } else { None };
    let negative = view.leases.iter_from(if from >= 0 { i64::MIN } else { from });
    positive.into_iter().flatten().chain(negative.take_while(|lease| lease.id < 0))
}

fn row(bucket: &'static str, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> DbRow {
    let copy = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
    DbRow { bucket, key: copy(key.as_ref()), value: copy(value.as_ref()) }
}
