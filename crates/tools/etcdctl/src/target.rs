//! The cluster and the user of the running command, for prompts and suggested commands.
//!
//! The target is recorded once, when the flags, the variables and the context have been merged.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use quoin_cli::flags::FlagValues;
use quoin_cli::output;
use quoin_diagnose::{CtlTarget, TargetSetting};
use quoin_gocompat::one_line;

use crate::context::{self, Variables};

/// The endpoint of a command without endpoints and without a context.
pub(crate) const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";

/// The global flags that locate a cluster or identify a user, each with its spellings in v2 mode,
/// which take precedence there. None holds a token.
const REPEATED_FLAGS: &[(&str, &[&str])] = &[
    ("context", &["context"]),
    ("endpoints", &["endpoints", "endpoint", "peers"]),
    ("discovery-srv", &["discovery-srv"]),
    ("discovery-srv-name", &["discovery-srv-name"]),
    ("insecure-discovery", &["insecure-discovery"]),
    ("insecure-transport", &["insecure-transport"]),
    ("insecure-skip-tls-verify", &["insecure-skip-tls-verify"]),
    ("cacert", &["ca-file", "cacert"]),
    ("cert", &["cert-file", "cert"]),
    ("key", &["key-file", "key"]),
    ("user", &["username", "user"]),
];

static CURRENT: OnceLock<CommandTarget> = OnceLock::new();
static HAS_DESTINATION: AtomicBool = AtomicBool::new(false);

/// A cluster, and the identity with which a command uses it.
#[derive(Clone, Debug)]
pub(crate) struct CommandTarget {
    pub(crate) ctl: CtlTarget,
    /// Names the context or the endpoints.
    pub(crate) cluster: String,
    /// Describes the user, without a secret.
    pub(crate) identity: String,
}

impl CommandTarget {
    /// Describes the target of a command. `merged` is `given` with the values of `context`.
    pub(crate) fn new(
        given: &FlagValues,
        merged: &FlagValues,
        context: Option<&str>,
        variables: Variables<'_>,
    ) -> Self {
        let mut settings = settings_of(given, variables);
        let location = ["discovery-srv", "endpoints"].iter().find_map(|name| find(&settings, name));
        let cluster = match (context, &location) {
            (Some(name), Some(location)) => format!("context {name} at {location}"),
            (Some(name), None) => format!("context {name}"),
            (None, Some(location)) => location.clone(),
            (None, None) => DEFAULT_ENDPOINT.to_owned(),
        };

        // Make the defaults explicit, because the current context can change.
        match (context, location) {
            (Some(name), _) if find(&settings, "context").is_none() => {
                settings.insert(0, TargetSetting::flag("context", name));
            }
            (None, None) => settings.push(TargetSetting::flag("endpoints", DEFAULT_ENDPOINT)),
            (Some(_), _) | (None, Some(_)) => {}
        }
        if let (Some(_), Some(path)) = (context, variables(context::FILE_VARIABLE)) {
            let path = std::path::absolute(&path).map_or(path, |it| it.display().to_string());
            let file = TargetSetting::flag("context-file", &path);
            settings.insert(0, TargetSetting { is_variable: true, ..file });
        }
        Self { ctl: CtlTarget { settings }, cluster, identity: identity(merged, variables) }
    }

    /// Makes this the target of the process.
    pub(crate) fn remember(&self) {
        CURRENT.get_or_init(|| self.clone());
    }

    /// Names the cluster and the user on stderr, which leaves piped output as it is.
    pub(crate) fn announce(&self) {
        let text = format!("Target: {}, {}", self.cluster, self.identity);
        output::eprint(&format!("{}\n", one_line(text.as_bytes())));
    }
}

/// Returns the target of the process, once a command has read its flags.
pub(crate) fn current() -> Option<&'static CommandTarget> {
    CURRENT.get()
}

/// Returns the command that runs `etcdctl` with `arguments` on the target of the process.
pub(crate) fn command(arguments: &str) -> String {
    ctl().command(arguments)
}

