//! Divides the key space into pages, each of which is one small read of etcd.
//!
//! Each page is read at the store's current revision, so a pass holds no old revision. Its range
//! stops at quoin's next key, because etcd counts all keys of a range, whatever the limit.

use quoin_api::etcdserverpb::{RangeRequest, RangeResponse};
use quoin_store::{KeyStatus, View};

use crate::interruption::Interruption;
use crate::record::{DIFFERENCES_MAX, KeyRecord, differences};
use crate::verdict::Difference;

const PAGE_KEYS: usize = 500;
const PAGE_BYTES: usize = 512 << 10;
/// As a key, the lowest one. As the end of a range, all later keys.
pub(crate) const ALL_KEYS: &[u8] = &[0];

/// A range of keys in quoin's store.
pub(crate) struct KeyPage {
    pub(crate) request: RangeRequest,
    records: Vec<KeyRecord>,
    /// The start of the next page, or `None` after the last.
    pub(crate) next: Option<Vec<u8>>,
}

impl KeyPage {
    /// Reads the page that starts at `from`.
    pub(crate) fn read(view: &View, from: &[u8]) -> Result<Self, Interruption> {
        let mut next = None;
        let mut keys = 0;
        let mut bytes = 0;
        view.scan_names(from, None, KeyStatus::Live, |key, revision| {
            if revision.is_none() {
                return true;
            }
            if keys == PAGE_KEYS || bytes >= PAGE_BYTES {
                next = Some(key.to_vec());
                return false;
            }
            keys += 1;
            bytes += key.len() + view.value_bytes(key).unwrap_or(0);
            true
        });

        let request = RangeRequest {
            key: from.to_vec().into(),
            range_end: next.as_deref().unwrap_or(ALL_KEYS).to_vec().into(),
            limit: (keys + DIFFERENCES_MAX) as i64,
            revision: view.revision(),
            ..RangeRequest::default()
        };
        let unreadable = |error| Interruption::Failed(format!("cannot read the store: {error}"));
        let records = records_of(&view.range(&request).map_err(unreadable)?);
        Ok(Self { request, records, next })
    }

    pub(crate) fn keys(&self) -> u64 {
        self.records.len() as u64
    }

    /// Compares the page with etcd's response to [`Self::request`].
    pub(crate) fn differences(&self, etcd: &RangeResponse) -> Vec<Difference> {
        let etcd_records = records_of(etcd);
        // A response at the limit omits the later keys.
        let known = match etcd_records.last().filter(|_| etcd.more) {
            Some(last) => self.records.partition_point(|record| record.key <= last.key),
            None => self.records.len(),
        };
        differences("key", self.request.revision, &etcd_records, &self.records[..known])
    }
}

fn records_of(response: &RangeResponse) -> Vec<KeyRecord> {
    response.kvs.iter().map(|pair| KeyRecord::new(pair, false)).collect()
}
