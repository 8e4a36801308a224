//! Commands, and the commands that they suggest, never reach the cluster of the current context
//! when the user has named another one.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::{self, Etcdctl};
use quoin_tests::ports::free_port;
use quoin_tests::programs::{subject_etcd, subject_etcdctl};
use quoin_tests::relay::TcpRelay;
use quoin_tests::{links, metrics, wait};

/// The clusters of the contexts `staging` and `prod`. The current context is `prod`.
struct TwoClusters {
    staging: Cluster,
    _prod: Cluster,
    /// The only endpoint of `prod`.
    relay: TcpRelay,
}

impl TwoClusters {
    fn start(size: usize) -> Self {
        let quota = [("quota-backend-bytes", "100000")];
        let staging = Cluster::start_with(&subject_etcd(), size, "staging", &quota);
        let prod = Cluster::start(&subject_etcd(), 1, "prod");
        let address = format!("127.0.0.1:{}", free_port());
        let relay = TcpRelay::start(&address, prod.endpoints()[0].replace("http://", ""));

        let both = Self { staging, _prod: prod, relay };
        for (name, endpoints) in
            [("staging", both.staging.endpoints().join(",")), ("prod", address)]
        {
            both.shell(&format!("etcdctl context add {name} --endpoints={endpoints} --use"));
        }
        both
    }

    /// Runs a shell line on a pseudo-terminal, where the tools give all their advice.
    fn shell(&self, line: &str) -> String {
        let path = format!("{}:/usr/bin:/bin", subject_etcdctl().with_file_name("").display());
        let mut script = Command::new("/usr/bin/script");
        script.args(["--quiet", "--command", &format!("stty cols 500; {line}"), "/dev/null"]);
        script.env_clear().env("PATH", path).env("TERM", "xterm").env("EDITOR", "true");
        script.env("HOME", self.staging.dir()).current_dir(self.staging.dir());
        let output = script.stdin(Stdio::null()).output().expect("`script` is installed");

        // Drop the escape sequences, each up to its first letter.
        let text = format!("m{}", String::from_utf8_lossy(&output.stdout));
        text.split('\x1b')
            .filter_map(|part| Some(part.split_once(char::is_alphabetic)?.1))
            .collect()
    }

    /// Runs a command that need not end, and checks that it sends nothing to `prod`.
    fn run_elsewhere(&self, command: &str) {
        let output =
            self.shell(&format!("timeout --foreground -s KILL 1 env {command} </dev/null"));
        assert_eq!(self.relay.connections(), 0, "{command}\n{output}");
        for mistake in ["unknown flag", "unknown command", "not defined", "conflicting env"] {
            assert!(!output.contains(mistake), "{command}\n{output}");
        }
    }

    /// Returns the commands that `line` suggests.
    fn advice_of(&self, line: &str) -> Vec<String> {
        let output = self.shell(line);
        let parts = output.split(['\n', '`']).filter(|part| part.contains("etcdctl "));
        let commands = parts.filter_map(|part| {
            let starts = ["env -u", "ETCDCTL_", "etcdctl "].map(|start| part.find(start));
            let command = &part[starts.into_iter().flatten().min()?..];
            Some(command.split(" #").next()?.trim().to_owned())
        });
        let commands: Vec<String> = commands.collect();
        assert!(!commands.is_empty(), "{line} gives no advice:\n{output}");
        commands
    }

    /// Proves that a request to `prod` would have been noticed.
    fn finish(self) {
        assert_eq!(self.relay.connections(), 0);
        for line in ["ETCDCTL_API=2 etcdctl ls", "ETCDCTL_API=3 etcdctl get k"] {
            let before = self.relay.connections();
            self.shell(line);
            assert!(self.relay.connections() > before, "{line}");
        }
    }
}

#[test]
fn advice_reaches_only_the_cluster_that_it_is_about() {
    let mut both = TwoClusters::start(3);
    let url = both.staging.endpoints().remove(0);
    let tools = [
        "etcdctl --context=staging".to_owned(),
        format!("etcdctl --endpoints={url}"),
        "ETCDCTL_CONTEXT=staging etcdctl".to_owned(),
        format!("ETCDCTL_ENDPOINTS={url} etcdctl"),
    ];
    let mut advice = BTreeSet::new();
    let mut collect = |both: &TwoClusters, lines: &[&str]| {
        for (tool, line) in tools.iter().flat_map(|tool| lines.iter().map(move |it| (tool, it))) {
            advice.extend(both.advice_of(&format!("{tool} {line}")));
        }
    };

    let staging = Etcdctl::new(&subject_etcdctl(), &[url]);
    wait::until("v2 writes", || staging.run(&["set", "k", "v2"]).code == 0);
    collect(&both, &["del k", "put k v3", "set k v2", "export", "history k", "compaction 999"]);
    collect(
        &both,
        &["lease revoke 7", "user get x", "role get x", "auth enable", "member remove 1"],
    );

    let learner = format!("--peer-urls=http://127.0.0.1:{}", free_port());
    wait::until("a learner", || {
        staging.run(&["member", "add", "x", "--learner", &learner]).code == 0
    });
    both.staging.stop(2);
    let large = "x".repeat(15_000);
    wait::until("the quota", || staging.run(&["put", "large", &large]).stderr.contains("space"));
    collect(&both, &["put a b", "status", "diagnose"]);

    let data = both.staging.members[2].data_dir.display();
    advice.extend(both.advice_of(&format!("etcdutl recover -y --data-dir={data}")));
    let ports = format!("{}:{}", free_port(), free_port());
    advice
        .extend(both.advice_of(&format!("etcdutl cluster init new --member=a=127.0.0.1:{ports}")));

    for expected in ["compaction", "alarm disarm", "member remove", "member replace", " rm "] {
        assert!(advice.iter().any(|it| it.contains(expected)), "{expected}: {advice:#?}");
    }
    for command in advice {
        both.run_elsewhere(&command.replace("=URL", &format!("={}", both.staging.endpoints()[0])));
    }
    both.finish();
}

