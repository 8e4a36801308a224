//! Tests command lookup and help output.

use quoin_cli::tree::{CommandMatch, find};
use quoin_cli::usage::{flag_lines, help, usage};

use super::*;

fn find_words(line: &str) -> Result<CommandMatch<CtlAction>, String> {
    find(&ROOT, line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect())
}

#[track_caller]
fn check(line: &str, path: &str, rest: &str) {
    let found = find_words(line).unwrap();
    let names: Vec<&str> = found.path.iter().skip(1).map(|command| command.name).collect();
    assert_eq!(names.join(" "), path);
    let words: Vec<String> =
        found.rest.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
    assert_eq!(words.join(" "), rest);
}

#[test]
fn commands_are_found_among_flags() {
    check("get a --limit 3", "get", "a --limit 3");
    check("--endpoints x:1 get a", "get", "--endpoints x:1 a");
    check("--endpoints=x:1 --hex get a", "get", "--endpoints=x:1 --hex a");
    check("-w json member --hex list", "member list", "-w json --hex");
    check("endpoint --cluster status", "endpoint status", "--cluster");
    check("", "", "");
    check("-- get", "", "-- get");
    check("member nothing", "member", "nothing");
}

#[test]
fn unique_prefix_selects_a_command() {
    check("ge a", "get", "a");
    check("p a b", "put", "a b");
    check("member l", "member list", "");
    check("member re m1", "member remove", "m1");
    check("ver", "version", "");
    assert!(find_words("e health").is_err());
}

#[test]
fn unknown_command_gets_suggestions() {
    assert_eq!(find_words("nosuch").unwrap_err(), "unknown command \"nosuch\" for \"etcdctl\"");
    let expected = "unknown command \"gett\" for \"etcdctl\"\n\nDid you mean this?\n\tget\n";
    assert_eq!(find_words("gett").unwrap_err(), expected);
    // The argument after an unknown flag counts as its value.
    assert!(find_words("--x get a").unwrap_err().starts_with("unknown command \"a\""));
}

#[track_caller]
fn path(line: &str) -> Vec<&'static CtlCommand> {
    let words = line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
    find(&ROOT, words).unwrap().path
}

#[test]
fn usage_shows_synopsis_and_flags() {
    let expected = "\
Usage:
  etcdctl compaction [options] <revision> [flags]

Flags:
  -h, --help       show this help
      --physical   wait until old revisions are removed from disk
";
    assert_eq!(usage(&path("compaction")), expected);
}

#[test]
fn inherited_flags_are_listed_separately() {
    let expected = "\
Usage:
  etcdctl endpoint hashkv [flags]

Flags:
  -h, --help      show this help
      --rev int   last revision to hash (0 means the latest)

Global Flags:
      --cluster   use the endpoints of all cluster members
";
    assert_eq!(usage(&path("endpoint hashkv")), expected);
}

#[test]
fn group_help_lists_subcommands() {
    let expected = "\
Manages cluster members

Usage:
  etcdctl member [command]

Available Commands:
  add         Adds a member and prints the settings to start it with
  list        Lists the members of the cluster
  promote     Promotes a learner to a voting member
  remove      Removes a member from the cluster
  replace     Replaces a lost or moved member (not in etcd)
  update      Updates a member's peer URLs

Flags:
  -h, --help   show this help

Use \"etcdctl member [command] --help\" for more information about a command.
Use \"etcdctl options\" for a list of global command-line options (applies to all commands).
";
    assert_eq!(help(&path("member")), expected);
}

#[test]
fn root_usage_groups_commands_under_headings() {
    let text = usage(&path(""));
    assert!(text.starts_with("Usage:\n  etcdctl [command]\n\nKey-value commands\n  compaction "));
    assert!(text.contains("\n\nUtility commands\n  check          Checks performance"));
    assert!(text.contains("\n  cluster-health Checks the health"), "commands of the v2 API");
    assert!(!text.contains("Flags:"));
}

#[test]
fn flag_lines_show_shorthands_and_defaults() {
    let text = flag_lines(&globals::FLAGS.iter().collect::<Vec<_>>());
    for start in [
        "      --command-timeout duration     timeout",
        "  -d, --discovery-srv string         domain",
        "  -w, --write-out string             output format",
    ] {
        assert!(text.lines().any(|line| line.starts_with(start)), "{start}");
    }
    for end in ["(default 5s)", "(default [127.0.0.1:2379])", "(default \"simple\")"] {
        assert!(text.lines().any(|line| line.ends_with(end)), "{end}");
    }
}

#[test]
fn completion_command_is_hidden() {
    check("__complete -- x", "__complete", "-- x");
    assert!(!help(&path("")).contains("__complete"));
    assert!(!manual::ManPage::of_commands(&ROOT, "").finish().contains("__complete"));
    assert!(completion::rows(&ROOT).iter().all(|row| !row.called.contains("__complete")));
    assert!(!find_words("__complet").unwrap_err().contains("Did you mean"));
}
