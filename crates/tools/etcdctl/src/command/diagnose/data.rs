//! Inspects the cluster's data: leases, keys, value sizes, writes and their clients.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quoin_api::etcdserverpb::{RangeRequest, WatchCreateRequest};
use quoin_api::quoinpb::ClientsRequest;
use quoin_api::quoinpb::clients_request::Scope;
use quoin_cli::exit::Exit;
use quoin_client::{Client, Code};
use quoin_diagnose::{ClientStats, Gap, HotPrefix, Observed, ValueStats, WriteStats, rank_writers};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::SAMPLE_WINDOW;
use crate::command::du::next_page_keys;
use crate::command::key::ZERO;
use crate::command::list::PathSplitter;
use crate::command::scan::Scan;
use crate::command::survey::REQUEST_TIMEOUT;
use crate::command::top::WriteSample;
use crate::globals::Globals;

/// The time and byte budgets of the scan for large values.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
const SEARCH_BYTES: u64 = 64 << 20;
const FIRST_PAGE_KEYS: i64 = 16;

/// Adds the facts about the data behind `endpoints`, or a gap for each that cannot be read.
pub(super) async fn inspect(
    globals: &Globals,
    endpoints: Vec<String>,
    observed: &mut Observed,
    deadline: Instant,
) {
    if !endpoints.is_empty()
        && timeout_at(deadline, inspect_data(globals, endpoints, observed)).await.is_err()
    {
        observed.gaps.push(gap("keys and leases", "timed out"));
    }
}

async fn inspect_data(globals: &Globals, endpoints: Vec<String>, observed: &mut Observed) {
    let client = match globals.silent_client_of(endpoints, Some(REQUEST_TIMEOUT)).await {
        Ok(client) => client,
        Err(error) => {
            observed.gaps.push(gap("keys and leases", &error.to_string()));
            return;
        }
    };

    let (key, range_end) = (Bytes::from_static(ZERO), Bytes::from_static(ZERO));
    let count = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let mut values = ValueStats::default();
    let (clients, leases, keys, writes, searched) = tokio::join!(
        clients(&client),
        client.lease_list(),
        client.range(count),
        writes(&client),
        timeout(SEARCH_TIMEOUT, search(&client, &mut values)),
    );

    let gaps = &mut observed.gaps;
    match clients {
        Ok(clients) => observed.clients = Some(clients),
        // etcd does not list its clients.
        Err(error) if error.code() == Some(Code::Unimplemented) => {}
        Err(error) => gaps.push(gap("clients", &error.to_string())),
    }
    match leases {
        Ok(response) => observed.leases = Some(response.leases.len() as u64),
        Err(error) => gaps.push(gap("leases", &error.to_string())),
    }
    match keys {
        Ok(response) => observed.keys = u64::try_from(response.count).ok(),
        Err(error) => gaps.push(gap("the number of keys", &error.to_string())),
    }
    match writes {
        Ok(writes) => observed.writes = Some(writes),
        Err(exit) => gaps.push(gap("writes", exit.text())),
    }
    match searched {
        Ok(Ok(true)) => {}
        Ok(Ok(false)) | Err(_) => {
            let what = format!("values beyond the first {} keys", values.count);
            gaps.push(gap(&what, "too much data to read in a few seconds"));
        }
        Ok(Err(exit)) => gaps.push(gap("values", exit.text())),
    }
    observed.values = Some(values);
}

fn gap(what: &str, why: &str) -> Gap {
    let why = why.trim().trim_start_matches("Error: ");
    Gap { what: what.to_owned(), why: why.to_owned() }
}

/// Lists the clients at the start and at the end of `SAMPLE_WINDOW`.
async fn clients(client: &Client) -> Result<ClientStats, quoin_client::Error> {
    let list = || client.clients(ClientsRequest::default());
    let later = async {
        sleep(SAMPLE_WINDOW).await;
        list().await
    };
    let (before, after) = tokio::try_join!(list(), later)?;
    Ok(ClientStats::new(&before.clients, &after.clients))
}

/// Returns the name of the client that has written most to `hot` since `started`, if that is known.
async fn main_writer(client: &Client, hot: &HotPrefix, started: Instant) -> Option<String> {
    let scope = Some(Scope::WrittenPrefix(Bytes::copy_from_slice(&hot.prefix)));
    let list = client.clients(ClientsRequest { scope }).await.ok()?;
    let written = list.clients.iter().flat_map(|it| it.written.iter().map(move |key| (it, key)));
    let writers = rank_writers(written, hot.count, started.elapsed());
    writers.into_iter().next().map(|writer| writer.name)
}

/// Samples write activity by watching all keys for `SAMPLE_WINDOW`.
async fn writes(client: &Client) -> Result<WriteStats, Exit> {
    let (key, range_end) = (Bytes::from_static(ZERO), Bytes::from_static(ZERO));
    let request = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
    let mut watch = client.watcher().watch(request).await;

    // Count each key separately; `WriteStats::new` finds the common prefixes.
    let paths = PathSplitter { prefix_len: 0, separator: b"/".to_vec(), depth: usize::MAX };
    let mut sample = WriteSample::new(&paths, 0);
    let started = Instant::now();
    sample.take(&mut watch, started + SAMPLE_WINDOW).await?;

    let activities = sample.activities.iter();
    let keys = activities.map(|(key, (_, activity))| (key.to_vec(), activity.writes)).collect();
    let mut writes = WriteStats::new(&keys, started.elapsed().as_secs_f64());

    if let Some(hot) = writes.hot.as_mut() {
        let mut writers: BTreeMap<&String, u64> = BTreeMap::new();
        let inside = sample.activities.iter().filter(|(key, _)| key.starts_with(&hot.prefix));
        for (writer, count) in inside.flat_map(|(_, (_, activity))| &activity.writers) {
            *writers.entry(writer).or_default() += count;
        }
        let most = writers.into_iter().max_by_key(|(_, count)| *count);
        hot.writer = most.map(|(writer, _)| writer.clone()).unwrap_or_default();
        hot.client = main_writer(client, hot, started).await.unwrap_or_default();
    }
    Ok(writes)
}

/// Scans value sizes up to the byte budget. Returns whether the scan covered all keys.
async fn search(client: &Client, values: &mut ValueStats) -> Result<bool, Exit> {
    let mut scan = Scan::of_prefix(client, &[], 0);
    scan.page_keys = FIRST_PAGE_KEYS;
    let mut read = 0;
    while read < SEARCH_BYTES {
        let page = scan.page(false).await?;
        if page.is_empty() {
            return Ok(true);
        }
        page.iter().for_each(|pair| values.add(&pair.key, pair.value.len()));
        let bytes = page.iter().map(|pair| (pair.key.len() + pair.value.len()) as u64).sum();
        read += bytes;
        scan.page_keys = next_page_keys(page.len() as u64, bytes);
    }
    Ok(false)
}
