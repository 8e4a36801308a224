//! `Browse` and `Search`, which back the console's key tree.
//!
//! Both are serializable, so they work without a quorum. The work of one page is bounded
//! regardless of the number of keys.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::keys::{prefix_end, prefix_range};
use quoin_api::quoinpb::{
    BrowseEntry, BrowseRequest, BrowseResponse, SearchMatch, SearchRequest, SearchResponse,
};
use quoin_store::{KeyStatus, RangeSummary, View};

use super::{PAGE_BYTES_MAX, PAGE_ENTRIES_MAX, allow_prefix, check_prefix};
use crate::{Caller, Reply, Services};

/// The number of value sizes looked up for one page, shared equally by its entries.
const PAGE_SAMPLES: usize = 64 << 10;
/// The number of key bytes that one page of a search examines, about 50 ms of work. Every key
/// counts as [`SEARCH_KEY_BYTES_MIN`] or more.
const SEARCH_BYTES_MAX: usize = 32 << 20;
const SEARCH_KEY_BYTES_MIN: usize = 32;

/// Lists one page of a directory for the console's key tree. The read is serializable.
pub(crate) async fn browse(
    services: &Arc<Services>,
    request: BrowseRequest,
    caller: Caller,
) -> Reply<BrowseResponse> {
    let allowance = allow_prefix(services, &caller, &request.prefix)?;
    let view = check_prefix(services, &caller, &request.prefix)?;

    let mut response =
        services.response_budget.off_thread(move || browse_page(&view, &request)).await?;
    services.member.fill(&mut response.header);
    allowance.charge_response(|| response.encoded_len());
    Ok(response)
}

/// Returns one page of the keys whose name contains a text. The read is serializable.
pub(crate) async fn search(
    services: &Arc<Services>,
    request: SearchRequest,
    caller: Caller,
) -> Reply<SearchResponse> {
    let allowance = allow_prefix(services, &caller, &request.prefix)?;
    let view = check_prefix(services, &caller, &request.prefix)?;

    let mut response =
        services.response_budget.off_thread(move || search_page(&view, &request)).await?;
    services.member.fill(&mut response.header);
    allowance.charge_response(|| response.encoded_len());
    Ok(response)
}

/// Lists the keys and subdirectories directly under the prefix, with their counts and sizes. The
/// value size of a large directory is estimated from a sample.
fn browse_page(view: &View, request: &BrowseRequest) -> BrowseResponse {
    let BrowseRequest { prefix, start, limit } = request;
    let (first, range_end) = prefix_range(prefix);
    let mut page = BrowseResponse::default();
    page.header.get_or_insert_default().revision = view.revision();
    page.keys = view.live_keys(&first, bound(&range_end));

    // Only the prefix was authorized, so `start` must not move the scan outside it.
    let mut from = first.max(start.clone());
    let mut ranges = Vec::new();
    let mut page_bytes = 0;
    while let Some(key) = view.first_live_key(&from, bound(&range_end)) {
        if ranges.len() == page_limit(*limit) || page_bytes >= PAGE_BYTES_MAX {
            page.next = from;
            break;
        }

        page_bytes += key.len();
        // A slash right after the prefix is part of the name: list `/registry/`, not `/`.
        let name_start = prefix.len() + 1;
        let slash = key.get(name_start..).and_then(|name| memchr::memchr(b'/', name));
        let path = Bytes::copy_from_slice(slash.map_or(&key[..], |at| &key[..=name_start + at]));
        // A directory has a trailing slash, so its range always has an upper bound.
        from = if slash.is_some() { prefix_end(&path) } else { [&key[..], b"\0"].concat().into() };
        ranges.push((path, from.clone(), slash.is_some()));
    }

    let directories = ranges.iter().filter(|(_, _, is_directory)| *is_directory).count();
    let samples = PAGE_SAMPLES / directories.max(1);
    for (path, end, is_directory) in ranges {
        let RangeSummary { keys, value_bytes, is_estimate } =
            view.summary(&path, Some(&end), samples);
        page.entries.push(BrowseEntry { path, is_directory, keys, value_bytes, is_estimate });
    }
    page
}

/// Finds the live or deleted keys whose name contains `text`, ignoring ASCII case. The scan is
/// bounded, so a page can be empty and still have a `next`.
fn search_page(view: &View, request: &SearchRequest) -> SearchResponse {
    let SearchRequest { prefix, text, start, limit, deleted } = request;
    let (first, range_end) = prefix_range(prefix);
    let status = if *deleted { KeyStatus::Deleted } else { KeyStatus::Live };
    let text = text.to_ascii_lowercase();
    let finder = memchr::memmem::Finder::new(&text);

    let mut page = SearchResponse::default();
    page.header.get_or_insert_default().revision = view.revision();
    let mut examined_bytes = 0;
    let mut page_bytes = 0;
    let mut lowercase = Vec::new();
    view.scan_names(&first.max(start.clone()), bound(&range_end), status, |key, revision| {
        if page.matches.len() == page_limit(*limit)
            || page_bytes >= PAGE_BYTES_MAX
            || examined_bytes >= SEARCH_BYTES_MAX
        {
            page.next = Bytes::copy_from_slice(key);
            return false;
        }

        examined_bytes += key.len().max(SEARCH_KEY_BYTES_MIN);
        // `revision` is `None` for a key that does not have the requested status.
        if let Some(mod_revision) = revision {
            lowercase.clear();
            lowercase.extend(key.iter().map(u8::to_ascii_lowercase));
            if finder.find(&lowercase).is_some() {
                page_bytes += key.len();
                page.matches.push(SearchMatch { key: Bytes::copy_from_slice(key), mod_revision });
            }
        }
        true
    });
    page
}

fn page_limit(limit: u32) -> usize {
    if limit == 0 { PAGE_ENTRIES_MAX } else { PAGE_ENTRIES_MAX.min(limit as usize) }
}

/// Converts a `range_end` to an exclusive upper bound.
fn bound(range_end: &[u8]) -> Option<&[u8]> {
    if range_end == b"\0" { None } else { Some(range_end) }
}
