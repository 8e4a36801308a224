//! The `quoinpb.Inspect` service, a quoin extension used by `etcdctl` and the console.
//!
//! RPCs that scan run on a worker thread and share the concurrency limit of large reads. No state
//! is kept between pages, so a stalled client does not pin a view.

pub(super) mod browse;
pub(super) mod clients;
pub(super) mod members;
pub(super) mod times;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::RangeRequest;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::keys::{directory_ends, prefix_end, prefix_range};
use quoin_api::quoinpb::{
    UsageEntry, UsageRequest, UsageResponse, WatchedRange, WatchedRequest, WatchedResponse,
};
use quoin_store::{RangeUsage, View};
use tonic::Status;

use super::limits::Allowance;
use super::watch::WatchShard;
use super::{Caller, Reply, Services};

/// Limits the separator's length, because it is compared at every position of a key.
const SEPARATOR_BYTES_MAX: usize = 256;
/// The maximum number of entries examined for one page, including empty ones.
const PAGE_ENTRIES_MAX: usize = 1000;
/// A page is full once the keys that were split into paths for it total this many bytes.
const PAGE_BYTES_MAX: usize = 256 << 10;
/// A page is full once it covers this many keys, so that the client can print results early.
const PAGE_KEYS_MAX: u64 = 100_000;

/// The maximum number of watchers inspected per network thread. That thread's watch streams are
/// blocked during the scan.
const SHARD_WATCHERS_MAX: usize = 128 << 10;
/// The maximum number of ranges in a `Watched` response.
const WATCHED_RANGES_MAX: usize = 1000;
/// Keys in a `Watched` response are truncated to this length.
const WATCHED_KEY_BYTES_MAX: usize = 256;

/// Returns one page of key counts and sizes by directory under a prefix, like `du`.
pub(super) async fn usage(
    services: &Arc<Services>,
    request: UsageRequest,
    caller: Caller,
) -> Reply<UsageResponse> {
    if !(1..=SEPARATOR_BYTES_MAX).contains(&request.separator.len()) {
        let message = format!("the separator must have 1 to {SEPARATOR_BYTES_MAX} bytes");
        return Err(Status::invalid_argument(message));
    }

    let allowance = allow_prefix(services, &caller, &request.prefix)?;
    services.member.linearize().await?;
    let view = check_prefix(services, &caller, &request.prefix)?;

    let mut response =
        services.response_budget.off_thread(move || usage_page(&view, &request)).await?;
    services.member.fill(&mut response.header);
    allowance.charge_response(|| response.encoded_len());
    Ok(response)
}

/// Applies the caller's limits as for a range request of all keys with `prefix`.
fn allow_prefix(services: &Services, caller: &Caller, prefix: &[u8]) -> Reply<Allowance> {
    let (key, range_end) = prefix_range(prefix);
    let range = RangeRequest { key, range_end, ..Default::default() };
    services.allow(caller, &Request::RequestRange(range))
}

/// Returns the current view if the caller may read all keys with `prefix` in it.
fn check_prefix(services: &Services, caller: &Caller, prefix: &[u8]) -> Reply<Arc<View>> {
    let (key, range_end) = prefix_range(prefix);
    let view = services.member.view();
    services.check_read(caller, &view, |access| access.check_read(&key, &range_end))?;
    Ok(view)
}

/// Sums keys and bytes for each directory `depth` levels below the prefix. A shallower key is its
/// own entry. If the page fills up, `next` is the `start` of the following page.
fn usage_page(view: &View, request: &UsageRequest) -> UsageResponse {
    let UsageRequest { prefix, separator, depth, start } = request;
    let (first, range_end) = prefix_range(prefix);
    let end = if range_end == "\0" { None } else { Some(&range_end[..]) };
    let mut page = UsageResponse::default();
    page.header.get_or_insert_default().revision = view.revision();

    // Only the prefix was authorized, so `start` must not move the scan outside it.
    let mut from = first.max(start.clone());
    let mut page_entries = 0;
    let mut page_bytes = 0;
    let mut page_keys = 0;
    while let Some(key) = view.first_stored_key(&from, end).map(Bytes::from) {
        if page_entries == PAGE_ENTRIES_MAX
            || page_bytes >= PAGE_BYTES_MAX
            || page_keys >= PAGE_KEYS_MAX
        {
            page.next = from;
            break;
        }

        let level = depth.saturating_sub(1) as usize;
        let (path, path_end) = match directory_ends(&key, prefix.len(), separator).nth(level) {
            Some(length) => (key.slice(..length), prefix_end(&key[..length])),
            None => (key.clone(), [&key[..], b"\0"].concat().into()),
        };

        let RangeUsage { keys, key_bytes, value_bytes, history_bytes } =
            view.usage(&path, &path_end);
        if keys > 0 || history_bytes > 0 {
            page.entries.push(UsageEntry { path, keys, key_bytes, value_bytes, history_bytes });
        }

        page_entries += 1;
        page_bytes += key.len();
        page_keys += keys;
        if path_end == "\0" {
            break;
        }
        from = path_end;
    }
    page
}

/// Lists the key ranges with the most watchers, across all network threads of this member.
pub(super) async fn watched(
    services: &Arc<Services>,
    request: WatchedRequest,
    _: Caller,
) -> Reply<WatchedResponse> {
    let shards = services.watch.siblings();
    let count = move || most_watched(&shards, &request.prefix);
    let mut response = services.response_budget.off_thread(count).await?;
    response.header = Some(services.member.header(services.member.view().revision()));
    Ok(response)
}

/// Ranks the ranges that start under `prefix` by their number of watchers. `partial` means that a
/// shard had too many watchers to count them all.
fn most_watched(shards: &[Arc<WatchShard>], prefix: &[u8]) -> WatchedResponse {
    let mut counts: BTreeMap<(Bytes, Bytes), u64> = BTreeMap::new();
    let mut partial = false;
    for shard in shards {
        let ranges = shard.watched_ranges(SHARD_WATCHERS_MAX + 1);
        partial |= ranges.len() > SHARD_WATCHERS_MAX;
        for (mut key, mut end) in ranges.into_iter().filter(|(key, _)| key.starts_with(prefix)) {
            key.truncate(WATCHED_KEY_BYTES_MAX);
            end.truncate(WATCHED_KEY_BYTES_MAX);
            *counts.entry((key, end)).or_default() += 1;
        }
    }

    let range = |((key, range_end), watchers)| WatchedRange { key, range_end, watchers };
    let mut ranges: Vec<WatchedRange> = counts.into_iter().map(range).collect();
    ranges.sort_by_key(|range| Reverse(range.watchers));
    ranges.truncate(WATCHED_RANGES_MAX);
    WatchedResponse { header: None, ranges, partial }
}
