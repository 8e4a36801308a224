//! Runs a scenario against one or two servers in interleaved rounds, and tabulates named figures.

use std::collections::HashSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::Error;
use crate::compare::{BenchCluster, median};

pub(crate) const MB: f64 = 1e6;
pub(crate) const MIB: f64 = (1 << 20) as f64;

/// The servers that a scenario runs against.
#[derive(Clone, Debug)]
pub struct ServerPlan {
    /// The reference server binary, if any. It runs first in each round.
    pub reference: Option<PathBuf>,
    /// The server binary under test.
    pub candidate: PathBuf,
    /// Extra flags for the reference server.
    pub reference_flags: Vec<String>,
    /// Extra flags for the server under test.
    pub candidate_flags: Vec<String>,
    /// Number of members per cluster.
    pub members: usize,
    /// Number of times each server is run.
    pub rounds: usize,
    /// Parent directory for the data directories.
    pub directory: PathBuf,
}

/// One of the servers of a [`ServerPlan`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlannedServer<'a> {
    plan: &'a ServerPlan,
    program: &'a Path,
    flags: &'a [String],
}

/// The named results of one run, in display order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Figures(Vec<(String, f64)>);

/// The figures of all runs. Displays as a Markdown table of medians, with each figure's range.
/// Ratios are computed per round.
#[derive(Clone, Debug, Default)]
pub struct FigureTable {
    reference: Vec<Figures>,
    candidate: Vec<Figures>,
}

impl ServerPlan {
    /// Returns the server under test.
    pub(crate) fn under_test(&self) -> PlannedServer<'_> {
        PlannedServer { plan: self, program: &self.candidate, flags: &self.candidate_flags }
    }

    /// Runs `scenario` once per round and server, reporting each run's figures to `progress`.
    pub(crate) fn measure(
        &self,
        progress: &mut dyn FnMut(&str),
        scenario: impl Fn(PlannedServer<'_>, &mut Figures) -> Result<(), Error>,
    ) -> Result<FigureTable, Error> {
        let mut table = FigureTable::default();
        for round in 1..=self.rounds {
            let mut run = |program: &Path, flags: &[String]| {
                let mut figures = Figures::default();
                let outcome = scenario(PlannedServer { plan: self, program, flags }, &mut figures);
                // A failed run still reports the phases that it completed.
                progress(&format!("round {round}, {}: {figures}", program.display()));
                outcome.map(|()| figures)
            };
            if let Some(reference) = &self.reference {
                table.reference.push(run(reference, &self.reference_flags)?);
            }
            table.candidate.push(run(&self.candidate, &self.candidate_flags)?);
        }
        Ok(table)
    }
}

impl PlannedServer<'_> {
    /// Starts a cluster as [`Self::start`] does, runs `work` on it, and stops it.
    pub(crate) fn run<T>(
        self,
        defaults: &[&str],
        tls: bool,
        work: impl FnOnce(&mut BenchCluster) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut cluster = self.start(defaults, tls)?;
        let outcome = work(&mut cluster);
        // Check this first: a crashed server's log explains more than a connection error.
        cluster.check_running().and(outcome)
    }

    /// Starts a cluster. The user's flags follow `defaults` and so override them.
    pub(crate) fn start(self, defaults: &[&str], tls: bool) -> Result<BenchCluster, Error> {
        self.start_adapted(defaults, tls, &|_, command| command)
    }

    /// Like [`Self::start`], with the `adapt` of [`BenchCluster::start_with`].
    pub(crate) fn start_adapted(
        self,
        defaults: &[&str],
        tls: bool,
        adapt: &dyn Fn(usize, Command) -> Command,
    ) -> Result<BenchCluster, Error> {
        let flags = defaults.iter().copied().chain(self.flags.iter().map(String::as_str));
        let flags: Vec<&str> = flags.collect();
        let ServerPlan { members, directory, .. } = self.plan;
        BenchCluster::start_with(self.program, *members, directory, &flags, tls, adapt)
    }
}

