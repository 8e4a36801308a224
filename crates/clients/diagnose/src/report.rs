//! Formats a diagnosis as text, JSON or a bug report bundle.

use std::fmt;

use quoin_gocompat::{escape_controls, size};
use serde::Serialize;

use crate::english::{count, list};
use crate::{Finding, Gap, Observed, RemediationStep, Severity, checks, order};

/// The findings for a cluster, in the order in which they should be fixed.
#[derive(Clone, Debug)]
pub struct Diagnosis {
    observed: Observed,
    findings: Vec<Finding>,
    notes: Vec<String>,
}

/// The JSON output of a diagnosis.
#[derive(Serialize)]
struct Summary<'a> {
    healthy: bool,
    findings: &'a [Finding],
    gaps: &'a [Gap],
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    notes: &'a [String],
}

/// The contents of a bug report bundle.
#[derive(Serialize)]
struct Bundle<'a> {
    /// The version of the tool.
    version: &'a str,
    findings: &'a [Finding],
    observed: &'a Observed,
}

impl Diagnosis {
    /// Runs all checks on an observation.
    pub fn new(observed: Observed) -> Self {
        let findings = order::arrange(checks::all(&observed));
        let notes = checks::notes(&observed);
        Self { observed, findings, notes }
    }

    /// Returns the observation.
    pub fn observed(&self) -> &Observed {
        &self.observed
    }

    /// Returns the verdict on the cluster: true if no finding [`Finding::affects_health`].
    pub fn is_cluster_healthy(&self) -> bool {
        !self.findings.iter().any(Finding::affects_health)
    }

    /// Returns the findings in the order in which they should be fixed.
    pub fn findings(&self) -> &[Finding] {
        &self.findings
    }

    /// Returns remarks that do not affect [`Self::is_healthy`], such as a missing backup.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Returns true if no finding is more severe than advice.
    pub fn is_healthy(&self) -> bool {
        self.findings.iter().all(|finding| finding.severity == Severity::Advice)
    }

    /// Returns the findings as one line of JSON.
    pub fn json(&self) -> String {
        let (healthy, findings, gaps) = (self.is_healthy(), &self.findings, &self.observed.gaps);
        json(serde_json::to_string(&Summary { healthy, findings, gaps, notes: &self.notes }))
    }

    /// Returns the observations and findings as JSON for a bug report. The bundle contains no
    /// values, and key segments are replaced consistently with numbers.
    pub fn bundle(&self, version: &str) -> String {
        let anonymous = Self::new(self.observed.clone().anonymized());
        let Self { observed, findings, .. } = &anonymous;
        json(serde_json::to_string_pretty(&Bundle { version, findings, observed }))
    }

    /// Returns a suffix that lists the numbers of the findings that caused `finding`, or an empty
    /// string.
    fn causes(&self, finding: &Finding) -> String {
        let causes = self.findings.iter().enumerate();
        let causes = causes.filter(|(_, cause)| finding.follows_from.contains(&cause.kind));
        let causes: Vec<String> = causes.map(|(index, _)| (index + 1).to_string()).collect();
        if causes.is_empty() { causes.concat() } else { format!(", caused by {}", list(&causes)) }
    }

    fn first_line(&self) -> String {
        let members = &self.observed.members;
        let responding = members.iter().filter(|member| member.status.is_some()).count();
        let mut line = format!("{responding} of {} members responding", members.len());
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

/// Unwraps a serialization result. Errors are not expected, because all map keys are strings and no
/// serializer can fail.
fn json(text: serde_json::Result<String>) -> String {
    text.unwrap_or_else(|error| format!("{{\"error\":{:?}}}", error.to_string()))
}

/// Formats the findings as human-readable text.
impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.first_line())?;
        if self.findings.is_empty() {
            writeln!(f, "no problems found")?;
        }

        for (index, finding) in self.findings.iter().enumerate() {
            let severity = match finding.severity {
                Severity::Critical => "critical",
                Severity::Warning => "warning",
                Severity::Advice => "advice",
            };
            let number = index + 1;
            let what = escape_control(&finding.what);
            let follows = self.causes(finding);
            writeln!(f, "\n{number}. {what} ({severity}{follows})")?;

            let heads = |first| std::iter::once(first).chain(std::iter::repeat("    "));
            for (why, head) in finding.why.iter().zip(heads("why ")) {
                writeln!(f, "   {head}  {}", escape_control(why))?;
            }
            for (step, head) in finding.fix.iter().zip(heads("fix ")) {
                writeln!(f, "   {head}  {}", escape_control(&line(step)))?;
            }
        }

        if !self.findings.is_empty() && self.observed.gaps.len() + self.notes.len() > 0 {
            writeln!(f)?;
        }
        for Gap { what, why } in &self.observed.gaps {
            writeln!(f, "not checked: {} ({})", escape_control(what), escape_control(why))?;
        }
        self.notes.iter().try_for_each(|note| writeln!(f, "note: {}", escape_control(note)))
    }
}

fn line(step: &RemediationStep) -> String {
    match (step.command.as_str(), step.note.as_str()) {
        ("", note) => note.to_owned(),
        (command, note) => format!("{command}   # {note}"),
    }
}

/// Escapes control characters, so that names and errors from a server can neither inject terminal
/// escape sequences nor forge or reorder a line.
fn escape_control(text: &str) -> String {
    escape_controls(text.as_bytes()).replace('\n', r"\n").replace('\t', r"\t")
}
