//! Lists the clients of this member, from its records, its watch streams and its leases.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::keys::prefix_range;
use quoin_api::quoinpb::clients_request::Scope;
use quoin_api::quoinpb::{ClientActivity, ClientInfo, ClientsResponse, KeyClaim, WrittenKey};
use quoin_cluster::LocalClients;
use quoin_response_budget::ResponseBudget;
use quoin_runtime::NodeHandle;
use quoin_store::View;

use super::record::{PERIOD_MIN_MS, now_ms, period_start_ms};
use super::renewals::LastRenewal;
use super::writes::KEY_BYTES_MAX;
use super::{ClientRecord, ClientRegistry, claims};
use crate::inspect::clients::title;
use crate::watch::WatchShard;

/// Returns the function that lists the clients in `registry`, on a worker thread.
pub fn lister(
    registry: &Arc<ClientRegistry>,
    member: &Arc<NodeHandle>,
    watch: &Arc<WatchShard>,
    budget: &Arc<ResponseBudget>,
) -> LocalClients {
    let registry = Arc::clone(registry);
    let member = Arc::clone(member);
    let watch = Arc::clone(watch);
    let budget = Arc::clone(budget);

    Arc::new(move |request| {
        let view = member.view();
        let name = view.membership().member(member.id).map(title).unwrap_or_default();
        let listing = ClientListing {
            registry: Arc::clone(&registry),
            shards: watch.siblings(),
            view,
            member: name,
            now_ms: 0,
            rows: BTreeMap::new(),
        };

        let budget = Arc::clone(&budget);
        Box::pin(async move { budget.off_thread(|| listing.build(request.scope)).await? })
    })
}

/// A response under construction.
struct ClientListing {
    registry: Arc<ClientRegistry>,
    shards: Vec<Arc<WatchShard>>,
    view: Arc<View>,
    member: String,
    now_ms: u64,
    /// The connections by their record's ID.
    rows: BTreeMap<usize, ListedClient>,
}

/// A connection, and what was found about it outside its record.
struct ListedClient {
    record: Arc<ClientRecord>,
    watchers: u64,
    queued_bytes: u64,
    leases: u64,
    sampled_writes: f64,
    sampled_bytes: f64,
    written: Vec<WrittenKey>,
}

impl ClientListing {
    fn build(mut self, scope: Option<Scope>) -> Result<ClientsResponse, Error> {
        self.now_ms = now_ms();
        let mut response = ClientsResponse::default();
        match &scope {
            None => {
                let open: Vec<_> = self.registry.open.lock().values().cloned().collect();
                for record in open {
                    self.row(&record);
                }
                self.add_watchers(|_, _| true);
                self.add_leases(b"");
                self.add_writes(b"", false);
            }
            Some(Scope::Prefix(prefix)) => {
                self.add_watchers(watches_prefix(prefix));
                self.add_leases(prefix);
                self.add_writes(prefix, false);
            }
            Some(Scope::WrittenPrefix(prefix)) => self.add_writes(prefix, true),
            Some(Scope::Key(key)) => response = self.add_key(key)?,
            Some(Scope::Lease(lease)) => {
                let claim = |_| KeyClaim { lease: *lease, ..KeyClaim::default() };
                response.claims.extend(self.view.lease(*lease).map(claim));
            }
        }

        response.claims.iter_mut().for_each(|claim| self.add_renewal(claim));
        response.clients = self.into_activities(scope.is_some());
        Ok(response)
    }

    fn row(&mut self, record: &Arc<ClientRecord>) -> &mut ListedClient {
        self.rows.entry(record.id()).or_insert_with(|| ListedClient {
            record: Arc::clone(record),
            watchers: 0,
            queued_bytes: 0,
            leases: 0,
            sampled_writes: 0.0,
            sampled_bytes: 0.0,
            written: Vec::new(),
        })
    }

    /// Adds the watchers whose `key` and `range_end` are `selected`.
    fn add_watchers(&mut self, selected: impl Fn(&[u8], &[u8]) -> bool) {
        let streams = self.shards.iter().flat_map(|shard| shard.client_streams(&selected));
        let streams: Vec<_> = streams.collect();
        for stream in streams.iter().filter(|stream| stream.watchers > 0) {
            self.row(&stream.client).watchers += stream.watchers as u64;
        }
        for stream in streams {
            if let Some(row) = self.rows.get_mut(&stream.client.id()) {
                row.queued_bytes += stream.queued_bytes as u64;
            }
        }
    }

    /// Adds the leases that were renewed within their TTL. Unless `prefix` is empty, they must have
    /// a key with it.
    fn add_leases(&mut self, prefix: &[u8]) {
        let renewals = self.registry.renewals.lock().by_lease.clone();
        for (id, renewal) in renewals {
            let Some(lease) = self.view.lease(id) else { continue };
            let ago_s = self.now_ms.saturating_sub(renewal.at_ms) / 1000;
            let is_selected = || prefix.is_empty() || lease.keys().any(|it| it.starts_with(prefix));
            if ago_s < lease.ttl_s.unsigned_abs() && is_selected() {
                self.row(&renewal.client).leases += 1;
            }
        }
    }

