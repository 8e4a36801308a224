//! The global flags and their environment variables, and the clients that they configure.
//!
//! A flag `--some-name` can also be set as `ETCDCTL_SOME_NAME`. Setting both is an error, because
//! one value would be ignored. A named context supplies the flags that neither sets.

use std::ffi::OsStr;
use std::time::Duration;

use crate::v2::{Servers, cause, password};
use quoin_api::history::HistoryId;
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagKind, FlagValues};
use quoin_cli::output;
use quoin_client::{Client, Credentials, Observer, Options, Tls, discover};
use quoin_gocompat::quote;
use quoin_log::{fatal, warn};

use crate::action::{CtlAction, CtlInvocation};
use crate::context;
use crate::errors::connect_error;
use crate::log;
use crate::printer::{CtlFormat, Printer, Style};
use crate::target::{CommandTarget, DEFAULT_ENDPOINT};

const PREFIX: &str = "ETCDCTL_";
/// The variable that selects the API version. etcd's own etcdctl honored it until 3.5.
pub(crate) const API: &str = "ETCDCTL_API";
/// Environment variables that `watch` reads itself.
const WATCH_VARIABLES: &[&str] = &["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];
/// The environment variable that sets the default of `del --ask`.
pub(crate) const ASK_VARIABLE: &str = "ETCDCTL_ASK";
/// The flags whose variable is ignored if its value is invalid, because scripts for etcd's etcdctl
/// run with such values. The flags that select or authenticate the cluster are not among them.
const LENIENT_FLAGS: &[&str] = &[
    "cluster",
    "command-timeout",
    "debug",
    "dial-timeout",
    "hex",
    "insecure-skip-tls-verify",
    "keepalive-time",
    "keepalive-timeout",
    "max-recv-bytes",
    "max-request-bytes",
];
/// The flags that an invalid variable turns off, as in etcd. Ignoring it would allow plaintext.
const PLAINTEXT_FLAGS: &[&str] = &["insecure-discovery", "insecure-transport"];

pub(crate) static FLAGS: &[Flag] = &[
    Flag::list("endpoints", DEFAULT_ENDPOINT, "comma-separated server endpoints"),
    Flag::text("context", "named context to connect with, or none (see etcdctl context)"),
    Flag::bool("debug", "print the values of the global flags before running the command"),
    Flag::text("write-out", "output format: simple, fields, json, protobuf or table")
        .letter('w')
        .with_default("simple"),
    Flag::bool("hex", "print byte strings and IDs in hexadecimal"),
    Flag::duration("dial-timeout", "2s", "timeout for one connection attempt"),
    Flag::duration("command-timeout", "5s", "timeout for each request"),
    Flag::duration("keepalive-time", "2s", "idle time before sending a keepalive ping"),
    Flag::duration("keepalive-timeout", "6s", "timeout for the response to a keepalive ping"),
    Flag::int("max-request-bytes", "maximum request size in bytes (0 means 2 MiB)"),
    Flag::int("max-recv-bytes", "maximum response size in bytes (0 means 2 GiB)"),
    Flag::bool(
        "insecure-transport",
        "use plaintext unless another flag or the endpoint requires TLS",
    )
    .with_default("true"),
    Flag::bool("insecure-discovery", "accept discovered endpoints that do not use TLS")
        .with_default("true"),
    Flag::bool("insecure-skip-tls-verify", "skip server certificate checks (for testing only)"),
    Flag::text("cert", "TLS client certificate file"),
    Flag::text("key", "TLS client private key file"),
    Flag::text("cacert", "CA bundle used to verify server certificates"),
    Flag::text("auth-jwt-token", "JWT to authenticate with, instead of a user and password"),
    Flag::text("user", "name[:password] to authenticate as; prompts for a missing password"),
    Flag::text("password", "password for authentication"),
    Flag::text("discovery-srv", "domain to query for the SRV records of the cluster").letter('d'),
    Flag::text("discovery-srv-name", "service name suffix for SRV discovery"),
];

/// The flags that [`Globals::destination`] reads.
pub(crate) mod destination {
    use super::Flag;

    pub(crate) const CONTEXT: Flag = Flag::text("dest-context", "named context of the destination");
    pub(crate) const CERT: Flag =
        Flag::text("dest-cert", "TLS client certificate file for the destination");
    pub(crate) const KEY: Flag =
        Flag::text("dest-key", "TLS client private key file for the destination");
    pub(crate) const CACERT: Flag =
        Flag::text("dest-cacert", "CA bundle used to verify the destination's certificates");
    pub(crate) const INSECURE_TRANSPORT: Flag =
        Flag::bool("dest-insecure-transport", "use plaintext for the destination")
            .with_default("true");
    pub(crate) const USER: Flag =
        Flag::text("dest-user", "name[:password] to authenticate as at the destination");
    pub(crate) const PASSWORD: Flag =
        Flag::text("dest-password", "password for the destination user");
}

/// How long a command on a terminal waits for the history of its context.
const HISTORY_TIMEOUT: Duration = Duration::from_millis(500);

/// The validated global settings of a command.
#[derive(Clone, Debug)]
pub(crate) struct Globals {
    pub(crate) endpoints: Vec<String>,
    pub(crate) printer: Printer,
    pub(crate) options: Options,
    /// All flags of the command, including values from the environment and the context.
    pub(crate) flags: FlagValues,
    pub(crate) target: CommandTarget,
    /// Whether the command reads only one member's state, and so needs no quorum.
    pub(crate) reads_locally: bool,
    /// The name of the context in effect.
    pub(crate) context: Option<String>,
}

impl Globals {
    /// Merges the environment variables and the context into the flags, and validates the result.
    pub(crate) async fn read(invocation: &CtlInvocation) -> Result<Self, Exit> {
        let given = flags_with_environment(invocation)?;
        let mut flags = given.clone();
        let (target, context) = context::apply(&mut flags, FLAGS, &context::variable)?;
        target.remember();
        if flags.bool("debug") {
            show(&flags, &given, &inherited(invocation), context.as_deref());
        }
        Ok(Self { context, ..Self::of(flags, target, "Password: ").await? })
    }

    /// Like `read`, but fails instead of prompting for a password.
    pub(crate) async fn read_without_prompt(invocation: &CtlInvocation) -> Result<Self, Exit> {
        let mut flags = flags_with_environment(invocation)?;
        let (target, _) = context::apply(&mut flags, FLAGS, &context::variable)?;
        let user = flags.text("user");
        let has_secret = ["password", "auth-jwt-token"].iter().any(|it| !flags.text(it).is_empty());
        if !user.is_empty() && !user.contains(':') && !has_secret {
            return Err(Exit::silent());
        }
        Self::of(flags, target, "").await
    }

    async fn of(flags: FlagValues, target: CommandTarget, prompt: &str) -> Result<Self, Exit> {
        let endpoints = endpoints(&flags).await?;
        for name in ["cert", "key", "cacert"] {
            if flags.is_set(name) && flags.text(name).is_empty() {
                let message = format!("empty string is passed to --{name} option");
                return Err(Exit::bad_arguments(message));
            }
        }

        let Some(format) = CtlFormat::parse(&flags.text("write-out")) else {
            return Err(Exit::bad_feature("unsupported output format"));
        };
        let style = Style { hex: flags.bool("hex"), value_only: false };
        let printer = Printer { format, style };

        let credentials = credentials(&flags, &target, prompt).await?;
        let options = Options { credentials, tls: tls(&flags), ..options(&flags) };
        if format == CtlFormat::Protobuf {
            output::disable_escaping();
        }

        let globals = Self {
            endpoints,
            printer,
            options,
            flags,
            target,
            reads_locally: false,
            context: None,
        };
        cause::remember(globals.servers());
        Ok(globals)
    }

    /// Returns the TLS settings for endpoints whose scheme does not specify them.
    pub(crate) fn tls(&self) -> Option<Tls> {
        self.options.tls.clone()
    }

    /// Returns the timeout for one RPC.
    pub(crate) fn command_timeout(&self) -> Option<Duration> {
        self.options.command_timeout
    }

    /// Creates an authenticated client of all endpoints.
    pub(crate) async fn client(&self) -> Result<Client, Exit> {
        let client = self.client_of(self.endpoints.clone(), "etcd-client").await;
        let client = client.map_err(connect_error)?;
        // A script would pay for the request, and would not read the warning.
        if self.context.is_some()
            && quoin_cli::progress::is_interactive()
            && let Ok(silent) = self.anonymous_client(self.endpoints.clone(), Some(HISTORY_TIMEOUT))
            && let Ok(response) = silent.histories().await
        {
            self.note_history(response.local.unwrap_or_default().id());
        }
        Ok(client)
    }

    /// Creates a client that neither logs in nor logs failed attempts.
    pub(crate) fn anonymous_client(
        &self,
        endpoints: Vec<String>,
        command_timeout: Option<Duration>,
    ) -> Result<Client, quoin_client::Error> {
        Client::connect(Options {
            endpoints,
            command_timeout,
            credentials: None,
            ..self.options.clone()
        })
    }

    /// Warns if the cluster of the context has had another history.
    pub(crate) fn note_history(&self, history: HistoryId) {
        if let Some(name) = &self.context {
            context::note_history(name, &self.endpoints, history);
        }
    }

    /// Creates a client of all endpoints that does not log failed attempts, for commands that
    /// expect failures.
    pub(crate) async fn silent_client(&self) -> Result<Client, Exit> {
        let client = self.silent_client_of(self.endpoints.clone(), self.options.command_timeout);
        client.await.map_err(connect_error)
    }

    /// Like `silent_client`, but with the given endpoints and RPC timeout.
    pub(crate) async fn silent_client_of(
        &self,
        endpoints: Vec<String>,
        command_timeout: Option<Duration>,
    ) -> Result<Client, quoin_client::Error> {
        let options = Options { endpoints, command_timeout, ..self.options.clone() };
        self.log_in(Client::connect_preferring_leader(options)?).await
    }

    /// Creates a client that can get one member's status even without a quorum. Failed attempts are
    /// logged under `logger`, if one is given.
    pub(crate) async fn status_client(
        &self,
        endpoint: &str,
        command_timeout: Option<Duration>,
        logger: Option<&'static str>,
    ) -> Result<Client, quoin_client::Error> {
        let observer =
            logger.map(|logger| Observer::new(move |attempt| log::failed_attempt(logger, attempt)));
        let endpoints = vec![endpoint.to_owned()];
        let options = Options { endpoints, command_timeout, observer, ..self.options.clone() };
        let client = Client::connect_for_status(options)?;
        client.authenticate_for_status().await?;
        Ok(client)
    }

    /// Like `status_client`, but for whichever endpoint responds, and without logging.
    pub(crate) async fn any_status_client(&self) -> Result<Client, Exit> {
        let options = Options { endpoints: self.endpoints.clone(), ..self.options.clone() };
        let client = Client::connect_for_status(options).map_err(connect_error)?;
        client.authenticate_for_status().await.map_err(connect_error)?;
        Ok(client)
    }

    /// Like `silent_client`, but with this RPC timeout unless the user set `--command-timeout`.
    pub(crate) async fn silent_client_with_timeout(&self, limit: Duration) -> Result<Client, Exit> {
        let is_set = self.flags.is_set("command-timeout");
        let limit = if is_set { self.options.command_timeout } else { Some(limit) };
        self.silent_client_of(self.endpoints.clone(), limit).await.map_err(connect_error)
    }

    /// Returns the same endpoints and credentials for HTTP requests, such as v2 lookups.
    pub(crate) fn servers(&self) -> Servers {
        let credentials = match &self.options.credentials {
            Some(Credentials::Password { user, password }) => {
                Some((user.clone(), password.clone()))
            }
            Some(Credentials::Token(_)) | None => None,
        };
        let mut servers = Servers::new(&self.endpoints, self.tls(), credentials);
        if let Some(Credentials::Token(token)) = &self.options.credentials {
            servers.token = Some(token.clone());
        }
        servers
    }

    /// Creates a client without an RPC timeout, unless the user set `--command-timeout`.
    pub(crate) async fn client_without_timeout(&self) -> Result<Client, quoin_client::Error> {
        self.without_default_timeout().client_of(self.endpoints.clone(), "client").await
    }

    /// Returns these settings without an RPC timeout, unless the user set one above zero.
    pub(crate) fn without_default_timeout(&self) -> Self {
        let mut globals = self.clone();
        let is_zero = self.options.command_timeout == Some(Duration::ZERO);
        if is_zero || !self.flags.is_set("command-timeout") {
            globals.options.command_timeout = None;
        }
        globals
    }

    /// Returns the settings of the second cluster. The `--dest-*` flags override `--dest-context`
    /// as the global flags override `--context`. Only timeouts and sizes come from the first.
    pub(crate) async fn destination(&self, endpoint: Option<String>) -> Result<Self, Exit> {
        let mut flags = FlagValues::new(FLAGS.iter().collect());
        for flag in FLAGS {
            let own = self.flags.typed(&format!("dest-{}", flag.name));
            let value = match (flag.name, flag.kind) {
                ("endpoints", _) => endpoint.clone(),
                ("context", _) => own.or_else(|| Some(context::NO_CONTEXT.to_owned())),
                (name, FlagKind::Duration | FlagKind::Int) => self.flags.typed(name),
                _ => own.filter(|value| !value.is_empty()),
            };
            if let Some(value) = value {
                flags.set(flag, &value).map_err(Exit::bad_arguments)?;
            }
        }

        let (target, context) = context::apply(&mut flags, FLAGS, &|_| None)?;
        if endpoint.is_none() && context.is_none() {
            return Err(Exit::bad_arguments("the destination needs an endpoint or a context"));
        }
        crate::target::add_destination();
        Ok(Self { context, ..Self::of(flags, target, "Destination Password: ").await? })
    }

    /// Creates an authenticated client of `endpoints`. Failed attempts are logged under `logger`.
    pub(crate) async fn client_of(
        &self,
        endpoints: Vec<String>,
        logger: &'static str,
    ) -> Result<Client, quoin_client::Error> {
        let observer = Observer::new(move |attempt| log::failed_attempt(logger, attempt));
        let options = Options { endpoints, observer: Some(observer), ..self.options.clone() };
        self.log_in(Client::connect_preferring_leader(options)?).await
    }

    async fn log_in(&self, client: Client) -> Result<Client, quoin_client::Error> {
        match client.authenticate().await {
            Ok(()) => Ok(client),
            // A login is a log entry, which cannot commit without a quorum.
            Err(error @ quoin_client::Error::Deadline { .. }) if self.reads_locally => {
                let rejected = quoin_client::Error::Server(quoin_api::error::Error::AuthFailed);
                let login = client.log_in_locally().await;
                login.map_err(|local| if local == rejected { local } else { error })
            }
            Err(error) => Err(error),
        }
    }
}

/// Returns the target of a command that prompts before it reads its global settings.
pub(crate) fn target_of(invocation: &CtlInvocation) -> Result<CommandTarget, Exit> {
    let mut flags = flags_with_environment(invocation)?;
    Ok(context::apply(&mut flags, FLAGS, &context::variable)?.0)
}

/// Returns the command's flags, with the values of their environment variables.
pub(crate) fn flags_with_environment(invocation: &CtlInvocation) -> Result<FlagValues, Exit> {
    let mut flags = invocation.flags.clone();
    let is_watch = invocation.path.last().is_some_and(|last| last.action == CtlAction::Watch);
    let own = |name: &str| {
        [ASK_VARIABLE, context::FILE_VARIABLE].contains(&name)
            || (is_watch && WATCH_VARIABLES.contains(&name))
    };
    // `fill_from_env` warns about any other unknown `ETCDCTL_` variable, as a likely typo.
    let environment = std::env::vars_os().filter(|(name, _)| !name.to_str().is_some_and(own));
    fill_from_env(&mut flags, &inherited(invocation), environment)?;
    Ok(flags)
}

/// Returns the flags that the command inherits from its parents. Only these have environment
/// variables.
fn inherited(invocation: &CtlInvocation) -> Vec<&'static Flag> {
    let Some((_, above)) = invocation.path.split_last() else {
        return Vec::new();
    };
    let mut flags: Vec<&Flag> = above.iter().flat_map(|command| command.shared_flags).collect();
    flags.sort_by_key(|flag| flag.name);
    flags
}

