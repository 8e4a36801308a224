//! Keeps a database file in step with the store, at a cost in proportion to the changes.
//!
//! New records extend the `key` bucket. After a compaction, a *sweep* passes over that bucket and
//! drops the compacted records, a few megabytes per update. Of the leases and the v2 nodes, only
//! the changed ones are visited. The other buckets are compared with the view.
//!
//! Invariant: the file has every record since its last finished compaction, except that a sweep has
//! dropped the oldest compacted ones. etcd's own file is like that while it compacts.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_bbolt::{
    Db, PageFile, PageIndex, PageSpace, Stamp, Transaction, UpdateValue, WriteError, bucket_bytes,
};
use quoin_vfs::Threshold;

use super::export_error::ExportError;
use super::keys::read_row_key;
use super::rows::{self, DbRow, DbRows};
use super::v2_row::{self, V2_NODES};
use super::{AUTH_ROLES, AUTH_USERS, BUCKETS, KEY, LEASE};
use crate::auth::Auth;
use crate::kv::NEVER_COMPACTED;
use crate::lease::Leases;
use crate::revision::{Revision, next_main};
use crate::v2::V2View;
use crate::view::{KeptRevisions, View};

/// The bytes that one update writes for a sweep. The pages that they replace are not free yet, so
/// this is also the disk space that a sweep needs.
const SWEEP_BYTES: Threshold<u64> = Threshold::new("store: bytes per sweep", 4 << 20, 4096);
/// The size of the pages of an empty database, and the last leaf of each bucket.
const FIXED_BYTES: u64 = 32 << 10;

/// Describes the content of a database file.
#[derive(Debug)]
pub struct DbContents {
    index: PageIndex,
    /// The state in the file, or `None` if every row must be compared.
    written: Option<WrittenState>,
    /// The last compaction whose records are all gone.
    finished: i64,
    sweep: Option<Sweep>,
    /// The offset that the pages should move below, until the next sweep has finished.
    ceiling: Option<u64>,
}

/// Where [`DbContents::update`] writes to.
pub trait DbOutput {
    /// The error of the update.
    type Error: From<ExportError>;

    /// See [`PageFile::write`].
    fn write(&mut self, pages: &[u8], offset: u64) -> Result<(), Self::Error>;

    /// See [`PageFile::commit`].
    fn commit(&mut self, head: &[u8]) -> Result<(), Self::Error>;
}

/// As much of a view as shows what has changed since. The view itself would keep files on disk.
struct WrittenState {
    applied: u64,
    revision: i64,
    leases: Leases,
    auth: Arc<Auth>,
    v2: V2View,
}

#[derive(Debug)]
struct Sweep {
    compacted: i64,
    /// The records up to `compacted` that stay.
    survivors: Vec<Revision>,
    next_leaf: usize,
    step_bytes: u64,
}

/// An output, together with the view that has the records.
struct ViewOutput<'a, O> {
    view: &'a View,
    output: &'a mut O,
}

/// The error of a [`DbOutput`], in a form that a transaction can create.
struct OutputError<E>(E);

type ViewTransaction<'a, 'b, O> = Transaction<'a, ViewOutput<'b, O>>;
type UpdateResult<T, O> = Result<T, OutputError<<O as DbOutput>::Error>>;

impl Default for DbContents {
    /// Describes an empty file.
    fn default() -> Self {
        Self::of(PageIndex::new(&bucket_names()).expect("the names are valid"))
    }
}

