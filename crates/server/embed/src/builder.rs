//! Turns the application's settings into the configuration of a member.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quoin_config::{Config, EarlyExit, ParsedConfig};
use quoin_log::{LogValue, Logger};
use quoin_server::boot::Storage;
use quoin_vfs::MemFs;

use crate::{Error, Server};

/// How long [`Builder::start`] waits for the server to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const FREE_LOOPBACK_PORT: &str = "http://127.0.0.1:0";
/// The data directory inside the in-memory file system.
const IN_MEMORY_DIR: &str = "/quoin-in-memory";

/// The flags that no embedded server takes, with the reasons.
const UNAVAILABLE: [(&str, &str); 6] = [
    ("audit-log", "the audit log is process-wide"),
    ("check-config", "run 'etcd --check-config' instead"),
    ("config-file", "set each flag instead"),
    ("data-dir", "use Builder::with_data_dir instead"),
    ("enable-pprof", "the profiler installs a signal handler"),
    ("version", "it is not a setting"),
];

#[derive(Clone, Debug)]
enum Location {
    Memory,
    Temporary,
    Directory(PathBuf),
}

/// The storage and settings of a server.
///
/// By default the server is the only member of its cluster, listens on free loopback ports without
/// TLS or authentication, and logs errors to standard error.
#[derive(Clone, Debug)]
#[must_use]
pub struct Builder {
    location: Location,
    flags: BTreeMap<String, String>,
}

impl Builder {
    /// Keeps the data in memory, until the server stops.
    pub fn in_memory() -> Self {
        Self { location: Location::Memory, flags: BTreeMap::new() }
    }

    /// Keeps the data in a new temporary directory, which is deleted when the server stops.
    pub fn temporary() -> Self {
        Self { location: Location::Temporary, flags: BTreeMap::new() }
    }

    /// Keeps the data in `dir`, which is created if it is missing. `etcd --data-dir` opens the same
    /// directory, and the durability is the same.
    pub fn with_data_dir(dir: impl Into<PathBuf>) -> Self {
        Self { location: Location::Directory(dir.into()), flags: BTreeMap::new() }
    }

    /// Sets a flag of `etcd`, such as `max-txn-ops`, replacing any earlier value. The leading
    /// dashes are optional. Starting the server validates the flag.
    ///
    /// The advertised URLs default to the listen URLs, in which port 0 selects a free port.
    pub fn set(mut self, flag: &str, value: impl Display) -> Self {
        self.flags.insert(flag.trim_start_matches('-').to_owned(), value.to_string());
        self
    }

    /// Starts the server, and blocks until it serves clients.
    ///
    /// # Errors
    /// Fails if a setting is invalid, if startup fails, or if the server is not ready in a minute.
    pub fn start(self) -> Result<Server, Error> {
        let server = self.spawn()?;
        server.wait_until_ready(READY_TIMEOUT)?;
        Ok(server)
    }

    /// Starts the server, and blocks only until its ports are bound. Use this for the members of a
    /// new cluster, which need each other to become ready.
    ///
    /// # Errors
    /// Fails if a setting is invalid, or if a port cannot be bound.
    pub fn spawn(self) -> Result<Server, Error> {
        self.check_flags()?;
        let failed = |error: io::Error| Error::Start(format!("cannot create a directory: {error}"));
        match &self.location {
            Location::Memory => self.spawn_in(MemFs::volatile()),
            Location::Temporary => {
                let dir = tempfile::Builder::new().prefix("quoin-").tempdir().map_err(failed)?;
                let (config, logger) = self.configure(&dir.path().join("data"))?;
                Server::spawn(config, logger, Storage::Temporary, Some(dir))
            }
            Location::Directory(dir) => {
                // The application may change its working directory later.
                let dir = std::path::absolute(dir);
                let dir = dir.map_err(|error| Error::Config(format!("data directory: {error}")))?;
                let (config, logger) = self.configure(&dir)?;
                Server::spawn(config, logger, Storage::Persistent, None)
            }
        }
    }

    pub(crate) fn spawn_in(&self, fs: MemFs) -> Result<Server, Error> {
        let (config, logger) = self.configure(Path::new(IN_MEMORY_DIR))?;
        Server::spawn(config, logger, Storage::Memory(fs), None)
    }

    fn check_flags(&self) -> Result<(), Error> {
        for flag in self.flags.keys() {
            let reason = match (flag.as_str(), &self.location) {
                (flag, _) if flag.is_empty() || flag.contains('=') => "it is not a flag name",
                ("wal-dir", Location::Memory | Location::Temporary) => "it needs a data directory",
                ("auto-tls" | "backup-to" | "peer-auto-tls", Location::Memory) => {
                    "it needs storage on disk"
                }
                _ => match UNAVAILABLE.iter().find(|(name, _)| name == flag) {
                    Some((_, reason)) => reason,
                    None => continue,
                },
            };
            return Err(Error::Config(format!("cannot set {flag:?}: {reason}")));
        }
        Ok(())
    }

    /// Returns the flags with the defaults of an embedded server.
    fn arguments(&self, data_dir: &str) -> Vec<String> {
        let mut flags = self.flags.clone();
        let mut default = |flag: &str, value: &str| {
            flags.entry(flag.to_owned()).or_insert_with(|| value.to_owned()).clone()
        };
        default("data-dir", data_dir);
        default("name", "embedded");
        default("log-level", "error");
        let clients = default("listen-client-urls", FREE_LOOPBACK_PORT);
        default("advertise-client-urls", &clients);
        let peers = default("listen-peer-urls", FREE_LOOPBACK_PORT);
        default("initial-advertise-peer-urls", &peers);
        if !matches!(self.location, Location::Directory(_)) {
            // Nothing will open these files again.
            default("snap-db-max-age", "0");
            default("scrub-interval", "0");
        }
        let flags = flags.iter().map(|(flag, value)| format!("--{flag}={value}"));
        ["etcd".to_owned()].into_iter().chain(flags).collect()
    }

    fn configure(&self, data_dir: &Path) -> Result<(Config, Logger), Error> {
        let not_text = || Error::Config(format!("{} is not valid UTF-8", data_dir.display()));
        let arguments = self.arguments(data_dir.to_str().ok_or_else(not_text)?);
        let parsed = Config::parse(&arguments, &[], |_| Err(io::ErrorKind::Unsupported.into()));
        let ParsedConfig { mut config, log, notes, .. } =
            parsed.map_err(|exit| Error::Config(reason_of(&exit)))?;
        let derived = config.apply_derived_defaults(Ok(String::new()));
        if config.initial_cluster == Config::default().initial_cluster {
            config.initial_cluster = config.single_member_cluster(&config.name);
        }
        let logger = Logger::open(&log).map_err(Error::Config)?;
        notes.early.iter().chain(&notes.configured).chain(&derived).for_each(|it| logger.write(it));
        Ok((config, logger))
    }
}

/// Extracts the reason from the output that `etcd` would print for an invalid configuration.
fn reason_of(exit: &EarlyExit) -> String {
    let fields = exit.notes.configured.iter().flat_map(|record| &record.fields);
    let logged = fields.filter(|(key, _)| *key == "error").find_map(|(_, value)| {
        if let LogValue::Text(reason) = value { Some(reason.as_ref()) } else { None }
    });
    let printed = exit.stderr.lines().next().filter(|_| exit.code != 0);
    logged.or(printed).unwrap_or("a flag is not a setting").to_owned()
}