#[test]
fn every_command_obeys_the_context_flag() {
    const OFFLINE: [&str; 9] = [
        "backup",
        "completion",
        "context",
        "help",
        "manual",
        "options",
        "snapshot restore",
        "snapshot status",
        "version",
    ];
    const ARGUMENTS: [&str; 14] = [
        "",
        "1",
        "1 1",
        "1 --rev=1",
        "1 read 1",
        "1 --no-password",
        "1 --interactive=false",
        "1 --peer-urls=http://127.0.0.1:1",
        "--prefix=1 --from=none",
        "prefix 1",
        "prefix 1 --keys=1",
        "-",
        "--dest-context=staging",
        "http://127.0.0.1:1",
    ];
    let both = TwoClusters::start(1);
    let home = both.staging.dir().to_str().expect("a path in UTF-8");
    let ctl = Etcdctl::bare(&subject_etcdctl()).env("HOME", home);
    let commands = ctl::commands(&subject_etcdctl());
    assert!(commands.len() > 80);

    let mut unaware = Vec::new();
    for (command, _) in commands {
        if OFFLINE.iter().any(|name| command.starts_with(name)) {
            continue;
        }
        let reads_context = |line: &String| {
            let words: Vec<&str> =
                ["--context=missing"].into_iter().chain(line.split_whitespace()).collect();
            ctl.run_with_input(&words, "{\"key\":\"k\",\"value\":\"\"}\n")
                .stderr
                .contains("no context is named")
        };
        match ARGUMENTS.iter().map(|it| format!("{command} {it}")).find(reads_context) {
            Some(line) => both.run_elsewhere(&format!("etcdctl --context=staging {line}")),
            None => unaware.push(command),
        }
    }
    assert_eq!(unaware, [""; 0]);
    both.finish();
}

#[test]
fn reports_and_prompts_name_their_target() {
    let both = TwoClusters::start(1);
    both.shell("etcdctl put k prod; etcdctl --context=staging put k staging");
    for line in ["status", "diagnose", "undo k --rev=1"] {
        let output = both.shell(&format!("etcdctl --context=staging --user=ann:secret {line}"));
        assert!(output.contains("Target: context staging, user ann"), "{output}");
        assert!(!output.contains("secret"), "{output}");
    }

    let compared = both.shell("etcdctl diff --dest-context=staging k");
    assert!(compared.contains("~ k"), "{compared}");

    // The destination exceeds its quota, so advice must not point at the source.
    both.shell(&format!("etcdctl put large {}", "x".repeat(110_000)));
    for advice in both.advice_of("etcdctl make-mirror --once --dest-context=staging") {
        assert!(advice.starts_with("etcdctl --endpoints=URL "), "{advice}");
    }
}

#[test]
fn writes_avoid_a_member_without_a_leader() {
    links::isolated(|| {
        let mut cluster = Cluster::prepare(&subject_etcd(), 3, "spread");
        links::connect(&mut cluster.members);
        cluster.start_all().expect("the cluster starts");
        let urls = cluster.endpoints();
        for other in [1, 2] {
            links::cut(0, other);
            links::cut(other, 0);
        }
        wait::until("the first member to lose its leader", || {
            metrics::page(&urls[0]).value("etcd_server_has_leader", &[]) < 1.0
        });
        let majority = Etcdctl::new(&subject_etcdctl(), &urls[1..]);
        wait::until("a leader", || majority.run(&["del", "k"]).code == 0);

        let ctl = Etcdctl::new(&subject_etcdctl(), &urls);
        for _ in 0..40 {
            ctl.ok(&["put", "k", "v"]);
        }
        let puts =
            |url| metrics::page(url).value("grpc_server_started_total", &[("grpc_method", "Put")]);
        assert!(puts(&urls[1]) > 0.0 && puts(&urls[2]) > 0.0);
    });
}
