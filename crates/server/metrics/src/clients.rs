//! Counts requests by the API version that the client reports.
//!
//! New versions are rare, so the lookup scans a short copy-on-write list. After [`VERSIONS_MAX`]
//! distinct versions, the rest share one series, so that clients cannot cause unbounded label
//! cardinality.

use std::sync::Arc;

use arc_swap::ArcSwap;
use http::HeaderMap;

use super::text::{MetricKind, MetricsPage};
use super::value::Counter;

/// The request header in which a client reports its API version.
const VERSION_HEADER: &str = "client-api-version";
/// The label for requests without a version header.
const UNKNOWN: &str = "unknown";
/// The label shared by versions that exceed the limits or are not valid text.
const OTHERS: &str = "others";
/// Maximum number of versions that get their own label.
const VERSIONS_MAX: usize = 32;
/// Maximum length of a version that gets its own label.
const VERSION_BYTES_MAX: usize = 32;

/// Request counters by client API version.
#[derive(Debug)]
pub struct ClientVersionMetrics {
    known: ArcSwap<Vec<Arc<ClientVersionCounters>>>,
    others: Arc<ClientVersionCounters>,
}

/// The request counters for one client API version, or for all overflow versions together.
#[derive(Debug)]
pub struct ClientVersionCounters {
    name: String,
    unary: Counter,
    stream: Counter,
}

impl Default for ClientVersionMetrics {
    fn default() -> Self {
        Self { known: ArcSwap::default(), others: Arc::new(ClientVersionCounters::new(OTHERS)) }
    }
}

impl ClientVersionCounters {
    fn new(name: &str) -> Self {
        Self { name: name.to_owned(), unary: Counter::default(), stream: Counter::default() }
    }

    /// Counts one unary or streaming request.
    pub fn count(&self, is_stream: bool) {
        if is_stream { &self.stream } else { &self.unary }.add(1);
    }
}

impl ClientVersionMetrics {
    /// Counts one request under the API version in its headers.
    pub fn count(&self, headers: &HeaderMap, is_stream: bool) {
        self.version(headers).count(is_stream);
    }

    /// Returns the counters for the API version in `headers`, registering the version if it is new.
    pub fn version(&self, headers: &HeaderMap) -> Arc<ClientVersionCounters> {
        let named = headers.get(VERSION_HEADER).map_or(Ok(UNKNOWN), |value| value.to_str());
        let Some(name) = named.ok().filter(|name| name.len() <= VERSION_BYTES_MAX) else {
            return Arc::clone(&self.others);
        };
        if let Some(version) = self.known.load().iter().find(|version| version.name == name) {
            return Arc::clone(version);
        }
        let new = Arc::new(ClientVersionCounters::new(name));
        self.known.rcu(|known| {
            let has_capacity = known.len() < VERSIONS_MAX;
            let is_new = known.iter().all(|version| version.name != name);
            let added = (has_capacity && is_new).then(|| Arc::clone(&new));
            known.iter().cloned().chain(added).collect::<Vec<_>>()
        });
        let known = self.known.load();
        let version = known.iter().find(|version| version.name == name);
        Arc::clone(version.unwrap_or(&self.others))
    }

    /// Writes `etcd_server_client_requests_total` to the page.
    pub fn write(&self, page: &mut MetricsPage) {
        let help = "Total number of client requests, by client API version.";
        let mut family =
            page.family(MetricKind::Counter, "etcd_server_client_requests_total", help);
        let known = self.known.load();
        let versions = known.iter().chain([&self.others]);
        for version in versions {
            for (flow, count) in [("stream", &version.stream), ("unary", &version.unary)] {
                if count.load() > 0 {
                    let labels = [("client_api_version", version.name.as_str()), ("type", flow)];
                    family.sample(&labels, count.load() as f64);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(clients: &ClientVersionMetrics, version: Option<&str>) {
        let mut headers = HeaderMap::new();
        if let Some(version) = version {
            headers.insert(VERSION_HEADER, version.parse().unwrap());
        }
        clients.count(&headers, false);
    }

    fn page(clients: &ClientVersionMetrics) -> String {
        let mut page = MetricsPage::default();
        clients.write(&mut page);
        page.finish()
    }

    #[test]
    fn versions_are_counted_by_name() {
        let clients = ClientVersionMetrics::default();
        for version in [Some("3.7"), None, Some("3.7"), Some("3.5")] {
            count(&clients, version);
        }
        let page = page(&clients);
        for (version, requests) in [("3.7", 2), ("unknown", 1), ("3.5", 1)] {
            let line = format!("{{client_api_version=\"{version}\",type=\"unary\"}} {requests}\n");
            assert!(page.contains(&line), "{version}: {page}");
        }
    }

    #[test]
    fn version_label_cardinality_is_bounded() {
        let clients = ClientVersionMetrics::default();
        for number in 0..10 * VERSIONS_MAX {
            count(&clients, Some(&number.to_string()));
        }
        count(&clients, Some(&"9".repeat(10 * VERSION_BYTES_MAX)));
        let page = page(&clients);
        let lines = page.lines().filter(|line| !line.starts_with('#')).count();
        assert_eq!(lines, VERSIONS_MAX + 1);
        assert!(page.contains("\"others\",type=\"unary\"} 289\n"), "{page}");
    }
}
