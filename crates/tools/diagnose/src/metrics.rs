//! What a member counts and measures, in the text form of Prometheus.

use std::collections::BTreeMap;

use serde::Serialize;

/// Most series that are read: members have some two thousand.
const SERIES_MAX: usize = 20_000;

/// Numbers by the name of their series, its labels included: `up{job="a"}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(transparent)]
pub struct Metrics(BTreeMap<String, f64>);

impl Metrics {
    /// Reads a page. Lines that are no sample say nothing.
    pub fn read(text: &str) -> Self {
        let samples = text.lines().filter(|line| !line.starts_with('#'));
        let samples = samples.filter_map(|line| {
            let (series, value) = line.trim_end().rsplit_once(' ')?;
            Some((series.to_owned(), value.parse().ok()?))
        });
        Self(samples.take(SERIES_MAX).collect())
    }

    /// Returns whether there is nothing.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the value of a series without labels.
    pub fn value(&self, name: &str) -> Option<f64> {
        self.0.get(name).copied()
    }

    /// Returns the labels and the value of each series with this name.
    pub(crate) fn labelled(&self, name: &str) -> impl Iterator<Item = (&str, f64)> {
        let start = format!("{name}{{");
        let found = self.0.range(start.clone()..);
        found.map_while(move |(series, value)| {
            Some((series.strip_prefix(start.as_str())?.strip_suffix('}')?, *value))
        })
    }

    /// Returns how many of all measurements of a histogram were longer than `limit_s`, as far as
    /// its buckets can tell. Of the labels only those series count that have `wanted`.
    pub(crate) fn slow(&self, histogram: &str, wanted: &str, limit_s: f64) -> Slow {
        let mut slow = Slow::default();
        let mut nearest = f64::INFINITY;
        for (labels, count) in self.labelled(&format!("{histogram}_bucket")) {
            let bound = label(labels, "le").and_then(|bound| bound.parse::<f64>().ok());
            let Some(bound) = bound.filter(|_| labels.contains(wanted)) else { continue };
            if bound.is_infinite() {
                slow.all = count;
            } else if bound >= limit_s && bound < nearest {
                nearest = bound;
                slow.long = count;
            }
        }
        // Buckets count what is shorter.
        slow.long = if nearest.is_finite() { slow.all - slow.long } else { 0.0 };
        slow
    }
}

/// Some measurements, and how many of them were long.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Slow {
    pub(crate) long: f64,
    pub(crate) all: f64,
}

impl Slow {
    /// Returns those that came after `before`.
    pub(crate) fn since(self, before: Self) -> Self {
        Self { long: self.long - before.long, all: self.all - before.all }
    }

    /// Returns the share of the long ones, 0 if there are fewer than `least` measurements.
    pub(crate) fn share(self, least: f64) -> f64 {
        if self.all >= least && self.all > 0.0 { self.long / self.all } else { 0.0 }
    }
}

/// Returns the value of one of the labels. Those that are looked for have no quotes in them.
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
    fn numbers_are_found_by_their_whole_name() {
        let metrics = Metrics::read(PAGE);
        assert_eq!(metrics.value("process_resident_memory_bytes"), Some(23_109_632.0));
        assert_eq!(metrics.value("process"), None);
        assert_eq!(metrics.value("worse"), None);
        let labelled: Vec<f64> = metrics.labelled("rtt_bucket").map(|(_, value)| value).collect();
        assert_eq!(labelled, [5.0, 3.0, 4.0, 9.0, 9.0]);
        assert!(Metrics::read("<html>404</html>").is_empty());
    }

    #[test]
    fn long_measurements_are_counted_by_the_next_bucket() {
        let metrics = Metrics::read(PAGE);
        let slow = |wanted, limit| metrics.slow("rtt", wanted, limit);
        assert_eq!(slow("To=\"a\"", 0.1), Slow { long: 2.0, all: 5.0 });
        assert_eq!(slow("To=\"a\"", 0.15), Slow { long: 1.0, all: 5.0 });
        assert_eq!(slow("To=\"a\"", 0.3), Slow { long: 0.0, all: 5.0 });
        assert_eq!(slow("To=\"b\"", 0.1).share(10.0), 0.0);
        assert_eq!(slow("To=\"a\"", 0.1).share(5.0), 0.4);
        assert_eq!(metrics.slow("none", "", 0.1), Slow::default());
    }

    #[test]
    fn labels_are_found_by_their_whole_name() {
        assert_eq!(label("Local=\"a\",Remote=\"b\"", "Remote"), Some("b"));
        assert_eq!(label("Local=\"a\",Remote=\"b\"", "Local"), Some("a"));
        assert_eq!(label("Local=\"a\"", "Loc"), None);
    }
}
