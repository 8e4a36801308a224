//! A new member's settings as keys of a configuration file, which ignores the variables.

const CONFIG_FILE: &str = "\
A member with --config-file ignores these variables. Unless its file has found-once, set these keys
in it before you start it, or it could bootstrap a second cluster or take an old ID:";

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
    fn variables_become_keys_of_the_right_type() {
        let keys = config_keys("ETCD_INITIAL_CLUSTER=\"a=b\"\nETCD_READ_REPLICA=\"true\"\n");
        assert!(keys.ends_with(":\ninitial-cluster: \"a=b\"\nread-replica: true"), "{keys}");
    }
}
