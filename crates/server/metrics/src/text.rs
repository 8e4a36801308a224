//! The Prometheus text exposition format, version 0.0.4.
//!
//! Invariants: metric families are sorted by name, and each has one `HELP` and one `TYPE` line
//! before its samples. Label values are escaped, so they cannot break a line.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::value::{Histogram, HistogramSnapshot};

/// The `Content-Type` of the metrics page, the same as etcd's.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

/// The Prometheus type of a metric family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that only increases.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// Counts of observations in buckets.
    Histogram,
    /// Quantiles of observations.
    Summary,
}

/// The labels of a sample, as name-value pairs.
pub type Labels<'a> = &'a [(&'a str, &'a str)];

/// A builder for the metrics page.
#[derive(Debug, Default)]
pub struct MetricsPage {
    families: BTreeMap<&'static str, String>,
    /// The name prefixes of the families of an excerpt.
    excerpt: Option<&'static [&'static str]>,
}

/// A writer for the samples of one metric family.
pub struct Family<'a> {
    name: &'static str,
    /// `None` if the page omits the family.
    text: Option<&'a mut String>,
}

impl MetricsPage {
    /// Starts a page that has only the families with these name prefixes, and no comments.
    pub fn excerpt(prefixes: &'static [&'static str]) -> Self {
        Self { families: BTreeMap::new(), excerpt: Some(prefixes) }
    }

    pub(crate) fn is_excerpt(&self) -> bool {
        self.excerpt.is_some()
    }

    /// Starts a metric family and returns a writer for its samples.
    ///
    /// # Panics
    /// Panics if the page already has a family with this name.
    pub fn family(
        &mut self,
        kind: MetricKind,
        name: &'static str,
        help: &'static str,
    ) -> Family<'_> {
        if let Some(prefixes) = self.excerpt {
            let is_wanted = prefixes.iter().any(|prefix| name.starts_with(prefix));
            return Family {
                name,
                text: is_wanted.then(|| self.families.entry(name).or_default()),
            };
        }

        let kind = match kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
            MetricKind::Summary => "summary",
        };
        let text = self.families.entry(name).or_default();
        assert!(text.is_empty(), "a family is written once");
        let help = help.replace('\\', "\\\\").replace('\n', "\\n");
        append(text, format_args!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
        Family { name, text: Some(text) }
    }

    /// Writes a counter without labels.
    pub fn counter(&mut self, name: &'static str, value: u64, help: &'static str) {
        self.family(MetricKind::Counter, name, help).sample(&[], value as f64);
    }

    /// Writes a gauge without labels.
    pub fn gauge(&mut self, name: &'static str, value: f64, help: &'static str) {
        self.family(MetricKind::Gauge, name, help).sample(&[], value);
    }

    /// Writes a histogram without labels.
    pub fn histogram(&mut self, name: &'static str, value: &Histogram, help: &'static str) {
        self.family(MetricKind::Histogram, name, help).histogram(&[], value);
    }

    /// Returns the text of the page, with the families sorted by name.
    pub fn finish(self) -> String {
        self.into_families().concat()
    }

    /// Returns the text of each family, sorted by name.
    pub fn into_families(self) -> Vec<String> {
        self.families.into_values().collect()
    }
}

impl Family<'_> {
    /// Writes a sample.
    pub fn sample(&mut self, labels: Labels<'_>, value: f64) {
        self.line("", labels, None, value);
    }

    /// Writes the samples of a histogram.
    pub fn histogram(&mut self, labels: Labels<'_>, value: &Histogram) {
        if self.text.is_none() {
            return;
        }
        let HistogramSnapshot { buckets, sum, count } = value.read();
        for (bound, below) in buckets {
            self.line("_bucket", labels, Some(&number(bound)), below as f64);
        }
        self.line("_bucket", labels, Some("+Inf"), count as f64);
        self.line("_sum", labels, None, sum);
        self.line("_count", labels, None, count as f64);
    }

    /// Writes the samples of a histogram, unless it has no observations.
    pub fn histogram_if_any(&mut self, labels: Labels<'_>, value: &Histogram) {
        if !value.is_empty() {
            self.histogram(labels, value);
        }
    }

    /// Writes a summary with no observations.
    pub(crate) fn empty_summary(&mut self) {
        self.line("_sum", &[], None, 0.0);
        self.line("_count", &[], None, 0.0);
    }

    fn line(&mut self, suffix: &str, labels: Labels<'_>, bound: Option<&str>, value: f64) {
        let Some(text) = &mut self.text else { return };
        text.push_str(self.name);
        text.push_str(suffix);
        let all = labels.iter().copied().chain(bound.map(|bound| ("le", bound)));
        let mut before = '{';
        for (name, value) in all {
            text.push(before);
            text.push_str(name);
            text.push_str("=\"");
            escape(text, value);
            text.push('"');
            before = ',';
        }
        if before == ',' {
            text.push('}');
        }
        append(text, format_args!(" {}\n", number(value)));
    }
}

fn append(text: &mut String, what: std::fmt::Arguments<'_>) {
    text.write_fmt(what).expect("writing to a string cannot fail");
}

fn escape(text: &mut String, value: &str) {
    for character in value.chars() {
        match character {
            '\\' => text.push_str("\\\\"),
            '"' => text.push_str("\\\""),
            '\n' => text.push_str("\\n"),
            other => text.push(other),
        }
    }
}

/// Formats a float as Go does: the shortest representation that round-trips, with an exponent below
/// 0.0001 and from 1000000 up. Queries compare bucket bounds as text, so the format must match
/// etcd's.
fn number(value: f64) -> String {
    if value == 0.0 {
        return "0".to_owned();
    }

    if value.is_nan() {
        return "NaN".to_owned();
    }
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }

    let text = format!("{value:e}");
    let (digits, exponent) = text.split_once('e').expect("this form has an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is a number");
    if (-4..6).contains(&exponent) {
        return value.to_string();
    }

    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{digits}e{sign}{:02}", exponent.abs())
}

#[cfg(test)]
mod tests;
