//! Collects samples by workload and concurrency, and reports their medians.

use std::fmt;

use serde_json::{Value, json};

use crate::figures::{FigureTable, Figures};
use crate::report::LoadReport;

/// Maximum fraction of the machine's CPU that other processes may use during a sample. Background
/// load slows etcd more than quoin, which would inflate the ratio. Kernel threads that do the
/// server's disk I/O count as background load and use a few percent.
const OTHER_LOAD_MAX: f64 = 0.1;

/// The concurrency of a load run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Concurrency {
    /// Number of connections.
    pub connections: usize,
    /// Requests in flight per connection.
    pub streams: usize,
}

/// The workload and concurrency that identify a table row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkloadCase {
    /// The workload's name, or `events` for watch events.
    pub name: &'static str,
    /// The concurrency level.
    pub load: Concurrency,
}

/// The measurements that the table keeps from one load run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RunSample {
    /// Successful calls per second.
    pub throughput: f64,
    /// 99th percentile latency, or `None` for watch events.
    pub p99_ms: Option<f64>,
    /// Server CPU time per call, in microseconds.
    pub server_us: f64,
    /// Fraction of the machine's CPU that other processes used during the sample.
    pub other_load: f64,
    /// Number of failed calls.
    pub failed: u64,
}

impl From<&LoadReport> for RunSample {
    fn from(report: &LoadReport) -> Self {
        Self {
            throughput: report.throughput(),
            p99_ms: Some(report.quantile_ms(990)),
            server_us: report.server_us_per_call().unwrap_or_default(),
            other_load: report.other_load.unwrap_or_default(),
            failed: report.failed(),
        }
    }
}

#[derive(Clone, Debug)]
struct ComparisonRow {
    cell: WorkloadCase,
    rounds: Vec<RoundSamples>,
}

/// Both servers' samples from one round.
#[derive(Clone, Copy, Debug)]
struct RoundSamples {
    reference: RunSample,
    candidate: RunSample,
}

impl ComparisonRow {
    fn median(&self, of: impl Fn(&RoundSamples) -> f64) -> f64 {
        median(self.rounds.iter().map(of).collect())
    }

    fn p99_ms(&self, of: fn(&RoundSamples) -> &RunSample) -> Option<f64> {
        self.rounds.iter().map(|round| of(round).p99_ms).collect::<Option<_>>().map(median)
    }

    /// Returns the spread of a per-round ratio, or `None` if background load was too high.
    fn ratio(&self, of: fn(&RoundSamples) -> f64) -> Option<Spread> {
        let is_quiet = self.other_load() <= OTHER_LOAD_MAX;
        is_quiet.then(|| Spread::of(self.rounds.iter().map(of).collect()))
    }

    /// Returns the highest background load of any sample in the row.
    fn other_load(&self) -> f64 {
        let shares = self.rounds.iter().flat_map(|round| [round.reference, round.candidate]);
        shares.map(|sample| sample.other_load).fold(0.0, f64::max)
    }

    fn failed(&self) -> (u64, u64) {
        let reference = self.rounds.iter().map(|round| round.reference.failed).sum();
        (reference, self.rounds.iter().map(|round| round.candidate.failed).sum())
    }
}

/// The minimum, median and maximum of a ratio across rounds.
#[derive(Clone, Copy, Debug)]
struct Spread {
    min: f64,
    median: f64,
    max: f64,
}

impl Spread {
    fn of(ratios: Vec<f64>) -> Self {
        let least = ratios.iter().copied().fold(f64::INFINITY, f64::min);
        let most = ratios.iter().copied().fold(0.0, f64::max);
        Self { min: least, median: median(ratios), max: most }
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2}x ({:.2}-{:.2})", self.median, self.min, self.max)
    }
}

/// Anonymous memory in MiB, one value per round.
#[derive(Clone, Debug, Default)]
struct Memory {
    reference: Vec<f64>,
    candidate: Vec<f64>,
}