/// Records that the process also uses a second cluster.
pub(crate) fn add_destination() {
    HAS_DESTINATION.store(true, Ordering::Relaxed);
}

/// Directs the commands that `text` has in backticks at the target of the process. With two
/// clusters, an error can come from either, so the user must fill in the endpoint.
pub(crate) fn aim(text: &str) -> String {
    either_ctl().aim(text)
}

/// Like [`command`], for advice that can be about either of two clusters.
pub(crate) fn command_on_either(arguments: &str) -> String {
    either_ctl().command(arguments)
}

fn either_ctl() -> CtlTarget {
    if HAS_DESTINATION.load(Ordering::Relaxed) {
        return CtlTarget { settings: vec![TargetSetting::flag("endpoints", "URL")] };
    }
    ctl()
}

fn ctl() -> CtlTarget {
    current().map(|target| target.ctl.clone()).unwrap_or_default()
}

/// Strips the user and password from an endpoint URL.
///
/// A URL parser would leave in a password that has an unescaped `/`, `?` or `#`.
pub(crate) fn without_user(endpoint: &str) -> String {
    let (scheme, rest) = endpoint.split_once("://").unwrap_or(("", endpoint));
    let host = rest.rsplit_once('@').map_or(rest, |(_, host)| host);
    if scheme.is_empty() { host.to_owned() } else { format!("{scheme}://{host}") }
}

/// Returns the settings of `flags` and of their variables under their v3 names, without passwords.
fn settings_of(flags: &FlagValues, variables: Variables<'_>) -> Vec<TargetSetting> {
    let is_v2 = flags.defines("username");
    let variable = |name| variables(&TargetSetting::flag(name, "").variable());
    let mut settings = Vec::new();
    for &(name, v2_names) in REPEATED_FLAGS {
        let names = if is_v2 { v2_names } else { &[name] };
        let value_of =
            |name| flags.typed(name).filter(|it| !it.is_empty()).or_else(|| variable(name));
        let Some(value) = names.iter().copied().find_map(value_of) else { continue };

        let value = match name {
            "endpoints" => value.split(',').map(without_user).collect::<Vec<_>>().join(","),
            "user" => value.split(':').take(1).collect(),
            _ => value,
        };
        let is_variable = variable(name).is_some();
        settings.push(TargetSetting { is_variable, ..TargetSetting::flag(name, &value) });
    }
    settings
}

fn find(settings: &[TargetSetting], name: &str) -> Option<String> {
    settings.iter().find(|setting| setting.name == name).map(|setting| setting.value.clone())
}

fn identity(flags: &FlagValues, variables: Variables<'_>) -> String {
    if flags.is_set("auth-jwt-token") {
        return "the user of a token".to_owned();
    }

    let settings = settings_of(flags, variables);
    if let Some(user) = find(&settings, "user") {
        return format!("user {user}");
    }
    match find(&settings, "cert") {
        Some(path) => format!("the user of {path}"),
        None => "no user".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use quoin_cli::flags::parse;

    use super::*;
    use crate::globals::FLAGS;

    #[test]
    fn commands_repeat_the_connection_flags_without_secrets() {
        for (typed, context, repeated) in [
            ("--password=secret", Some("staging"), "--context=staging"),
            ("--endpoints=a:1,b:2 --user=root:secret", None, "--endpoints=a:1,b:2 --user=root"),
            ("--cacert=$ca", None, "--cacert='$ca' --endpoints=127.0.0.1:2379"),
            (
                "--auth-jwt-token=secret --endpoints=http://r:secret@a:1",
                None,
                "--endpoints=http://a:1",
            ),
        ] {
            let words = typed.split(' ').map(|word| word.as_bytes().to_vec()).collect();
            let flags = parse(FLAGS.iter().collect(), words).unwrap().flags;
            let target = CommandTarget::new(&flags, &flags, context, &|_| None);
            assert_eq!(target.ctl.command("du"), format!("etcdctl {repeated} du"));
            assert!(!format!("{target:?}").contains("secret"));
        }
    }
}
