//! A parser for a member's metrics in the Prometheus text format.

use std::collections::BTreeMap;

use serde::Serialize;

/// Maximum number of series to read. A member exports about 2,000.
const SERIES_MAX: usize = 20_000;

/// Sample values by series name, including labels, such as `up{job="a"}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(transparent)]
pub struct ScrapedMetrics(BTreeMap<String, f64>);

impl ScrapedMetrics {
    /// Parses a metrics page, ignoring lines that are not samples.
    pub fn read(text: &str) -> Self {
        let samples = text.lines().filter(|line| !line.starts_with('#'));
        let samples = samples.filter_map(|line| {
            let (series, value) = line.trim_end().rsplit_once(' ')?;
            Some((series.to_owned(), value.parse().ok()?))
        });
        Self(samples.take(SERIES_MAX).collect())
    }

    /// Returns whether there are no samples.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the value of a series without labels.
    pub fn value(&self, name: &str) -> Option<f64> {
        self.0.get(name).copied()
    }

    /// Returns the member's quoin version, or `None` for etcd.
    pub fn quoin_version(&self) -> Option<&str> {
        self.labeled("quoin_build_info").find_map(|(labels, _)| label(labels, "version"))
    }

    /// Returns whether the member has a peer connection to member `id`, if it reports that.
    pub fn is_connected_to(&self, id: u64) -> Option<bool> {
        let id = format!("{id:x}");
        let mut peers = self.labeled("etcd_network_active_peers");
        peers.find(|(labels, _)| label(labels, "Remote") == Some(&id)).map(|(_, count)| count > 0.0)
    }

    /// Returns the labels and the value of each series with this name.
    pub(crate) fn labeled(&self, name: &str) -> impl Iterator<Item = (&str, f64)> {
        let start = format!("{name}{{");
        let found = self.0.range(start.clone()..);
        found.map_while(move |(series, value)| {
            Some((series.strip_prefix(start.as_str())?.strip_suffix('}')?, *value))
        })
    }

    /// Returns the total number of samples in a histogram and how many exceeded `limit_s`, rounded
    /// up to the next bucket bound. Only series whose labels contain `wanted` are used.
    pub(crate) fn slow(&self, histogram: &str, wanted: &str, limit_s: f64) -> LatencyCounts {
        let mut slow = LatencyCounts::default();
        let mut nearest = f64::INFINITY;
        for (labels, count) in self.labeled(&format!("{histogram}_bucket")) {
            let bound = label(labels, "le").and_then(|bound| bound.parse::<f64>().ok());
            let Some(bound) = bound.filter(|_| labels.contains(wanted)) else { continue };
            if bound.is_infinite() {
                slow.all = count;
            } else if bound >= limit_s && bound < nearest {
                nearest = bound;
                slow.long = count;
            }
        }
        // Buckets are cumulative, so subtract to get the samples above the bound.
        slow.long = if nearest.is_finite() { slow.all - slow.long } else { 0.0 };
        slow
    }
}

/// A count of latency samples (`all`), and how many of them exceeded a threshold (`long`).
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct LatencyCounts {
    pub(crate) long: f64,
    pub(crate) all: f64,
}

impl LatencyCounts {
    /// Returns the counts accumulated since the earlier reading `before`.
    pub(crate) fn since(self, before: Self) -> Self {
        Self { long: self.long - before.long, all: self.all - before.all }
    }

    /// Returns the fraction of slow samples, or 0 if there are fewer than `least` samples.
    pub(crate) fn share(self, least: f64) -> f64 {
        if self.all >= least && self.all > 0.0 { self.long / self.all } else { 0.0 }
    }
}

/// Returns the value of the label `name`. Does not handle escaped quotes, which the labels used
/// here never contain.
pub(crate) fn label<'a>(labels: &'a str, name: &str) -> Option<&'a str> {
    let mut parts = labels.split("\",");
    parts.find_map(|part| Some(part.strip_prefix(name)?.strip_prefix("=\"")?.trim_end_matches('"')))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "# TYPE process_resident_memory_bytes gauge\n\
        process_resident_memory_bytes 2.3109632e+07\n\
        x 1\n\
        rtt_bucket{To=\"a\",le=\"0.1\"} 3\n\
        rtt_bucket{To=\"a\",le=\"0.2\"} 4\n\
        rtt_bucket{To=\"a\",le=\"+Inf\"} 5\n\
        rtt_bucket{To=\"b\",le=\"0.1\"} 9\n\
        rtt_bucket{To=\"b\",le=\"+Inf\"} 9\n\
        broken\n\
        worse x\n";

    #[test]
    fn values_are_found_by_exact_name() {
        let metrics = ScrapedMetrics::read(PAGE);
        assert_eq!(metrics.value("process_resident_memory_bytes"), Some(23_109_632.0));
        assert_eq!(metrics.value("process"), None);
        assert_eq!(metrics.value("worse"), None);
        let labeled: Vec<f64> = metrics.labeled("rtt_bucket").map(|(_, value)| value).collect();
        assert_eq!(labeled, [5.0, 3.0, 4.0, 9.0, 9.0]);
        assert!(ScrapedMetrics::read("<html>404</html>").is_empty());
    }

    #[test]
    fn slow_samples_are_counted_from_the_next_bucket() {
        let metrics = ScrapedMetrics::read(PAGE);
        let slow = |wanted, limit| metrics.slow("rtt", wanted, limit);
        assert_eq!(slow("To=\"a\"", 0.1), LatencyCounts { long: 2.0, all: 5.0 });
        assert_eq!(slow("To=\"a\"", 0.15), LatencyCounts { long: 1.0, all: 5.0 });
        assert_eq!(slow("To=\"a\"", 0.3), LatencyCounts { long: 0.0, all: 5.0 });
        assert_eq!(slow("To=\"b\"", 0.1).share(10.0), 0.0);
        assert_eq!(slow("To=\"a\"", 0.1).share(5.0), 0.4);
        assert_eq!(metrics.slow("none", "", 0.1), LatencyCounts::default());
    }

    #[test]
    fn labels_are_found_by_exact_name() {
        assert_eq!(label("Local=\"a\",Remote=\"b\"", "Remote"), Some("b"));
        assert_eq!(label("Local=\"a\",Remote=\"b\"", "Local"), Some("a"));
        assert_eq!(label("Local=\"a\"", "Loc"), None);
    }
}
