//! What `etcd --help` prints: the usage on standard error, the flags on standard output. The manual
//! page and the completions of shells are made of the same.

use std::fmt::Write as _;

use super::gates::FeatureGates;
use super::settings::{Config, ROWS};

/// How the program is called. It also follows every complaint about the command line.
pub const USAGE: &str = "Usage:

  etcd [flags]
    Runs a member of a cluster.

  etcd --version
    Prints the version.

  etcd -h | --help
    Prints this and every flag.

  etcd --config-file <path>
    Takes the configuration from a YAML or JSON file. All other flags and the environment are
    ignored then. Durations in the file are numbers of nanoseconds (600000000000 for 10m);
    --heartbeat-interval and --election-timeout are milliseconds everywhere.

  etcd gateway start [flags]
    Forwards connections of clients to the servers of a cluster.

  etcd grpc-proxy start [flags]
    Brings calls of many clients together for a cluster.

  etcd manual | etcd completion bash
    Writes the manual page, or what completes command lines in a shell.

";

/// Width to which the help of a flag is wrapped.
const WIDTH: usize = 96;

/// A flag as the help shows it.
#[derive(Clone, Debug)]
pub struct Described {
    /// The heading below which it stands.
    pub group: &'static str,
    /// Its name without dashes.
    pub flag: &'static str,
    /// The value that it has if it is not given.
    pub default: String,
    /// What it does.
    pub help: &'static str,
    /// Whether it needs no value.
    pub is_bool: bool,
}

/// Returns all flags that are settings, in the order of the help; those of a group stand together.
pub fn described() -> impl Iterator<Item = Described> {
    let defaults = Config::default();
    ROWS.iter().filter(|row| !row.flag.is_empty()).map(move |row| Described {
        group: row.group,
        flag: row.flag,
        default: (row.show)(&defaults),
        help: row.help,
        is_bool: row.is_bool,
    })
}

/// Returns the list of all flags in their groups.
pub(super) fn flags() -> String {
    let mut text = String::new();
    let mut group = "";
    for row in described() {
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
           --config-file ''\n    Path of the configuration file.\n  \
           --discovery-fallback 'exit'\n    What follows when discovery fails; only 'exit'.\n  \
           --v2-deprecation 'not-yet'\n    'write-only' turns the v2 API off.\n  \
           --version 'false'\n    Prints the version and ends.\n\n\
         Every flag can be set by a variable instead: ETCD_ and its name in upper case with\n\
         underscores. A flag and its variable together are an error. Flags of older releases\n\
         (--experimental-..., --proxy, --debug) are accepted under their old names.\n",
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
