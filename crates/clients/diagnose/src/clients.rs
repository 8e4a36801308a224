//! Names the clients behind a load, from the responses of the `Clients` RPC.
//!
//! A program has a connection to each member, so the connections of one host, user and library
//! count as one client.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Duration;

use quoin_api::quoinpb::{ClientActivity, ClientInfo, WrittenKey};
use quoin_gocompat::one_line;
use serde::Serialize;

use crate::english::count;

/// A connection does not read if this many bytes stay queued for it. One that reads a large
/// response has less.
const STALLED_BYTES_MIN: u64 = 500_000;
/// A member keeps the samples of at least this period.
const SAMPLED_PERIOD: Duration = Duration::from_secs(5);

/// A client and its part of some load.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ClientShare {
    /// The client's address, user and library, on one line.
    pub name: String,
    /// The client's amount.
    pub amount: f64,
}

/// The busiest clients, and the stalled ones.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct ClientStats {
    /// The requests per second of all clients.
    pub requests: f64,
    /// The client with the most requests per second.
    pub busiest: ClientShare,
    /// The number of open connections.
    pub connections: f64,
    /// The client with the most connections.
    pub most_connected: ClientShare,
    /// The clients whose queue did not move during the observation, with their unsent bytes.
    pub stalled: Vec<ClientShare>,
}

impl ClientStats {
    /// Compares the lists from the start and the end of the observation. The rates are those at
    /// the start, which lack the observation's own requests.
    pub fn new(before: &[ClientActivity], after: &[ClientActivity]) -> Self {
        let by_requests = rank_clients(before, |it| per_second(it.requests, it));
        let by_connections = rank_clients(before, |it| f64::from(u8::from(!info(it).is_closed)));

        let unsent_before: BTreeMap<_, _> = before
            .iter()
            .map(|it| ((&info(it).member, &info(it).address), it.unsent_bytes))
            .collect();
        let stalled = rank_clients(after, |it| {
            let earlier = unsent_before.get(&(&info(it).member, &info(it).address));
            let is_stalled =
                it.unsent_bytes >= STALLED_BYTES_MIN && earlier == Some(&it.unsent_bytes);
            if is_stalled { it.unsent_bytes as f64 } else { 0.0 }
        });

        let total = |shares: &[ClientShare]| shares.iter().map(|share| share.amount).sum();
        Self {
            requests: total(&by_requests),
            connections: total(&by_connections),
            busiest: by_requests.into_iter().next().unwrap_or_default(),
            most_connected: by_connections.into_iter().next().unwrap_or_default(),
            stalled,
        }
    }
}

/// Returns `count`, one of the counts of `activity`, as a rate.
pub fn per_second(count: u64, activity: &ClientActivity) -> f64 {
    count as f64 * 1000.0 / activity.period_ms.max(1) as f64
}

/// Sums `amount` for each client, and returns those that have any, the largest first.
fn rank_clients<'a>(
    connections: impl IntoIterator<Item = &'a ClientActivity>,
    amount: impl Fn(&ClientActivity) -> f64,
) -> Vec<ClientShare> {
    let mut clients: BTreeMap<_, Vec<(&ClientActivity, f64)>> = BTreeMap::new();
    for (connection, amount) in connections.into_iter().map(|it| (it, amount(it))) {
        let ClientInfo { address, user, library, .. } = info(connection);
        if amount > 0.0 {
            let client = clients.entry((host_of(address), user, library)).or_default();
            client.push((connection, amount));
        }
    }

    let mut shares: Vec<ClientShare> = clients.values().map(|client| share_of(client)).collect();
    shares.sort_by(|a, b| b.amount.total_cmp(&a.amount));
    shares
}

/// Returns the clients behind `writes` changes that a watch has seen in `period`, the one with the
/// largest share of the writes and bytes first. `written` has the samples of their keys.
///
/// Returns none if the samples explain less than half of the changes, because the main writer is
/// then unknown.
pub fn rank_writers<'a>(
    written: impl IntoIterator<Item = (&'a ClientActivity, &'a WrittenKey)>,
    writes: u64,
    period: Duration,
) -> Vec<ClientShare> {
    let mut connections: BTreeMap<_, ClientActivity> = BTreeMap::new();
    let is_recent = |(_, key): &(_, &WrittenKey)| Duration::from_millis(key.ago_ms) <= period;
    for (connection, key) in written.into_iter().filter(is_recent) {
        let part =
            connections.entry(std::ptr::from_ref(connection)).or_insert_with(|| ClientActivity {
                client: connection.client.clone(),
                connections: connection.connections,
                ..ClientActivity::default()
            });
        part.writes += key.writes;
        part.written_bytes += key.bytes;
    }

    let all_writes: u64 = connections.values().map(|it| it.writes).sum();
    let all_bytes: u64 = connections.values().map(|it| it.written_bytes).sum();
    let covered = SAMPLED_PERIOD.div_duration_f64(period).min(1.0);
    if (all_writes as f64) < writes as f64 * covered / 2.0 {
        return Vec::new();
    }

    let share = |part: u64, all: u64| part as f64 / all.max(1) as f64;
    rank_clients(connections.values(), |it| {
        share(it.writes, all_writes) + share(it.written_bytes, all_bytes)
    })
}

