//! The `RangeStream` RPC: sends a range in chunks, all read at the same revision.
//!
//! The first chunk is small so that it is sent quickly, and each later chunk's key count adapts to
//! the size of the previous chunk. Only one chunk is in memory at a time, and a chunk stops before
//! the key that would take it past twice the maximum request size. Keys beyond the request's limit
//! are counted once, for the last chunk.
//!
//! Invariant: no view is held between chunks, so a client that stops reading pins no files. As in
//! etcd, the stream fails if its revision is compacted meanwhile.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, stream};
use prost::Message as _;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use quoin_runtime::NodeHandle;
use quoin_store::{ReadBudget, View};
use tonic::Status;

use super::large_reads::timed_range;
use quoin_response_budget::{INLINE, ResponseBudget};

/// The maximum number of keys in the first chunk.
const FIRST_CHUNK_KEYS: i64 = 10;

/// Produces the chunks of one range. Only the last chunk carries the header, `count` and `more`.
pub(super) struct RangeChunks {
    member: Arc<NodeHandle>,
    /// The store's revision when the stream was opened.
    revision: i64,
    request: RangeRequest,
    /// The number of keys that remain before the request's limit is reached.
    remaining: i64,
    chunk_keys: i64,
    sent: i64,
    done: bool,
}

type Item = Result<RangeStreamResponse, Status>;

impl RangeChunks {
    /// Prepares to read a validated range request as of `view`.
    pub(super) fn new(member: Arc<NodeHandle>, view: &View, mut request: RangeRequest) -> Self {
        let revision = view.revision();
        if request.revision <= 0 {
            request.revision = revision;
        }

        let remaining = if request.limit > 0 { request.limit } else { i64::MAX };
        Self {
            member,
            revision,
            request,
            remaining,
            chunk_keys: FIRST_CHUNK_KEYS,
            sent: 0,
            done: false,
        }
    }

    /// Returns a stream that reads each chunk only when the client is ready for it.
    pub(super) fn stream(self, budget: Arc<ResponseBudget>) -> impl Stream<Item = Item> + Send {
        stream::unfold(Some(self), move |chunks| {
            let budget = Arc::clone(&budget);
            async move { chunks?.next(&budget).await }
        })
    }

    /// Returns the next chunk and the state to continue from. The state is `None` after an error.
    async fn next(mut self, budget: &ResponseBudget) -> Option<(Item, Option<Self>)> {
        if self.done {
            return None;
        }

        // A chunk already limits its bytes, but not the number of keys that it skips or counts.
        let mut bound = ReadBudget { bytes: usize::MAX, ..INLINE };
        let mut chunk = self.chunk(&mut bound);
        // The read is too large for the network thread, so repeat it on a worker thread.
        if matches!(chunk, Ok(None)) {
            let built = budget.off_thread(move || {
                let mut bound = ReadBudget::UNLIMITED;
                let chunk = self.chunk(&mut bound);
                (self, chunk)
            });
            match built.await {
                Ok((chunks, built)) => {
                    self = chunks;
                    chunk = built;
                }
                Err(error) => return Some((Err(error.into()), None)),
            }
        }

        let response = match chunk {
            Ok(chunk) => chunk.unwrap_or_default(),
            Err(error) => return Some((Err(error.into()), None)),
        };
        self.sent(&response);
        Some((Ok(RangeStreamResponse { range_response: Some(response) }), Some(self)))
    }

    /// Reads the next chunk, or returns `None` if that would exceed `bound`. The read can then be
    /// retried with a larger bound.
    fn chunk(&mut self, bound: &mut ReadBudget) -> Result<Option<RangeResponse>, Error> {
        let view = self.member.view();
        let request = &mut self.request;
        if request.count_only {
            let counted = timed_range(&self.member, || view.range_within(request, bound))?;
            return Ok(counted.map(|counted| self.last(counted)));
        }

        request.limit = self.chunk_keys.min(self.remaining);
        let bytes_max = self.member.limits.request_bytes.saturating_mul(2);
        let page = timed_range(&self.member, || view.range_page_within(request, bytes_max, bound))?;
        let Some(mut page) = page else { return Ok(None) };

        let keys = keys_of(&page);
        if page.more && keys < self.remaining {
            return Ok(Some(RangeResponse { kvs: page.kvs, ..RangeResponse::default() }));
        }

        // `count` includes the keys beyond the request's limit.
        let count = RangeRequest { count_only: true, ..request.clone() };
        page.count = if page.more {
            let Some(counted) = view.range_within(&count, bound)? else { return Ok(None) };
            counted.count
        } else {
            keys
        };
        Ok(Some(self.last(page)))
    }

    /// Makes `response` the final chunk, which alone carries the header and the total count.
    fn last(&self, mut response: RangeResponse) -> RangeResponse {
        response.count += self.sent;
        self.member.fill(&mut response.header);
        if let Some(header) = &mut response.header {
            // A client watches from here, so this must not be a later view's revision.
            header.revision = self.revision.max(self.request.revision);
        }
        response
    }

    /// Advances the start key past a sent chunk, and adjusts the key count so that chunks approach
    /// the maximum request size.
    fn sent(&mut self, response: &RangeResponse) {
        // Only the final chunk has a header.
        self.done = response.header.is_some();
        let Some(last) = response.kvs.last() else { return };
        self.sent += keys_of(response);
        self.remaining -= keys_of(response);

        let mut start = last.key.to_vec();
        start.push(0);
        self.request.key = Bytes::from(start);

        let bytes = response.encoded_len();
        let target = self.member.limits.request_bytes;
        if bytes < target / 2 {
            self.chunk_keys = self.chunk_keys.saturating_mul(2);
        } else if bytes > target.saturating_mul(2) {
            self.chunk_keys = (self.chunk_keys / 2).max(1);
        }
    }
}

fn keys_of(response: &RangeResponse) -> i64 {
    i64::try_from(response.kvs.len()).unwrap_or(i64::MAX)
}
