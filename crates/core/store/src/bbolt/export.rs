//! Streams a view as an etcd database file.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use quoin_bbolt::{Planner, Writer};

use super::BUCKETS;
use super::export_error::ExportError;
use super::rows::{DbRow, DbRows};
use super::v2::SnapFile;
use crate::AppliedEntry;
use crate::checkpoint::Checkpoint;
use crate::membership::{Member, Membership, StoredConfState};
use crate::view::View;

/// An iterator over the bytes of a database file, in chunks of about 64 KiB. It pins a view while
/// the store keeps applying entries, and buffers only a few chunks.
pub struct DbExport {
    file_bytes: u64,
    storage_version: String,
    rows: DbRows,
    batch: VecDeque<DbRow>,
    /// `None` after the last chunk or an error.
    writer: Option<Writer>,
}

impl Checkpoint {
    /// Starts exporting this state as an etcd database file.
    ///
    /// # Errors
    /// Fails if a row exceeds the limits of the format.
    pub fn export(&self) -> Result<DbExport, ExportError> {
        DbExport::new(self.view().clone(), self.conf())
    }

    /// Returns the membership and v2 store of this state as an etcd `.snap` file.
    pub fn snap_file(&self) -> SnapFile {
        SnapFile { conf: self.conf().clone(), ..self.view().snap_file() }
    }
}

impl View {
    /// Returns the membership and the v2 store as an etcd `.snap` file.
    pub fn snap_file(&self) -> SnapFile {
        let AppliedEntry { index, term } = self.applied();
        SnapFile { index, term, conf: self.conf(), v2_store: self.v2().to_json().into() }
    }

    /// Returns the voters and learners, derived from the membership.
    pub fn conf(&self) -> StoredConfState {
        self.membership().conf()
    }

    /// Replaces the membership with `members` and clears the cluster version. Used to export a
    /// database that seeds a new cluster.
    #[must_use]
    pub fn with_members(mut self, members: Vec<Member>) -> Self {
        let members = members.into_iter().map(|member| (member.id, member)).collect();
        self.membership = Arc::new(Membership { members, ..Membership::default() });
        self
    }
}

impl DbExport {
    /// Computes the file layout. This call scans the index and the iteration reads all records, so
    /// run them off latency-sensitive threads.
    ///
    /// # Errors
    /// Fails if a row exceeds the limits of the format.
    pub fn new(view: View, conf: &StoredConfState) -> Result<Self, ExportError> {
        Self::from_rows(DbRows::new(view, conf))
    }

    pub(super) fn from_rows(rows: DbRows) -> Result<Self, ExportError> {
        let mut planner = Planner::new(&BUCKETS)?;
        // Two passes are needed: the meta page at the start of the file holds the root page and the
        // page count, and the receiver needs the file size in advance.
        rows.clone().visit(|bucket, key_len, value_len| {
            Ok(planner.pair(bucket.as_bytes(), key_len, value_len)?)
        })?;
        let layout = planner.finish();

        Ok(Self {
            file_bytes: layout.file_bytes(),
            storage_version: rows.storage_version(),
            rows,
            batch: VecDeque::new(),
            writer: Some(layout.writer()),
        })
    }

    /// Returns the size of the exported file in bytes.
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// Returns the file's `storageVersion`, or an empty string for cluster versions before 3.6.
    pub fn storage_version(&self) -> &str {
        &self.storage_version
    }

    /// Returns the next chunk of the database file, or `None` at its end or after an error.
    fn step(&mut self) -> Result<Option<Bytes>, ExportError> {
        let Some(writer) = &mut self.writer else { return Ok(None) };
        loop {
            if let Some(chunk) = writer.take_chunk() {
                return Ok(Some(chunk));
            }
            if writer.is_finished() {
                self.writer = None;
                return Ok(None);
            }

            // Read rows on demand, so that a slow receiver applies backpressure.
            if self.batch.is_empty() {
                self.batch = self.rows.next_batch()?.into();
            }
            match self.batch.pop_front() {
                Some(DbRow { bucket, key, value }) => writer.pair(bucket.as_bytes(), key, value)?,
                None => writer.finish()?,
            }
        }
    }
}

impl Iterator for DbExport {
    type Item = Result<Bytes, ExportError>;

    fn next(&mut self) -> Option<Self::Item> {
        let step = self.step();
        if step.is_err() {
            // Stop after an error: further chunks could make a partial file look complete.
            self.writer = None;
        }
        step.transpose()
    }
}

impl std::fmt::Debug for DbExport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DbExport").field("file_bytes", &self.file_bytes).finish_non_exhaustive()
    }
}
