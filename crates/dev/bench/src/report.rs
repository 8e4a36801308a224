//! The results of a load run, as text or JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use hdrhistogram::Histogram;
use quoin_api::error::STATUS_NAMES;
use serde_json::{Value, json};

use crate::http2::connection::{CallStatus, CompletedCall};

/// Upper bound of the latency histogram, longer than any run.
const MAX_LATENCY_NS: u64 = 3600 * 1_000_000_000;
/// Significant digits of the latency histogram.
const DIGITS: u8 = 3;

/// A histogram of latencies in nanoseconds.
#[derive(Clone, Debug)]
pub struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Self {
        let histogram = Histogram::new_with_max(MAX_LATENCY_NS, DIGITS);
        Self(histogram.expect("the histogram bounds are valid constants"))
    }
}

impl Latencies {
    pub(crate) fn record(&mut self, latency: Duration) {
        self.0.saturating_record(u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX));
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.len()
    }

    /// Returns the latency in milliseconds at a quantile given in thousandths.
    pub(crate) fn quantile_ms(&self, permille: u64) -> f64 {
        self.0.value_at_quantile(permille as f64 / 1e3) as f64 / 1e6
    }
}

/// The result of one load run.
#[derive(Clone, Debug, Default)]
pub struct LoadReport {
    /// The name of the workload.
    pub name: String,
    /// Number of connections opened.
    pub connections: usize,
    /// Requests in flight per connection.
    pub streams: usize,
    /// Time from the first request to the last response.
    pub elapsed_ns: u64,
    /// Latencies of successful calls.
    pub latencies_ns: Latencies,
    /// Number of failed calls, by status.
    pub errors: BTreeMap<CallStatus, u64>,
    /// Total response bytes of successful calls.
    pub response_bytes: u64,
    /// CPU time of the servers, if their PIDs were given.
    pub server_cpu_us: Option<u64>,
    /// CPU time of the load generator.
    pub client_cpu_us: u64,
    /// Fraction (0 to 1) of the machine's CPU time used by processes other than the servers and the
    /// load generator. `None` if no server PIDs were given.
    pub other_load: Option<f64>,
    /// Whether the run reached its stop condition, rather than losing all its connections.
    pub is_complete: bool,
    /// Warnings that affect how the numbers should be read.
    pub notes: Vec<String>,
}

impl LoadReport {
    /// Records one completed call.
    pub fn record(&mut self, completion: &CompletedCall) {
        if completion.outcome == CallStatus::Ok {
            self.latencies_ns.0.saturating_record(completion.latency_ns);
            self.response_bytes += completion.bytes;
        } else {
            *self.errors.entry(completion.outcome).or_default() += 1;
        }
    }

    /// Returns the number of successful calls.
    pub fn succeeded(&self) -> u64 {
        self.latencies_ns.count()
    }

    /// Returns the number of failed calls.
    pub fn failed(&self) -> u64 {
        self.errors.values().sum()
    }

    /// Returns successful calls per second.
    pub fn throughput(&self) -> f64 {
        per(self.succeeded(), self.elapsed_ns) * 1e9
    }

    /// Returns the server CPU time per successful call.
    pub fn server_us_per_call(&self) -> Option<f64> {
        self.server_cpu_us.map(|cpu| per(cpu, self.succeeded()))
    }

    /// Returns the latency in milliseconds at a quantile given in thousandths (990 is p99).
    pub fn quantile_ms(&self, permille: u64) -> f64 {
        self.latencies_ns.quantile_ms(permille)
    }

    /// Returns the maximum latency in milliseconds, or zero if no call succeeded.
    pub fn max_ms(&self) -> f64 {
        self.latencies_ns.0.max() as f64 / 1e6
    }

    /// Returns the report as JSON.
    pub fn to_json(&self) -> Value {
        let errors = self.errors.iter().map(|(outcome, count)| (describe(*outcome), json!(count)));
        json!({
            "workload": self.name,
            "connections": self.connections,
            "streams": self.streams,
            "succeeded": self.succeeded(),
            "failed": self.failed(),
            "errors": Value::Object(errors.collect()),
            "elapsed_s": self.elapsed_ns as f64 / 1e9,
            "throughput": self.throughput(),
            "p50_ms": self.quantile_ms(500),
            "p99_ms": self.quantile_ms(990),
            "max_ms": self.max_ms(),
            "response_bytes_per_call": per(self.response_bytes, self.succeeded()),
            "server_us_per_call": self.server_us_per_call(),
            "client_us_per_call": per(self.client_cpu_us, self.succeeded()),
            "other_load": self.other_load,
            "is_complete": self.is_complete,
            "notes": self.notes,
        })
    }
}