impl DbContents {
    /// Reads `db`, and compares its records with those of `view`. A page with any other record is
    /// never reused.
    ///
    /// Returns `None` once `proceed` returns false, or if the file cannot be updated.
    pub fn read(
        db: &Db,
        view: &View,
        now_ms: u64,
        mut proceed: impl FnMut() -> bool,
    ) -> Option<Self> {
        let records = view.history.iter_from(Revision::first_of(0));
        let mut records = records.map_while(Result::ok).fuse().peekable();
        let mut is_own_record = |key: &[u8], value: &Bytes| {
            let Some(row) = read_row_key(key) else { return false };
            while records.next_if(|record| record.revision < row.revision).is_some() {}
            let record = records.next_if(|record| record.revision == row.revision);
            record.is_some_and(|record| record.bytes == value)
        };

        let index = PageIndex::read(db, &bucket_names(), now_ms, |bucket, key, value| {
            if !proceed() {
                None
            } else if bucket == KEY && is_own_record(key, &value) {
                Some(UpdateValue::Immutable(value.len()))
            } else {
                Some(UpdateValue::Bytes(value))
            }
        });
        index.map(Self::of)
    }

    fn of(index: PageIndex) -> Self {
        Self { index, written: None, finished: NEVER_COMPACTED, sweep: None, ceiling: None }
    }

    /// Returns about the size of a new file for `view`. It scans the index.
    pub fn estimate(view: &View) -> u64 {
        let kept = KeptRevisions::of(view);
        let records = record_rows(view, Revision::default(), |revision| kept.contains(revision));
        let record_bytes = bucket_bytes(records.map(|(key, value)| key.len() + value.bytes()));

        // A v2 node has its path twice.
        let other_bytes = view.lease_bytes() + 2 * view.v2.size();
        record_bytes + other_bytes as u64 + FIXED_BYTES
    }

    /// Returns whether the file lacks records of `view` that a compaction at `revision` may drop.
    /// It should then get that view first.
    pub fn lacks_records(&self, view: &View, revision: i64) -> bool {
        let lacks = |it: &WrittenState| it.revision < revision && view.continues(it.applied);
        self.written.as_ref().is_some_and(lacks)
    }

    /// Returns the state of the file's pages.
    pub fn space(&mut self) -> &mut PageSpace {
        self.index.space_mut()
    }

    /// Returns whether `view` has the records of the file, so that it can be written.
    pub fn is_continued_by(&self, view: &View) -> bool {
        self.written.as_ref().is_none_or(|written| view.continues(written.applied))
    }

    /// Returns whether an update with `view` would change nothing.
    pub fn is_settled(&self, view: &View) -> bool {
        let applied = self.written.as_ref().map(|written| written.applied);
        applied == Some(view.applied().index) && !self.needs_sweep(view)
    }

    /// Returns whether a sweep has started and not finished.
    pub fn is_sweeping(&self) -> bool {
        self.sweep.is_some()
    }

    /// Makes the next sweep move the pages to the start of the file. Returns false if one is due or
    /// running.
    pub fn start_shrinking(&mut self, view: &View) -> bool {
        let may_start = !self.needs_sweep(view);
        if may_start {
            self.ceiling = Some(self.index.space().used_bytes());
        }
        may_start
    }

    /// Commits the state of `view` to the file, with the next part of any sweep.
    ///
    /// # Errors
    /// Fails if a record is unreadable or `output` fails. Unless its commit failed, the file and
    /// this description are unchanged.
    pub fn update<O: DbOutput>(
        &mut self,
        view: &View,
        stamp: Stamp,
        output: &mut O,
    ) -> Result<(), O::Error> {
        assert!(self.is_continued_by(view), "another history has other records");
        let updated = self.write(view, stamp, &mut ViewOutput { view, output });
        updated.map_err(|OutputError(error)| error)
    }

    fn needs_sweep(&self, view: &View) -> bool {
        self.finished != view.compacted || self.ceiling.is_some()
    }

