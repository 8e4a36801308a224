//! Fetches `/metrics` and parses it strictly: any deviation from the Prometheus text format is an
//! error.

use std::collections::{BTreeMap, BTreeSet};

use crate::http;

pub mod families;

/// The labels of a sample.
pub type Labels = BTreeMap<String, String>;

/// A parsed `/metrics` response.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// The metric families, by name.
    pub families: BTreeMap<String, Family>,
}

/// A metric family.
#[derive(Clone, Debug, Default)]
pub struct Family {
    /// The metric type, e.g. `counter`.
    pub kind: String,
    /// The samples in order, as (name, labels, value).
    pub samples: Vec<(String, Labels, f64)>,
}

/// Fetches and parses `/metrics` from the server at `url`.
///
/// # Panics
/// If the request fails or the response is malformed.
pub fn page(url: &str) -> Page {
    let response = http::get(url, "/metrics");
    let head = &response.head;
    assert_eq!(head.status, 200, "{url}: {head:?}");
    let kind = head.header("Content-Type").unwrap_or_default();
    assert!(kind.starts_with("text/plain; version=0.0.4; charset=utf-8"), "{url}: {head:?}");

    let text = std::str::from_utf8(&response.body).expect("text");
    parse(text).unwrap_or_else(|error| panic!("{url}: {error}"))
}

impl Page {
    /// Returns the value of the sample named `name` whose labels include `labels`.
    ///
    /// # Panics
    /// Unless exactly one sample matches.
    #[track_caller]
    pub fn value(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        let values = self.values(name, labels);
        assert_eq!(values.len(), 1, "{name}{labels:?}: {values:?}");
        values[0]
    }

    /// Returns the values of all samples named `name` whose labels include `labels`.
    pub fn values(&self, name: &str, labels: &[(&str, &str)]) -> Vec<f64> {
        let samples = self.families.values().flat_map(|family| &family.samples);
        let found = samples.filter(|(known, of, _)| {
            let has = |(label, value): &(&str, &str)| of.get(*label).is_some_and(|it| it == value);
            known == name && labels.iter().all(has)
        });
        found.map(|(_, _, value)| *value).collect()
    }
}

impl Family {
    /// Returns the distinct sets of label names among the samples, ignoring `le`.
    pub fn label_names(&self) -> BTreeSet<Vec<String>> {
        let names = |labels: &Labels| labels.keys().filter(|name| *name != "le").cloned().collect();
        self.samples.iter().map(|(_, labels, _)| names(labels)).collect()
    }

    /// Returns the histogram's bucket bounds.
    pub fn bounds(&self) -> BTreeSet<String> {
        self.samples.iter().filter_map(|(_, labels, _)| labels.get("le").cloned()).collect()
    }
}

/// Parses the Prometheus text format.
///
/// # Errors
/// Returns the first invalid line and the reason.
pub fn parse(text: &str) -> Result<Page, String> {
    if !text.ends_with('\n') {
        return Err("missing final newline".to_owned());
    }
    let mut page = Page::default();
    let mut current = String::new();
    let mut helped = BTreeSet::new();
    let mut sampled = BTreeSet::new();
    for line in text.lines() {
        let wrong = |why: &str| format!("{why}: {line:?}");
        if let Some(help) = line.strip_prefix("# HELP ") {
            let (name, help) = help.split_once(' ').ok_or_else(|| wrong("no help"))?;
            let is_new = is_name(name) && !help.is_empty() && helped.insert(name.to_owned());
            current = if is_new {
                name.to_owned()
            } else {
                return Err(wrong("invalid or duplicate HELP line"));
            };
        } else if let Some(kind) = line.strip_prefix("# TYPE ") {
            let (name, kind) = kind.split_once(' ').ok_or_else(|| wrong("no type"))?;
            let known = ["counter", "gauge", "histogram", "summary", "untyped"].contains(&kind);
            if name != current || !known || page.families.contains_key(name) {
                return Err(wrong("invalid or misplaced TYPE line"));
            }
            let family = Family { kind: kind.to_owned(), samples: Vec::new() };
            page.families.insert(name.to_owned(), family);
        } else {
            let sample = sample(line).ok_or_else(|| wrong("malformed sample"))?;
            let family =
                page.families.get_mut(&current).ok_or_else(|| wrong("sample outside a family"))?;
            let suffix = sample.0.strip_prefix(&current);
            let fits = match (family.kind.as_str(), suffix) {
                ("histogram", Some("_bucket")) => sample.1.contains_key("le"),
                ("histogram" | "summary", Some("_sum" | "_count")) => true,
                ("histogram", _) => false,
                (_, suffix) => suffix == Some(""),
            };
            let is_new = sampled.insert((sample.0.clone(), sample.1.clone()));
            if !fits || !is_new {
                return Err(wrong("duplicate or misplaced sample"));
            }
            family.samples.push(sample);
        }
    }
    for (name, family) in &page.families {
        check_values(name, family)?;
    }
    Ok(page)
}

/// A histogram's buckets as (bound, value), and its `_count`.
type Series = (Vec<(f64, f64)>, Option<f64>);

