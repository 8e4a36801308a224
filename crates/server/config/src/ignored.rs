//! The flags and variables that a configuration file replaces.
//!
//! `etcdctl member add` prints the `initial-cluster` variables. A member with a file ignores them,
//! as in etcd, and may bootstrap a cluster instead of joining one. That is only a warning, because
//! a stale variable next to a correct file is a working setup.

use crate::env::{lookup, variable};
use crate::flags::{PartialConfig, names};
use crate::settings::Config;
use crate::value::ClusterState;

const STATE: &str = "initial-cluster-state";
const FLAGS: [&str; 3] = ["initial-cluster", STATE, "initial-cluster-token"];

/// The ignored flags and variables that would have determined a first start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IgnoredClusterSettings {
    /// Their names.
    pub names: Vec<String>,
    /// The name of the one that asks to join an existing cluster.
    join_request: Option<String>,
}

impl IgnoredClusterSettings {
    /// Collects the settings of a member that has a configuration file.
    pub(crate) fn find(draft: &PartialConfig, env: &[(String, String)]) -> Self {
        let flags = FLAGS.into_iter().filter(|flag| draft.given.contains(flag));
        let variables = FLAGS.map(variable).into_iter().filter(|name| lookup(env, name).is_some());
        let join_request = if draft.config.initial_cluster_state == ClusterState::Existing {
            Some(format!("--{STATE}"))
        } else {
            Some(variable(STATE)).filter(|name| lookup(env, name) == Some("existing"))
        };
        let names = flags.map(|flag| format!("--{flag}")).chain(variables).collect();
        Self { names, join_request }
    }

    /// Returns advice if a first start with `config` bootstraps a cluster despite a request to join
    /// one.
    pub fn join_conflict(&self, config: &Config) -> Option<String> {
        let bootstraps =
            config.initial_cluster_state == ClusterState::New && config.autopilot_size == 0;
        let name = self.join_request.as_ref().filter(|_| bootstraps)?;
        Some(format!(
            "{name}=existing is ignored, and the file bootstraps a new cluster; to join one, set \
             initial-cluster and \"{STATE}: existing\" in the file, and start with an empty data \
             directory"
        ))
    }
}

/// Returns the names of all flags and variables that are set next to a configuration file.
pub(crate) fn ignored_names(draft: &PartialConfig, env: &[(String, String)]) -> Vec<String> {
    let mut ignored = Vec::new();
    for flag in names().into_iter().filter(|flag| !["config-file", "version"].contains(flag)) {
        if draft.given.contains(flag) {
            ignored.push(format!("--{flag}"));
        }
        if lookup(env, &variable(flag)).is_some() {
            ignored.push(variable(flag));
        }
    }
    ignored
}
