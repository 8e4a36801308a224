//! Lists directories without blocking the network thread.
//!
//! A small directory is listed inline. A large one is listed and rendered on a blocking thread, a
//! few at a time, and its response is charged to the member's budget for large responses.

use std::sync::Arc;

use bytes::Bytes;
use http::{Response, StatusCode};
use http_body_util::Full;
use quoin_store::{V2Listing, V2View, View};
use tokio::sync::OwnedSemaphorePermit;
use tonic::body::Body;

use super::error::KeyError;
use super::render::now_ns;
use super::service::V2Service;
use super::{render, respond};
use quoin_response_budget::ResponseBudget;

/// Maximum number of large listings in progress.
pub(super) const CONCURRENT_LISTINGS_MAX: usize = 4;
/// Maximum number of nodes that are listed inline on the network thread.
const SMALL_NODES_MAX: usize = 100;
/// Maximum total size of the paths and values that are listed inline.
const SMALL_BYTES_MAX: usize = 256 << 10;

/// The result of a v2 read.
#[derive(Debug)]
pub(super) struct V2ReadResult {
    pub(super) listing: V2Listing,
    /// The v2 index at the time of the read.
    pub(super) index: u64,
    /// The concurrency permit, held for as long as a large listing is in memory.
    permit: Option<OwnedSemaphorePermit>,
}

impl V2Service {
    /// Reads inline from this member's view, and counts the read in the statistics.
    pub(super) fn read(&self, path: &[u8], recursive: bool) -> Result<V2ReadResult, KeyError> {
        let read = read_view(&self.member.peek(), path, recursive);
        self.count_read(read.is_ok());
        read
    }

    /// Reads a possibly large directory, and counts the read in the statistics.
    pub(super) async fn read_listed(
        &self,
        path: &[u8],
        recursive: bool,
    ) -> Result<V2ReadResult, KeyError> {
        let read = self.list(path, recursive).await;
        self.count_read(read.is_ok());
        read
    }

    /// Reads a possibly large directory, without counting the read in the statistics.
    pub(super) async fn list(
        &self,
        path: &[u8],
        recursive: bool,
    ) -> Result<V2ReadResult, KeyError> {
        let view = self.member.peek();
        if is_small(view.v2(), path) {
            return read_view(&view, path, recursive);
        }
        drop(view);
        let permit = Arc::clone(&self.listing).acquire_owned().await.map_err(stopped)?;
        let (view, path) = (self.member.view(), path.to_vec());
        // The closure owns the permit, because it keeps running if the client disconnects.
        let read = move || {
            Ok(V2ReadResult { permit: Some(permit), ..read_view(&view, &path, recursive)? })
        };
        tokio::task::spawn_blocking(read).await.map_err(stopped)?
    }

    /// Renders a read result as a response without headers.
    pub(super) async fn render(&self, reading: V2ReadResult) -> Result<Response<Body>, KeyError> {
        let V2ReadResult { listing, permit, .. } = reading;
        let now_ns = now_ns();
        let Some(permit) = permit else {
            return Ok(respond::plain(StatusCode::OK, render::listing(&listing, now_ns)));
        };

        let bytes = render::listing_bytes(&listing);
        let reservation = match ResponseBudget::is_large(bytes) {
            true => Some(self.response_budget.acquire(bytes).await.map_err(KeyError::raft)?),
            false => None,
        };

        let rendered = tokio::task::spawn_blocking(move || {
            let body = render::listing(&listing, now_ns);
            // Free the nodes before releasing the permit to the next listing.
            drop((listing, permit));
            body
        });
        let body = rendered.await.map_err(stopped)?;

        let Some(reservation) = reservation else {
            return Ok(respond::plain(StatusCode::OK, body));
        };
        let held = self.response_budget.shrink_to(reservation, body.len());
        let mut response = Response::new(Body::new(Full::from(body)));
        response.extensions_mut().insert(held);
        Ok(quoin_response_budget::pace(response))
    }
}

fn read_view(view: &View, path: &[u8], recursive: bool) -> Result<V2ReadResult, KeyError> {
    let listing = view.v2().get(path, recursive)?;
    Ok(V2ReadResult { listing, index: view.v2().index(), permit: None })
}

/// Returns whether `path` is a file, missing, or a directory small enough to list inline.
fn is_small(view: &V2View, path: &[u8]) -> bool {
    let mut bytes = 0_usize;
    for (position, row) in view.rows(Some(path)).enumerate() {
        let below = row.path.strip_prefix(path);
        let is_below = below.is_some_and(|rest| rest.is_empty() || rest[0] == b'/');
        if !is_below || (position == 0 && row.value.is_some()) {
            return true;
        }
        bytes += row.path.len() + row.value.as_ref().map_or(0, Bytes::len);
        if position > SMALL_NODES_MAX || bytes > SMALL_BYTES_MAX {
            return false;
        }
    }
    true
}

fn stopped<E>(_: E) -> KeyError {
    KeyError::raft(quoin_api::error::Error::Stopped)
}

#[cfg(test)]
mod tests {
    use quoin_api::etcdserverpb::Request;
    use quoin_store::V2Store;

    use super::*;

    /// Counting only nodes would let a hundred 1 MB values be rendered on the network thread.
    #[test]
    fn directory_with_few_large_values_is_not_small() {
        let mut store = V2Store::new();
        let mut put = |path: String, bytes: usize| {
            let (path, val) = (Bytes::from(path), Bytes::from(vec![b'v'; bytes]));
            let request = Request { method: "PUT".to_owned(), path, val, ..Request::default() };
            store.apply(&request).expect("the key can be set");
        };
        for number in 0..100 {
            put(format!("/1/short/{number}"), 10);
        }
        put("/1/long/a".to_owned(), SMALL_BYTES_MAX);
        put("/1/long/b".to_owned(), 0);
        let view = store.view();
        assert!(is_small(&view, b"/1/short"));
        assert!(!is_small(&view, b"/1/long"));
        assert!(is_small(&view, b"/1/long/a"), "a single value is bounded by the request size");
        assert!(!is_small(&view, b"/1"), "the root has too many nodes");
    }
}
