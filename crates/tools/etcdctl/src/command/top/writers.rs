//! Names the clients that wrote to each directory of `top`.

use std::collections::BTreeMap;

use bytes::Bytes;
use quoin_api::quoinpb::clients_request::Scope;
use quoin_client::Client;
use quoin_diagnose::rank_writers;
use tokio::time::Instant;

use super::TopRow;
use crate::command::clients;
use crate::command::list::PathSplitter;

/// Adds to `rows` the clients that have written below `prefix` since `started`. Returns notes on
/// what is unknown.
pub(super) async fn name(
    client: &Client,
    prefix: &[u8],
    paths: &PathSplitter,
    started: Instant,
    rows: &mut [TopRow],
) -> Vec<String> {
    if rows.iter().all(|row| row.writes == 0) {
        return Vec::new();
    }
    let scope = Scope::WrittenPrefix(Bytes::copy_from_slice(prefix));
    let list = match clients::fetch(client, Some(scope)).await {
        Ok(list) => list,
        Err(exit) => {
            let why = exit.text().trim().trim_start_matches("Error: ");
            return vec![format!("the writers are unknown: {why}")];
        }
    };
    let period = started.elapsed();

    let mut directories: BTreeMap<Bytes, Vec<_>> = BTreeMap::new();
    for connection in &list.clients {
        for key in &connection.written {
            directories.entry(paths.entry(&key.key).path).or_default().push((connection, key));
        }
    }

    for row in rows.iter_mut().filter(|row| row.writes > 0) {
        let written = directories.remove(&row.entry.path).unwrap_or_default();
        let ranked = rank_writers(written, row.writes, period);
        row.clients = ranked.into_iter().map(|share| share.name).collect();
    }
    clients::unknowns(&list)
}
