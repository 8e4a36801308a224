//! Where records go: the outputs of `--log-outputs`, filtered by level, one write a line.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, PoisonError};

use quoin_gocompat::system_error;

use super::clock::Clock;
use super::encode::{Format, encode};
use super::journal::{self, Journal};
use super::record::{Level, Record};
use super::rotated::{RotatedFile, Rotation};

/// The largest line buffer kept between lines; a longer line gives its memory back.
const KEPT_LINE_BYTES: usize = 64 << 10;

/// One output of `--log-outputs`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Output {
    /// Standard error, also called `default`.
    Stderr,
    /// Standard output.
    Stdout,
    /// A file that lines are appended to.
    File(PathBuf),
    /// The journal of systemd.
    Journal,
}

/// What the configuration says about logging.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// Lines below this level are dropped.
    pub level: Level,
    /// The form of a line.
    pub format: Format,
    /// Every output gets every line.
    pub outputs: BTreeSet<Output>,
    /// How files are rotated; none for not at all.
    pub rotation: Option<Rotation>,
}

impl Default for LogSettings {
    fn default() -> Self {
        let outputs = BTreeSet::from([Output::Stderr]);
        Self { level: Level::Info, format: Format::Json, outputs, rotation: None }
    }
}

/// Writes records to its outputs.
pub struct Logger {
    /// A [`Level`] as its number.
    level: AtomicU8,
    format: Format,
    clock: Clock,
    state: Mutex<State>,
}

struct State {
    sinks: Vec<Box<dyn Write + Send>>,
    /// The journal of systemd, which wants to know more than the line.
    journal: Option<Journal>,
    line: String,
}

impl Logger {
    /// Returns a logger to the given sinks, which should not buffer.
    pub fn new(
        level: Level,
        format: Format,
        clock: Clock,
        sinks: Vec<Box<dyn Write + Send>>,
    ) -> Self {
        Self {
            level: AtomicU8::new(level as u8),
            format,
            clock,
            state: Mutex::new(State { sinks, journal: None, line: String::new() }),
        }
    }

    /// Returns the logger that serves until the configuration is known.
    pub fn early() -> Self {
        let sinks = duplicate(std::io::stderr()).into_iter().collect();
        Self::new(Level::Info, Format::Json, Clock::system(), sinks)
    }

    /// Opens the outputs.
    ///
    /// # Errors
    ///
    /// Returns etcd's text if a file cannot be opened for appending.
    pub fn open(settings: &LogSettings) -> Result<Self, String> {
        let clock = Clock::system();
        let mut sinks: Vec<Box<dyn Write + Send>> = Vec::new();
        let mut journal = None;
        for output in &settings.outputs {
            match output {
                Output::Stderr => sinks.extend(duplicate(std::io::stderr())),
                Output::Stdout => sinks.extend(duplicate(std::io::stdout())),
                Output::File(given) => {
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
                Output::Journal => journal = Some(Journal::find(journal::SOCKET)?),
            }
        }
        let state = Mutex::new(State { sinks, journal, line: String::new() });
        Ok(Self {
            level: AtomicU8::new(settings.level as u8),
            format: settings.format,
            clock,
            state,
        })
    }

    /// Returns whether lines of this level are written.
    pub fn enabled(&self, level: Level) -> bool {
        level as u8 >= self.level.load(Ordering::Relaxed)
    }

    /// Drops the lines below this level from now on.
    pub fn set_level(&self, level: Level) {
        self.level.store(level as u8, Ordering::Relaxed);
    }

    /// Writes a record unless its level is off. An output that fails loses the line and nothing
    /// else: there is nowhere left to report it.
    pub fn write(&self, record: &Record) {
        if !self.enabled(record.level) {
            return;
        }
        let now = self.clock.local_time();
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let State { sinks, journal, line } = &mut *state;
        line.clear();
        encode(line, self.format, record, now);
        for sink in sinks {
            drop(sink.write_all(line.as_bytes()));
        }
        // What the journal does not take goes where it was before, as in etcd.
        if let Some(journal) = journal
            && journal.send(record, line).is_err()
        {
            drop(std::io::stderr().write_all(line.as_bytes()));
        }
        if line.capacity() > KEPT_LINE_BYTES {
            *line = String::new();
        }
    }
}

/// Returns an unbuffered handle on a standard stream, or nothing if the process has none.
fn duplicate(stream: impl AsFd) -> Option<Box<dyn Write + Send>> {
    let descriptor = stream.as_fd().try_clone_to_owned().ok()?;
    Some(Box::new(File::from(descriptor)))
}

/// Returns the file that an output names, which may be a URL as in etcd.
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
