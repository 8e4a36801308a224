//! What was found, as people and programs read it.

use std::fmt;

use quoin_gocompat::size;
use serde::Serialize;

use crate::words::{count, list};
use crate::{Finding, Gap, Observed, Severity, Step, judge, order};

/// Everything that is wrong with a cluster, the first thing to mend first.
#[derive(Clone, Debug)]
pub struct Diagnosis {
    observed: Observed,
    findings: Vec<Finding>,
}

/// What programs read.
#[derive(Serialize)]
struct Summary<'a> {
    healthy: bool,
    findings: &'a [Finding],
    gaps: &'a [Gap],
}

/// What a bug report needs.
#[derive(Serialize)]
struct Bundle<'a> {
    /// The version of the tool.
    version: &'a str,
    findings: &'a [Finding],
    observed: &'a Observed,
}

impl Diagnosis {
    /// Judges what was observed.
    pub fn new(observed: Observed) -> Self {
        let findings = order::arrange(judge::all(&observed));
        Self { observed, findings }
    }

    /// Returns the findings, the first to mend first.
    pub fn findings(&self) -> &[Finding] {
        &self.findings
    }

    /// Returns whether nobody has to do anything.
    pub fn is_healthy(&self) -> bool {
        self.findings.iter().all(|finding| finding.severity == Severity::Advice)
    }

    /// Returns the findings as one line of JSON.
    pub fn json(&self) -> String {
        let (healthy, findings, gaps) = (self.is_healthy(), &self.findings, &self.observed.gaps);
        json(serde_json::to_string(&Summary { healthy, findings, gaps }))
    }

    /// Returns everything that was observed and found, as JSON for a bug report. There is no value
    /// in it; keys are numbers, and the same names have the same numbers.
    pub fn bundle(&self, version: &str) -> String {
        let anonymous = Self::new(self.observed.clone().without_names());
        let Self { observed, findings } = &anonymous;
        json(serde_json::to_string_pretty(&Bundle { version, findings, observed }))
    }

    /// Says by their numbers what a finding follows from; empty if from nothing.
    fn causes(&self, finding: &Finding) -> String {
        let causes = self.findings.iter().enumerate();
        let causes = causes.filter(|(_, cause)| finding.follows_from.contains(&cause.kind));
        let causes: Vec<String> = causes.map(|(index, _)| (index + 1).to_string()).collect();
        if causes.is_empty() {
            causes.concat()
        } else {
            format!(", follows from {}", list(&causes))
        }
    }

    fn first_line(&self) -> String {
        let members = &self.observed.members;
        let answering = members.iter().filter(|member| member.status.is_some()).count();
        let mut line = format!("{answering} of {} members answer", members.len());
        if let Some(keys) = self.observed.keys {
            line += &format!(", {}", count(keys, "key", "keys"));
        }
        let sizes = members.iter().filter_map(|member| member.status.as_ref());
        if let Some(largest) = sizes.max_by_key(|status| status.db_bytes) {
            line += &format!(", {}", size(largest.db_bytes));
            if largest.quota_bytes > 0 {
                line += &format!(" of {}", size(largest.quota_bytes));
            }
        }
        line
    }
}

/// The types here have names as keys, and no writer that fails.
fn json(text: serde_json::Result<String>) -> String {
    text.unwrap_or_else(|error| format!("{{\"error\":{:?}}}", error.to_string()))
}

/// The findings for people.
impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.first_line())?;
        if self.findings.is_empty() {
            writeln!(f, "nothing is wrong")?;
        }
        for (index, finding) in self.findings.iter().enumerate() {
            let severity = match finding.severity {
                Severity::Critical => "critical",
                Severity::Warning => "warning",
                Severity::Advice => "advice",
            };
            let (number, what, follows) = (index + 1, plain(&finding.what), self.causes(finding));
            writeln!(f, "\n{number}. {what} ({severity}{follows})")?;
            let heads = |first| std::iter::once(first).chain(std::iter::repeat("    "));
            for (why, head) in finding.why.iter().zip(heads("why ")) {
                writeln!(f, "   {head}  {}", plain(why))?;
            }
            for (step, head) in finding.mend.iter().zip(heads("mend")) {
                writeln!(f, "   {head}  {}", plain(&line(step)))?;
            }
        }
        if !self.findings.is_empty() && !self.observed.gaps.is_empty() {
            writeln!(f)?;
        }
        for Gap { what, why } in &self.observed.gaps {
            writeln!(f, "not looked at: {} ({})", plain(what), plain(why))?;
        }
        Ok(())
    }
}

fn line(step: &Step) -> String {
    match (step.command.as_str(), step.note.as_str()) {
        ("", note) => note.to_owned(),
        (command, note) => format!("{command}   # {note}"),
    }
}

/// A text without what a terminal obeys: names and errors come from servers.
fn plain(text: &str) -> String {
    let show =
        |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
    text.chars().map(show).collect()
}
