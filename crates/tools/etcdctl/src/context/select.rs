//! Decides which context a v2 or v3 command uses, and fills the command's unset flags from it.
//!
//! | named by | no endpoints | its own endpoints | others in a flag | others in a variable |
//! |---|---|---|---|---|
//! | `--context` | used | used | used | error |
//! | `ETCDCTL_CONTEXT` | used | used | ignored | error |
//! | `current-context` | used | ignored | ignored | ignored |
//!
//! A forgotten variable is an error because either choice could send a write to the wrong cluster.

use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagValue, FlagValues};
use quoin_gocompat::quote;

use super::model::{Context, FIELDS, NO_CONTEXT};
use super::store::ContextFile;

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
pub(super) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns the value of a non-empty environment variable of this process.
pub(crate) fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    value.map(|value| value.to_string_lossy().into_owned())
}

/// Fills `flags` from the context that applies, if any, and returns its name. `flags` already has
/// the values of environment variables, and `known` defines the global flags of its API.
pub(crate) fn apply(
    flags: &mut FlagValues,
    known: &'static [Flag],
) -> Result<Option<String>, Exit> {
    let Some(context) = choose(flags, known, &variable, ContextFile::load_required)? else {
        return Ok(None);
    };
    fill(flags, known, &variable, &context)?;
    Ok(Some(context.name))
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
        let typed = flags.is_set(flag).then(|| match flags.value(flag) {
            FlagValue::List(items) => items.join(","),
            other => other.to_string(),
        });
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
        self.text.split(',').all(|url| own.split(',').any(|known| known == url.trim()))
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
        // With endpoints, do not even read the file: an error in it must not break a script.
        return if endpoints.is_empty() { load()?.current() } else { Ok(None) };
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

pub(super) fn fill(
    flags: &mut FlagValues,
    known: &'static [Flag],
    variables: Variables<'_>,
    context: &Context,
) -> Result<(), Exit> {
    let has_endpoints = !GivenSetting::endpoints(flags, known, variables).is_empty();
    let is_v2 = known.iter().any(|flag| flag.name == "username");
    let v2_user = GivenSetting::find(flags, variables, "username", "ETCDCTL_USERNAME");
    let user = v2_user.filter(|_| is_v2).map(|given| given.text);
    let user = user.or_else(|| flags.is_set("user").then(|| flags.text("user")));
    // The context's password belongs to the context's user only.
    let is_other_user = flags.is_set("auth-jwt-token")
        || user.as_deref().is_some_and(|user| Some(user) != context.value("user"));
    let has_login = user.is_some() || flags.is_set("password");
    for (field, _) in FIELDS {
        let Some(flag) = known.iter().find(|flag| flag.name == *field) else { continue };
        let is_overridden = match *field {
            "endpoints" | "discovery-srv" => has_endpoints,
            "user" | "password" => is_other_user,
            "auth-jwt-token" => has_login,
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