/// All samples of a comparison. Displays as a Markdown table of medians. Background load is shown
/// as the maximum instead, because one disturbed sample invalidates its row.
#[derive(Clone, Debug, Default)]
pub struct ComparisonTable {
    rows: Vec<ComparisonRow>,
    memory: Option<Memory>,
    threads: Option<FigureTable>,
}

impl ComparisonTable {
    /// Adds the samples of one round.
    pub fn add(&mut self, cell: WorkloadCase, reference: RunSample, candidate: RunSample) {
        let round = RoundSamples { reference, candidate };
        match self.rows.iter_mut().find(|row| row.cell == cell) {
            Some(row) => row.rounds.push(round),
            None => self.rows.push(ComparisonRow { cell, rounds: vec![round] }),
        }
    }

    /// Adds the anonymous memory of one round.
    pub fn add_memory(&mut self, reference_bytes: u64, candidate_bytes: u64) {
        let mib = |bytes| bytes as f64 / f64::from(1 << 20);
        let memory = self.memory.get_or_insert_default();
        memory.reference.push(mib(reference_bytes));
        memory.candidate.push(mib(candidate_bytes));
    }

    /// Adds one round's CPU time per thread of the server under test.
    pub(super) fn add_threads(&mut self, figures: Figures) {
        self.threads.get_or_insert_default().add_unpaired(figures);
    }

    /// Returns the medians as JSON.
    pub fn to_json(&self) -> Value {
        let row = |row: &ComparisonRow| {
            let side = |of: fn(&RoundSamples) -> &RunSample, failed: u64| {
                json!({
                    "throughput": row.median(|round| of(round).throughput),
                    "p99_ms": row.p99_ms(of),
                    "server_us_per_call": row.median(|round| of(round).server_us),
                    "failed": failed,
                })
            };
            let (reference_failed, candidate_failed) = row.failed();
            json!({
                "workload": row.cell.name,
                "connections": row.cell.load.connections,
                "streams": row.cell.load.streams,
                "rounds": row.rounds.len(),
                "reference": side(|round| &round.reference, reference_failed),
                "ours": side(|round| &round.candidate, candidate_failed),
                "throughput_ratio": row.ratio(throughput_ratio).map(|it| it.median),
                "throughput_spread": row.ratio(throughput_ratio).map(|it| [it.min, it.max]),
                "cpu_ratio": row.ratio(cpu_ratio).map(|it| it.median),
                "other_load": row.other_load(),
            })
        };

        let memory = self.memory.iter().map(|Memory { reference, candidate }| {
            json!({ "workload": "memory", "reference_mib": reference, "ours_mib": candidate })
        });
        let threads = self.threads.iter().map(FigureTable::to_json);
        let threads = threads.map(|figures| json!({ "workload": "threads", "figures": figures }));
        self.rows.iter().map(row).chain(memory).chain(threads).collect()
    }
}

impl fmt::Display for ComparisonTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("| workload | in flight | reference/s | ours/s | ratio ")?;
        f.write_str("| p99 ms, reference | p99 ms, ours ")?;
        f.write_str("| CPU us/op, reference | CPU us/op, ours | ratio | failed | other load |\n")?;
        f.write_str("|---|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|\n")?;

        let spread =
            |ratio: Option<Spread>| ratio.map_or("too busy".to_owned(), |it| it.to_string());
        let time = |ms: Option<f64>| ms.map(|ms| format!("{ms:.2}")).unwrap_or_default();
        for row in &self.rows {
            let Concurrency { connections, streams } = row.cell.load;
            let name = row.cell.name;
            write!(f, "| {name} | {connections}x{streams} ")?;
            write!(f, "| {:.0} ", row.median(|round| round.reference.throughput))?;
            write!(f, "| {:.0} ", row.median(|round| round.candidate.throughput))?;
            write!(f, "| {} ", spread(row.ratio(throughput_ratio)))?;
            write!(f, "| {} ", time(row.p99_ms(|round| &round.reference)))?;
            write!(f, "| {} ", time(row.p99_ms(|round| &round.candidate)))?;
            write!(f, "| {:.2} ", row.median(|round| round.reference.server_us))?;
            write!(f, "| {:.2} ", row.median(|round| round.candidate.server_us))?;
            let (reference, candidate) = row.failed();
            write!(f, "| {} | {reference} / {candidate} ", spread(row.ratio(cpu_ratio)))?;
            writeln!(f, "| {:.0} % |", row.other_load() * 100.0)?;
        }

        if let Some(Memory { reference, candidate }) = self.memory.clone() {
            let memory_ratio =
                Spread::of(reference.iter().zip(&candidate).map(|(a, b)| ratio(*a, *b)).collect());
            let (reference, candidate) = (median(reference), median(candidate));
            writeln!(
                f,
                "\nanonymous memory: reference {reference:.0} MiB, ours {candidate:.0}, \
                 {memory_ratio}"
            )?;
        }
        if let Some(threads) = &self.threads {
            write!(f, "\n{threads}")?;
        }
        Ok(())
    }
}

