//! `trial`: the command line, signals and output of a [trial](quoin_trial).

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quoin_backup::RemoteMember;
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagValues};
use quoin_cli::output;
use quoin_cli::process::Signal;
use quoin_client::{Options, Tls};
use quoin_config::Config;
use quoin_datadir::DataDir;
use quoin_gocompat::{UrlParts, escape_controls};
use quoin_server::check::{Replacement, as_replacement};
use quoin_trial::launch::Launch;
use quoin_trial::setup::Trial;
use quoin_trial::verdict::{Outcome, Verdict};
use tokio::signal::unix::{SignalKind, signal};

use crate::action::{UtlAction, UtlCommand, UtlInvocation, group};
use crate::files::{check_exists, failed};
use crate::login::credentials;
use crate::printer::UtlFormat;

const HELP: &str = "\
Compares quoin with a running etcd on its own traffic, and checks whether quoin can replace it.

Run it on the host of one member, and name that member with --pid, --manifest or --config-file. The
trial loads one snapshot, applies the entries of the member's WAL to quoin's store, and compares the
events, keys, leases, users and members. It does not join the cluster, and only reads etcd's files.

The trial runs for --duration, and until it has compared every key once. It stops early on SIGINT or
SIGTERM, or at the first difference. The exit code is 0 if it passed, 1 if there is a difference or
a preflight error, and 2 if it could not finish.
";

static FLAGS: &[Flag] = &[
    Flag::int("pid", "process ID of the member, whose flags and variables are read"),
    Flag::text("manifest", "path to the manifest of the member's pod"),
    Flag::text("config-file", "path to the member's configuration file"),
    Flag::duration("duration", "10m0s", "how long to compare (0 runs until stopped)"),
    Flag::text("scratch-dir", "directory for the trial's copy of the data")
        .with_default("/var/tmp"),
    Flag::text("endpoint", "client URL of the member (default: the one that it advertises)"),
    Flag::text("cacert", "CA bundle that verifies the members (default: the member's)"),
    Flag::text("cert", "TLS client certificate to present (default: the member's)"),
    Flag::text("key", "private key for --cert"),
    Flag::text("user", "user with the root role, if authentication is enabled"),
    Flag::text("password-file", "file that contains the password for --user"),
];

pub(super) const COMMAND: UtlCommand = UtlCommand {
    short: "Compares quoin with a running etcd, without changing that etcd",
    long: HELP,
    flags: FLAGS,
    group: group::MIGRATION,
    ..UtlCommand::new("trial", UtlAction::Trial)
};

const SAME_PATHS: &str = "run the trial as root or as etcd's user, where it sees the files at \
    etcd's paths: for an etcd in a container, in a container with the same mounts";

/// Pings detect a watch whose connection is dead. etcd rejects much more frequent ones.
const KEEPALIVE_TIME: Duration = Duration::from_secs(30);
/// This also bounds a login, for which etcd hashes the password.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// At the same priority as etcd, a trial delays etcd's requests on a host with few cores.
const TRIAL_NICE: i32 = 10;

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    let flags = &invocation.flags;
    let is_json = match UtlFormat::read(flags)? {
        UtlFormat::Simple => false,
        UtlFormat::Json => true,
        UtlFormat::Fields | UtlFormat::Table | UtlFormat::Protobuf => {
            return Err(Exit::bad_arguments("trial supports only --write-out=simple and json"));
        }
    };
    let settings = TrialSettings::read(flags)?;
    let launch = launch(flags)?;

    // The threads that start later inherit the value.
    let nice = rustix::process::getpriority_process(None).unwrap_or_default();
    quoin_platform::set_thread_nice(nice.max(TRIAL_NICE));
    let mut verdict = Verdict::default();
    if let Err(reason) = try_member(invocation, settings, &launch, &mut verdict) {
        verdict.error = Some(reason);
    }

    output::print(&if is_json { verdict.json() } else { verdict.text() })?;
    match verdict.outcome() {
        Outcome::Passed => Ok(()),
        Outcome::Failed => Err(Exit::with_code(1, String::new())),
        Outcome::Inconclusive => Err(Exit::with_code(2, String::new())),
    }
}

/// The trial's own flags. Their paths are absolute, because the trial enters etcd's directory.
struct TrialSettings {
    duration: Option<Duration>,
    scratch_dir: PathBuf,
    options: Options,
}

