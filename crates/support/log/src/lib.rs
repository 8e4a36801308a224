//! Structured logging in etcd's formats, because operators' log pipelines and test tools parse
//! them: zap's JSON and console formats, and the capnslog format of etcd 3.4 and earlier.
//!
//! A [`LogRecord`] is a plain value with a level, source location, message and fields. Create one
//! with [`record!`], or log it directly with [`info!`] and the other level macros. The [`Logger`]
//! adds the timestamp when it writes the record, so code that only creates records stays
//! deterministic.
//!
//! ```json
//! {"level":"info","ts":"2006-01-02T15:04:05.000000Z","caller":"server/x.go:1","msg":"m","k":"v"}
//! ```
//!
//! Invariants:
//! - Each line is written with one write call. Logging never fails or panics; a write error drops
//!   the line.
//! - A server's logger never waits for an output, except at the fatal level. Call [`flush`] before
//!   the process exits.
//! - A log output receives only log lines, without color, even if it is a terminal.
//!
//! This crate does no sampling.
//!
//! Where to look:
//! - `capnslog_table` has etcd 3.4's wording of the log lines.

mod capnslog;
mod capnslog_table;
mod clock;
mod encode;
mod journal;
mod logger;
mod queue;
mod record;
mod repeats;
mod rotated;
#[cfg(test)]
mod tests;

pub use capnslog::capnslog_line;
pub use clock::{LogClock, utc_timestamp};
pub use encode::LineFormat;
pub use logger::{LogOutput, LogSettings, Logger};
pub use record::{CallSite, Level, LogRecord, LogValue};
pub use repeats::RepeatFilter;
pub use rotated::{RotatedFile, Rotation};

use std::cell::RefCell;
use std::sync::{Arc, OnceLock};

/// The global logger, installed once the configuration is parsed.
static CONFIGURED: OnceLock<Logger> = OnceLock::new();

/// The global logger before the configuration is parsed: JSON at level info, to standard error.
static EARLY: OnceLock<Logger> = OnceLock::new();

/// Installs the global logger. Returns false, and does nothing, if one is already installed.
pub fn install(logger: Logger) -> bool {
    CONFIGURED.set(logger).is_ok()
}

thread_local! {
    /// Replaces the global logger on the threads of an embedded server.
    static OF_THREAD: RefCell<Option<Arc<Logger>>> = const { RefCell::new(None) };
}

/// Makes the calling thread use `logger`, or the global logger if it is `None`.
pub fn set_thread_logger(logger: Option<Arc<Logger>>) {
    OF_THREAD.set(logger);
}

/// Calls `action` with the calling thread's logger.
fn with_logger<T>(action: impl FnOnce(&Logger) -> T) -> T {
    match OF_THREAD.try_with(|own| own.borrow().clone()) {
        Ok(Some(own)) => action(&own),
        Ok(None) | Err(_) => action(CONFIGURED.get().unwrap_or_else(early)),
    }
}

/// Returns whether the calling thread's logger writes records at `level`.
pub fn enabled(level: Level) -> bool {
    with_logger(|logger| logger.enabled(level))
}

/// Sets the minimum level of the calling thread's logger.
pub fn set_level(level: Level) {
    with_logger(|logger| logger.set_level(level));
}

/// Returns the logger used before the configuration is known.
pub fn early() -> &'static Logger {
    EARLY.get_or_init(Logger::early)
}

/// Writes a record to the calling thread's logger.
pub fn write(record: &LogRecord) {
    with_logger(|logger| logger.write(record));
}

/// Waits briefly until the calling thread's logger has written all records.
pub fn flush() {
    with_logger(Logger::flush);
}

/// Creates a [`LogRecord`] from a level, a message and `"key" => value` fields.
#[macro_export]
macro_rules! record {
    ($level:ident, $message:expr $(, $key:literal => $value:expr)* $(,)?) => {
        $crate::LogRecord {
            level: $crate::Level::$level,
            logger: "",
            caller: $crate::CallSite { file: file!(), line: line!() },
            message: ::std::borrow::Cow::from($message),
            fields: vec![$(($key, $crate::LogValue::from($value))),*],
        }
    };
}

/// Logs a message and `"key" => value` fields at debug level. The fields are not evaluated if the
/// level is disabled.
#[macro_export]
macro_rules! debug {
    ($($record:tt)*) => {
        if $crate::enabled($crate::Level::Debug) {
            $crate::write(&$crate::record!(Debug, $($record)*));
        }
    };
}

/// Logs a message and `"key" => value` fields at info level.
#[macro_export]
macro_rules! info {
    ($($record:tt)*) => {
        if $crate::enabled($crate::Level::Info) {
            $crate::write(&$crate::record!(Info, $($record)*));
        }
    };
}

/// Logs a message and `"key" => value` fields at warn level.
#[macro_export]
macro_rules! warn {
    ($($record:tt)*) => {
        if $crate::enabled($crate::Level::Warn) {
            $crate::write(&$crate::record!(Warn, $($record)*));
        }
    };
}

/// Logs a message and `"key" => value` fields at error level.
#[macro_export]
macro_rules! error {
    ($($record:tt)*) => {
        if $crate::enabled($crate::Level::Error) {
            $crate::write(&$crate::record!(Error, $($record)*));
        }
    };
}

/// Logs a message at fatal level. Does not exit: the caller must then exit the process with code 1.
#[macro_export]
macro_rules! fatal {
    ($($record:tt)*) => {
        $crate::write(&$crate::record!(Fatal, $($record)*))
    };
}
