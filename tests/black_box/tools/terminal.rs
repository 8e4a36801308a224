//! Runs the tools on a pseudo-terminal. A program that drives them there gets the same bytes as
//! with etcd, and only an interactive user gets progress, hints, tables and completion.

use std::io::{Read, Write};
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
const LOG_LINE: &str = "{\"level\"";

/// Runs a command line on a pseudo-terminal, and returns its output without log lines.
fn screen(tool: &Path, endpoint: &str, line: &str, environment: Environment) -> String {
    let text = whole_screen(tool, endpoint, line, environment);
    text.split_inclusive('\n').filter(|line| !line.starts_with(LOG_LINE)).collect()
}

fn whole_screen(tool: &Path, endpoint: &str, line: &str, environment: Environment) -> String {
    let line = format!("'{}' --endpoints={endpoint} {line}; echo code $?", tool.display());
    let mut script = Command::new("/usr/bin/script");
    script.args(["--quiet", "--command", &line, "/dev/null"]).stdin(Stdio::null());
    let output = script.env_clear().envs(environment.iter().copied()).output();
    let text = String::from_utf8(output.expect("`script` is installed").stdout).expect("text");
    assert!(text.contains("code "), "{text}");
    text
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
    for line in ["put a/1 y --prev-kv", "get --prefix a/", "del --prefix a/"] {
        compare(line, PERSON);
        compare(line, PROGRAMS[0]);
    }
    PROGRAMS.into_iter().for_each(|environment| compare("member list", environment));
    let leader = format!("\nLeader: {}", cluster.members[0].name);
    let shown = screen(&subject_etcdctl(), url, "member list", PERSON);
    assert!(shown.contains(&leader), "{shown}");
    for line in ["get", "compaction 9999", "lease revoke 7", "user get nobody"] {
        PROGRAMS.into_iter().for_each(|environment| compare(line, environment));
        assert!(screen(&subject_etcdctl(), url, line, PERSON).contains("\nHint: "), "{line}");
    }
}

#[test]
fn member_add_shows_a_person_the_keys_of_a_configuration_file() {
    for (environment, has_keys) in [(PERSON, true), (PROGRAMS[0], false)] {
        let cluster = Cluster::start(&subject_etcd(), 1, "terminal-member-add");
        let line = format!("member add new --learner --peer-urls=http://127.0.0.1:{}", free_port());
        let shown = screen(&subject_etcdctl(), &cluster.endpoints()[0], &line, environment);
        assert!(shown.contains("ETCD_INITIAL_CLUSTER_STATE=\"existing\""), "{shown}");
        assert_eq!(shown.contains("\ninitial-cluster-state: \"existing\""), has_keys, "{shown}");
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
        assert!(shown.contains("\x1b[2KCause: "), "not erased: {shown:?}");
        assert!(shown.contains(&format!("\n{error}Hint: ")), "{shown:?}");
    });
}

#[test]
fn failed_request_shows_a_person_its_cause_and_no_log_line() {
    let nowhere = format!("127.0.0.1:{}", free_port());
    let cause = format!("Cause: dial tcp {nowhere}: connect: connection refused.\r\n");
    for command in ["put k v", "endpoint health", "endpoint status"] {
        let line = format!("{command} --command-timeout=500ms");
        let shown = whole_screen(&subject_etcdctl(), &nowhere, &line, PERSON);
        assert!(shown.contains(&cause) && !shown.contains(LOG_LINE), "{shown}");

        let logged = whole_screen(&subject_etcdctl(), &nowhere, &line, PROGRAMS[0]);
        assert!(logged.contains(LOG_LINE) && !logged.contains("Cause: "), "{logged}");
    }

    // These log no attempts.
    for command in ["du", "witness status", "lease keep-alive --once 1"] {
        let line = format!("{command} --command-timeout=500ms");
        let shown = whole_screen(&subject_etcdctl(), &nowhere, &line, PERSON);
        assert!(shown.contains(&cause), "{command}: {shown}");
    }
}

