//! Paginated range scans at a fixed revision, unaffected by concurrent writes.
//!
//! Invariants:
//! - Every page is read at the revision of the first page.
//! - Each page starts after the last key of the previous one, so a scan always makes progress, even
//!   against a misbehaving server.

mod replay;

use bytes::Bytes;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{
    LeaseTimeToLiveRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use quoin_api::keys::prefix_range;
use quoin_api::mvccpb::KeyValue;
use quoin_cli::exit::Exit;
use quoin_client::{Client, Error, prefix_end};

use super::key::ZERO;
use crate::errors::rpc_error;

pub(super) use replay::{EventReplay, ReplayEnd};

/// The maximum number of keys per page. Keys rarely exceed 200 bytes, so a keys-only page stays
/// well under a megabyte.
pub(super) const PAGE_KEYS_MAX: i64 = 1000;

/// The number of compactions that may interrupt the search for a key's deletions.
const COMPACTIONS_MAX: usize = 100;

/// The cluster operations that scanning commands use. Tests substitute an in-memory store.
pub(super) trait ClusterStore {
    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error>;
    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error>;
    /// Returns the uncompacted revisions at which `key` was deleted. The list is complete up to
    /// revision `until`.
    async fn deletions(&self, key: Bytes, until: i64) -> Result<Vec<i64>, Error>;
    /// Returns whether a lease exists and has not expired.
    async fn has_lease(&self, id: i64) -> Result<bool, Error>;
}

impl ClusterStore for Client {
    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        Self::range(self, request).await
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        Self::txn(self, request).await
    }

    async fn deletions(&self, key: Bytes, until: i64) -> Result<Vec<i64>, Error> {
        let (range_end, revisions) = (Bytes::new(), 1..=until);
        let mut replay = EventReplay { key, range_end, revisions, deletions_only: true };
        for _ in 0..COMPACTIONS_MAX {
            let mut found = Vec::new();
            let end = replay.run(self, |_, pair| found.push(pair.mod_revision)).await?;
            match end {
                ReplayEnd::Complete => return Ok(found),
                ReplayEnd::Compacted(first) => replay.revisions = first..=until,
            }
        }
        Err(Error::Server(EtcdError::Compacted))
    }

    async fn has_lease(&self, id: i64) -> Result<bool, Error> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        Ok(self.lease_time_to_live(request).await?.ttl >= 0)
    }
}

/// A paginated scan of a key range at one revision.
#[derive(Debug)]
pub(super) struct Scan<'a, S> {
    pub(super) store: &'a S,
    /// The revision to read at. Zero until the first response reports the latest revision.
    revision: i64,
    /// Whether the store may have advanced past `revision`.
    is_past: bool,
    /// The start key of the next page, or `None` once the scan is complete.
    next: Option<Bytes>,
    end: Bytes,
    /// The key limit of the next page.
    pub(super) page_keys: i64,
}

impl<'a, S: ClusterStore> Scan<'a, S> {
    /// Creates a scan of the keys with `prefix`. Revision 0 means the latest.
    pub(super) fn of_prefix(store: &'a S, prefix: &[u8], revision: i64) -> Self {
        let (key, end) = prefix_range(prefix);
        Self::new(store, key, end, revision)
    }

    /// Creates a scan of `[key, end)`. An empty `end` selects only `key`.
    pub(super) fn new(store: &'a S, key: Bytes, end: Bytes, revision: i64) -> Self {
        let revision = revision.max(0);
        let (is_past, next) = (revision > 0, Some(key));
        Self { store, revision, is_past, next, end, page_keys: PAGE_KEYS_MAX }
    }

    /// Returns the revision of the scan. For a scan of the latest revision, this is 0 until the
    /// first page is read.
    pub(super) fn revision(&self) -> i64 {
        self.revision
    }