/// Returns the tested server's throughput relative to the reference. Higher is better.
fn throughput_ratio(round: &RoundSamples) -> f64 {
    ratio(round.candidate.throughput, round.reference.throughput)
}

/// Returns the reference's CPU time per call relative to the tested server. Higher is better.
fn cpu_ratio(round: &RoundSamples) -> f64 {
    ratio(round.reference.server_us, round.candidate.server_us)
}

fn ratio(numerator: f64, denominator: f64) -> f64 {
    if denominator > 0.0 { numerator / denominator } else { 0.0 }
}

/// Returns the median of `values`, or zero if there are none.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.as_slice() {
        [] => 0.0,
        values if values.len() % 2 == 0 => (values[middle - 1] + values[middle]) / 2.0,
        values => values[middle],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(throughput: f64, server_us: f64, failed: u64) -> RunSample {
        RunSample { throughput, p99_ms: Some(1.0), server_us, other_load: 0.03, failed }
    }

    #[test]
    fn medians_of_odd_and_even_counts() {
        assert_eq!(median(vec![]), 0.0);
        assert_eq!(median(vec![3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(vec![4.0, 1.0, 3.0, 2.0]), 2.5);
    }

    #[test]
    fn ratios_are_computed_per_round() {
        // The machine was slow in round two. A ratio of medians would give 200 / 30.
        let load = Concurrency { connections: 100, streams: 10 };
        let mut table = ComparisonTable::default();
        for (reference, candidate) in [(100.0, 200.0), (10.0, 20.0), (30.0, 210.0)] {
            let cell = WorkloadCase { name: "put", load };
            table.add(cell, sample(reference, 50.0, 0), sample(candidate, 10.0, 1));
        }
        let json = table.to_json();
        assert_eq!(json[0]["throughput_ratio"], json!(2.0));
        assert_eq!(json[0]["cpu_ratio"], json!(5.0));
        assert_eq!(json[0]["rounds"], json!(3));
        let row = "| put | 100x10 | 30 | 200 | 2.00x (2.00-7.00) | 1.00 | 1.00 | 50.00 | 10.00 \
            | 5.00x (5.00-5.00) | 0 / 3 | 3 % |";
        assert_eq!(table.to_string().lines().nth(2), Some(row));
    }

    #[test]
    fn one_busy_sample_suppresses_the_ratio() {
        let cell = WorkloadCase { name: "put", load: Concurrency { connections: 1, streams: 1 } };
        let (mut table, quiet) = (ComparisonTable::default(), sample(1.0, 1.0, 0));
        table.add(cell, quiet, quiet);
        table.add(cell, RunSample { other_load: 0.3, ..quiet }, quiet);
        assert_eq!(table.to_json()[0]["throughput_ratio"], Value::Null);
        assert_eq!(table.to_string().matches("too busy").count(), 2);
    }

    #[test]
    fn zero_throughput_does_not_divide_by_zero() {
        let cell = WorkloadCase { name: "txn", load: Concurrency { connections: 1, streams: 1 } };
        let mut table = ComparisonTable::default();
        table.add(cell, sample(0.0, 0.0, 9), sample(0.0, 0.0, 9));
        assert_eq!(table.to_json()[0]["throughput_ratio"], json!(0.0));
    }
}
