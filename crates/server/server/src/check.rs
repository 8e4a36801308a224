//! `etcd --check-config`: reports the problems of a configuration and of the files that it names.
//!
//! `quoin-config` checks the keys and values. This module runs the steps of startup that only read,
//! and collects their errors and logged warnings.
//!
//! Invariant: the check writes no file, opens no listener and contacts no server, except for DNS.

mod capture;
mod certificates;
mod paths;
mod urls;

use std::cell::OnceCell;
use std::path::Path;
use std::process::ExitCode;

use quoin_cli::output;
use quoin_config::ProblemSeverity::{Error, Warning};
use quoin_config::{ClusterState, Config, ConfigCheck, ConfigProblem, IgnoredClusterSettings, Url};
use quoin_gocompat::system_error;

use self::capture::{CheckPurpose, Report};
use crate::backup::PreparedBackup;
use crate::boot::{self, autopilot, blank, data_dir, initial_root};
use crate::configure::read_bounded;
use crate::network::default_host;

/// Completes the check and prints its result.
pub(crate) fn run(mut check: ConfigCheck) -> ExitCode {
    let config = check.config.take();
    let ignored = check.ignored.clone();
    let mut report = Report::new(check, CheckPurpose::Review);

    let mut summary = None;
    if let Some(mut config) = config {
        complete(&mut config, &mut report);
        paths::check_directories(&config, &mut report);
        summary = Some(examine(&config, &ignored, &mut report));
    }

    let problems = report.into_problems();
    let errors = problems.iter().filter(|problem| problem.severity == Error).count();
    let warnings = problems.len() - errors;

    let mut lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
    lines.extend(summary);
    lines.push(format!("{}, {}\n", count(errors, "error"), count(warnings, "warning")));
    match output::print(&lines.join("\n")) {
        Ok(()) if errors == 0 => ExitCode::SUCCESS,
        Ok(()) => ExitCode::FAILURE,
        Err(exit) => exit.report(),
    }
}

fn count(number: usize, noun: &str) -> String {
    if number == 1 { format!("1 {noun}") } else { format!("{number} {noun}s") }
}

/// The result of [`as_replacement`].
#[derive(Debug, Default)]
pub struct Replacement {
    /// The configuration, if it can be read.
    pub config: Option<Config>,
    /// An error is a setting with which quoin does not start, or rejects connections that etcd
    /// accepts. Every other problem is a warning.
    pub problems: Vec<ConfigProblem>,
    /// The error of a file that a start needs, and that the caller cannot read.
    pub unreadable: Option<String>,
}

/// Checks whether quoin can replace an etcd that runs with the arguments `args`, which start with
/// the program name, and the variables `env`. `peer_urls` are those at which other members dial it.
///
/// The caller may see the member's directories read-only, so this does not check for write access.
#[must_use]
pub fn as_replacement(
    args: &[String],
    env: &[(String, String)],
    peer_urls: &[String],
) -> Replacement {
    let unreadable = OnceCell::new();
    let read = |path: &Path| {
        read_bounded(path).inspect_err(|error| {
            unreadable.get_or_init(|| format!("open {}: {}", path.display(), system_error(error)));
        })
    };

    let starts = Config::parse(args, env, read).is_ok();
    let mut args = args.to_vec();
    args.insert(args.len().min(1), "--check-config".to_owned());
    let Some(mut check) = ConfigCheck::if_requested(&args, env, read) else {
        return Replacement::default();
    };
    if starts {
        check.demote_errors();
    }

    let peer_urls: Vec<Url> = peer_urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
    let has_tls_peers = peer_urls.iter().any(Url::is_tls);
    let mut config = check.config.take();
    let ignored = check.ignored.clone();
    let mut report = Report::new(check, CheckPurpose::Replacement { has_tls_peers });
    if let Some(config) = &mut config {
        complete(config, &mut report);
        if has_tls_peers {
            config.initial_advertise_peer_urls = peer_urls;
        }
        examine(config, &ignored, &mut report);
    }

    let unreadable = unreadable.into_inner().or(report.needed_bad_file.take());
    // The etcd that runs now, or after a rollback, may exit on a newer name.
    let mut problems = report.into_problems();
    problems.retain(|problem| !problem.suggests_newer_name());
    Replacement { config, problems, unreadable }
}

/// Fills in the defaults that depend on other settings or on the host.
fn complete(config: &mut Config, report: &mut Report) {
    paths::hide_inline_secrets(config, report);

    let has_default_dir = config.data_dir.is_empty();
    let host = if urls::needs_default_host(config) { default_host() } else { Ok(String::new()) };
    config.apply_derived_defaults(host);

    if has_default_dir {
        let dir = &config.data_dir;
        let message = format!("data-dir is not set, so the data is in ./{dir}");
        report.add(Warning, &["data-dir"], message);
    }
}

/// Runs the checks that need no write access, and returns a line that describes the effect of a
/// start.
fn examine(config: &Config, ignored: &IgnoredClusterSettings, report: &mut Report) -> String {
    // The caller reports an unreadable directory.
    let has_run = data_dir::holds_member(config).unwrap_or(false);

    paths::check_files(config, report);
    urls::check(config, has_run, report);
    certificates::check(config, report);
    check_services(config, report);
    check_auth(config, has_run, report);

    if config.force_new_cluster {
        let message = "force-new-cluster removes all other members at every start; use it once";
        report.add(Warning, &["force-new-cluster"], message.to_owned());
    }
    if !has_run && let Some(message) = ignored.join_conflict(config) {
        report.add(Warning, &["initial-cluster-state"], message);
    }

    format!("data directory {} {}", config.data_dir, start_effect(config, has_run))
}

/// Describes the content of the data directory, and what a start does with it.
fn start_effect(config: &Config, has_run: bool) -> &'static str {
    if has_run && !data_dir::holds_member_and_store(config).unwrap_or(true) {
        return "holds no member, but wal-dir holds the WAL of one";
    }
    if has_run {
        return "holds a member, which restarts";
    }
    if config.found_once && !blank::may_found(config) {
        return "holds no member; it waits to join a cluster";
    }
    if config.autopilot_size > 0 {
        return "holds no member; autopilot bootstraps or joins a cluster";
    }

    match config.initial_cluster_state {
        ClusterState::New => "holds no member; a start bootstraps a new cluster",
        ClusterState::Existing => "holds no member; a start joins an existing cluster",
    }
}

fn check_services(config: &Config, report: &mut Report) {
    report.step(&["listen-peer-urls"], autopilot::check_peer_port(config));
    report.step(&["witness"], boot::check_witness(&config.witness));
    report.step(&["auto-compaction-retention"], config.auto_compaction());
    if !config.audit_log.is_empty() {
        report.step(&["audit-log-rotation-config-json"], config.audit_log_rotation());
    }

    report.step(&["backup-to", "backup-key-file"], PreparedBackup::new(config));
}

fn check_auth(config: &Config, has_run: bool, report: &mut Report) {
    const FLAG: &str = "initial-root-password-file";
    report.step(&["auth-token", "bcrypt-cost"], boot::authenticator(config));
    if let Some(message) = initial_root::v2_warning(config) {
        report.add(Warning, &["enable-v2"], message.to_owned());
    }

    if config.initial_root_password_file.is_empty() || has_run {
        return;
    }
    if initial_root::needs_password(config) {
        report.step(&[FLAG], initial_root::read_password(config));
    } else if config.autopilot_size > 0
        && let Err(reason) = initial_root::read_password(config)
    {
        report.add(Warning, &[FLAG], format!("{reason}; this member cannot bootstrap a cluster"));
    }
}
