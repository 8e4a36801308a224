//! Periodic paged lists of pods.
//!
//! All pages of a list read the revision of its first page, as the API server's do. A list stops at
//! a limit and the next one continues there, so a large store is not read only from the cache.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quoin_api::etcdserverpb::{RangeRequest, RangeResponse};

use crate::Error;
use crate::channel::{ChannelSet, ClientTarget, IDLE_WAIT, response};
use crate::report::Latencies;
use crate::workload::RequestMode;

const PODS: &str = "/registry/pods/";
const PAGE_TIMEOUT: Duration = Duration::from_mins(2);

/// The schedule and size of the lists.
#[derive(Clone, Copy, Debug)]
pub struct ListOptions {
    /// Time between the starts of two lists. Zero disables them.
    pub interval: Duration,
    /// Maximum number of pods per list.
    pub pods: u64,
    /// Pods per page.
    pub page: u64,
}

/// The result of the lists.
#[derive(Debug, Default)]
pub(super) struct ListResults {
    pub(super) times: Latencies,
    pub(super) failed: u64,
}

/// Lists pods until `stop` is set. The first list starts after half an interval.
pub(super) fn run(
    target: &ClientTarget,
    options: ListOptions,
    stop: &AtomicBool,
) -> Result<ListResults, Error> {
    let mut channels = ChannelSet::open(target, RequestMode::RangeLinearizable.path(), 1, true)?;
    let (mut results, mut due) = (ListResults::default(), Instant::now() + options.interval / 2);
    let mut request = first_page(options.page);
    while !options.interval.is_zero() && !stop.load(Ordering::Relaxed) {
        let start = Instant::now();
        if start < due {
            std::thread::sleep(IDLE_WAIT);
            continue;
        }
        due = start + options.interval;
        if list(&mut channels, &mut request, options.pods.div_ceil(options.page))? {
            results.times.record(start.elapsed());
        } else {
            results.failed += 1;
        }
    }
    Ok(results)
}

/// Returns the request for the first `limit` pods.
pub(crate) fn first_page(limit: u64) -> RangeRequest {
    RangeRequest {
        key: PODS.into(),
        range_end: prefix_end(PODS),
        limit: limit as i64,
        ..RangeRequest::default()
    }
}

/// Returns the end of the range of keys that start with the text `prefix`.
pub(super) fn prefix_end(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}

/// Reads up to `pages` pages, advancing the key of `request`. Returns whether all succeeded.
pub(crate) fn list(
    channels: &mut ChannelSet,
    request: &mut RangeRequest,
    pages: u64,
) -> Result<bool, Error> {
    request.revision = 0;
    for _ in 0..pages {
        let page = response::<RangeResponse>(channels.call(request, PAGE_TIMEOUT)?);
        let Ok(page) = page else { return Ok(false) };
        if request.revision == 0 {
            request.revision = page.header.unwrap_or_default().revision;
        }
        let Some(last) = page.kvs.last().filter(|_| page.more) else {
            request.key = PODS.into();
            break;
        };
        request.key = [&last.key[..], b"\0"].concat().into();
    }
    Ok(true)
}
