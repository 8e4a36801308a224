//! Server configuration: parses the command line, the environment and the configuration file into
//! one validated [`Config`].
//!
//! [`Config::parse`] is a pure function of its inputs. It does not access the process, files or the
//! clock, and it returns output and log records instead of writing them.
//!
//! Invariants:
//! - A configuration file replaces flags and environment variables; they are never merged.
//! - Setting both a flag and its variable is an error. If a flag is repeated, the last value wins.
//! - Error messages and exit codes match etcd's wherever etcd has an equivalent.
//!
//! The caller provides arguments, file contents and DNS resolution, and performs any checks that
//! need the data directory.
//!
//! Where to look:
//! - `settings` is the table of all flags, and `check` implements `--check-config`.

mod check;
mod cluster;
mod env;
mod file;
mod flags;
mod gates;
mod help;
mod ignored;
mod legacy;
mod rotation;
mod settings;
mod startup;
mod support;
#[cfg(test)]
mod tests;
mod v2_deprecation;
mod validate;
mod value;
pub mod version;

pub use check::{ConfigCheck, ConfigProblem, ProblemSeverity};
pub use cluster::{AutoCompaction, InitialCluster, NoDefaultRoute};
pub use env::{ROOT_PASSWORD_FILE_VARIABLE, ROOT_PASSWORD_VARIABLE};
pub use gates::{Feature, FeatureGates};
pub use help::{FlagDescription, USAGE, flag_descriptions};
pub use ignored::IgnoredClusterSettings;
pub use quoin_gocompat::{Scheme, Url};
pub use settings::Config;
pub use validate::url_strings;
pub use value::{ClusterState, Hosts, Origins};

use std::io;
use std::path::Path;

use quoin_gocompat::{GoDuration, quote, system_error};
use quoin_log::{LogRecord, LogSettings, record};

use self::check::outline::Outline;
use self::env::EnvError;
use self::file::FileError;
use self::flags::{PartialConfig, ScanError};

/// Log records produced while parsing the configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigLogRecords {
    /// Records that are written to standard error as JSON, regardless of the logging configuration.
    pub early: Vec<LogRecord>,
    /// Records that are written to the configured log outputs.
    pub configured: Vec<LogRecord>,
}

/// A complete and validated configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedConfig {
    /// The server configuration.
    pub config: Config,
    /// The logging settings to install.
    pub log: LogSettings,
    /// The log records produced during parsing.
    pub notes: ConfigLogRecords,
    /// The ignored keys and variables that are probably meant to locate the member's data.
    pub data_typos: Vec<ConfigProblem>,
    /// The flags and variables for a first start that the configuration file replaces.
    pub ignored: IgnoredClusterSettings,
}

/// The exit code and output for a process that exits instead of starting the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EarlyExit {
    /// The exit code of the process.
    pub code: u8,
    /// Text to print to standard output.
    pub stdout: String,
    /// Text to print to standard error, before any log records.
    pub stderr: String,
    /// The records to log.
    pub notes: ConfigLogRecords,
    /// The logging settings for the configured records. Boxed because they are rarely present.
    pub log: Option<Box<LogSettings>>,
}

impl EarlyExit {
    fn new(code: u8, stdout: &str, stderr: &str) -> Box<Self> {
        let (stdout, stderr) = (stdout.to_owned(), stderr.to_owned());
        Box::new(Self { code, stdout, stderr, notes: ConfigLogRecords::default(), log: None })
    }

    /// Creates the exit for invalid log outputs, which are detected only when they are opened.
    pub fn invalid_log_outputs(args: &[String], reason: &str) -> Box<Self> {
        invalid_config(args, ConfigLogRecords::default(), None, reason)
    }
}

impl Config {
    /// Parses and validates a configuration. `args` starts with the program name. `read_file` is
    /// called to read the configuration file, if one is specified.
    ///
    /// # Errors
    ///
    /// Returns the output and exit code if the server should not start, either because help or the
    /// version was requested, or because the configuration is invalid.
    pub fn parse(
        args: &[String],
        env: &[(String, String)],
        read_file: impl Fn(&Path) -> io::Result<Vec<u8>>,
    ) -> Result<ParsedConfig, Box<EarlyExit>> {
        let mut draft = PartialConfig::new();
        let stray = draft.scan(args.get(1..).unwrap_or_default()).map_err(|stop| match stop {
            ScanError::Help => EarlyExit::new(0, &help::flags(), USAGE),
            ScanError::Malformed(reason) => EarlyExit::new(2, "", &format!("{reason}\n{USAGE}")),
        })?;

        let mut notes = ConfigLogRecords::default();
        if let Some(stray) = stray {
            let reason = format!("{} is not a valid flag", quote(&stray));
            return Err(invalid_config(args, notes, None, &reason));
        }
        if draft.version {
            return Err(EarlyExit::new(0, &version::text(), ""));
        }

        let path = draft.config_path(env);
        if path.is_empty() {
            return from_flags(draft, args, env, notes);
        }

        let read = read_file(Path::new(&path)).map_err(|error| {
            let failed = if error.kind() == io::ErrorKind::IsADirectory { "read" } else { "open" };
            format!("{failed} {path}: {}", system_error(&error))
        });
        let mut config = Self::default();
        let loaded = read.and_then(|bytes| load_file(&mut config, &path, &bytes, &mut notes));
        let (keys, data_typos) = match loaded {
            Ok(loaded) => loaded,
            Err(reason) => return Err(invalid_config(args, notes, None, &reason)),
        };
        config.apply_file_defaults();

        let is_given = |name: &str| keys.iter().any(|key| key == name);
        let source = ConfigSource { is_given: &is_given, path: Some(path), data_typos };
        let ignored = IgnoredClusterSettings::find(&draft, env);
        let names = ignored::ignored_names(&draft, env);
        if !names.is_empty() {
            let message = "ignoring flags and variables; move them to the configuration file";
            notes.configured.push(record!(Warn, message, "ignored" => names.join(", ")));
        }
        Ok(ParsedConfig { ignored, ..finish(config, args, notes, source)? })
    }
}

