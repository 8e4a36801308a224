//! The v2 store as a row of the bucket `meta`, so that a snapshot file holds all data.
//!
//! | bytes | content |
//! |---|---|
//! | 8 + 8 | index and revision of the file, big endian |
//! | n | the v2 store as JSON, as in etcd's `.snap` files |
//!
//! etcd ignores the row, and keeps it unchanged in a database that it restores. Index and revision
//! show whether the row still belongs to the file.

use bytes::Bytes;

use super::export::{DbExport, ExportError};
use super::rows::Rows;
use crate::membership::ConfState;
use crate::view::View;

pub(super) const V2_STORE: &[u8] = b"quoinV2Store";

impl DbExport {
    /// As [`Self::new`], with the v2 store if a client has used it.
    ///
    /// # Errors
    /// If stored bytes cannot be read.
    pub fn with_v2(view: View, conf: &ConfState) -> Result<Self, ExportError> {
        let row = view.v2().is_used().then(|| {
            let mut row = head(view.applied().0, view.revision());
            row.extend(Bytes::from(view.v2().to_json()));
            (V2_STORE, row.into())
        });
        let mut rows = Rows::new(view, conf);
        rows.extra_meta = row;
        Self::of_rows(rows)
    }
}

/// The JSON of a row, unless the file has changed since the row was written.
pub(super) fn current_json(row: &Bytes, index: u64, revision: i64) -> Option<Bytes> {
    row.strip_prefix(head(index, revision).as_slice()).map(|json| row.slice_ref(json))
}

fn head(index: u64, revision: i64) -> Vec<u8> {
    [index.to_be_bytes(), revision.to_be_bytes()].concat()
}