fn variable_of(flag: &Flag) -> String {
    format!("{PREFIX}{}", flag.name.to_ascii_uppercase().replace('-', "_"))
}

/// Fills unset flags from their environment variables. Fails if a flag and its variable are both
/// set.
fn fill_from_env(
    flags: &mut FlagValues,
    inherited: &[&'static Flag],
    environment: impl Iterator<Item = (impl AsRef<OsStr>, impl AsRef<OsStr>)>,
) -> Result<(), Exit> {
    for (name, value) in environment {
        let name = name.as_ref().to_string_lossy();
        let value = value.as_ref().to_string_lossy();
        if !name.starts_with(PREFIX) || name == API {
            continue;
        }

        let Some(flag) = inherited.iter().find(|flag| variable_of(flag) == name) else {
            // The value may be a password under a misspelled name.
            warn!("unrecognized environment variable", "environment-variable" => name.into_owned());
            continue;
        };
        if flags.is_set(flag.name) {
            // etcd logs this at fatal level and exits, so print no further error.
            fatal!(
                "conflicting environment variable is shadowed by corresponding command-line flag \
                 (either unset environment variable or disable flag))",
                "environment-variable" => name.into_owned(),
            );
            return Err(Exit::silent());
        }

        // As in etcd, an empty variable counts as unset.
        if value.is_empty() {
            continue;
        }
        set_from_variable(flags, flag, &value).map_err(|reason| {
            let value = quote(value.as_bytes());
            Exit::bad_arguments(format!("invalid value {value} for {name}: {reason}"))
        })?;
    }
    Ok(())
}

/// Sets `flag` to the `value` of its variable. An invalid value is an error, except for
/// [`LENIENT_FLAGS`], which stay unset, and [`PLAINTEXT_FLAGS`], which become false.
pub(crate) fn set_from_variable(
    flags: &mut FlagValues,
    flag: &'static Flag,
    value: &str,
) -> Result<(), String> {
    match flags.set(flag, value) {
        Err(reason) if LENIENT_FLAGS.contains(&flag.name) => {
            warn_of_invalid_variable(&variable_of(flag), value, reason);
            Ok(())
        }
        Err(reason) if PLAINTEXT_FLAGS.contains(&flag.name) => {
            warn!("reading invalid environment variable as false",
                "environment-variable" => format!("{}={value}", variable_of(flag)),
                "error" => reason);
            flags.set(flag, "false")
        }
        outcome => outcome,
    }
}

/// Warns that the command runs without the variable `name`.
pub(crate) fn warn_of_invalid_variable(name: &str, value: &str, reason: String) {
    warn!("ignoring invalid environment variable",
        "environment-variable" => format!("{name}={value}"), "error" => reason);
}

/// Prints the flags for `--debug`. Secrets come from `given`, which lacks those of the context.
fn show(flags: &FlagValues, given: &FlagValues, inherited: &[&Flag], context: Option<&str>) {
    for flag in inherited {
        let value = match (flag.name, context) {
            ("context", None) => continue,
            ("context", Some(name)) => name.to_owned(),
            ("password" | "auth-jwt-token", _) => given.text(flag.name),
            _ => flags.value(flag.name).to_string(),
        };
        output::eprint(&format!("{}={value}\n", variable_of(flag)));
    }
}

/// Returns the endpoints from SRV discovery, falling back to `--endpoints`.
async fn endpoints(flags: &FlagValues) -> Result<Vec<String>, Exit> {
    let given = || flags.list("endpoints").iter().map(|text| text.trim().to_owned()).collect();
    let domain = flags.text("discovery-srv");
    if domain.is_empty() {
        return Ok(given());
    }
    let found = discover(&domain, &flags.text("discovery-srv-name")).await;
    let mut endpoints = found.map_err(Exit::failure)?;
    if !flags.bool("insecure-discovery") {
        endpoints.retain(|endpoint| {
            let is_secure = !endpoint.starts_with("http://");
            if !is_secure {
                let endpoint = quote(endpoint.as_bytes());
                output::eprint(&format!("ignoring discovered insecure endpoint {endpoint}\n"));
            }
            is_secure
        });
    }
    Ok(if endpoints.is_empty() { given() } else { endpoints })
}

/// Returns the credentials that the flags specify, prompting for a password if needed.
async fn credentials(
    flags: &FlagValues,
    target: &CommandTarget,
    prompt: &str,
) -> Result<Option<Credentials>, Exit> {
    let token = flags.text("auth-jwt-token");
    if !token.is_empty() {
        return Ok(Some(Credentials::Token(token)));
    }

    let user = flags.text("user");
    let password = flags.text("password");
    let (user, password) = match (user.is_empty(), password.is_empty()) {
        (true, _) => return Ok(None),
        (false, true) => password::credentials(Some(target), prompt, &user, Exit::failure).await?,
        // With a separate password, the user name may contain a colon.
        (false, false) => (user, password),
    };
    Ok(Some(Credentials::Password { user, password }))
}

/// Returns the TLS settings for endpoints whose scheme does not specify them.
fn tls(flags: &FlagValues) -> Option<Tls> {
    // With secure SRV discovery, verify certificates against the domain, because the host names
    // come from unauthenticated DNS.
    let is_trusted = !flags.bool("insecure-discovery");
    let tls = Tls {
        cert_file: flags.text("cert"),
        key_file: flags.text("key"),
        trusted_ca_file: flags.text("cacert"),
        server_name: if is_trusted { flags.text("discovery-srv") } else { String::new() },
        trusts_all: flags.bool("insecure-skip-tls-verify"),
    };
    tls_if(!flags.bool("insecure-transport"), tls)
}

/// Returns `tls` if TLS was requested or any TLS setting differs from the default.
fn tls_if(is_wanted: bool, tls: Tls) -> Option<Tls> {
    (is_wanted || tls != Tls::default()).then_some(tls)
}

fn options(flags: &FlagValues) -> Options {
    // As in Go, a negative timeout expires immediately.
    let time = |name| Duration::from_nanos(u64::try_from(flags.int(name)).unwrap_or(0));
    let size = |name| usize::try_from(flags.int(name)).ok().filter(|&size| size > 0);
    Options {
        dial_timeout: time("dial-timeout"),
        command_timeout: Some(time("command-timeout")),
        keepalive_time: time("keepalive-time"),
        keepalive_timeout: time("keepalive-timeout"),
        max_send_bytes: size("max-request-bytes"),
        max_recv_bytes: size("max-recv-bytes"),
        ..Options::default()
    }
}

#[cfg(test)]
mod tests {
    use quoin_cli::flags::parse;

    use super::*;

    /// Parses `line` and fills the unset flags from `environment`.
    fn complete_words(line: &str, environment: &[(&str, &str)]) -> Result<FlagValues, Exit> {
        let flags: Vec<&Flag> = FLAGS.iter().collect();
        let words = line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
        let mut values = parse(flags.clone(), words).unwrap().flags;
        fill_from_env(&mut values, &flags, environment.iter().copied())?;
        Ok(values)
    }

    #[test]
    fn environment_fills_unset_flags() {
        let environment = [("ETCDCTL_WRITE_OUT", "json"), ("ETCDCTL_HEX", ""), ("PATH", "/bin")];
        let values = complete_words("", &environment).unwrap();
        assert_eq!(values.text("write-out"), "json");
        assert!(!values.is_set("hex"));
        complete_words("", &[("ETCDCTL_API", "3")]).unwrap();
    }

    #[test]
    fn setting_both_flag_and_variable_is_an_error() {
        let exit = complete_words("--hex", &[("ETCDCTL_HEX", "true")]).unwrap_err();
        assert_eq!(exit, Exit::silent(), "the error was already logged");
    }

    #[test]
    fn invalid_variable_leaves_the_default() {
        for (name, value, flag) in [
            ("ETCDCTL_COMMAND_TIMEOUT", "5", "command-timeout"),
            ("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "yes", "insecure-skip-tls-verify"),
            ("ETCDCTL_MAX_RECV_BYTES", "1G", "max-recv-bytes"),
        ] {
            assert!(!complete_words("", &[(name, value)]).unwrap().is_set(flag), "{name}");
        }
    }

    #[test]
    fn invalid_variable_that_selects_the_cluster_is_an_error() {
        let exit = complete_words("", &[("ETCDCTL_ENDPOINTS", "\"a:1")]).unwrap_err();
        assert!(format!("{exit:?}").contains("ETCDCTL_ENDPOINTS"), "{exit:?}");
    }

    #[test]
    fn invalid_variable_never_allows_plaintext() {
        for value in ["no", "yes"] {
            let flags = complete_words("", &[("ETCDCTL_INSECURE_TRANSPORT", value)]).unwrap();
            assert_eq!(tls(&flags), Some(Tls::default()), "{value}");

            let flags = complete_words("", &[("ETCDCTL_INSECURE_DISCOVERY", value)]).unwrap();
            assert!(!flags.bool("insecure-discovery"), "{value}");
        }
    }

    #[tokio::test]
    async fn waiting_commands_obey_only_a_timeout_that_the_user_set() {
        let cases = [("", None), ("--command-timeout=5s", Some(5)), ("--command-timeout=0", None)];
        for (line, expected) in cases {
            let mut flags = complete_words(line, &[("ETCDCTL_CONTEXT", "none")]).unwrap();
            let (target, _) = context::apply(&mut flags, FLAGS, &|_| None).unwrap();
            let globals = Globals::of(flags, target, "").await.unwrap();
            let timeout = globals.without_default_timeout().command_timeout();
            assert_eq!(timeout, expected.map(Duration::from_secs), "{line}");
        }
    }

    #[test]
    fn any_tls_flag_enables_tls() {
        let tls = |line: &str| tls(&complete_words(line, &[]).unwrap());
        assert_eq!(tls(""), None);
        assert_eq!(tls("--discovery-srv=example.com"), None);
        assert_eq!(tls("--insecure-transport=false"), Some(Tls::default()));
        let trusts_all = Some(Tls { trusts_all: true, ..Tls::default() });
        assert_eq!(tls("--insecure-skip-tls-verify"), trusts_all);
        let trusted_ca_file = "ca.pem".to_owned();
        let trusts_one = Some(Tls { trusted_ca_file, ..Tls::default() });
        assert_eq!(tls("--cacert=ca.pem --insecure-transport"), trusts_one);
        let server_name = "example.com".to_owned();
        let named = Some(Tls { server_name, ..Tls::default() });
        assert_eq!(tls("--discovery-srv=example.com --insecure-discovery=false"), named);
    }

    #[test]
    fn zero_and_negative_values_are_clamped() {
        let line = "--command-timeout=-1s --keepalive-time=0s --max-request-bytes=-1";
        let options = options(&complete_words(line, &[]).unwrap());
        assert_eq!(options.command_timeout, Some(Duration::ZERO));
        assert_eq!(options.keepalive_time, Duration::ZERO);
        assert_eq!(options.max_send_bytes, None);
    }
}
