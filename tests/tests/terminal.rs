//! Runs the tools on a pseudo-terminal. A program that drives them there gets the same bytes as
//! with etcd, and only an interactive user gets progress and hints.

use std::path::Path;
use std::process::{Command, Stdio};

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::ports::free_port;
use quoin_tests::programs::{reference_etcdctl, subject_etcd, subject_etcdctl};

type Environment<'a> = &'a [(&'a str, &'a str)];

const PERSON: Environment = &[("TERM", "xterm")];
const PROGRAMS: [Environment; 3] =
    [&[], &[("TERM", "dumb")], &[("TERM", "xterm"), ("NO_COLOR", "1")]];

/// Runs a command line on a pseudo-terminal, and returns its output without log lines.
fn screen(tool: &Path, endpoint: &str, line: &str, environment: Environment) -> String {
    let line = format!("'{}' --endpoints={endpoint} {line}; echo code $?", tool.display());
    let mut script = Command::new("/usr/bin/script");
    script.args(["--quiet", "--command", &line, "/dev/null"]).stdin(Stdio::null());
    let output = script.env_clear().envs(environment.iter().copied()).output();
    let text = String::from_utf8(output.expect("`script` is installed").stdout).expect("text");
    assert!(text.contains("code "), "{text}");
    text.split_inclusive('\n').filter(|line| !line.starts_with("{\"level\"")).collect()
}

#[test]
fn terminal_output_matches_etcd() {
    let cluster = Cluster::start(&subject_etcd(), 1, "terminal");
    let url = &cluster.endpoints()[0];
    let ctl = Etcdctl::new(&subject_etcdctl(), &cluster.endpoints());
    let compare = |line, environment| {
        let [theirs, ours] = [reference_etcdctl(), subject_etcdctl()].map(|tool| {
            ctl.ok(&["put", "a/1", "x"]);
            screen(&tool, url, line, environment)
        });
        assert_eq!(ours, theirs, "{line} {environment:?}");
    };
    for line in ["put a/1 y --prev-kv", "get --prefix a/", "del --prefix a/", "member list"] {
        compare(line, PERSON);
        compare(line, PROGRAMS[0]);
    }
    for line in ["get", "compaction 9999", "lease revoke 7", "user get nobody"] {
        PROGRAMS.into_iter().for_each(|environment| compare(line, environment));
        assert!(screen(&subject_etcdctl(), url, line, PERSON).contains("\nHint: "), "{line}");
    }
}

#[test]
fn progress_is_shown_only_on_an_interactive_terminal() {
    let nowhere = format!("127.0.0.1:{}", free_port());
    let run = |redirection: &str, environment| {
        let line = format!("compaction 1 --command-timeout=5s {redirection}");
        screen(&subject_etcdctl(), &nowhere, &line, environment)
    };
    let error = "Error: context deadline exceeded\r\n";
    std::thread::scope(|scope| {
        let plain = PROGRAMS.map(|environment| ("", environment));
        for (redirection, environment) in plain.into_iter().chain([("> /dev/null", PERSON)]) {
            scope.spawn(move || {
                assert_eq!(run(redirection, environment), format!("{error}code 1\r\n"));
            });
        }
        let shown = run("", PERSON);
        assert!(shown.contains("compacting "), "{shown:?}");
        assert!(shown.contains(&format!("\x1b[2K{error}Hint: ")), "not erased: {shown:?}");
    });
}
