//! Loads the configuration from the arguments, environment and configuration file, and fills in the
//! defaults that depend on the host and network.
//!
//! See `quoin-config` for the settings and their validation.

use std::io::{self, Write as _};
use std::net::{SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quoin_config::{self as config, Config, EarlyExit, ParsedConfig, Url};
use quoin_gocompat::{read_file, system_error};
use quoin_log::{self as log, LineFormat, Logger};

/// The maximum size of a configuration file. etcd's sample file is 4 KiB.
const MAX_FILE_BYTES: u64 = 16 << 20;
/// How long a new member waits for peer host names to resolve, and its retry interval, as in etcd.
const RESOLVE_TIME_MAX: Duration = Duration::from_secs(30);
const RESOLVE_RETRY_DELAY: Duration = Duration::from_secs(1);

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

    let parsed = Config::parse(&args, &env, read_bounded).map_err(|exit| report(&exit))?;
    let ParsedConfig { mut config, log, notes } = parsed;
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
    let settled = config.apply_derived_defaults(default_host());
    for note in notes.configured.iter().chain(&settled) {
        log::write(note);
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
    Ok(config)
}

fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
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

/// Returns a [`resolve_host`] that retries, because a pod's DNS record appears after the pod has
/// started. All names share one deadline.
pub(crate) fn retrying_resolver() -> impl FnMut(&Url) -> Result<String, String> {
    let mut deadline = None;
    move |url| loop {
        let error = match resolve_host(url) {
            Ok(address) => return Ok(address),
            Err(error) => error,
        };
        if Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + RESOLVE_TIME_MAX) {
            return Err(error);
        }
        log::warn!("failed to resolve URL Host", "url" => url.to_string(),
            "host" => url.address(), "retry-interval" => RESOLVE_RETRY_DELAY, "error" => error);
        std::thread::sleep(RESOLVE_RETRY_DELAY);
    }
}

/// Resolves a URL's host and port to `address:port`. Like Go, it prefers IPv4.
///
/// # Errors
/// Returns the resolver's error message if the lookup fails.
pub(crate) fn resolve_host(url: &Url) -> Result<String, String> {
    let port = url.port().unwrap_or(0);
    let resolved = (url.host(), port).to_socket_addrs();
    let addresses = resolved.map_err(|error| system_error(&error))?;
    let first = addresses.min_by_key(SocketAddr::is_ipv6).map(|address| address.to_string());
    first.ok_or_else(|| format!("lookup {}: no such host", url.host()))
}

/// Returns this machine's source address on the default route. Connecting a UDP socket selects the
/// address without sending a packet.
///
/// # Errors
/// Returns etcd's error message if there is no default route.
fn default_host() -> Result<String, String> {
    // The remote addresses are reserved for documentation, so they always take the default route.
    let routes = [("0.0.0.0:0", "192.0.2.1:9"), ("[::]:0", "[2001:db8::1]:9")];
    for (local, remote) in routes {
        let socket = UdpSocket::bind(local).and_then(|socket| {
            socket.connect(remote)?;
            socket.local_addr()
        });
        if let Ok(address) = socket {
            return Ok(address.ip().to_string());
        }
    }
    Err("could not find default route".to_owned())
}
