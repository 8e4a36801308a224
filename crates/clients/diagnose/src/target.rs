//! The cluster that a command works on, from which every suggested `etcdctl` command is built.
//!
//! Invariants:
//! - A suggested command reaches the same cluster whatever the current context is, or fails.
//! - It contains no password and no token.

use serde::{Deserialize, Serialize};

use crate::shell_quote;

/// The settings that locate a cluster, as opposed to those that authenticate a client.
const LOCATIONS: [&str; 2] = ["endpoints", "discovery-srv"];

/// How `etcdctl` reaches a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlTarget {
    /// The settings to repeat, in order.
    pub settings: Vec<TargetSetting>,
}

/// A global flag of `etcdctl`, or its environment variable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetSetting {
    /// The flag's name, without dashes.
    pub name: String,
    /// The value, unquoted.
    pub value: String,
    /// Whether it came from the environment. It is then repeated as an assignment, because setting
    /// both a flag and its variable is an error.
    pub is_variable: bool,
}

impl CtlTarget {
    /// Returns a shell command that runs `etcdctl` with `arguments` on this cluster.
    pub fn command(&self, arguments: &str) -> String {
        let mut assignments = String::new();
        let mut flags = String::new();
        for setting in &self.settings {
            let value = shell_quote(setting.value.as_bytes());
            if setting.is_variable {
                assignments += &format!("{}={value} ", setting.variable());
            } else {
                flags += &format!("--{}={value} ", setting.name);
            }
        }
        format!("{assignments}etcdctl {flags}{arguments}")
    }

    /// Like [`Self::command`], for the members at the comma-separated `endpoints`.
    pub fn command_at(&self, endpoints: &str, arguments: &str) -> String {
        // Only as flags do a context and endpoints that it does not list go together.
        let mut settings = self.settings.clone();
        let mut unset = String::new();
        for setting in settings.iter_mut().filter(|setting| setting.is_variable) {
            if setting.name == "context" || LOCATIONS.contains(&setting.name.as_str()) {
                unset += &format!("-u {} ", setting.variable());
                setting.is_variable = false;
            }
        }
        settings.retain(|setting| !LOCATIONS.contains(&setting.name.as_str()));
        settings.push(TargetSetting::flag("endpoints", endpoints));

        let command = Self { settings }.command(arguments);
        if unset.is_empty() { command } else { format!("env {unset}{command}") }
    }

    /// Directs the commands that `text` has in backticks at this cluster.
    pub fn aim(&self, text: &str) -> String {
        text.replace("`etcdctl ", &format!("`{}", self.command("")))
    }
}

impl TargetSetting {
    /// Returns a setting that is repeated as a flag.
    pub fn flag(name: &str, value: &str) -> Self {
        Self { name: name.to_owned(), value: value.to_owned(), is_variable: false }
    }

    /// Returns the name of the flag's environment variable.
    pub fn variable(&self) -> String {
        format!("ETCDCTL_{}", self.name.to_ascii_uppercase().replace('-', "_"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_repeat_flags_and_variables_in_their_own_form() {
        let context = TargetSetting { is_variable: true, ..TargetSetting::flag("context", "prod") };
        let flags = [("endpoints", "a:1,b:1"), ("cacert", "$ca")];
        let mut settings = vec![context];
        settings.extend(flags.map(|(name, value)| TargetSetting::flag(name, value)));
        let target = CtlTarget { settings };

        assert_eq!(
            target.aim("run `etcdctl du`"),
            "run `ETCDCTL_CONTEXT=prod etcdctl --endpoints=a:1,b:1 --cacert='$ca' du`"
        );
        assert_eq!(
            target.command_at("c:1", "defrag"),
            "env -u ETCDCTL_CONTEXT etcdctl --context=prod --cacert='$ca' --endpoints=c:1 defrag"
        );
    }
}
