//! The text that `member replace` gives the operator to copy: the command that continues a run, and
//! the replacement's settings as keys of a configuration file.

use quoin_diagnose::shell_quote;

use super::plan::{FinalRole, ReplaceRequest};
use crate::target;

const CONFIG_FILE: &str = "\
A member with --config-file ignores these variables. Set these keys in its file before you start it;
with `initial-cluster-state: new`, it would take its old ID or could found an empty cluster:";

/// Returns the command that continues `request`.
pub(super) fn command_line(request: &ReplaceRequest) -> String {
    let option = |name: &str, value: &str| format!(" --{name}={}", shell_quote(value.as_bytes()));
    let mut line = target::command("member replace ");
    line += &shell_quote(request.argument.as_bytes());
    line += &option("peer-urls", &request.peer_urls.join(","));
    line.extend(request.force_id.map(|id| format!(" --force-id={id:x}")));
    line.extend(request.cluster_id.map(|id| format!(" --cluster-id={id:x}")));
    line + match request.role {
        FinalRole::Voter => "",
        FinalRole::Learner => " --learner",
        FinalRole::Replica => " --read-replica",
    }
}

/// Restates `variables`, which has lines of the form `ETCD_SOME_NAME="value"`, as YAML keys.
pub(super) fn config_keys(variables: &str) -> String {
    let pairs = variables.lines().filter_map(|line| line.strip_prefix("ETCD_")?.split_once('='));
    let keys = pairs.map(|(name, value)| {
        let key = name.to_ascii_lowercase().replace('_', "-");
        let value = if key == "read-replica" { value.trim_matches('"') } else { value };
        format!("\n{key}: {value}")
    });
    CONFIG_FILE.to_owned() + &keys.collect::<String>()
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn command_repeats_the_request() {
        let request = ReplaceRequest {
            argument: "m3".to_owned(),
            peer_urls: vec!["http://m3:2380".to_owned()],
            role: FinalRole::Voter,
            force_id: Some(0xa),
            cluster_id: Some(0xb),
        };
        let rest = "member replace m3 --peer-urls=http://m3:2380 --force-id=a --cluster-id=b";
        assert_eq!(command_line(&request), format!("etcdctl {rest}"));
    }

    #[test]
    fn variables_become_keys_of_the_right_type() {
        let keys = config_keys("ETCD_INITIAL_CLUSTER=\"a=b\"\nETCD_READ_REPLICA=\"true\"\n");
        assert!(keys.ends_with(":\ninitial-cluster: \"a=b\"\nread-replica: true"), "{keys}");
    }
}
