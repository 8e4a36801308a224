//! Tests `etcd gateway start` in both etcd and quoin: forwarding, startup errors and help.

use std::time::Duration;

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::ports::free_port;
use quoin_tests::programs;
use quoin_tests::programs::both;
use quoin_tests::server::{Launch, Server, shell_code};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;

const SOON: Duration = wait::DEADLINE;

#[test]
fn gateway_forwards_to_live_endpoints() {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "proxy");
    let dir = TempDir::new("proxy");
    for (whose, program) in both() {
        let address = format!("127.0.0.1:{}", free_port());
        let lost = format!("127.0.0.1:{}", free_port());
        // Some tools pass flags before the subcommand, so test that order too.
        let endpoints = format!("--endpoints={lost},{}", cluster.endpoints().join(","));
        let listen = format!("--listen-addr={address}");
        let launch = Launch::new(&program, dir.path(), whose);
        let mut gateway = Server::spawn(&launch.args(&["gateway", &endpoints, "start", &listen]));
        gateway.expect_log("ready to proxy client requests");
        let ctl = Etcdctl::new(&programs::subject_etcdctl(), &[address]);
        for value in ["one", "two", "three"] {
            assert_eq!(ctl.ok(&["put", "key", value]), "OK\n", "{whose}");
            assert_eq!(ctl.ok(&["get", "key", "--print-value-only"]), format!("{value}\n"));
        }
        gateway.expect_log("deactivated endpoint");
        gateway.stop();
    }
}

#[test]
fn startup_errors_match_etcd() {
    let dir = TempDir::new("proxy-refusals");
    for (flag, text) in [
        ("--listen-addr=x", "failed to validate listen address: x"),
        ("--listen-addr=:23790", "failed to resolve listen host: "),
        ("--endpoints=http://x", "error parsing endpoint \"x\""),
        ("--endpoints=", "no endpoints found"),
        (
            "--listen-addr=127.0.0.1:2379",
            "SRV or endpoint (127.0.0.1:2379->127.0.0.1:2379) should not resolve to the gateway \
             listen addr (127.0.0.1:2379)",
        ),
        ("--retry-delay=1", "invalid argument \"1\" for \"--retry-delay\" flag: "),
        ("--data-dir=x", "unknown flag: --data-dir"),
    ] {
        for (whose, program) in both() {
            let launch = Launch::new(&program, dir.path(), whose);
            Server::spawn(&launch.args(&["gateway", "start", flag])).expect_failure(&[text]);
        }
    }
}

#[test]
fn help_shows_usage() {
    let dir = TempDir::new("proxy-help");
    for (arguments, text) in [
        (&["gateway"][..], "etcd gateway [command]"),
        (&["gateway", "--help"], "etcd gateway [command]"),
        (&["gateway", "start", "--help"], "--retry-delay duration"),
    ] {
        for (whose, program) in both() {
            let launch = Launch::new(&program, dir.path(), whose).args(arguments);
            let mut shown = Server::spawn(&launch);
            let status = shown.wait_exit(SOON).unwrap_or_else(|| panic!("{whose}: {arguments:?}"));
            let log = shown.log_text();
            assert_eq!(shell_code(status), 0, "{whose} {arguments:?}: {log}");
            assert!(log.contains(text), "{whose} {arguments:?}: {log}");
        }
    }
}
