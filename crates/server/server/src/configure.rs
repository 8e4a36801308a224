//! Loads the configuration from the arguments, environment and configuration file, and fills in the
//! defaults that depend on the host and network.
//!
//! See `quoin-config` for the settings and their validation.
//!
//! Invariant: a configuration that is refused here leaves no file behind, except for its log.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;

use quoin_config::{
    self as config, Config, ConfigCheck, ConfigLogRecords, ConfigProblem, EarlyExit,
    IgnoredClusterSettings, ParsedConfig,
};
use quoin_gocompat::read_file;
use quoin_log::{self as log, LineFormat, LogSettings, Logger};

use crate::boot::{data_dir, initial_root};
use crate::network::default_host;
use crate::{check, other_images};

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
    other_images::take_root_password(&mut config, &env);
    let derived = config.apply_derived_defaults(default_host());

    // This precedes the logger, which may create a file.
    check_typos(&config, &data_typos)?;
    check_data_elsewhere(&config)?;
    install_logger(&args, &log, &notes)?;

    notes.configured.iter().chain(&derived).for_each(log::write);
    warn_about_typos(&config, data_typos);
    warn_on_first_start(&config, &ignored);
    warn_about_ineffective_settings(&config);
    Ok(config)
}

/// Refuses to start an empty member if a setting that locates its data looks misspelled.
fn check_typos(config: &Config, typos: &[ConfigProblem]) -> Result<(), ExitCode> {
    // Startup reports an unreadable directory.
    if typos.is_empty() || data_dir::holds_member_and_store(config).unwrap_or(true) {
        return Ok(());
    }

    for typo in typos {
        log::fatal!("refusing to start an empty member; a setting that locates its data looks \
                     misspelled", "error" => typo.to_string(), "data-dir" => &config.data_dir);
    }
    Err(ExitCode::FAILURE)
}

/// Refuses to start an empty member in a container whose data or volume is in another directory.
fn check_data_elsewhere(config: &Config) -> Result<(), ExitCode> {
    let working_dir = std::env::current_dir().unwrap_or_default();
    let data_dir = Path::new(&config.data_dir);
    let intended = other_images::intended_data_dir(Path::new("/"), &working_dir, data_dir);
    let Some(intended) = intended else { return Ok(()) };
    if data_dir::holds_member(config).unwrap_or(true) {
        return Ok(());
    }

    log::fatal!("refusing to start an empty member; this container has its data in another \
                 directory",
        "data-dir" => &config.data_dir, "use" => format!("--data-dir={intended}"));
    Err(ExitCode::FAILURE)
}

/// Installs the configured logger, and writes the records that precede it.
fn install_logger(
    args: &[String],
    settings: &LogSettings,
    notes: &ConfigLogRecords,
) -> Result<(), ExitCode> {
    // As in etcd, lines logged before the logger is configured are JSON, except in the legacy
    // capnslog format.
    let is_capnslog = settings.format == LineFormat::Capnslog;
    if !is_capnslog {
        notes.early.iter().for_each(|note| log::early().write(note));
    }

    match Logger::open(settings) {
        Ok(logger) => log::install(logger),
        Err(reason) => return Err(report(&EarlyExit::invalid_log_outputs(args, &reason))),
    };

    if is_capnslog {
        notes.early.iter().for_each(log::write);
    }
    Ok(())
}

/// Logs the typos that [`check_typos`] tolerates, because the member has data.
fn warn_about_typos(config: &Config, typos: Vec<ConfigProblem>) {
    for mut typo in typos {
        typo.severity = config::ProblemSeverity::Warning;
        log::warn!("a setting that locates data looks misspelled, and is ignored",
            "error" => typo.to_string(), "data-dir" => &config.data_dir);
    }
}

/// Warns about the ignored settings that matter only to a member without data.
fn warn_on_first_start(config: &Config, ignored: &IgnoredClusterSettings) {
    if ignored.names.is_empty() || data_dir::holds_member(config).unwrap_or(true) {
        return;
    }

    log::warn!("the configuration file replaces these initial cluster settings",
        "settings" => ignored.names.clone());
    if let Some(advice) = ignored.join_conflict(config) {
        log::warn!("bootstrapping a new cluster instead of joining one", "reason" => advice);
    }
}

/// Logs the settings and variables that do less than an operator may expect.
fn warn_about_ineffective_settings(config: &Config) {
    if let Some(message) = initial_root::v2_warning(config) {
        log::warn!(message);
    }

    let ignored = config.without_effect();
    if !ignored.is_empty() {
        log::warn!("some settings are accepted but have no effect", "settings" => ignored);
    }

    // quoin never needs to defragment, but scripts may look for this line at startup.
    let threshold = config.bootstrap_defrag_threshold_megabytes.saturating_mul(1 << 20);
    if threshold > 0 {
        log::info!("Skipping defragmentation", "bootstrap-defrag-threshold-bytes" => threshold);
    }
}

/// Reads a configuration file of at most [`MAX_FILE_BYTES`].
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