/// Checks that counters are not negative, and that histogram buckets are cumulative and match the
/// count.
fn check_values(name: &str, family: &Family) -> Result<(), String> {
    let wrong = |why: &str| Err(format!("{name}: {why}"));
    if family.kind == "counter" && family.samples.iter().any(|(_, _, value)| *value < 0.0) {
        return wrong("negative counter");
    }
    if family.kind != "histogram" {
        return Ok(());
    }
    let mut series: BTreeMap<Labels, Series> = BTreeMap::new();
    for (sample, labels, value) in &family.samples {
        let mut labels = labels.clone();
        let bound = labels.remove("le");
        let (buckets, count) = series.entry(labels).or_default();
        if let Some(bound) = bound {
            buckets.push((number(&bound).ok_or_else(|| format!("{name}: {bound}"))?, *value));
        } else if sample.ends_with("_count") {
            *count = Some(*value);
        }
    }
    for (buckets, count) in series.values() {
        let ascends = buckets.is_sorted_by(|one, two| one.0 < two.0 && one.1 <= two.1);
        let last = buckets.last().filter(|(bound, _)| *bound == f64::INFINITY);
        if !ascends || last.map(|(_, value)| *value) != *count {
            return wrong("inconsistent histogram buckets");
        }
    }
    Ok(())
}

fn sample(line: &str) -> Option<(String, Labels, f64)> {
    let end = line.find(['{', ' '])?;
    let (name, rest) = line.split_at(end);
    let (labels, value) = match rest.strip_prefix('{') {
        Some(rest) => labels(rest)?,
        None => (Labels::new(), rest),
    };
    let value = number(value.strip_prefix(' ')?)?;
    is_name(name).then(|| (name.to_owned(), labels, value))
}

/// Parses labels up to the closing brace. Returns them with the remaining input.
fn labels(mut rest: &str) -> Option<(Labels, &str)> {
    let mut all = Labels::new();
    loop {
        let (name, after) = rest.split_once("=\"")?;
        let (value, after) = quoted(after)?;
        if !is_name(name) || all.insert(name.to_owned(), value).is_some() {
            return None;
        }
        match after.strip_prefix(',') {
            Some(next) => rest = next,
            None => return Some((all, after.strip_prefix('}')?)),
        }
    }
}

/// Unescapes a label value up to the closing quote. Returns it with the remaining input.
fn quoted(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut characters = text.char_indices();
    loop {
        match characters.next()? {
            (at, '"') => return Some((value, &text[at + 1..])),
            (_, '\\') => value.push(match characters.next()?.1 {
                'n' => '\n',
                same @ ('\\' | '"') => same,
                _ => return None,
            }),
            (_, other) => value.push(other),
        }
    }
}

fn number(text: &str) -> Option<f64> {
    let plain = text.trim_start_matches('+');
    (!plain.is_empty() && !plain.contains(' ')).then(|| plain.parse().ok())?
}

fn is_name(text: &str) -> bool {
    let allowed = |it: char| it.is_ascii_alphanumeric() || it == '_' || it == ':';
    text.starts_with(|it: char| !it.is_ascii_digit()) && text.chars().all(allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "# HELP a Help.\n# TYPE a counter\na{x=\"1\\\"\\n\",y=\"\"} 2\na 1e+06\n\
        # HELP h Help.\n# TYPE h histogram\nh_bucket{le=\"0.5\"} 1\nh_bucket{le=\"+Inf\"} 3\n\
        h_sum 7.5\nh_count 3\n";

    #[test]
    fn parses_valid_page() {
        let page = parse(GOOD).unwrap();
        assert_eq!(page.value("a", &[("x", "1\"\n")]), 2.0);
        assert_eq!(page.values("a", &[]), [2.0, 1e6]);
        assert_eq!(page.value("h_bucket", &[("le", "+Inf")]), 3.0);
        assert_eq!(page.families["h"].bounds().len(), 2);
        assert_eq!(page.families["a"].label_names().len(), 2);
    }

    #[test]
    fn rejects_malformed_page() {
        let bad = [
            ("a 1e+06\n", "a 1e+06\na 2\n"),
            ("a 1e+06\n", "b 1\n"),
            ("a 1e+06\n", "a x\n"),
            ("a 1e+06\n", "a 1 1\n"),
            ("a 1e+06\n", "a -1\n"),
            ("y=\"\"}", "y=\"}"),
            ("y=\"\"}", "x=\"\"}"),
            ("# TYPE h", "# TYPE g"),
            ("# HELP h Help.\n", ""),
            ("# HELP h", "# HELP a"),
            ("h_count 3", "h_count 4"),
            ("h_bucket{le=\"0.5\"} 1", "h_bucket{le=\"0.5\"} 4"),
            ("h_bucket{le=\"+Inf\"} 3\n", ""),
            ("h_sum", "h_bucket"),
            ("h_count 3\n", "h_count 3"),
        ];
        for (good, wrong) in bad {
            let text = GOOD.replace(good, wrong);
            assert!(parse(&text).is_err(), "{text}");
        }
    }
}