impl TrialSettings {
    fn read(flags: &FlagValues) -> Result<Self, Exit> {
        let duration = u64::try_from(flags.int("duration"));
        let duration =
            duration.map_err(|_| Exit::bad_arguments("--duration cannot be negative"))?;
        let scratch_dir = std::path::absolute(flags.text("scratch-dir"));
        let scratch_dir = scratch_dir.map_err(|_| Exit::bad_arguments("--scratch-dir is empty"))?;
        if flags.text("cert").is_empty() != flags.text("key").is_empty() {
            return Err(Exit::bad_arguments("--cert and --key must be used together"));
        }

        let file = |name| {
            let path = std::path::absolute(flags.text(name)).unwrap_or_default();
            path.to_string_lossy().into_owned()
        };
        let tls = Tls {
            cert_file: file("cert"),
            key_file: file("key"),
            trusted_ca_file: file("cacert"),
            ..Tls::default()
        };
        let options = Options {
            tls: Some(tls),
            credentials: credentials(flags)?,
            dial_timeout: DIAL_TIMEOUT,
            keepalive_time: KEEPALIVE_TIME,
            ..Options::default()
        };
        let duration = (duration > 0).then(|| Duration::from_nanos(duration));
        Ok(Self { duration, scratch_dir, options })
    }
}

fn launch(flags: &FlagValues) -> Result<Launch, Exit> {
    let launch = match ["pid", "manifest", "config-file"].map(|name| flags.is_set(name)) {
        [true, false, false] => Launch::of_process(flags.int("pid")),
        [false, true, false] => Launch::of_manifest(Path::new(&flags.text("manifest"))),
        [false, false, true] => Ok(Launch::of_config_file(&flags.text("config-file"))),
        _ => Err("name the member with one of --pid, --manifest and --config-file".to_owned()),
    };
    launch.map_err(Exit::bad_arguments)
}

/// Runs the preflight and the comparisons. Fails if the comparisons cannot start.
fn try_member(
    invocation: &UtlInvocation,
    mut settings: TrialSettings,
    launch: &Launch,
    verdict: &mut Verdict,
) -> Result<(), String> {
    let (config, dir) = read_configuration(invocation, launch, verdict)?;
    check_outside(&settings.scratch_dir, Path::new(&config.data_dir))?;
    check_outside(&settings.scratch_dir, &dir.wal())?;

    let endpoint = endpoint(&invocation.flags, &config)?;
    let is_tls = matches!(scheme_of(&endpoint).as_deref(), Some("https" | "unixs"));
    let given = settings.options.tls.take().unwrap_or_default();
    settings.options.tls = is_tls.then(|| with_member_files(given, &config));

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    let _entered = runtime.enter();
    let member = RemoteMember::connect(&endpoint, &settings.options);
    let trial = Trial {
        member: member.map_err(|error| format!("{endpoint}: {error}"))?,
        options: settings.options,
        launch: launch.clone(),
        config,
        dir,
        scratch_dir: settings.scratch_dir,
        deadline: settings.duration.map(|duration| Instant::now() + duration),
        is_stopped: Arc::default(),
    };
    let finished = runtime.block_on(run_until_signal(trial, std::mem::take(verdict)));
    *verdict = finished.map_err(|error| error.to_string())?;
    Ok(())
}

/// Checks the member's configuration, and finds its files. A file that the trial cannot read proves
/// nothing about the migration, so it is an error of the trial and no finding.
fn read_configuration(
    invocation: &UtlInvocation,
    launch: &Launch,
    verdict: &mut Verdict,
) -> Result<(Config, DataDir), String> {
    let invisible = |reason: String| format!("{reason}; {SAME_PATHS}");
    if let Some(dir) = &launch.working_dir {
        std::env::set_current_dir(dir).map_err(|error| invisible(failed("enter", dir, &error)))?;
    }
    let Replacement { config, problems, unreadable } =
        as_replacement(&launch.args, &launch.env, &[]);
    if let Some(reason) = unreadable {
        return Err(invisible(reason));
    }

    let Some(config) = config else {
        verdict.preflight.check_configuration(&problems, &launch.unknown_env);
        return Err("the member's configuration cannot be read".to_owned());
    };
    let dir = DataDir::new(Path::new(&config.data_dir)).with_wal(&config.wal_path());
    check_exists(invocation.fs.as_ref(), &dir.wal()).map_err(invisible)?;

    verdict.member.name.clone_from(&config.name);
    verdict.preflight.check_configuration(&problems, &launch.unknown_env);
    verdict.preflight.check_installer(&config);
    for line in verdict.preflight.lines() {
        output::eprint(&format!("{}\n", escape_controls(line.as_bytes())));
    }
    Ok((config, dir))
}

