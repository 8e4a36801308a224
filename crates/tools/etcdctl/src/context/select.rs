//! Decides which context a v2 or v3 command uses, and fills the command's unset flags from it.
//!
//! The rule: flags and variables override the context, and the context applies unless they name a
//! server outside it. Servers and identity are each overridden as a whole, other fields one by one.
//!
//! | named by | no endpoints, or its own | others in a flag | others in a variable |
//! |---|---|---|---|
//! | `--context` | used | used | error |
//! | `ETCDCTL_CONTEXT` | used | ignored | error |
//! | `current-context` | used; with endpoints, only if TLS needs it | ignored | ignored |
//!
//! A forgotten variable is an error because either choice could send a write to the wrong cluster.

use std::collections::BTreeSet;
use std::fs::canonicalize;

use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagValues};
use quoin_gocompat::quote;

use super::model::{Context, FIELDS, NO_CONTEXT};
use super::store::ContextFile;
use crate::target::CommandTarget;
use crate::v2::with_scheme;

/// The environment variable of `--context`.
pub(crate) const NAME_VARIABLE: &str = "ETCDCTL_CONTEXT";
/// The flags of both APIs that locate a cluster, each with its environment variable.
pub(crate) const ENDPOINT_VARIABLES: [(&str, &str); 4] = [
    ("discovery-srv", "ETCDCTL_DISCOVERY_SRV"),
    ("endpoints", "ETCDCTL_ENDPOINTS"),
    ("endpoint", "ETCDCTL_ENDPOINT"),
    ("peers", "ETCDCTL_PEERS"),
];

/// Looks up a non-empty environment variable.
pub(crate) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns the value of a non-empty environment variable of this process.
pub(crate) fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    value.map(|value| value.to_string_lossy().into_owned())
}

/// Fills `flags` from the context that applies, if any, and returns the target and the context's
/// name. `flags` has the values of environment variables, and `known` the API's global flags.
pub(crate) fn apply(
    flags: &mut FlagValues,
    known: &'static [Flag],
    variables: Variables<'_>,
) -> Result<(CommandTarget, Option<String>), Exit> {
    let given = flags.clone();
    let context = choose(flags, known, variables, ContextFile::load_required)?;
    if let Some(context) = &context {
        fill(flags, known, variables, context)?;
    }

    let name = context.map(|context| context.name);
    Ok((CommandTarget::new(&given, flags, name.as_deref(), variables), name))
}

/// Returns the name of the context that a command with `flags` would use.
pub(crate) fn name_in_effect(flags: &FlagValues, known: &[Flag]) -> Result<Option<String>, Exit> {
    Ok(choose(flags, known, &variable, ContextFile::load)?.map(|context| context.name))
}

/// A setting that the user gave.
struct GivenSetting {
    flag: &'static str,
    text: String,
    /// The environment variable that it came from, if any.
    variable: Option<&'static str>,
}

impl GivenSetting {
    fn find(
        flags: &FlagValues,
        variables: Variables<'_>,
        flag: &'static str,
        name: &'static str,
    ) -> Option<Self> {
        let typed = flags.typed(flag);
        let exported = variables(name);
        let variable = (typed.is_none() || typed == exported).then_some(name);
        Some(Self { flag, text: typed.or(exported)?, variable })
    }

    /// Returns the settings that locate a cluster for the API whose flags are `known`. Any other
    /// setting would displace the context's endpoints and leave the default ones.
    fn endpoints(flags: &FlagValues, known: &[Flag], variables: Variables<'_>) -> Vec<Self> {
        let find = |&(flag, name): &(_, _)| Self::find(flags, variables, flag, name);
        let is_read = |given: &Self| {
            known.iter().any(|flag| flag.name == given.flag)
                && (given.flag == "endpoints" || !given.text.is_empty())
        };
        ENDPOINT_VARIABLES.iter().filter_map(find).filter(is_read).collect()
    }

    /// Returns whether this setting names only servers of `context`.
    fn is_within(&self, context: &Context) -> bool {
        let field = if self.flag == "discovery-srv" { self.flag } else { "endpoints" };
        let own = context.value(field).unwrap_or_default();
        let has_tls = ["cacert", "cert"].iter().any(|field| context.value(field).is_some());
        let full = |url: &str| with_scheme(url.trim().trim_end_matches('/'), has_tls);
        let own: BTreeSet<String> = own.split(',').map(full).collect();
        !self.text.is_empty() && self.text.split(',').all(|url| own.contains(&full(url)))
    }
}

