//! The logger: filters records by level and writes them to the `--log-outputs`, with one write per
//! line.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, Ordering};

use parking_lot::Mutex;
use quoin_gocompat::system_error;

use super::clock::LogClock;
use super::encode::{LineFormat, encode};
use super::journal::{self, Journal};
use super::queue::{EncodedLine, LineQueue};
use super::record::{Level, LogRecord};
use super::rotated::{RotatedFile, Rotation};

/// A log destination from `--log-outputs`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogOutput {
    /// Standard error, also called `default`.
    Stderr,
    /// Standard output.
    Stdout,
    /// A file, opened for appending.
    File(PathBuf),
    /// The systemd journal.
    Journal,
}

/// The logging configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// The minimum level to log.
    pub level: Level,
    /// The line format.
    pub format: LineFormat,
    /// The destinations. Each receives every line.
    pub outputs: BTreeSet<LogOutput>,
    /// The rotation settings for log files, or `None` to disable rotation.
    pub rotation: Option<Rotation>,
}

impl Default for LogSettings {
    fn default() -> Self {
        let outputs = BTreeSet::from([LogOutput::Stderr]);
        Self { level: Level::Info, format: LineFormat::Json, outputs, rotation: None }
    }
}

/// Writes records to its outputs.
pub struct Logger {
    /// The minimum [`Level`], stored as its discriminant.
    level: AtomicU8,
    format: LineFormat,
    clock: LogClock,
    /// The outputs that the caller writes to itself.
    sinks: Mutex<Vec<Box<dyn Write + Send>>>,
    queues: Vec<LineQueue>,
}

impl Logger {
    /// Creates a logger that waits for `sinks`, which should be unbuffered.
    pub fn new(
        level: Level,
        format: LineFormat,
        clock: LogClock,
        sinks: Vec<Box<dyn Write + Send>>,
    ) -> Self {
        Self {
            level: AtomicU8::new(level as u8),
            format,
            clock,
            sinks: Mutex::new(sinks),
            queues: Vec::new(),
        }
    }

    /// Creates the logger used before the configuration is parsed.
    pub fn early() -> Self {
        let sinks = duplicate(std::io::stderr()).into_iter().collect();
        Self::new(Level::Info, LineFormat::Json, LogClock::system(), sinks)
    }

    /// Opens the configured outputs and creates a logger that does not wait for them.
    ///
    /// # Errors
    ///
    /// Returns etcd's error message if an output cannot be opened.
    pub fn open(settings: &LogSettings) -> Result<Self, String> {
        let clock = LogClock::system();
        let mut sinks: Vec<Box<dyn Write + Send>> = Vec::new();
        let mut journal = None;
        for output in &settings.outputs {
            match output {
                LogOutput::Stderr => sinks.extend(duplicate(std::io::stderr())),
                LogOutput::Stdout => sinks.extend(duplicate(std::io::stdout())),
                LogOutput::File(given) => {
                    let name = given.display();
                    let path =
                        &file_of(given).map_err(|why| format!("open sink \"{name}\": {why}"))?;
                    let opened = match &settings.rotation {
                        Some(rotation) => RotatedFile::open(path, rotation.clone(), clock)
                            .map(|file| Box::new(file) as Box<dyn Write + Send>),
                        None => OpenOptions::new()
                            .append(true)
                            .create(true)
                            .open(path)
                            .map(|file| Box::new(file) as Box<dyn Write + Send>),
                    };
                    sinks.push(opened.map_err(|error| {
                        let reason = system_error(&error);
                        format!("open sink \"{name}\": open {}: {reason}", path.display())
                    })?);
                }
                LogOutput::Journal => journal = Some(Journal::find(journal::SOCKET)?),
            }
        }

        let mut logger = Self::new(settings.level, settings.format, clock, Vec::new());
        for mut sink in sinks {
            logger.add_queue(move |line| drop(sink.write_all(line.text.as_bytes())))?;
        }
        if let Some(journal) = journal {
            logger.add_queue(move |line| {
                // Like etcd, fall back to standard error if the journal rejects the record.
                if journal.send(line).is_err() {
                    drop(std::io::stderr().write_all(line.text.as_bytes()));
                }
            })?;
        }
        Ok(logger)
    }

    fn add_queue(
        &mut self,
        write: impl FnMut(&EncodedLine) + Send + 'static,
    ) -> Result<(), String> {
        let Self { format, clock, .. } = *self;
        let notice = move |count: u64| {
            let record =
                crate::record!(Warn, "dropped log lines; the output is too slow", "count" => count);
            encoded(&record, format, clock)
        };
        let queue = LineQueue::start(write, notice);
        self.queues.push(queue.map_err(|error| format!("cannot start the logger: {error}"))?);
        Ok(())
    }

    /// Returns whether records at `level` are logged.
    pub fn enabled(&self, level: Level) -> bool {
        level as u8 >= self.level.load(Ordering::Relaxed)
    }

    /// Sets the minimum level to log.
    pub fn set_level(&self, level: Level) {
        self.level.store(level as u8, Ordering::Relaxed);
    }

    /// Writes a record if its level is enabled. Write errors are ignored, because there is nowhere
    /// to report them, and do not affect the other outputs.
    pub fn write(&self, record: &LogRecord) {
        if !self.enabled(record.level) {
            return;
        }
        let line = encoded(record, self.format, self.clock);
        for sink in self.sinks.lock().iter_mut() {
            drop(sink.write_all(line.text.as_bytes()));
        }
        for queue in &self.queues {
            queue.push(line.clone());
        }

        if record.level == Level::Fatal {
            self.flush();
        }
    }

    /// Waits briefly until all records are written.
    pub fn flush(&self) {
        for queue in &self.queues {
            queue.flush();
        }
    }
}

fn encoded(record: &LogRecord, format: LineFormat, clock: LogClock) -> EncodedLine {
    let mut text = String::new();
    encode(&mut text, format, record, clock.local_time());
    EncodedLine { text, level: record.level, caller: record.caller }
}

/// Returns an unbuffered duplicate of a standard stream, or `None` if the stream is closed.
fn duplicate(stream: impl AsFd) -> Option<Box<dyn Write + Send>> {
    let descriptor = stream.as_fd().try_clone_to_owned().ok()?;
    Some(Box::new(File::from(descriptor)))
}

/// Returns the file path for an output, which may be a `file://` URL, as in etcd.
fn file_of(output: &Path) -> Result<PathBuf, String> {
    let text = output.to_string_lossy();
    let Some((scheme, rest)) = text.split_once(':') else { return Ok(output.to_owned()) };
    let is_scheme = scheme.starts_with(|first: char| first.is_ascii_alphabetic())
        && scheme.chars().all(|each| each.is_ascii_alphanumeric() || "+-.".contains(each));
    if !is_scheme {
        return Ok(output.to_owned());
    }
    let scheme = scheme.to_ascii_lowercase();
    if scheme != "file" {
        return Err(format!("no sink found for scheme \"{scheme}\""));
    }
    let path = rest.strip_prefix("//localhost/").or_else(|| rest.strip_prefix("///"));
    let path = path
        .ok_or_else(|| format!("file URLs must leave host empty or use localhost: got {text}"))?;
    Ok(Path::new("/").join(path))
}