/// Loads `bytes`, which were read from `path`. Returns the top-level keys, and the typos that would
/// misplace the data.
fn load_file(
    config: &mut Config,
    path: &str,
    bytes: &[u8],
    notes: &mut ConfigLogRecords,
) -> Result<(Vec<String>, Vec<ConfigProblem>), String> {
    let file = quoin_yaml::read(bytes)
        .map_err(|error| format!("{path}:{}: invalid YAML: {}", error.line, error.problem))?;
    let (warnings, keys) =
        file::load(config, &file.root).map_err(|FileError { key, message }| {
            format!("{path}:{}: {message}", Outline::of(&file).line(&key).unwrap_or(1))
        })?;

    if file.ignored_line.is_some() {
        notes
            .early
            .push(record!(Warn, "only the first document of the configuration file is read"));
    }
    notes.early.extend(warnings);
    Ok((keys, check::typos::in_file(config, path, &file)))
}

/// The origin of a configuration: flags and environment, or a file.
struct ConfigSource<'a> {
    is_given: &'a dyn Fn(&str) -> bool,
    /// The path of the configuration file, if one was used.
    path: Option<String>,
    data_typos: Vec<ConfigProblem>,
}

fn from_flags(
    mut draft: PartialConfig,
    args: &[String],
    env: &[(String, String)],
    mut notes: ConfigLogRecords,
) -> Result<ParsedConfig, Box<EarlyExit>> {
    match env::apply(&mut draft, env, &mut notes.early) {
        Ok(()) => {}
        Err(EnvError::Value(reason)) => return Err(invalid_config(args, notes, None, &reason)),
        Err(EnvError::Conflict(last)) => {
            notes.early.push(last);
            return Err(Box::new(EarlyExit { notes, ..*EarlyExit::new(1, "", "") }));
        }
    }
    let completed = draft.apply_flag_defaults();
    let PartialConfig { mut config, given, renamed, .. } = draft;
    notes.early.extend(renamed);
    raise_peer_timeouts(&mut config, &mut notes.early);
    if let Err(reason) = completed {
        return Err(invalid_config(args, notes, None, &reason));
    }
    let is_given = |name: &str| given.contains(name);
    let data_typos = check::typos::in_environment(&config, env);
    finish(config, args, notes, ConfigSource { is_given: &is_given, path: None, data_typos })
}

/// Validates the configuration and adds the remaining log records.
fn finish(
    mut config: Config,
    args: &[String],
    mut notes: ConfigLogRecords,
    source: ConfigSource<'_>,
) -> Result<ParsedConfig, Box<EarlyExit>> {
    config.apply_given(|name| (source.is_given)(name));
    let log = match config.log_settings() {
        Ok(log) => log,
        Err(reason) => return Err(invalid_config(args, notes, None, &reason)),
    };

    let checked = config.validate(&mut notes.configured).and(config.apply_v2_deprecation());
    if let (Some(path), Ok(())) = (&source.path, &checked) {
        notes.configured.push(record!(
            Info,
            "loaded server configuration, other configuration command line flags and environment \
             variables will be ignored if provided",
            "path" => path,
        ));
    }
    notes.configured.extend(flags::deprecations(source.is_given));

    if let Err(reason) = checked {
        // Like etcd, discard an invalid file entirely, including its logging settings.
        let log = source.path.is_none().then_some(log);
        return Err(invalid_config(args, notes, log, &reason));
    }

    notes.configured.push(running(args));
    let ignored = IgnoredClusterSettings::default();
    Ok(ParsedConfig { config, log, notes, data_typos: source.data_typos, ignored })
}

/// Builds the exit (code 1) for an invalid configuration.
fn invalid_config(
    args: &[String],
    mut notes: ConfigLogRecords,
    log: Option<LogSettings>,
    reason: &str,
) -> Box<EarlyExit> {
    notes.configured.push(running(args));
    notes.configured.push(failed(reason));
    if reason == validate::UNSET_ADVERTISE_CLIENT_URLS {
        let message = "advertise client URLs are not set";
        notes.configured.push(record!(Warn, message, "error" => reason.to_owned()));
    }
    Box::new(EarlyExit { notes, log: log.map(Box::new), ..*EarlyExit::new(1, "", "") })
}

/// Returns the log record that reports an invalid configuration.
pub fn failed(reason: &str) -> LogRecord {
    record!(Warn, "failed to verify flags", "error" => reason.to_owned())
}

fn running(args: &[String]) -> LogRecord {
    record!(Info, "Running: ", "args" => args)
}

/// Raises the peer timeouts to their minimum, which exists so that a briefly slow peer is not
/// disconnected.
fn raise_peer_timeouts(config: &mut Config, notes: &mut Vec<LogRecord>) {
    const FLOOR: GoDuration = GoDuration::from_secs(5);
    let timeouts = [
        ("raft-read-timeout", &mut config.raft_read_timeout),
        ("raft-write-timeout", &mut config.raft_write_timeout),
    ];
    for (name, timeout) in timeouts {
        if *timeout < FLOOR {
            *timeout = FLOOR;
            notes.push(record!(Info, format!("{name} increased to minimum value: {FLOOR}")));
        }
    }
}
