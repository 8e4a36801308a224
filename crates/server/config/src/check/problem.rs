//! A problem in a configuration, and its place.

use std::collections::BTreeMap;
use std::fmt;

use quoin_gocompat::escape_controls;

use crate::legacy::LegacyAdvice;

/// How serious a problem is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemSeverity {
    /// The member does not start, or does not behave as configured.
    Error,
    /// The member works, but the operator should review the setting.
    Warning,
}

/// A problem, displayed as `file:line: error: message`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigProblem {
    /// The configuration file, flag or variable.
    pub source: String,
    /// The line in the file, counted from 1.
    pub line: Option<usize>,
    /// How serious the problem is.
    pub severity: ProblemSeverity,
    /// The description, which contains no password or private key.
    pub message: String,
    suggests_newer_name: bool,
}

impl ConfigProblem {
    /// Returns whether this only recommends the newer name of a setting that still works.
    #[must_use]
    pub fn suggests_newer_name(&self) -> bool {
        self.suggests_newer_name
    }
}

impl fmt::Display for ConfigProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let line = self.line.map(|line| format!(":{line}")).unwrap_or_default();
        let severity = match self.severity {
            ProblemSeverity::Error => "error",
            ProblemSeverity::Warning => "warning",
        };
        let text = format!("{}{line}: {severity}: {}", self.source, self.message);
        f.write_str(&escape_controls(text.as_bytes()))
    }
}

/// A line of the file, a flag or a variable.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub(super) name: String,
    line: Option<usize>,
    /// The value that is set here, in flag syntax.
    pub(super) value: String,
}

impl Place {
    pub(super) fn named(name: &str) -> Self {
        Self::in_file(name, None)
    }

    pub(super) fn in_file(path: &str, line: Option<usize>) -> Self {
        Self { name: path.to_owned(), line, value: String::new() }
    }

    pub(super) fn error(&self, message: impl Into<String>) -> ConfigProblem {
        self.problem(ProblemSeverity::Error, message.into())
    }

    pub(super) fn warning(&self, message: impl Into<String>) -> ConfigProblem {
        self.problem(ProblemSeverity::Warning, message.into())
    }

    /// Returns the warning about a legacy setting.
    pub(super) fn obsolete(&self, advice: LegacyAdvice) -> ConfigProblem {
        ConfigProblem {
            suggests_newer_name: advice.has_replacement,
            ..self.warning(advice.message)
        }
    }

    pub(super) fn problem(&self, severity: ProblemSeverity, message: String) -> ConfigProblem {
        ConfigProblem {
            source: self.name.clone(),
            line: self.line,
            severity,
            message,
            suggests_newer_name: false,
        }
    }
}

/// The results of reading the flags, the environment and the file.
#[derive(Default)]
pub(super) struct Findings {
    /// The place at which each flag's setting is given.
    pub(super) places: BTreeMap<&'static str, Place>,
    /// The flags whose values are invalid.
    pub(super) rejected: Vec<&'static str>,
    pub(super) problems: Vec<ConfigProblem>,
}
