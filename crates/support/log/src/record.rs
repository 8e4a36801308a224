//! Log records, levels and field values.

use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

/// The severity of a record, in zap's order. A logger drops records below its level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Detail for developers. Disabled by default.
    Debug,
    /// A normal event that may interest an operator.
    Info,
    /// A condition that an operator should investigate.
    Warn,
    /// An operation failed.
    Error,
    /// zap's level between error and panic. Used only as a `--log-level` threshold.
    Dpanic,
    /// zap's level below fatal. Used only as a `--log-level` threshold.
    Panic,
    /// The process exits after logging this record.
    Fatal,
}

impl Level {
    /// Returns the level's name as it appears in log lines.
    pub fn name(self) -> &'static str {
        match self {
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
            Self::Dpanic => "dpanic",
            Self::Panic => "panic",
            Self::Fatal => "fatal",
        }
    }

    /// Parses a `--log-level` value, ignoring case. An empty string means info, as in zap.
    pub fn parse(text: &str) -> Option<Self> {
        let level = match text.to_ascii_lowercase().as_str() {
            "debug" => Self::Debug,
            "info" | "" => Self::Info,
            "warn" | "warning" => Self::Warn,
            "error" => Self::Error,
            "dpanic" => Self::Dpanic,
            "panic" => Self::Panic,
            "fatal" => Self::Fatal,
            _ => return None,
        };
        Some(level)
    }
}

/// The source location that created a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallSite {
    /// The source path, from `file!()`.
    pub file: &'static str,
    /// The line number.
    pub line: u32,
}

impl fmt::Display for CallSite {
    /// Formats as `directory/file:line`, like zap's short caller. Skips `src`, so that the crate's
    /// directory appears instead.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut last = self.file.rsplit('/').filter(|part| *part != "src");
        let file = last.next().unwrap_or(self.file);
        match last.next() {
            Some(directory) => write!(f, "{directory}/{file}:{}", self.line),
            None => write!(f, "{file}:{}", self.line),
        }
    }
}

/// The value of a log field, with one variant per JSON representation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogValue {
    /// A string.
    Text(Cow<'static, str>),
    /// A list of strings.
    Texts(Vec<String>),
    /// A boolean.
    Bool(bool),
    /// A signed integer.
    Int(i64),
    /// An unsigned integer.
    Uint(u64),
    /// A duration in nanoseconds, formatted as in Go: `"1m0s"`.
    Nanos(i64),
}

impl From<&'static str> for LogValue {
    fn from(text: &'static str) -> Self {
        Self::Text(Cow::Borrowed(text))
    }
}

impl From<String> for LogValue {
    fn from(text: String) -> Self {
        Self::Text(Cow::Owned(text))
    }
}

impl From<&String> for LogValue {
    fn from(text: &String) -> Self {
        Self::Text(Cow::Owned(text.clone()))
    }
}

impl From<Vec<String>> for LogValue {
    fn from(texts: Vec<String>) -> Self {
        Self::Texts(texts)
    }
}

impl From<&[String]> for LogValue {
    fn from(texts: &[String]) -> Self {
        Self::Texts(texts.to_vec())
    }
}

impl From<bool> for LogValue {
    fn from(flag: bool) -> Self {
        Self::Bool(flag)
    }
}

impl From<i32> for LogValue {
    fn from(number: i32) -> Self {
        Self::Int(number.into())
    }
}

impl From<i64> for LogValue {
    fn from(number: i64) -> Self {
        Self::Int(number)
    }
}

impl From<isize> for LogValue {
    fn from(number: isize) -> Self {
        Self::Int(number as i64)
    }
}

impl From<u32> for LogValue {
    fn from(number: u32) -> Self {
        Self::Uint(number.into())
    }
}

impl From<u64> for LogValue {
    fn from(number: u64) -> Self {
        Self::Uint(number)
    }
}

impl From<usize> for LogValue {
    fn from(number: usize) -> Self {
        Self::Uint(number as u64)
    }
}

impl From<Duration> for LogValue {
    fn from(span: Duration) -> Self {
        Self::Nanos(i64::try_from(span.as_nanos()).unwrap_or(i64::MAX))
    }
}

/// A log entry. The logger adds the timestamp when it writes the record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRecord {
    /// The severity.
    pub level: Level,
    /// The name of the logging component, such as `raft`. Usually empty.
    pub logger: &'static str,
    /// The source location that created the record.
    pub caller: CallSite,
    /// The log message.
    pub message: Cow<'static, str>,
    /// The structured fields, in output order.
    pub fields: Vec<(&'static str, LogValue)>,
}

impl LogRecord {
    /// Sets the name of the logging component.
    #[must_use]
    pub fn named(mut self, logger: &'static str) -> Self {
        self.logger = logger;
        self
    }

    /// Appends a field.
    #[must_use]
    pub fn with(mut self, key: &'static str, value: impl Into<LogValue>) -> Self {
        self.fields.push((key, value.into()));
        self
    }
}
