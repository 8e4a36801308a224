//! Streams the keys with a prefix, one page at a time.
//!
//! Invariants:
//! - All pages are read at one revision.
//! - At most one page is in memory, and the next is requested only when it is needed.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt as _};
use quoin_api::etcdserverpb as pb;
use quoin_api::mvccpb::KeyValue;

use crate::kv::{Kv, get_prefix_request, revision};
use crate::{Client, Error};

/// The settings of [`Kv::scan_with`]. Build it with `..ScanOptions::default()`.
#[derive(Clone, Debug)]
pub struct ScanOptions {
    /// The number of keys per request, at least 1. Defaults to 500.
    pub page_size: u32,
    /// The revision to read, or `None` for the current one.
    pub revision: Option<i64>,
    /// Whether to leave the values empty.
    pub keys_only: bool,
}

impl Default for ScanOptions {
    fn default() -> Self {
        Self { page_size: 500, revision: None, keys_only: false }
    }
}

/// A [`Stream`] of the keys with a prefix at one revision, in key order. It finishes after its
/// first error.
pub struct Scan {
    client: Client,
    /// The request for the next page.
    request: pb::RangeRequest,
    page: std::vec::IntoIter<KeyValue>,
    next_page: Option<BoxFuture<'static, Result<pb::RangeResponse, Error>>>,
}

impl Kv {
    /// Reads the first page of the keys with `prefix`, and returns a stream of them all. An empty
    /// prefix selects every key.
    pub async fn scan(&self, prefix: impl AsRef<[u8]>) -> Result<Scan, Error> {
        self.scan_with(prefix, ScanOptions::default()).await
    }

    /// Like [`Self::scan`], with a page size, a past revision or no values.
    pub async fn scan_with(
        &self,
        prefix: impl AsRef<[u8]>,
        options: ScanOptions,
    ) -> Result<Scan, Error> {
        if options.page_size == 0 {
            return Err(Error::invalid_argument("the page size of a scan must be at least 1"));
        }
        if options.revision.is_some_and(|revision| revision < 1) {
            return Err(Error::invalid_argument("the revision of a scan must be at least 1"));
        }
        let mut request = pb::RangeRequest {
            limit: options.page_size.into(),
            revision: options.revision.unwrap_or(0),
            keys_only: options.keys_only,
            ..get_prefix_request(prefix)
        };
        let first = self.client.range(request.clone()).await?;
        request.revision = options.revision.unwrap_or(revision(first.header));
        let client = self.client.clone();
        let mut scan = Scan { client, request, page: Vec::new().into_iter(), next_page: None };
        scan.accept(first);
        Ok(scan)
    }
}

impl Scan {
    /// Returns the revision of all keys in this scan. To follow their later changes, pass the next
    /// revision to [`Kv::watch_prefix_from`].
    pub fn revision(&self) -> i64 {
        self.request.revision
    }

    /// Returns the next key, or `None` after the last. Cancel safe.
    ///
    /// Fails with [`Error::is_compacted`] if the revision is compacted before the last page is
    /// read.
    pub async fn try_next(&mut self) -> Result<Option<KeyValue>, Error> {
        self.next().await.transpose()
    }

    fn accept(&mut self, response: pb::RangeResponse) {
        if let Some(last) = response.kvs.last().filter(|_| response.more) {
            // The smallest key after `last`.
            self.request.key = [&last.key[..], b"\0"].concat().into();
            let (client, request) = (self.client.clone(), self.request.clone());
            self.next_page = Some(Box::pin(async move { client.range(request).await }));
        }
        self.page = response.kvs.into_iter();
    }
}

impl Stream for Scan {
    type Item = Result<KeyValue, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.page.as_slice().is_empty()
            && let Some(next_page) = &mut self.next_page
        {
            let response = ready!(next_page.as_mut().poll(cx));
            self.next_page = None;
            self.accept(response?);
        }
        Poll::Ready(self.page.next().map(Ok))
    }
}

impl fmt::Debug for Scan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scan").field("request", &self.request).finish_non_exhaustive()
    }
}