/// Runs the trial on a thread, while this task drives its connections. The first signal stops the
/// trial, and a second one terminates the process.
///
/// SIGHUP stops the trial only if its verdict would go to the terminal that has closed.
async fn run_until_signal(trial: Trial, mut verdict: Verdict) -> std::io::Result<Verdict> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let needs_terminal = std::io::stdout().is_terminal();
    let intercepted = [Signal::Terminate, Signal::Interrupt].map(Signal::intercept);

    let is_stopped = Arc::clone(&trial.is_stopped);
    let mut running = tokio::task::spawn_blocking(move || {
        trial.run(&mut verdict);
        verdict
    });
    tokio::select! {
        finished = &mut running => return Ok(finished?),
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        _ = hangup.recv(), if needs_terminal => {}
    }

    drop(intercepted);
    is_stopped.store(true, Ordering::Relaxed);
    Ok(running.await?)
}

/// Returns the member's client URL, with a scheme.
fn endpoint(flags: &FlagValues, config: &Config) -> Result<String, String> {
    let advertised = config.advertise_client_urls.first();
    let given = flags.text("endpoint");
    if given.is_empty() {
        let url = advertised.ok_or("the member advertises no client URL; set --endpoint")?;
        return Ok(url.as_str().to_owned());
    }
    if scheme_of(&given).is_some() {
        return Ok(given);
    }
    let scheme = if advertised.is_some_and(|url| url.is_tls()) { "https" } else { "http" };
    Ok(format!("{scheme}://{given}"))
}

/// Returns the scheme of `endpoint`, or `None` for a plain `host:port`.
fn scheme_of(endpoint: &str) -> Option<String> {
    let UrlParts { scheme, is_opaque, .. } = UrlParts::split(endpoint).ok()?;
    let is_socket = matches!(scheme.as_str(), "unix" | "unixs");
    (is_socket || !(is_opaque || scheme.is_empty())).then_some(scheme)
}

/// Completes `tls` with the files with which the member's own JSON gateway connects to it.
fn with_member_files(mut tls: Tls, config: &Config) -> Tls {
    if tls.cert_file.is_empty() {
        let (cert_file, key_file) = match config.client_cert_file.as_str() {
            "" => (&config.cert_file, &config.key_file),
            _ => (&config.client_cert_file, &config.client_key_file),
        };
        tls.cert_file.clone_from(cert_file);
        tls.key_file.clone_from(key_file);
    }

    // Without a CA, the member's own certificate verifies it. Nothing verifies those of auto TLS,
    // which often lack the advertised name.
    let files = [&tls.trusted_ca_file, &config.trusted_ca_file, &config.cert_file];
    let trusted_ca_file =
        files.into_iter().find(|file| !file.is_empty()).cloned().unwrap_or_default();
    let trusts_all = config.auto_tls && trusted_ca_file.is_empty();
    Tls { trusted_ca_file, trusts_all, ..tls }
}

/// Fails if the trial would write below `etcd_dir`.
fn check_outside(scratch_dir: &Path, etcd_dir: &Path) -> Result<(), String> {
    let existing = scratch_dir.ancestors().find_map(|dir| dir.canonicalize().ok());
    let etcd_dir = etcd_dir.canonicalize().map_err(|error| failed("open", etcd_dir, &error))?;
    if existing.is_some_and(|dir| dir.starts_with(&etcd_dir)) {
        return Err(format!("--scratch-dir must be outside etcd's directory {etcd_dir:?}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_name_is_no_scheme() {
        for plain in ["localhost:2379", "127.0.0.1:2379", "[::1]:2379", "localhost"] {
            assert_eq!(scheme_of(plain), None, "{plain}");
        }
        for (url, scheme) in
            [("https://a:1", "https"), ("unix:a:1", "unix"), ("unixs:///a", "unixs")]
        {
            assert_eq!(scheme_of(url).as_deref(), Some(scheme), "{url}");
        }
    }
}