    /// Reads the next page, which is empty once the scan is complete.
    pub(super) async fn page(&mut self, keys_only: bool) -> Result<Vec<KeyValue>, Exit> {
        let mut limit = self.page_keys.max(1);
        while let Some(key) = self.next.take() {
            // A range response includes the key count of the whole range. That is cheap at the
            // latest revision, but at a past revision the server must visit every key. So read the
            // latest revision first: either it is the scan's revision, or its last key bounds a
            // short range to read in the past.
            let without_values = keys_only || self.is_past;
            let newest = self.read(&key, &self.end, limit, without_values, 0).await?;
            let revision = newest.header.map_or(0, |header| header.revision);
            if self.revision == 0 {
                self.revision = revision;
            }

            let is_wanted = revision == self.revision && without_values == keys_only;
            let (response, end) = if is_wanted {
                (newest, self.end.clone())
            } else {
                self.is_past = true;
                let end = next_key(&newest).unwrap_or_else(|| self.end.clone());
                (self.read(&key, &end, limit, keys_only, self.revision).await?, end)
            };

            self.next = next_key(&response).or_else(|| (end != self.end).then_some(end));
            if !response.kvs.is_empty() {
                return Ok(response.kvs);
            }

            // All of these keys were created after the scan's revision. More may follow, so grow
            // the page.
            limit = limit.saturating_mul(2).min(PAGE_KEYS_MAX);
        }
        Ok(Vec::new())
    }

    async fn read(
        &self,
        key: &Bytes,
        end: &Bytes,
        limit: i64,
        keys_only: bool,
        revision: i64,
    ) -> Result<RangeResponse, Exit> {
        let (key, range_end) = (key.clone(), end.clone());
        let first = key.clone();
        let request =
            RangeRequest { key, range_end, limit, revision, keys_only, ..RangeRequest::default() };
        let response = self.store.range(request).await;
        let response = response.map_err(|error| read_error(error, revision))?;
        if response.kvs.last().is_some_and(|last| last.key < first) {
            return Err(Exit::failure("the server sent keys outside of the range"));
        }
        Ok(response)
    }

    /// Skips all keys before `key`.
    pub(super) fn seek(&mut self, key: Bytes) {
        self.next = self.next.take().map(|next| next.max(key));
    }

    /// Skips the remaining keys with `prefix`. The previous page must have contained such a key.
    pub(super) fn skip(&mut self, prefix: &[u8]) {
        let after_prefix = prefix_end(prefix);
        let is_last = after_prefix == ZERO || (self.end != ZERO && after_prefix >= self.end);
        self.next = self.next.take().filter(|_| !is_last).map(|next| next.max(after_prefix));
    }
}

/// Returns the start key of the page after `page`, or `None` if `page` is the last.
fn next_key(page: &RangeResponse) -> Option<Bytes> {
    let last = page.kvs.last().filter(|_| page.more)?;
    Some([&last.key[..], ZERO].concat().into())
}

/// Reads one key at `revision`. Returns `None` if the key does not exist.
pub(super) async fn read_one(
    store: &impl ClusterStore,
    key: Bytes,
    revision: i64,
    keys_only: bool,
) -> Result<Option<KeyValue>, Error> {
    let request = RangeRequest { key, revision, keys_only, ..RangeRequest::default() };
    Ok(store.range(request).await?.kvs.into_iter().next())
}

/// Reads each key at its own revision, in one transaction. Missing keys yield `None`.
pub(super) async fn read_all(
    store: &impl ClusterStore,
    keys: Vec<(Bytes, i64)>,
) -> Result<Vec<Option<KeyValue>>, Error> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let reads = keys.into_iter().map(|(key, revision)| {
        let range = RangeRequest { key, revision, ..RangeRequest::default() };
        RequestOp { request: Some(Request::RequestRange(range)) }
    });
    let txn = TxnRequest { success: reads.collect(), ..TxnRequest::default() };
    let responses = store.txn(txn).await?.responses.into_iter();
    let pairs = responses.map(|op| match op.response {
        Some(Response::ResponseRange(mut range)) => range.kvs.pop(),
        Some(_) | None => None,
    });
    Ok(pairs.collect())
}

/// Returns the store's latest revision. Reads `key` at `revision` to do so, which fails if that
/// revision is unavailable.
pub(super) async fn newest(
    store: &impl ClusterStore,
    key: Bytes,
    revision: i64,
) -> Result<i64, Error> {
    let request = RangeRequest { key, revision, keys_only: true, ..RangeRequest::default() };
    Ok(store.range(request).await?.header.map_or(0, |header| header.revision))
}

/// Converts a read error to a command failure. A compaction error names the revision, because the
/// user may not have specified one.
pub(super) fn read_error(error: Error, revision: i64) -> Exit {
    if is_compacted(&error) {
        return Exit::failure(format!(
            "{error}: revision {revision} is gone; run the command again, or specify a \
             newer revision"
        ))
        .caused_by(error);
    }
    rpc_error(error)
}

pub(super) fn is_compacted(error: &Error) -> bool {
    *error == Error::Server(EtcdError::Compacted)
}