impl Figures {
    pub(crate) fn add(&mut self, name: &str, value: f64) {
        self.0.push((name.to_owned(), value));
    }

    pub(crate) fn get(&self, name: &str) -> Option<f64> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| *value)
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(name, value)| write!(f, "{name} = {}; ", rounded(*value)))
    }
}

impl FigureTable {
    /// Adds a run of the server under test that has no counterpart on the reference.
    pub(crate) fn add_unpaired(&mut self, figures: Figures) {
        self.candidate.push(figures);
    }

    /// Returns each figure's value in every round as JSON.
    pub fn to_json(&self) -> Value {
        let row = |name| {
            let (reference, ours) = (values(&self.reference, name), values(&self.candidate, name));
            json!({ "figure": name, "reference": reference, "ours": ours })
        };
        self.names().map(row).collect()
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        // Runs differ in their figures, because some threads work in only some of them.
        let mut seen = HashSet::new();
        let figures = self.candidate.iter().flat_map(|run| &run.0);
        figures.map(|(name, _)| name.as_str()).filter(move |name| seen.insert(*name))
    }

    /// Returns a figure's ratio in each round where it is defined.
    fn ratios(&self, name: &str) -> Vec<f64> {
        let rounds = self.candidate.iter().zip(&self.reference);
        let ratios = rounds.filter_map(|(ours, other)| Some(ours.get(name)? / other.get(name)?));
        ratios.filter(|ratio| ratio.is_finite()).collect()
    }
}

impl fmt::Display for FigureTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.reference.is_empty() {
            f.write_str("| figure | ours |\n|---|--:|\n")?;
            let row = |name| writeln!(f, "| {name} | {} |", cell(&values(&self.candidate, name)));
            return self.names().try_for_each(row);
        }
        f.write_str("| figure | reference | ours | ours / reference |\n|---|--:|--:|--:|\n")?;
        for name in self.names() {
            let (reference, ours) = (values(&self.reference, name), values(&self.candidate, name));
            write!(f, "| {name} | {} | {} ", cell(&reference), cell(&ours))?;
            writeln!(f, "| {} |", cell(&self.ratios(name)))?;
        }
        Ok(())
    }
}

fn values(runs: &[Figures], name: &str) -> Vec<f64> {
    runs.iter().filter_map(|run| run.get(name)).collect()
}

fn cell(values: &[f64]) -> String {
    if values.is_empty() {
        return String::new();
    }

    let middle = rounded(median(values.to_vec()));
    let least = rounded(values.iter().copied().fold(f64::INFINITY, f64::min));
    let most = rounded(values.iter().copied().fold(0.0, f64::max));
    if least == most { middle } else { format!("{middle} ({least}-{most})") }
}

fn rounded(value: f64) -> String {
    let decimals = match value.abs() {
        size if size >= 100.0 || size.fract() == 0.0 => 0,
        size if size >= 0.1 => 2,
        _ => 3,
    };
    format!("{value:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_pair_only_figures_of_the_same_round() {
        let run = |name: &str, value| Figures(vec![(name.to_owned(), value)]);
        let reference = vec![run("b", 1.0), run("b", 2.0)];
        let candidate = vec![run("a", 3.0), run("b", 8.0)];
        let text = FigureTable { reference, candidate }.to_string();
        assert!(text.ends_with("| a |  | 3 |  |\n| b | 1.50 (1-2) | 8 | 4 |\n"), "{text}");
    }

    #[test]
    fn table_shows_medians_ranges_and_ratios() {
        let run = |value| Figures(vec![("p99".to_owned(), value), ("failed".to_owned(), 0.0)]);
        let (reference, candidate) = ([8.0; 3].map(run).into(), [1.5, 10.0, 2.0].map(run).into());
        let text = FigureTable { reference, candidate }.to_string();
        assert!(
            text.ends_with("| p99 | 8 | 2 (1.50-10) | 0.25 (0.19-1.25) |\n| failed | 0 | 0 |  |\n"),
            "{text}"
        );
    }
}