    fn write<O: DbOutput>(
        &mut self,
        view: &View,
        stamp: Stamp,
        output: &mut ViewOutput<'_, O>,
    ) -> UpdateResult<(), O> {
        // A sweep must finish at once if the file lacks records that are already compacted: one may
        // be the deletion of a key that it has.
        let appendable = self.written.as_ref().filter(|it| it.revision >= view.compacted);
        let sweeps = appendable.is_none() || self.needs_sweep(view);

        let mut transaction = self.index.begin(output, self.ceiling.unwrap_or(u64::MAX));
        if let Some(written) = appendable {
            append(&mut transaction, view, written.revision)?;
        }

        let mut next_leaf = None;
        if sweeps {
            let mut sweep = Sweep::resume(self.sweep.take(), view);
            if appendable.is_none() {
                sweep.next_leaf = 0;
            }
            let bytes_max = if appendable.is_some() { sweep.step_bytes } else { u64::MAX };
            next_leaf = self.sweep.insert(sweep).step(&mut transaction, view, bytes_max)?;
        }

        let finished = if next_leaf.is_none() { view.compacted } else { self.finished };
        let is_last_move = self.ceiling.is_some() && next_leaf.is_none();
        let unchanged = self.written.as_ref().filter(|_| !is_last_move);
        write_other_buckets(&mut transaction, view, finished, unchanged)?;
        transaction.commit(stamp, &[V2_NODES])?;

        self.written = Some(WrittenState::of(view));
        self.finished = finished;
        if let Some((sweep, next_leaf)) = self.sweep.as_mut().zip(next_leaf) {
            sweep.next_leaf = next_leaf;
        } else {
            self.sweep = None;
            self.ceiling = None;
        }
        Ok(())
    }
}

impl fmt::Debug for WrittenState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WrittenState").field("applied", &self.applied).finish_non_exhaustive()
    }
}

impl WrittenState {
    fn of(view: &View) -> Self {
        Self {
            applied: view.applied().index,
            revision: view.revision,
            leases: view.leases.clone(),
            auth: Arc::clone(&view.auth),
            v2: view.v2().clone(),
        }
    }
}

impl Sweep {
    /// Continues `previous`, or starts again after a newer compaction. The steps then double, so
    /// that frequent compactions cannot keep every sweep from ending.
    fn resume(previous: Option<Self>, view: &View) -> Self {
        let step_bytes = match previous {
            Some(sweep) if sweep.compacted == view.compacted => return sweep,
            Some(sweep) => sweep.step_bytes.saturating_mul(2),
            None => SWEEP_BYTES.value(),
        };
        Self { compacted: view.compacted, survivors: view.survivors(), next_leaf: 0, step_bytes }
    }

    /// Sweeps until it has written `bytes_max`. Returns the next leaf, unless it has finished.
    fn step<O: DbOutput>(
        &self,
        transaction: &mut ViewTransaction<'_, '_, O>,
        view: &View,
        bytes_max: u64,
    ) -> UpdateResult<Option<usize>, O> {
        let first = first_revision(transaction, self.next_leaf).filter(|_| self.next_leaf > 0);
        let is_kept = |revision: Revision| {
            revision.main > self.compacted || self.survivors.binary_search(&revision).is_ok()
        };
        let mut rows = record_rows(view, first.unwrap_or_default(), is_kept);
        transaction.replace(KEY, self.next_leaf, &mut rows, bytes_max)
    }
}

/// Adds the records after the main revision `written`, none of which is compacted.
fn append<O: DbOutput>(
    transaction: &mut ViewTransaction<'_, '_, O>,
    view: &View,
    written: i64,
) -> UpdateResult<(), O> {
    if view.revision == written {
        return Ok(());
    }

    // The last leaf fills up, unless it may have compacted records. Only a sweep may drop those.
    let leaves = transaction.leaves(KEY);
    let last = leaves.checked_sub(1).and_then(|leaf| first_revision(transaction, leaf));
    let (leaf, first) = match last.filter(|first| first.main > view.compacted) {
        Some(first) => (leaves - 1, first),
        None => (leaves, Revision::first_of(next_main(written))),
    };
    transaction.replace(KEY, leaf, &mut record_rows(view, first, |_| true), u64::MAX).map(drop)
}