/// Runs a shell line on a pseudo-terminal in the cluster's directory. For each step, waits for the
/// first text and then types the second. Returns the whole output.
fn converse(cluster: &Cluster, line: &str, steps: &[(&str, &str)]) -> String {
    let program = subject_etcdctl();
    let path = format!("{}:/usr/bin:/bin", program.parent().expect("a directory").display());
    let mut script = Command::new("/usr/bin/timeout");
    script.args(["60", "script", "--quiet", "--command", line, "/dev/null"]).env_clear();
    script.envs([("TERM", "xterm"), ("PATH", &path), ("URL", &cluster.endpoints()[0])]);
    script.env("HOME", cluster.dir()).current_dir(cluster.dir());
    let child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut child = child.expect("`script` is installed");
    let mut input = child.stdin.take().expect("a pipe");
    let mut output = child.stdout.take().expect("a pipe");
    let mut shown = Vec::new();
    for (awaited, typed) in steps {
        while !shown.ends_with(awaited.as_bytes()) {
            let mut byte = [0];
            let read = output.read_exact(&mut byte);
            assert!(read.is_ok(), "no {awaited:?} in {:?}", String::from_utf8_lossy(&shown));
            shown.extend(byte);
        }
        input.write_all(typed.as_bytes()).expect("the terminal is open");
    }
    output.read_to_end(&mut shown).expect("the terminal is open");
    child.wait().expect("the child exits");
    String::from_utf8_lossy(&shown).replace("\r\n", "\n")
}

#[test]
fn du_and_tree_are_formatted_only_for_a_person() {
    let cluster = Cluster::start(&subject_etcd(), 1, "terminal-tables");
    let url = &cluster.endpoints()[0];
    let ctl = Etcdctl::new(&subject_etcdctl(), &cluster.endpoints());
    for (key, value) in [("/a/1", "x"), ("/b/1", "x"), ("/b/2", "x"), ("/b/3", "x")] {
        ctl.ok(&["put", key, value]);
    }
    let shown = |line, environment| screen(&subject_etcdctl(), url, line, environment);
    assert!(shown("du /", PERSON).starts_with("    SIZE  HISTORY"));
    assert!(shown("tree /", PERSON).contains("\u{2514}\u{2500}\u{2500} b/  (3 keys)"));
    for (line, environment) in [("du / | cat", PERSON), ("du /", PROGRAMS[0])] {
        assert!(shown(line, environment).starts_with("5\t0\t1\t/a/\r\n15\t0\t3\t/b/"), "{line}");
    }
    assert!(shown("tree / | cat", PERSON).starts_with("/\r\n  a/\r\n    1\r\n"));
    assert_eq!(ctl.ok(&["du", "/", "--limit=1"]), "15\t0\t3\t/b/\n20\t0\t4\t/\n");
    assert!(ctl.ok(&["tree", "/b", "--fold=1"]).ends_with(" ... 2 more keys\n"));
}

#[test]
fn top_restores_the_terminal() {
    let cluster = Cluster::start(&subject_etcd(), 1, "terminal-top");
    let line = "stty -g; etcdctl --endpoints=$URL top --interval=50ms; echo \" code $?\"; stty -g";
    for (key, code) in [("q", " code 0\n"), ("\x03", " code 130\n")] {
        let shown = converse(&cluster, line, &[("DIRECTORY", key)]);
        assert!(shown.contains(code), "{shown}");
        assert_eq!(shown.lines().next(), shown.lines().last());
    }
}

#[test]
fn bash_completes_names_from_the_cluster() {
    let cluster = Cluster::start(&subject_etcd(), 1, "terminal-completion");
    let ctl = Etcdctl::new(&subject_etcdctl(), &cluster.endpoints());
    let special = "/app/db:1/a $(touch ran) `touch ran`;'\"!*";
    ctl.ok(&["put", special, "special-value"]);
    ctl.ok(&["put", "/app/db:1/b\x1b[2J", "x"]);
    ctl.ok(&["user", "add", "alice", "--no-password"]);
    ctl.ok(&["role", "add", "reader"]);
    let setup = "source <(etcdctl completion bash); etcdctl context add local --endpoints=$URL\n";
    let name = &cluster.members[0].name;
    let steps = [
        ("ready> ", setup),
        ("context use local", ""),
        ("ready> ", "etcdctl --endpoints=$URL ge\t/a\t\t\t\n"),
        ("special-value", ""),
        ("ready> ", "etcdctl --context l\tuser grant-role a\tr\t\n"),
        ("Role reader is granted to user alice", ""),
        ("ready> ", "etcdctl --context=l\tmove-leader \t--help\n"),
        ("Usage:", ""),
        // Without a password, completion offers nothing and does not prompt.
        ("ready> ", "etcdctl --context=local --user=bob get /a\t --help; exit\n"),
    ];
    let shown = converse(&cluster, "PS1='ready> ' bash --norc -i", &steps);
    assert!(shown.contains(&format!("--context=local move-leader {name} --help")), "{shown}");
    assert!(!shown.contains("Password:") && !shown.contains("\x1b[2J"), "{shown}");
    assert!(!cluster.dir().join("ran").exists());
}
