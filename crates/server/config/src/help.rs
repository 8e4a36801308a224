//! The output of `etcd --help`: usage on standard error, flags on standard output. The man page and
//! shell completions use the same data.

use std::fmt::Write as _;

use super::gates::FeatureGates;
use super::settings::{Config, ROWS};

/// The usage summary. It is also printed after every command-line syntax error.
pub const USAGE: &str = "Usage:

  etcd [flags]
    Starts a cluster member.

  etcd --version
    Prints the version.

  etcd -h | --help
    Prints this usage summary and all flags.

  etcd --config-file <path>
    Loads the configuration from a YAML or JSON file, ignoring all other flags and environment
    variables. Durations in the file are in nanoseconds (600000000000 for 10m), except
    heartbeat-interval and election-timeout, which are always in milliseconds. quoin's own keys
    also take units, such as 10m.

  etcd --check-config [--config-file <path> | flags]
    Reports the problems of a configuration and the files that it names, and starts nothing.

  etcd gateway start [flags]
    Starts a TCP proxy that forwards client connections to the members of a cluster.

  etcd grpc-proxy start [flags]
    Starts a gRPC proxy that coalesces the requests of many clients to a cluster.

  etcd witness --listen-url <url> --data-dir <path> [flags]
    Starts a witness, which breaks ties for clusters with an even number of voters.

  etcd manual | etcd completion bash
    Prints the man page, or a shell completion script.

";

/// The column at which flag help is wrapped.
const WIDTH: usize = 96;

/// The description of a flag, for help output.
#[derive(Clone, Debug)]
pub struct FlagDescription {
    /// The heading under which the flag is listed.
    pub group: &'static str,
    /// The flag name without leading dashes.
    pub flag: &'static str,
    /// The default value, in flag syntax.
    pub default: String,
    /// The help text.
    pub help: &'static str,
    /// Whether the flag is boolean and can be given without a value.
    pub is_bool: bool,
}

/// Returns descriptions of all flags in the settings table, in help order. Flags of one group are
/// adjacent.
pub fn flag_descriptions() -> impl Iterator<Item = FlagDescription> {
    let defaults = Config::default();
    ROWS.iter().filter(|row| !row.flag.is_empty()).map(move |row| FlagDescription {
        group: row.group,
        flag: row.flag,
        default: (row.show)(&defaults),
        help: row.help,
        is_bool: row.is_bool,
    })
}

/// Renders the help text for all flags, by group.
pub(super) fn flags() -> String {
    let mut text = String::new();
    let mut group = "";
    for row in flag_descriptions() {
        if row.group != group {
            group = row.group;
            put(&mut text, format_args!("\n{group}:\n"));
        }

        put(&mut text, format_args!("  --{} '{}'\n", row.flag, row.default));
        wrap(&mut text, row.help);
        if row.flag == "feature-gates" {
            for line in FeatureGates::describe() {
                put(&mut text, format_args!("    {line}\n"));
            }
        }
    }

    text.push_str(
        "\nOthers:\n  \
           --check-config 'false'\n    \
           Check the configuration and exit. Has no environment variable. quoin only.\n  \
           --config-file ''\n    \
           Path to a configuration file. If set, other flags and variables are ignored.\n  \
           --discovery-fallback 'exit'\n    \
           Behavior when discovery fails. Only 'exit' is supported.\n  \
           --v2-deprecation 'not-yet'\n    \
           Deprecation stage of the v2 API: 'not-yet' serves it, 'write-only' disables it.\n  \
           --version 'false'\n    \
           Print the version and exit.\n\n\
         Every flag can also be set with an environment variable: ETCD_ plus the flag name in\n\
         upper case with underscores. Setting both a flag and its variable is an error. Flags of\n\
         older releases (--experimental-..., --proxy, --debug) are still accepted.\n",
    );
    text
}

fn wrap(text: &mut String, help: &str) {
    let mut column = 0;
    for word in help.split(' ') {
        if column > 0 && column + 1 + word.len() > WIDTH {
            text.push('\n');
            column = 0;
        }
        let space = if column == 0 { "    " } else { " " };
        put(text, format_args!("{space}{word}"));
        column += space.len() + word.len();
    }
    text.push('\n');
}

fn put(text: &mut String, part: std::fmt::Arguments<'_>) {
    text.write_fmt(part).expect("writing to a string cannot fail");
}
