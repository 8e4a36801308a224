//! Writes a view as the next version of a database file, and reads only the records that it needs.

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_bbolt::{Db, NewPage, PageIndex, Update, UpdateValue};

use super::export::DbExport;
use super::export_error::ExportError;
use super::keys::read_row_key;
use super::rows::DbRows;
use super::{BUCKETS, KEY};
use crate::revision::Revision;
use crate::view::View;

/// The most records that are read past before a seek is cheaper.
const SKIPPED_MAX: usize = 16;

/// The rows of a view, including its v2 store. Each method scans the index.
pub struct DbUpdate<'a> {
    view: &'a View,
    rows: DbRows,
}

impl<'a> DbUpdate<'a> {
    /// The output is buffered until it reaches this size.
    pub const CHUNK_BYTES: usize = 256 << 10;

    /// Prepares to write `view`.
    pub fn new(view: &'a View) -> Self {
        Self { view, rows: DbRows::with_v2(view.clone(), &view.conf()) }
    }

    /// Returns the size of the database if it is written from scratch instead of appended to.
    pub fn compact_bytes(&self) -> Result<u64, ExportError> {
        Ok(DbExport::from_rows(self.rows.clone())?.file_bytes())
    }

    /// Reads the page index of `db`, and compares its records with those of the view. A page with
    /// any other record is never reused.
    ///
    /// `proceed` gets the size of each pair. Returns `None` once it returns false, or if the file
    /// cannot be appended to.
    pub fn read_index(&self, db: &Db, mut proceed: impl FnMut(usize) -> bool) -> Option<PageIndex> {
        let records = self.view.history.iter_from(Revision::first_of(0));
        let mut records = records.map_while(Result::ok).fuse().peekable();
        let mut is_own_record = |key: &[u8], value: &Bytes| {
            let Some(row) = read_row_key(key) else { return false };
            while records.next_if(|record| record.revision < row.revision).is_some() {}
            let record = records.next_if(|record| record.revision == row.revision);
            record.is_some_and(|record| record.bytes == value)
        };

        PageIndex::read(db, &BUCKETS, |bucket, key, value| {
            if !proceed(key.len() + value.len()) {
                None
            } else if bucket == KEY && is_own_record(key, &value) {
                Some(UpdateValue::Immutable(value.len()))
            } else {
                Some(UpdateValue::Bytes(value))
            }
        })
    }

    /// Returns the size of the file `old` after [`Self::write`].
    pub fn bytes_after(&self, old: &PageIndex) -> Result<u64, ExportError> {
        Ok(self.visit_pages::<ExportError>(old, |_| Ok(()))?.file_bytes())
    }

    /// Passes the bytes to add to the file `old` to `append`, and returns its new page index.
    ///
    /// `old` must be empty, or be written or read for a state that the view
    /// [continues](View::continues).
    pub fn write<E: From<ExportError>>(
        &self,
        old: &PageIndex,
        mut append: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<PageIndex, E> {
        let mut read = record_reader(self.view);
        let mut chunk = Vec::new();
        let index = self.visit_pages::<E>(old, |page| {
            if chunk.len() >= Self::CHUNK_BYTES {
                append(&chunk)?;
                chunk.clear();
            }
            Ok(page.encode(&mut chunk, &mut read)?)
        })?;

        append(&chunk)?;
        Ok(index)
    }

    /// Calls `visit` for each page that must be added to the file `old` to hold this view, and
    /// returns the resulting page index. Unchanged pages are reused, and no record is read.
    fn visit_pages<E: From<ExportError>>(
        &self,
        old: &PageIndex,
        mut visit: impl FnMut(NewPage) -> Result<(), E>,
    ) -> Result<PageIndex, E> {
        let mut update = Update::new(&BUCKETS, old).map_err(ExportError::from)?;
        self.rows.clone().visit::<E>(|bucket, key, value| {
            let pages = update.pair(bucket.as_bytes(), Bytes::copy_from_slice(key), value);
            pages.map_err(ExportError::from)?.into_iter().try_for_each(&mut visit)
        })?;

        let (pages, index) = update.finish();
        pages.into_iter().try_for_each(visit)?;
        Ok(index)
    }
}

/// Returns a function that reads the record of a row. It is fastest for consecutive rows.
fn record_reader(view: &View) -> impl FnMut(&[u8]) -> Result<Bytes, ExportError> + '_ {
    // Start with an exhausted iterator, so that the first call seeks.
    let mut records = view.history.iter_from(Revision::first_of(i64::MAX));
    move |key| {
        let revision = read_row_key(key).expect("only records are read").revision;
        let mut nearby = records.by_ref().take(SKIPPED_MAX).map_while(Result::ok);
        if let Some(record) = nearby.find(|record| record.revision == revision) {
            return Ok(record.bytes);
        }

        records = view.history.iter_from(revision);
        let record = records.next().and_then(Result::ok).ok_or(Error::Corrupt)?;
        assert_eq!(record.revision, revision, "the rows come from this view");
        Ok(record.bytes)
    }
}

impl std::fmt::Debug for DbUpdate<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DbUpdate").field("view", self.view).finish_non_exhaustive()
    }
}
