//! Checks for clients that flood the cluster, or do not read their responses.

use quoin_gocompat::size;

use crate::{ClientShare, Finding, FindingKind, Observed};

/// A client floods if it has at least this many requests per second or connections, and this
/// fraction of all.
const FLOOD_MIN: f64 = 1000.0;
const FLOOD_SHARE: f64 = 0.5;
/// The maximum number of clients that a finding names.
const NAMED_MAX: usize = 5;

/// Reports a client that causes most of a high load. That is only advice, because one application
/// may well be a cluster's main user.
pub(super) fn flooding(observed: &Observed) -> Vec<Finding> {
    let Some(clients) = &observed.clients else { return Vec::new() };
    let evidence = |ClientShare { name, amount }: &ClientShare, all: f64, unit: &str| {
        let floods = *amount >= FLOOD_MIN && *amount >= all * FLOOD_SHARE;
        floods.then(|| format!("{name}: {amount:.0} of {all:.0} listed {unit}"))
    };

    let requests = evidence(&clients.busiest, clients.requests, "requests per second");
    let connections = evidence(&clients.most_connected, clients.connections, "connections");
    let why: Vec<String> = requests.into_iter().chain(connections).collect();
    if why.is_empty() {
        return Vec::new();
    }
    vec![
        Finding::new(FindingKind::BusyClient, "one client causes most of the load", why)
            .ctl("clients", "lists the connections, the busiest first"),
    ]
}

/// Reports the clients whose responses pile up.
pub(super) fn stalled(observed: &Observed) -> Vec<Finding> {
    let stalled = observed.clients.iter().flat_map(|clients| &clients.stalled).take(NAMED_MAX);
    let evidence = |it: &ClientShare| format!("{}: {} unsent", it.name, size(it.amount as u64));
    let why: Vec<String> = stalled.map(evidence).collect();
    if why.is_empty() {
        return Vec::new();
    }
    vec![
        Finding::new(FindingKind::StalledClient, "a client reads its responses too slowly", why)
            .ctl("clients --sort-by=unsent", "lists these connections first")
            .fix("", "restart the client if it is stuck, or let it watch and read fewer keys"),
    ]
}
