//! Parses the command line with the syntax of Go's `flag` package: `-name`, `--name`,
//! `--name=value` or `--name value`. A boolean flag takes a value only after `=`. If a flag is
//! repeated, the last value wins.

use std::collections::BTreeSet;

use quoin_gocompat::{parse_bool, quote, split_flag};
use quoin_log::{LogRecord, record};

use super::legacy::{self, LegacyFlag};
use super::settings::{Config, ROWS, SettingRow, row};

/// Obsolete etcd flags that are accepted and silently ignored.
const IGNORED: [&str; 15] = [
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-election-timeout",
    "peer-heartbeat-interval",
    "retry-interval",
    "snapshot",
    "test.coverprofile",
    "test.outputdir",
    "v",
    "vv",
];

/// Deprecated flags that still exist, each with the warning to log when it is used.
const DEPRECATED: [(&str, &str); 1] =
    [("max-snapshots", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.")];

/// The category of a known flag.
enum FlagCategory {
    Setting(&'static SettingRow),
    Legacy(&'static LegacyFlag),
    CheckConfig,
    ConfigFile,
    DiscoveryFallback,
    V2Deprecation,
    Version,
    Ignored,
}

impl FlagCategory {
    fn find(name: &str) -> Option<Self> {
        if let Some(row) = row(name) {
            return Some(Self::Setting(row));
        }
        if let Some(legacy) = legacy::find(name) {
            return Some(Self::Legacy(legacy));
        }
        match name {
            "check-config" => Some(Self::CheckConfig),
            "config-file" => Some(Self::ConfigFile),
            "discovery-fallback" => Some(Self::DiscoveryFallback),
            "v2-deprecation" => Some(Self::V2Deprecation),
            "version" => Some(Self::Version),
            _ => IGNORED.contains(&name).then_some(Self::Ignored),
        }
    }

    fn is_bool(&self) -> bool {
        match self {
            Self::Setting(row) => row.is_bool,
            Self::Legacy(legacy) => legacy.is_bool(),
            Self::CheckConfig | Self::Version | Self::Ignored => true,
            Self::ConfigFile | Self::DiscoveryFallback | Self::V2Deprecation => false,
        }
    }
}

/// Returns the name of every flag that has an environment variable, sorted. `--check-config` has
/// none, because a leftover variable would make a service exit successfully instead of starting.
pub(super) fn names() -> BTreeSet<&'static str> {
    let settings = ROWS.iter().map(|row| row.flag).filter(|flag| !flag.is_empty());
    let others = ["config-file", "discovery-fallback", "v2-deprecation", "version"];
    settings.chain(legacy::names()).chain(others).chain(IGNORED).collect()
}

/// The configuration accumulated from the command line and the environment, before validation.
pub(super) struct PartialConfig {
    pub(super) config: Config,
    /// The flags that were set explicitly.
    pub(super) given: BTreeSet<&'static str>,
    pub(super) config_file: String,
    pub(super) check_config: bool,
    pub(super) version: bool,
    pub(super) fallback_is_proxy: bool,
    /// Warnings about the legacy flags that were used.
    pub(super) renamed: Vec<LogRecord>,
}

/// A reason to stop parsing the command line and exit.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ScanError {
    /// The user requested help.
    Help,
    /// The command line is malformed.
    Malformed(String),
}

impl PartialConfig {
    pub(super) fn new() -> Self {
        Self {
            config: Config::default(),
            given: BTreeSet::new(),
            config_file: String::new(),
            check_config: false,
            version: false,
            fallback_is_proxy: false,
            renamed: Vec::new(),
        }
    }

    /// Parses the arguments after the program name. Stops at the first argument that is not a flag
    /// and returns it.
    pub(super) fn scan(&mut self, args: &[String]) -> Result<Option<String>, ScanError> {
        let mut rest = args.iter();
        while let Some(argument) = rest.next() {
            if argument == "--" {
                return Ok(rest.next().cloned());
            }
            if argument == "-" || !argument.starts_with('-') {
                return Ok(Some(argument.clone()));
            }
            self.scan_flag(argument, &mut rest)?;
        }
        Ok(None)
    }

    /// Parses the flag `argument`, and takes its value from `rest` if it needs one.
    pub(super) fn scan_flag<'a>(
        &mut self,
        argument: &'a str,
        rest: &mut impl Iterator<Item = &'a String>,
    ) -> Result<(), ScanError> {
        let (name, value) = split_flag(argument).map_err(ScanError::Malformed)?;
        let Some(found) = FlagCategory::find(name) else {
            if name == "help" || name == "h" {
                return Err(ScanError::Help);
            }
            let text = format!("flag provided but not defined: -{name}");
            return Err(ScanError::Malformed(text));
        };

        let value = match value {
            Some(value) => value,
            None if found.is_bool() => "true",
            None => rest
                .next()
                .ok_or_else(|| ScanError::Malformed(format!("flag needs an argument: -{name}")))?,
        };

        self.assign(name, value).map_err(|reason| {
            let value = quote(value);
            ScanError::Malformed(if found.is_bool() {
                format!("invalid boolean value {value} for -{name}: {reason}")
            } else {
                format!("invalid value {value} for flag -{name}: {reason}")
            })
        })
    }

    /// Clears the defaults that other flags make meaningless. Fails if the v2 proxy is requested.
    pub(super) fn apply_flag_defaults(&mut self) -> Result<(), String> {
        let Self { config, given, .. } = self;
        if given.contains("listen-client-urls") && !given.contains("advertise-client-urls") {
            config.advertise_client_urls.clear();
        }
        let by_discovery = config.uses_discovery() || !config.discovery_srv_name.is_empty();
        if by_discovery && !given.contains("initial-cluster") {
            config.initial_cluster.clear();
        }
        if self.fallback_is_proxy {
            let reason = "v2 proxy is deprecated, and --discovery-fallback can't be configured as \
                          \"proxy\"";
            return Err(reason.to_owned());
        }
        Ok(())
    }

    /// Sets a flag to the value `text`. `name` must be a known flag.
    pub(super) fn assign(&mut self, name: &str, text: &str) -> Result<(), String> {
        let invalid = || "invalid value".to_owned();
        match FlagCategory::find(name).ok_or_else(|| format!("no such flag -{name}"))? {
            FlagCategory::Setting(row) => (row.set)(&mut self.config, text).or_else(|reason| {
                (row.set)(&mut self.config, &row.with_unit(text).ok_or(reason)?)
            })?,
            FlagCategory::Legacy(legacy) => {
                let taken = legacy.target().is_some_and(|target| self.given.contains(target));
                let note = if taken {
                    // The current flag is already set and takes precedence, but the legacy value
                    // must still be valid.
                    legacy.set(&mut Config::default(), text)?
                } else {
                    legacy.set(&mut self.config, text)?
                };
                self.renamed.push(note);
            }
            FlagCategory::CheckConfig => {
                self.check_config = parse_bool(text).map_err(|error| error.flag_text())?;
            }
            FlagCategory::ConfigFile => text.clone_into(&mut self.config_file),
            FlagCategory::DiscoveryFallback => {
                self.fallback_is_proxy = match text {
                    "exit" => false,
                    "proxy" => true,
                    _ => return Err(invalid()),
                };
            }
            FlagCategory::V2Deprecation => self.config.set_v2_deprecation(text)?,
            FlagCategory::Version => {
                self.version = parse_bool(text).map_err(|error| error.flag_text())?;
            }
            FlagCategory::Ignored => {}
        }

        if let Some(name) = names().get(name) {
            self.given.insert(name);
        }
        Ok(())
    }
}

/// Returns a warning for each deprecated flag for which `is_given` returns true.
pub(super) fn deprecations(is_given: impl Fn(&str) -> bool) -> Vec<LogRecord> {
    let used = DEPRECATED.iter().filter(|(name, _)| is_given(name));
    used.map(|(_, message)| record!(Warn, *message)).collect()
}