impl fmt::Display for LoadReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {}x{}: {:.0}/s, p50 {:.2} ms, p99 {:.2} ms, max {:.2} ms, {} ok, {} failed",
            self.name,
            self.connections,
            self.streams,
            self.throughput(),
            self.quantile_ms(500),
            self.quantile_ms(990),
            self.max_ms(),
            self.succeeded(),
            self.failed(),
        )?;

        if let Some(cpu) = self.server_us_per_call() {
            write!(f, ", server {cpu:.1} us/op")?;
        }
        write!(f, ", client {:.1} us/op", per(self.client_cpu_us, self.succeeded()))?;
        write!(f, ", {:.0} B/op", per(self.response_bytes, self.succeeded()))?;
        if let Some(share) = self.other_load {
            write!(f, ", other load {:.0} %", share * 100.0)?;
        }

        for (outcome, count) in &self.errors {
            write!(f, "; {count} x {}", describe(*outcome))?;
        }
        if !self.is_complete {
            f.write_str("; stopped early")?;
        }
        self.notes.iter().try_for_each(|note| write!(f, "; {note}"))
    }
}

fn per(amount: u64, count: u64) -> f64 {
    if count == 0 { 0.0 } else { amount as f64 / count as f64 }
}

fn describe(outcome: CallStatus) -> String {
    match outcome {
        CallStatus::Ok => "OK".to_owned(),
        CallStatus::Status(code) => match STATUS_NAMES.get(code as usize) {
            Some(name) => (*name).to_owned(),
            None => format!("status {code}"),
        },
        CallStatus::Http(status) => format!("HTTP {status}"),
        CallStatus::Reset(code) => format!("stream reset {code}"),
        CallStatus::Incomplete => "incomplete response".to_owned(),
        CallStatus::Lost => "connection lost".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> LoadReport {
        let mut report = LoadReport {
            name: "put".to_owned(),
            connections: 2,
            streams: 3,
            elapsed_ns: 2_000_000_000,
            server_cpu_us: Some(600),
            client_cpu_us: 20,
            other_load: Some(0.125),
            is_complete: true,
            ..LoadReport::default()
        };
        let completion = |outcome| CompletedCall {
            stream: 1,
            outcome,
            latency_ns: 1_000_000,
            bytes: 40,
            body: Vec::new(),
        };
        (0..10).for_each(|_| report.record(&completion(CallStatus::Ok)));
        (0..2).for_each(|_| report.record(&completion(CallStatus::Status(14))));
        report.record(&completion(CallStatus::Lost));
        report
    }

    #[test]
    fn report_formats_as_one_line() {
        let expected = "put 2x3: 5/s, p50 1.00 ms, p99 1.00 ms, max 1.00 ms, 10 ok, 3 failed, \
            server 60.0 us/op, client 2.0 us/op, 40 B/op, other load 12 %; \
            2 x Unavailable; 1 x connection lost";
        assert_eq!(report().to_string(), expected);
    }

    #[test]
    fn failures_are_excluded_from_throughput_and_latency() {
        let json = report().to_json();
        assert_eq!((&json["succeeded"], &json["failed"]), (&json!(10), &json!(3)));
        assert_eq!(json["throughput"], json!(5.0));
        assert_eq!(json["errors"]["Unavailable"], json!(2));
        assert_eq!(json["response_bytes_per_call"], json!(40.0));
    }

    #[test]
    fn early_stop_is_reported() {
        let notes = vec!["closed by the server".to_owned()];
        let report = LoadReport { is_complete: false, notes, ..report() };
        let end = "1 x connection lost; stopped early; closed by the server";
        assert!(report.to_string().ends_with(end), "{report}");
    }

    #[test]
    fn empty_report_does_not_divide_by_zero() {
        let json = LoadReport { server_cpu_us: Some(5), ..LoadReport::default() }.to_json();
        assert_eq!((&json["throughput"], &json["server_us_per_call"]), (&json!(0.0), &json!(0.0)));
    }
}
