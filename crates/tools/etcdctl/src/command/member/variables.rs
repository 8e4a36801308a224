//! Formats a new member's settings as environment variables, or as keys of a configuration file.

use quoin_gocompat::quote;

const CONFIG_FILE: &str = "\
A member with --config-file ignores these variables. Unless its file has found-once, set these keys
in it before you start it, or it could bootstrap a second cluster or take an old ID:";

/// The name of a flag, and its value.
pub(crate) type MemberSetting = (&'static str, String);

/// Returns one assignment per line, for a shell or for systemd's `EnvironmentFile`.
pub(crate) fn variables(settings: &[MemberSetting]) -> String {
    let line = |(flag, value): &MemberSetting| {
        let name = flag.to_ascii_uppercase().replace('-', "_");
        format!("ETCD_{name}={}\n", inert(value))
    };
    settings.iter().map(line).collect()
}

/// Returns the settings as YAML keys, after a note that a configuration file ignores variables.
pub(super) fn config_keys(settings: &[MemberSetting]) -> String {
    let line = |(flag, value): &MemberSetting| match *flag {
        "read-replica" => format!("\n{flag}: {value}"),
        _ => format!("\n{flag}: {}", quote(value)),
    };
    CONFIG_FILE.to_owned() + &settings.iter().map(line).collect::<String>()
}

/// Quotes like etcd's etcdctl, and escapes what a shell would expand within the double quotes.
/// Other members choose their own names, so a value is untrusted.
fn inert(value: &str) -> String {
    // A backslash before `!` would become part of the value.
    quote(value).replace('$', r"\$").replace('`', r"\`").replace('!', r#""'!'""#)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn ordinary_values_are_quoted_as_by_etcd() {
        let settings = [("initial-cluster", "m-1=http://[::1]:2380,b\u{e4} c=http://h:1".into())];
        let expected = "ETCD_INITIAL_CLUSTER=\"m-1=http://[::1]:2380,b\u{e4} c=http://h:1\"\n";
        assert_eq!(variables(&settings), expected);
    }

    #[test]
    fn shell_reads_a_name_back_and_runs_nothing() {
        for name in ["$(echo x)", "`echo x`", "$HOME", r"\$(echo x)", "\"; echo x; \"", "a!!'b"] {
            let script = variables(&[("name", name.to_owned())]) + r#"printf %s "$ETCD_NAME""#;
            let output = Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), name);
        }
    }

    #[test]
    fn keys_have_the_right_type_and_no_shell_escapes() {
        let keys = config_keys(&[("name", "a$b".into()), ("read-replica", "true".into())]);
        assert!(keys.ends_with(":\nname: \"a$b\"\nread-replica: true"), "{keys}");
    }
}
