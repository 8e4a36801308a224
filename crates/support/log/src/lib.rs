//! Log lines in zap's form, because operators' pipelines and test tools read etcd's, or in the form
//! of etcd 3.4 and older.
//!
//! A [`Record`] is a value: what is said, where, how gravely, with which fields. It is made with
//! [`record!`] or written at once with [`info!`] and its siblings. The time is added
//! when a [`Logger`] writes it, so everything before that is deterministic.
//!
//! ```json
//! {"level":"info","ts":"2006-01-02T15:04:05.000000Z","caller":"server/x.go:1","msg":"m","k":"v"}
//! ```
//!
//! Invariants:
//! - A line is one write. Logging never fails and never panics; a write error loses the line.
//! - There is no colour and nothing but log lines on a log output, terminal or not.
//!
//! Not here: what is worth a line, sampling.

mod capnslog;
mod clock;
mod encode;
mod journal;
mod logger;
mod old_lines;
mod record;
mod rotated;
#[cfg(test)]
mod tests;

pub use capnslog::old_line;
pub use clock::Clock;
pub use encode::Format;
pub use logger::{LogSettings, Logger, Output};
pub use record::{Caller, Level, Record, Value};
pub use rotated::{RotatedFile, Rotation};

use std::sync::OnceLock;

/// The logger of the process once the configuration is known.
static CONFIGURED: OnceLock<Logger> = OnceLock::new();

/// The logger of the process until then: JSON lines from level info on standard error.
static EARLY: OnceLock<Logger> = OnceLock::new();

/// Makes `logger` the logger of the process. Only the first call counts: returns whether it did.
pub fn install(logger: Logger) -> bool {
    CONFIGURED.set(logger).is_ok()
}

/// Returns the logger of the process.
pub fn logger() -> &'static Logger {
    CONFIGURED.get().unwrap_or_else(early)
}

/// Returns the logger used before the configuration is known.
pub fn early() -> &'static Logger {
    EARLY.get_or_init(Logger::early)
}

/// Writes a record to the logger of the process.
pub fn write(record: &Record) {
    logger().write(record);
}

/// Makes a [`Record`]: a level, a message, then `"key" => value` fields.
#[macro_export]
macro_rules! record {
    ($level:ident, $message:expr $(, $key:literal => $value:expr)* $(,)?) => {
        $crate::Record {
            level: $crate::Level::$level,
            logger: "",
            caller: $crate::Caller { file: file!(), line: line!() },
            message: ::std::borrow::Cow::from($message),
            fields: vec![$(($key, $crate::Value::from($value))),*],
        }
    };
}

/// Writes a debug line: a message, then `"key" => value` fields, which are not evaluated when the
/// level is off.
#[macro_export]
macro_rules! debug {
    ($($record:tt)*) => {
        if $crate::logger().enabled($crate::Level::Debug) {
            $crate::write(&$crate::record!(Debug, $($record)*));
        }
    };
}

/// Writes an info line: a message, then `"key" => value` fields.
#[macro_export]
macro_rules! info {
    ($($record:tt)*) => {
        if $crate::logger().enabled($crate::Level::Info) {
            $crate::write(&$crate::record!(Info, $($record)*));
        }
    };
}

/// Writes a warning: a message, then `"key" => value` fields.
#[macro_export]
macro_rules! warn {
    ($($record:tt)*) => {
        if $crate::logger().enabled($crate::Level::Warn) {
            $crate::write(&$crate::record!(Warn, $($record)*));
        }
    };
}

/// Writes an error line: a message, then `"key" => value` fields.
#[macro_export]
macro_rules! error {
    ($($record:tt)*) => {
        if $crate::logger().enabled($crate::Level::Error) {
            $crate::write(&$crate::record!(Error, $($record)*));
        }
    };
}

/// Writes the last line of a process that gives up. It does not end the process: the caller does,
/// with exit code 1.
#[macro_export]
macro_rules! fatal {
    ($($record:tt)*) => {
        $crate::write(&$crate::record!(Fatal, $($record)*))
    };
}
