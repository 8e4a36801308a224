//! Turns the results and log records of startup steps into problems.

use std::fmt::Display;
use std::io::{self, Write};
use std::sync::Arc;

use parking_lot::Mutex;
use quoin_config::{ConfigCheck, ConfigProblem, ProblemSeverity};
use quoin_log::{self as log, Level, LineFormat, LogClock, Logger};
use quoin_yaml::YamlNode;

/// A placeholder for the files that auto TLS would write. No file has this path.
pub(super) const GENERATED: &str = "/dev/null/generated";
/// A warning that every member with the default token type logs.
const DEFAULT_TOKEN_WARNING: &str = "simple token is not cryptographically signed";

/// The purpose of a check. It determines which problems are errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckPurpose {
    /// Whether the configuration has mistakes.
    Review,
    /// Whether quoin would do worse than the etcd that runs with this configuration.
    Replacement {
        /// Whether other members dial this one with TLS.
        has_tls_peers: bool,
    },
}

/// The problems found so far.
pub(super) struct Report {
    pub(super) purpose: CheckPurpose,
    check: ConfigCheck,
    logged: LogBuffer,
    /// The files that have been reported as unusable. Later errors about them are repetitions.
    pub(super) bad_files: Vec<String>,
    /// The error of the first startup step that has failed on one of those files.
    pub(super) needed_bad_file: Option<String>,
}

impl Report {
    /// Makes this thread keep its warnings and errors for [`Self::step`], until
    /// [`Self::into_problems`].
    pub(super) fn new(check: ConfigCheck, purpose: CheckPurpose) -> Self {
        let logged = LogBuffer::default();
        let sinks: Vec<Box<dyn Write + Send>> = vec![Box::new(logged.clone())];
        let logger = Logger::new(Level::Warn, LineFormat::Json, LogClock::system(), sinks);
        log::set_thread_logger(Some(Arc::new(logger)));
        Self { purpose, check, logged, bad_files: Vec::new(), needed_bad_file: None }
    }

    /// Returns the severity of a mistake that does not stop a start, and that affects etcd alike.
    pub(super) fn mistake(&self) -> ProblemSeverity {
        match self.purpose {
            CheckPurpose::Review => ProblemSeverity::Error,
            CheckPurpose::Replacement { .. } => ProblemSeverity::Warning,
        }
    }

    /// Adds a problem of one of the settings in `flags`.
    pub(super) fn add(&mut self, severity: ProblemSeverity, flags: &[&str], message: String) {
        if !self.names_bad_file(&message) && !names_file(&message, GENERATED) {
            self.check.report(severity, flags, message);
        }
    }

    /// Adds the error of a startup step, and everything logged since the previous step.
    pub(super) fn step<T>(&mut self, flags: &[&str], result: Result<T, impl Display>) -> Option<T> {
        self.add_logged(flags);
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                let reason = error.to_string();
                if self.names_bad_file(&reason) {
                    self.needed_bad_file.get_or_insert_with(|| reason.clone());
                }
                self.add(ProblemSeverity::Error, flags, reason);
                None
            }
        }
    }

    fn names_bad_file(&self, message: &str) -> bool {
        self.bad_files.iter().any(|path| names_file(message, path))
    }

    fn add_logged(&mut self, flags: &[&str]) {
        for line in self.logged.take().split(|byte| *byte == b'\n') {
            if let Some((severity, message)) = parse_record(line) {
                self.add(severity, flags, message);
            }
        }
    }

    pub(super) fn into_problems(self) -> Vec<ConfigProblem> {
        log::set_thread_logger(None);
        self.check.into_problems()
    }
}

fn names_file(message: &str, path: &str) -> bool {
    message.contains(&format!(" {path}: "))
}

/// Formats a JSON log line as `message (field=value, ...)`.
fn parse_record(line: &[u8]) -> Option<(ProblemSeverity, String)> {
    let YamlNode::Map(mut fields) = YamlNode::from_json(line).ok()? else { return None };
    let message = field_text(fields.remove("msg")?);
    if message == DEFAULT_TOKEN_WARNING {
        return None;
    }

    let is_warning = field_text(fields.remove("level")?) == "warn";
    let severity = if is_warning { ProblemSeverity::Warning } else { ProblemSeverity::Error };

    fields.retain(|name, _| !["ts", "caller", "logger", "stacktrace"].contains(&name.as_str()));
    if fields.is_empty() {
        return Some((severity, message));
    }

    let fields: Vec<String> =
        fields.into_iter().map(|(name, value)| format!("{name}={}", field_text(value))).collect();
    Some((severity, format!("{message} ({})", fields.join(", "))))
}

fn field_text(node: YamlNode) -> String {
    match node {
        YamlNode::Text(text) => text,
        other => other.to_json(),
    }
}

/// A log output in memory. Clones share their content.
#[derive(Clone, Default)]
struct LogBuffer(Arc<Mutex<Vec<u8>>>);

impl LogBuffer {
    fn take(&self) -> Vec<u8> {
        std::mem::take(&mut self.0.lock())
    }
}

impl Write for LogBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