/// Returns the user of a connection, on one line.
pub fn user_of(client: &ClientInfo) -> String {
    let user = one_line(client.user.as_bytes());
    if client.has_other_users { format!("{user} and others") } else { user }
}

/// Returns the host in the address of a client.
pub fn host_of(address: &str) -> String {
    address.parse::<SocketAddr>().map_or(address.to_owned(), |address| address.ip().to_string())
}

/// Names a client by its connection with the largest amount.
fn share_of(connections: &[(&ClientActivity, f64)]) -> ClientShare {
    let (main, _) = connections.iter().max_by(|a, b| a.1.total_cmp(&b.1)).expect("it has one");
    let client = info(main);
    let all: u64 = connections.iter().map(|(it, _)| it.connections).sum();

    let mut details = Vec::new();
    if !client.user.is_empty() {
        details.push(format!("user {}", user_of(client)));
    }
    if !client.library.is_empty() {
        details.push(one_line(client.library.as_bytes()));
    }
    if all > 1 {
        details.push(count(all, "connection", "connections"));
    }

    let mut name = one_line(client.address.as_bytes());
    if !details.is_empty() {
        name = format!("{name} ({})", details.join(", "));
    }
    ClientShare { name, amount: connections.iter().map(|(_, amount)| amount).sum() }
}

fn info(activity: &ClientActivity) -> &ClientInfo {
    static UNKNOWN: LazyLock<ClientInfo> = LazyLock::new(ClientInfo::default);
    activity.client.as_ref().unwrap_or(&UNKNOWN)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(
        address: &str,
        library: &str,
        requests: u64,
        unsent_bytes: u64,
    ) -> ClientActivity {
        let client = ClientInfo {
            address: address.to_owned(),
            library: library.to_owned(),
            ..ClientInfo::default()
        };
        ClientActivity {
            client: Some(client),
            connections: 1,
            period_ms: 2000,
            requests,
            unsent_bytes,
            ..ClientActivity::default()
        }
    }

    #[test]
    fn connections_of_one_program_count_together() {
        let list = [
            connection("[::1]:1", "a\x1b", 6, 0),
            connection("[::1]:2", "a\x1b", 8, 0),
            connection("[::1]:3", "b", 10, 0),
        ];
        let stats = ClientStats::new(&list, &list);
        assert_eq!(stats.busiest.name, r#"[::1]:2 ("a\x1b", 2 connections)"#);
        assert_eq!((stats.busiest.amount, stats.requests), (7.0, 12.0));
    }

    #[test]
    fn writer_is_named_by_its_bytes_too_and_only_if_most_writes_are_known() {
        let clients = [connection("filler:1", "", 0, 0), connection("beat:1", "", 0, 0)];
        let key = |writes, bytes| WrittenKey { writes, bytes, ..WrittenKey::default() };
        let keys = [key(5, 5_000_000), key(20, 200)];
        let names = |seen, seconds| {
            let ranked =
                rank_writers(clients.iter().zip(&keys), seen, Duration::from_secs(seconds));
            ranked.into_iter().map(|share| share.name).collect::<Vec<_>>()
        };

        assert_eq!(names(25, 2), ["filler:1", "beat:1"]);
        assert_eq!(names(100, 20), ["filler:1", "beat:1"]);
        assert!(names(260, 2).is_empty(), "the others use an etcd member");
    }

    #[test]
    fn only_a_large_queue_that_stays_is_stalled() {
        let list = |moving| {
            let queues = [("a:1", 900_000), ("b:1", moving), ("c:1", 100)];
            queues.map(|(address, unsent)| connection(address, "", 0, unsent))
        };
        let stalled = ClientStats::new(&list(800_000), &list(700_000)).stalled;
        assert_eq!(stalled, [ClientShare { name: "a:1".to_owned(), amount: 900_000.0 }]);
    }
}