/// Writes all buckets but `key`. It skips what is as in the state `written`.
fn write_other_buckets<O: DbOutput>(
    transaction: &mut ViewTransaction<'_, '_, O>,
    view: &View,
    finished: i64,
    written: Option<&WrittenState>,
) -> UpdateResult<(), O> {
    let leases = |from: &[u8]| pairs(rows::lease_rows(view, from));
    if let Some(written) = written {
        let changed = view.leases.changes_since(&written.leases).map(i64::to_be_bytes);
        transaction.update(LEASE, changed, leases)?;
    } else {
        transaction.replace(LEASE, 0, &mut leases(&[]), u64::MAX)?;
    }

    let nodes = |from: &[u8]| pairs(v2_row::node_rows(view, from));
    if let Some(written) = written.filter(|it| it.v2.is_used() == view.v2().is_used()) {
        let changed = view.v2().changes_since(&written.v2).map(|key| v2_row::row_key(&key));
        transaction.update(V2_NODES, changed, nodes)?;
    } else {
        transaction.replace(V2_NODES, 0, &mut nodes(&[]), u64::MAX)?;
    }

    if written.is_none_or(|it| !Arc::ptr_eq(&it.auth, &view.auth)) {
        transaction.replace(AUTH_ROLES, 0, &mut pairs(rows::role_rows(view)), u64::MAX)?;
        transaction.replace(AUTH_USERS, 0, &mut pairs(rows::user_rows(view)), u64::MAX)?;
    }

    let small = DbRows::for_update(view, finished).small_rows();
    let is_small = |bucket: &&str| ![KEY, LEASE, AUTH_ROLES, AUTH_USERS].contains(bucket);
    for bucket in BUCKETS.into_iter().filter(is_small) {
        let rows = small.iter().filter(|row| row.bucket == bucket).cloned();
        transaction.replace(bucket, 0, &mut pairs(rows), u64::MAX)?;
    }
    Ok(())
}

fn pairs(rows: impl Iterator<Item = DbRow>) -> impl Iterator<Item = (Bytes, UpdateValue)> {
    rows.map(|row| (row.key, UpdateValue::Bytes(row.value)))
}

/// Returns the rows of the records from `first` on that `is_kept` accepts, without reading them.
fn record_rows(
    view: &View,
    first: Revision,
    is_kept: impl Fn(Revision) -> bool,
) -> impl Iterator<Item = (Bytes, UpdateValue)> {
    let kept = view.history.lengths(first).filter(move |(change, _)| is_kept(change.revision));
    kept.map(|(change, bytes)| {
        let key = change.revision.row_key(change.tombstone);
        (Bytes::copy_from_slice(key.as_bytes()), UpdateValue::Immutable(bytes))
    })
}

fn first_revision<O: DbOutput>(
    transaction: &ViewTransaction<'_, '_, O>,
    leaf: usize,
) -> Option<Revision> {
    Some(read_row_key(transaction.first_key(KEY, leaf)?)?.revision)
}

fn bucket_names() -> Vec<&'static str> {
    [BUCKETS.as_slice(), &[V2_NODES]].concat()
}

impl<O: DbOutput> PageFile for ViewOutput<'_, O> {
    type Error = OutputError<O::Error>;

    fn values(&mut self, keys: &[&[u8]]) -> Result<Vec<Bytes>, Self::Error> {
        let history = &self.view.history;
        let revision = |key: &&[u8]| read_row_key(key).expect("only records are read").revision;
        let records = history.read(&history.locate_all(keys.iter().map(revision)));
        let records = records.map_err(|_| OutputError(ExportError::Read(Error::Corrupt).into()))?;
        Ok(records.into_iter().map(|record| record.bytes).collect())
    }

    fn write(&mut self, pages: &[u8], offset: u64) -> Result<(), Self::Error> {
        self.output.write(pages, offset).map_err(OutputError)
    }

    fn commit(&mut self, head: &[u8]) -> Result<(), Self::Error> {
        self.output.commit(head).map_err(OutputError)
    }
}

impl<E: From<ExportError>> From<WriteError> for OutputError<E> {
    fn from(error: WriteError) -> Self {
        Self(ExportError::Write(error).into())
    }
}
