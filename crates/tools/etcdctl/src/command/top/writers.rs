//! Names the clients that wrote to each directory of `top`.

use std::collections::BTreeMap;

use bytes::Bytes;
use quoin_api::quoinpb::ClientActivity;
use quoin_api::quoinpb::clients_request::Scope;
use quoin_client::Client;
use quoin_diagnose::rank_clients;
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
    let elapsed_ms = started.elapsed().as_millis();

    let mut directories: BTreeMap<Bytes, Vec<ClientActivity>> = BTreeMap::new();
    for connection in &list.clients {
        let mut counts: BTreeMap<Bytes, u64> = BTreeMap::new();
        for key in connection.written.iter().filter(|key| u128::from(key.ago_ms) <= elapsed_ms) {
            *counts.entry(paths.entry(&key.key).path).or_default() += key.writes;
        }
        for (path, writes) in counts {
            let ClientActivity { client, connections, .. } = connection;
            let part = ClientActivity {
                client: client.clone(),
                connections: *connections,
                writes,
                ..ClientActivity::default()
            };
            directories.entry(path).or_default().push(part);
        }
    }

    for row in rows.iter_mut().filter(|row| row.writes > 0) {
        let writers = directories.get(&row.entry.path).into_iter().flatten();
        let ranked = rank_clients(writers, |writer| writer.writes as f64);
        row.clients = ranked.into_iter().map(|share| share.name).collect();
    }
    clients::unknowns(&list)
}