    /// Adds the sampled writes to keys with `prefix`.
    fn add_writes(&mut self, prefix: &[u8], with_keys: bool) {
        let prefix = &prefix[..prefix.len().min(KEY_BYTES_MAX)];
        let sample = self.registry.writes.lock().since(period_start_ms(self.now_ms));
        for (record, at_ms, key) in sample.into_iter().filter(|it| it.2.key.starts_with(prefix)) {
            let ago_ms = self.now_ms.saturating_sub(at_ms);
            let row = self.row(&record);
            row.sampled_writes += key.writes;
            let bytes = key.writes * key.bytes as f64;
            row.sampled_bytes += bytes;
            if with_keys {
                let writes = key.writes.round() as u64;
                row.written.push(WrittenKey { key: key.key, writes, ago_ms, bytes: bytes as u64 });
            }
        }
    }

    /// Adds the watchers of `key` and of the keys below it, and returns the claims on these keys.
    fn add_key(&mut self, key: &Bytes) -> Result<ClientsResponse, Error> {
        let claims::KeyClaims { directory, claims, has_too_many_keys } =
            claims::find(&self.view, key)?;
        let is_below = watches_prefix(&directory);
        self.add_watchers(|from, end| is_below(from, end) || contains(from, end, key));
        Ok(ClientsResponse { claims, has_too_many_keys, ..ClientsResponse::default() })
    }

    fn add_renewal(&self, claim: &mut KeyClaim) {
        claim.ttl = self.view.lease(claim.lease).map_or(0, |lease| lease.ttl_s);
        let renewal = self.registry.renewals.lock().by_lease.get(&claim.lease).cloned();
        if let Some(LastRenewal { client, at_ms }) = renewal {
            claim.renewer = Some(client.info(&self.member, self.now_ms));
            claim.renewed_ago_ms = self.now_ms.saturating_sub(at_ms);
        }
    }

    /// Returns a row for each open connection, and one for the closed ones of each client.
    fn into_activities(self, is_scoped: bool) -> Vec<ClientActivity> {
        let period_ms = (self.now_ms - period_start_ms(self.now_ms)).max(PERIOD_MIN_MS);
        let mut open = Vec::new();
        let mut closed: BTreeMap<_, ClientActivity> = BTreeMap::new();

        for row in self.rows.into_values() {
            let host = row.record.host();
            let mut activity = row.into_activity(&self.member, self.now_ms, is_scoped);
            let ClientInfo { user, library, is_closed, .. } =
                activity.client.get_or_insert_default();
            if !*is_closed {
                open.push(activity);
                continue;
            }

            let key = (host.clone(), user.clone(), library.clone());
            match closed.get_mut(&key) {
                Some(earlier) => merge(earlier, activity, host),
                None => drop(closed.insert(key, ClientActivity { period_ms, ..activity })),
            }
        }
        open.extend(closed.into_values());
        open
    }
}

impl ListedClient {
    fn into_activity(self, member: &str, now_ms: u64, is_scoped: bool) -> ClientActivity {
        let client = self.record.info(member, now_ms);
        let mut load = self.record.load(now_ms);
        if is_scoped || client.is_closed {
            load.writes = self.sampled_writes.round() as u64;
            load.written_bytes = self.sampled_bytes.round() as u64;
        }
        if client.is_closed {
            // It also represents the connections that are not in the sample.
            load.requests = load.requests.max(load.writes);
            load.unsent_bytes = 0;
        }

        ClientActivity {
            client: Some(client),
            connections: 1,
            watchers: self.watchers,
            leases: self.leases,
            unsent_bytes: load.unsent_bytes + self.queued_bytes,
            written: self.written,
            ..load
        }
    }
}

/// Adds a closed connection to the `row` of the others from `host`.
fn merge(row: &mut ClientActivity, other: ClientActivity, host: Option<String>) {
    row.connections += 1;
    row.leases += other.leases;
    row.requests += other.requests;
    row.writes += other.writes;
    row.written_bytes += other.written_bytes;
    row.written.extend(other.written);
    if let Some(host) = host {
        row.client.get_or_insert_default().address = host;
    }
}

/// Returns a test of whether a watcher's `key` and `range_end` include a key with `prefix`.
fn watches_prefix(prefix: &[u8]) -> impl Fn(&[u8], &[u8]) -> bool + use<'_> {
    let (first, _) = prefix_range(prefix);
    move |from, end| from.starts_with(prefix) || contains(from, end, &first)
}

/// Returns whether the `key` and `range_end` of a request include `key`.
fn contains(from: &[u8], end: &[u8], key: &[u8]) -> bool {
    match end {
        [] => key == from,
        [0] => key >= from,
        _ => (from..end).contains(&key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watcher_is_selected_if_its_range_overlaps_the_prefix() {
        let is_selected = watches_prefix(b"b/");
        for (from, end, expected) in [
            ("b/1", "", true),
            ("b", "", false),
            ("b", "c", true),
            ("a", "b/", false),
            ("a", "\0", true),
            ("b/1", "z", true),
            ("b0", "\0", false),
        ] {
            assert_eq!(is_selected(from.as_bytes(), end.as_bytes()), expected, "{from} {end}");
        }
    }
}
