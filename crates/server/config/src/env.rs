//! Environment variables. Each flag has one: `ETCD_` plus the flag name in upper case with
//! underscores.
//!
//! Setting both a flag and its variable is an error, because the intended value is ambiguous.

use std::collections::BTreeSet;

use quoin_gocompat::quote;
use quoin_log::{LogRecord, record};

use super::flags::{PartialConfig, names};

pub(super) const PREFIX: &str = "ETCD_";
/// The variable with root's initial password in Bitnami's image. It has no flag.
pub const ROOT_PASSWORD_VARIABLE: &str = "ETCD_ROOT_PASSWORD";
/// The same for a file with that password.
pub const ROOT_PASSWORD_FILE_VARIABLE: &str = "ETCD_ROOT_PASSWORD_FILE";
/// Replaces a password in the log.
const HIDDEN: &str = "******";

/// An error in the environment that prevents startup.
pub(super) enum EnvError {
    /// A variable has an invalid value.
    Value(String),
    /// A variable and its flag are both set. Holds the fatal log record.
    Conflict(LogRecord),
}

/// Returns the name of the environment variable for a flag.
pub(super) fn variable(flag: &str) -> String {
    format!("{PREFIX}{}", flag.to_uppercase().replace('-', "_"))
}

/// Returns the value of a variable. An empty variable counts as unset.
pub(super) fn lookup<'a>(env: &'a [(String, String)], name: &str) -> Option<&'a str> {
    let found = env.iter().find(|(key, _)| key == name);
    found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
}

impl PartialConfig {
    /// Returns the path of the configuration file, or an empty string if there is none.
    pub(super) fn config_path(&self, env: &[(String, String)]) -> String {
        match self.config_file.as_str() {
            "" => lookup(env, &variable("config-file")).unwrap_or_default().to_owned(),
            path => path.to_owned(),
        }
    }
}

/// Sets every flag that is not on the command line from its environment variable. Appends log
/// records to `notes`.
pub(super) fn apply(
    draft: &mut PartialConfig,
    env: &[(String, String)],
    notes: &mut Vec<LogRecord>,
) -> Result<(), EnvError> {
    let version = variable("version");
    let special = lookup(env, &version);
    if let Some(value) = special {
        let key = version.clone();
        let value = value.to_owned();
        let message = "cannot set special environment variable";
        notes.push(record!(Warn, message, "key" => key, "value" => value));
    }

    let given: BTreeSet<String> = draft.given.iter().map(|name| variable(name)).collect();
    let mut used = BTreeSet::new();
    let mut wrong = None;
    for name in names() {
        let key = variable(name);
        let Some(value) = lookup(env, &key) else { continue };
        if given.contains(&key) || key == version {
            continue;
        }

        let shown = if name.ends_with("password") { HIDDEN } else { value };
        match draft.assign(name, value) {
            Ok(()) => notes.push(record!(
                Info,
                "recognized and used environment variable",
                "variable-name" => &key,
                "variable-value" => shown.to_owned(),
            )),
            Err(reason) => {
                wrong = Some(format!("invalid value {} for {key}: {reason}", quote(value)));
            }
        }
        used.insert(key);
    }

    for (key, _) in env {
        if used.contains(key) || (special.is_some() && *key == version) {
            continue;
        }
        if given.contains(key) {
            let message = "conflicting environment variable is shadowed by corresponding \
                           command-line flag (either unset environment variable or disable flag))";
            let conflict = record!(Fatal, message, "environment-variable" => key);
            return Err(EnvError::Conflict(conflict));
        }
        if needs_flag(key) {
            let message = "unrecognized environment variable";
            // The value may be a secret that is meant for another program.
            notes.push(record!(Warn, message, "environment-variable" => key));
        }
    }

    wrong.map_or(Ok(()), |reason| Err(EnvError::Value(reason)))
}

/// Returns whether the variable `name` has no effect unless it belongs to a flag.
pub(super) fn needs_flag(name: &str) -> bool {
    name.starts_with(PREFIX)
        && ![ROOT_PASSWORD_VARIABLE, ROOT_PASSWORD_FILE_VARIABLE].contains(&name)
}
