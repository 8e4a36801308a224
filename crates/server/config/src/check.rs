//! The part of `etcd --check-config` that needs no files other than the configuration file.
//!
//! It uses the same loaders and validation rules as [`Config::parse`], but continues after an
//! error, and locates each problem. The caller adds the checks of certificates and directories.
//!
//! Invariant: a configuration that [`Config::parse`] rejects has at least one error here.

mod arguments;
mod assignments;
mod keys;
pub(crate) mod outline;
mod problem;
mod spelling;
#[cfg(test)]
mod tests;
pub(crate) mod typos;
mod values;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use quoin_gocompat::system_error;

pub use self::problem::{ConfigProblem, ProblemSeverity};
use self::problem::{Findings, Place};
use crate::flags::PartialConfig;
use crate::ignored::IgnoredClusterSettings;
use crate::settings::{Config, row};
use crate::validate::RULES;

const LOG_FLAGS: [&str; 6] = [
    "log-level",
    "log-format",
    "logger",
    "log-outputs",
    "log-rotation-config-json",
    "enable-log-rotation",
];

/// A configuration under examination, and the problems found so far.
#[derive(Debug)]
pub struct ConfigCheck {
    /// The configuration, with the default in place of each value that cannot be read. `None` if
    /// the file cannot be read at all.
    pub config: Option<Config>,
    /// The flags and variables for a first start that the file replaces.
    pub ignored: IgnoredClusterSettings,
    /// The place of problems that belong to no single setting.
    source: Place,
    /// The place at which each flag's setting is given.
    places: BTreeMap<&'static str, Place>,
    /// The flags whose values are invalid.
    rejected: Vec<&'static str>,
    problems: Vec<ConfigProblem>,
}

impl ConfigCheck {
    /// Checks the configuration if `args` has `--check-config`, and returns `None` otherwise. The
    /// parameters are those of [`Config::parse`].
    pub fn if_requested(
        args: &[String],
        env: &[(String, String)],
        read_file: impl Fn(&Path) -> io::Result<Vec<u8>>,
    ) -> Option<Self> {
        let mut draft = PartialConfig::new();
        let mut found = Findings::default();
        let wants_help = arguments::scan(&mut draft, args.get(1..)?, &mut found);
        if !draft.check_config || draft.version || wants_help {
            return None;
        }

        let path = draft.config_path(env);
        let source = Place::named(if path.is_empty() { "command line" } else { &path });
        let mut ignored = IgnoredClusterSettings::default();
        let config = if path.is_empty() {
            Some(arguments::complete(draft, env, &mut found))
        } else {
            ignored = IgnoredClusterSettings::find(&draft, env);
            arguments::report_ignored(&draft, env, &mut found);
            match read_file(Path::new(&path)) {
                Ok(bytes) => keys::load(&path, &bytes, &mut found),
                Err(error) => {
                    let reason = format!("cannot read the file: {}", system_error(&error));
                    found.problems.push(source.error(reason));
                    None
                }
            }
        };

        let Findings { places, rejected, problems } = found;
        let mut check = Self { config: None, ignored, source, places, rejected, problems };
        check.config = config.map(|config| check.validate(config));
        Some(check)
    }

    /// Adds a problem that concerns one of the settings named by `flags`. It is located at the
    /// first setting whose value or flag the message mentions, or else at the first that is given.
    ///
    /// The problem is dropped if one of `flags` has an invalid value, because it would describe the
    /// default that replaces that value.
    pub fn report(&mut self, severity: ProblemSeverity, flags: &[&str], message: String) {
        if flags.iter().any(|flag| self.rejected.contains(flag)) {
            return;
        }
        let given = || flags.iter().filter_map(|flag| self.places.get(flag));
        let is_quoted = |place: &&Place| {
            place.value.split(',').any(|part| part.len() > 1 && message.contains(part))
        };
        let mut mentioned = message.split("--").skip(1).filter_map(|rest| {
            self.places.get(rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').next()?)
        });
        let place = given().find(is_quoted).or_else(|| mentioned.next()).or_else(|| given().next());
        let problem = place.unwrap_or(&self.source).problem(severity, message);
        if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }

    /// Turns the errors so far into warnings, for a caller to whom only a failed start is an error.
    pub fn demote_errors(&mut self) {
        for problem in &mut self.problems {
            problem.severity = ProblemSeverity::Warning;
        }
    }

    /// Returns the problems: those of flags and variables first, then those of the file by line.
    pub fn into_problems(mut self) -> Vec<ConfigProblem> {
        let source = &self.source.name;
        self.problems.sort_by_key(|it| (it.source == *source, it.line.unwrap_or(usize::MAX)));
        self.problems
    }

    /// Runs every validation rule of startup.
    fn validate(&mut self, mut config: Config) -> Config {
        for (flag, place) in &mut self.places {
            place.value = row(flag).map(|row| (row.show)(&config)).unwrap_or_default();
        }

        if let Err(reason) = config.log_settings() {
            self.report(ProblemSeverity::Error, &LOG_FLAGS, reason);
        }
        for rule in RULES {
            // The rules' warnings are general advice that applies to most valid configurations.
            if let Err(reason) = (rule.check)(&config, &mut Vec::new()) {
                self.report(ProblemSeverity::Error, rule.flags, reason);
            }
        }

        config.apply_given(|name| self.places.contains_key(name));
        if let Err(reason) = config.apply_v2_deprecation() {
            self.report(ProblemSeverity::Error, &["enable-v2"], reason);
        }

        for setting in config.without_effect() {
            let message = format!("{setting} is accepted but has no effect");
            self.report(ProblemSeverity::Warning, &[], message);
        }
        config
    }
}
