//! Loads the configuration from the arguments, environment and configuration file, and fills in the
//! defaults that depend on the host and network.
//!
//! See `quoin-config` for the settings and their validation.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;

use quoin_config::{
    self as config, Config, ConfigCheck, EarlyExit, IgnoredClusterSettings, ParsedConfig,
};
use quoin_gocompat::read_file;
use quoin_log::{self as log, LineFormat, Logger};

use crate::boot::{data_dir, initial_root};
use crate::network::default_host;
use crate::{bitnami, check};

/// The maximum size of a configuration file. etcd's sample file is 4 KiB.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// Loads the configuration, installs the logger, and fills in host-dependent defaults. Call this
/// before spawning any thread.
///
/// # Errors
/// Returns the exit code if the program should not start. All output has been written by then.
pub fn load() -> Result<Config, ExitCode> {
    let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    let args: Vec<String> = std::env::args_os().map(text).collect();
    let env: Vec<(String, String)> =
        std::env::vars_os().map(|(key, value)| (text(key), text(value))).collect();

    if let Some(started) = ConfigCheck::if_requested(&args, &env, read_bounded) {
        return Err(check::run(started));
    }
    let parsed = Config::parse(&args, &env, read_bounded).map_err(|exit| report(&exit))?;
    let ParsedConfig { mut config, log, notes, data_typos, ignored } = parsed;
    let settled = config.apply_derived_defaults(default_host());
    // This precedes the logger, which may create a file. Startup reports an unreadable directory.
    if !data_typos.is_empty() && matches!(data_dir::holds_member_and_store(&config), Ok(false)) {
        for typo in &data_typos {
            log::fatal!("refusing to start an empty member; a setting that locates its data looks \
                         misspelled", "error" => typo.to_string(), "data-dir" => &config.data_dir);
        }
        return Err(ExitCode::FAILURE);
    }
    // As in etcd, lines logged before the logger is configured are JSON, except in the legacy
    // capnslog format.
    let is_capnslog = log.format == LineFormat::Capnslog;
    if !is_capnslog {
        notes.early.iter().for_each(|note| log::early().write(note));
    }
    match Logger::open(&log) {
        Ok(logger) => log::install(logger),
        Err(reason) => return Err(report(&EarlyExit::invalid_log_outputs(&args, &reason))),
    };
    if is_capnslog {
        notes.early.iter().for_each(log::write);
    }
    for note in notes.configured.iter().chain(&settled) {
        log::write(note);
    }
    for mut typo in data_typos {
        typo.severity = config::ProblemSeverity::Warning;
        log::warn!("a setting that locates data looks misspelled, and is ignored",
            "error" => typo.to_string(), "data-dir" => &config.data_dir);
    }
    warn_on_first_start(&config, &ignored);
    if let Some(message) = initial_root::v2_warning(&config) {
        log::warn!(message);
    }
    let has_volume = Path::new(bitnami::VOLUME).is_dir();
    bitnami::warnings(&config, &env, has_volume).iter().for_each(log::write);
    let ignored = config.without_effect();
    if !ignored.is_empty() {
        log::warn!("some settings are accepted but have no effect", "settings" => ignored);
    }
    // quoin never needs to defragment, but scripts may look for this line at startup.
    let threshold = config.bootstrap_defrag_threshold_megabytes.saturating_mul(1 << 20);
    if threshold > 0 {
        log::info!("Skipping defragmentation", "bootstrap-defrag-threshold-bytes" => threshold);
    }
    Ok(config)
}

/// Warns about the ignored settings that matter only to a member without data.
fn warn_on_first_start(config: &Config, ignored: &IgnoredClusterSettings) {
    if ignored.names.is_empty() || !matches!(data_dir::holds_member(config), Ok(false)) {
        return;
    }
    log::warn!("the configuration file replaces these initial cluster settings",
        "settings" => ignored.names.clone());
    if let Some(advice) = ignored.join_conflict(config) {
        log::warn!("bootstrapping a new cluster instead of joining one", "reason" => advice);
    }
}

pub(crate) fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    read_file(path, MAX_FILE_BYTES)
}

/// Writes the output and log records of an early exit, and returns its exit code.
fn report(exit: &EarlyExit) -> ExitCode {
    // Ignore write errors, because there is nowhere to report them.
    drop(io::stdout().write_all(exit.stdout.as_bytes()));
    drop(io::stderr().write_all(exit.stderr.as_bytes()));
    for note in &exit.notes.early {
        log::early().write(note);
    }
    let configured = exit.log.as_deref().map(Logger::open).transpose();
    match &configured {
        Ok(logger) => {
            let logger = logger.as_ref().unwrap_or(log::early());
            exit.notes.configured.iter().for_each(|note| logger.write(note));
        }
        // Invalid log outputs take precedence over other configuration errors.
        Err(reason) => log::early().write(&config::failed(reason)),
    }
    ExitCode::from(exit.code)
}