pub(super) fn choose(
    flags: &FlagValues,
    known: &[Flag],
    variables: Variables<'_>,
    load: impl FnOnce() -> Result<ContextFile, Exit>,
) -> Result<Option<Context>, Exit> {
    let endpoints = GivenSetting::endpoints(flags, known, variables);
    let Some(name) = GivenSetting::find(flags, variables, "context", NAME_VARIABLE) else {
        let current = load().and_then(|file| file.current());
        if endpoints.is_empty() {
            return current;
        }
        // An error in the file must not break a script that names its endpoints.
        let is_own = |context: &Context| endpoints.iter().all(|given| given.is_within(context));
        let own = current.ok().flatten().filter(is_own);
        return Ok(own.filter(|context| is_needed_for_tls(context, flags, variables)));
    };

    if name.text.is_empty() {
        return Err(Exit::bad_arguments("empty string is passed to --context option"));
    }
    if name.text.eq_ignore_ascii_case(NO_CONTEXT) {
        return Ok(None);
    }
    if endpoints.iter().any(|given| given.text.is_empty()) {
        return Err(Exit::bad_arguments("empty string is passed to --endpoints option"));
    }

    let context = load()?.named(&name.text)?;
    let others: Vec<_> = endpoints.iter().filter(|given| !given.is_within(&context)).collect();
    if let Some(variable) = others.iter().find_map(|given| given.variable) {
        return Err(Exit::bad_arguments(format!(
            "{variable} names servers that are not in context {}; unset it, or select no context",
            quote(&context.name)
        )));
    }
    Ok((others.is_empty() || name.variable.is_none()).then_some(context))
}

/// Returns whether a command lacks the TLS files to connect without `context`. Any other command
/// that names its endpoints is complete, and must not gain a user or a password prompt.
fn is_needed_for_tls(context: &Context, flags: &FlagValues, variables: Variables<'_>) -> bool {
    let has = |flag, v2_flag, v2_variable| {
        flags.is_set(flag) || GivenSetting::find(flags, variables, v2_flag, v2_variable).is_some()
    };
    if context.value("cacert").is_some() {
        return !has("cacert", "ca-file", "ETCDCTL_CA_FILE")
            && !flags.is_set("insecure-skip-tls-verify");
    }
    context.value("cert").is_some() && !has("cert", "cert-file", "ETCDCTL_CERT_FILE")
}

pub(super) fn fill(
    flags: &mut FlagValues,
    known: &'static [Flag],
    variables: Variables<'_>,
    context: &Context,
) -> Result<(), Exit> {
    let has_endpoints = !GivenSetting::endpoints(flags, known, variables).is_empty();
    let is_v2 = flags.defines("username");
    let given = |flag, v2_flag, v2_variable| {
        let v2 = GivenSetting::find(flags, variables, v2_flag, v2_variable).filter(|_| is_v2);
        v2.map(|given| given.text).or_else(|| flags.typed(flag))
    };
    let user = given("user", "username", "ETCDCTL_USERNAME");
    let cert = given("cert", "cert-file", "ETCDCTL_CERT_FILE");

    // A server prefers a login to a certificate, so the context's login would hide another one.
    let has_login = user.is_some() || flags.is_set("password");
    let is_other_cert = cert.is_some_and(|cert| !is_same_file(&cert, context.value("cert")));
    let is_other_user = flags.is_set("auth-jwt-token")
        || user.as_deref().is_some_and(|user| Some(user) != context.value("user"))
        || (is_other_cert && !has_login);

    for (field, _) in FIELDS {
        let Some(flag) = known.iter().find(|flag| flag.name == *field) else { continue };
        let is_overridden = match *field {
            "endpoints" | "discovery-srv" => has_endpoints,
            "user" | "password" => is_other_user,
            "auth-jwt-token" => has_login || is_other_cert,
            _ => false,
        };
        if is_overridden || flags.is_set(field) {
            continue;
        }
        let value = match *field {
            "password" => context.password()?,
            _ => context.value(field).map(str::to_owned),
        };
        if let Some(value) = value {
            flags.set(flag, &value).map_err(|_| {
                Exit::failure(format!("context {} has an invalid `{field}`", quote(&context.name)))
            })?;
        }
    }
    Ok(())
}

fn is_same_file(path: &str, other: Option<&str>) -> bool {
    let real = |path: &str| canonicalize(path).unwrap_or_else(|_| path.into());
    other.is_some_and(|other| real(path) == real(other))
}
