//! Tests a member's interface to service managers and `kill`: systemd notifications and signals.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use quoin_tests::cluster::Member;
use quoin_tests::ports::free_port;
use quoin_tests::programs;
use quoin_tests::programs::both;
use quoin_tests::server::{Launch, START_TIMEOUT, Server, shell_code};
use quoin_tests::temp_dir::TempDir;

const SOON: Duration = Duration::from_secs(30);
/// Long enough for a fatal signal to have terminated the process.
const MOMENT: Duration = Duration::from_millis(300);

fn launch(program: &Path, dir: &TempDir, name: &str) -> Launch {
    Member::single_member(dir.path(), name).launch(program, dir.path())
}

/// Receives systemd notifications up to and including `last`, and returns them in order.
fn notices_until(socket: &UnixDatagram, last: &str) -> Vec<String> {
    let deadline = Instant::now() + SOON;
    let mut notices = Vec::new();
    while notices.last().is_none_or(|notice| notice != last) {
        assert!(Instant::now() < deadline, "no {last} among {notices:?}");
        let mut bytes = [0; 256];
        let length = socket.recv(&mut bytes).unwrap_or_else(|error| panic!("{notices:?}: {error}"));
        notices.push(String::from_utf8_lossy(&bytes[..length]).into_owned());
    }
    notices
}

/// Distributions run etcd with `Type=notify`, so systemd kills a member that does not send
/// `READY=1` within 90 s.
#[test]
fn systemd_is_notified_of_ready_watchdog_and_stopping() {
    let dir = TempDir::new("notify");
    let path = dir.join("notify.sock").display().to_string();
    let abstract_name = format!("quoin-{}", std::process::id());
    let by_name = SocketAddr::from_abstract_name(&abstract_name).expect("a short name");
    let sockets = [
        (path.clone(), UnixDatagram::bind(&path).expect("the path is free")),
        (format!("@{abstract_name}"), UnixDatagram::bind_addr(&by_name).expect("the name is free")),
    ];
    for (name, socket) in sockets {
        socket.set_read_timeout(Some(SOON)).expect("a nonzero timeout");
        for (whose, program) in both() {
            let launch = launch(&program, &dir, whose).env("NOTIFY_SOCKET", &name);
            let mut server = Server::spawn(&launch.env("WATCHDOG_USEC", "400000"));
            notices_until(&socket, "READY=1");
            let waited = server.wait_ready(START_TIMEOUT);
            waited.unwrap_or_else(|error| panic!("{name} {whose}: {error}"));
            if whose == "subject" {
                notices_until(&socket, "WATCHDOG=1");
                notices_until(&socket, "WATCHDOG=1");
            }
            let ended = server.terminate(SOON);
            ended.unwrap_or_else(|error| panic!("{name} {whose}: {error}"));
            if whose == "subject" {
                notices_until(&socket, "STOPPING=1");
            }
            let log = server.log_text();
            assert!(!log.contains("failed to notify systemd"), "{log}");
        }
        for (whose, _) in both() {
            let data = dir.join(format!("{whose}.etcd"));
            std::fs::remove_dir_all(data).expect("the data directory exists");
        }
    }
}

/// The shipped unit has a watchdog, and `DAEMON_ARGS` can name a subcommand.
#[test]
fn witness_and_proxies_ping_the_watchdog() {
    let dir = TempDir::new("subcommands");
    let upstream = format!("--endpoints=127.0.0.1:{}", free_port());
    let listen_addr = format!("--listen-addr=127.0.0.1:{}", free_port());
    let listen_url = format!("--listen-url=http://127.0.0.1:{}", free_port());

    for arguments in [
        &["witness", &listen_url, "--data-dir=witness"][..],
        &["gateway", "start", &listen_addr, &upstream],
        &["grpc-proxy", "start", &listen_addr, &upstream],
    ] {
        let path = dir.join(format!("{}.sock", arguments[0])).display().to_string();
        let socket = UnixDatagram::bind(&path).expect("the path is free");
        socket.set_read_timeout(Some(SOON)).expect("a nonzero timeout");
        let launch = Launch::new(&programs::subject_etcd(), dir.path(), arguments[0]);
        let launch = launch.args(arguments).env("NOTIFY_SOCKET", &path);
        let mut server = Server::spawn(&launch.env("WATCHDOG_USEC", "400000"));

        notices_until(&socket, "READY=1");
        assert_eq!(notices_until(&socket, "WATCHDOG=1"), ["WATCHDOG=1"]);
        server.kill();
    }
}

#[test]
fn watchdog_is_skipped_if_watchdog_pid_is_another_process() {
    let dir = TempDir::new("watchdog");
    let path = dir.join("notify.sock").display().to_string();
    let socket = UnixDatagram::bind(&path).expect("the path is free");
    socket.set_read_timeout(Some(SOON)).expect("a nonzero timeout");
    let launch = launch(&programs::subject_etcd(), &dir, "other").env("NOTIFY_SOCKET", &path);
    let launch = launch.env("WATCHDOG_USEC", "20000").env("WATCHDOG_PID", "1");
    let mut server = launch.start();
    std::thread::sleep(MOMENT);
    server.terminate(SOON).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(notices_until(&socket, "STOPPING=1"), ["READY=1", "STOPPING=1"]);
}

#[test]
fn missing_notify_socket_only_logs_an_error() {
    for (whose, program) in both() {
        let dir = TempDir::new("no-manager");
        let launch = launch(&program, &dir, whose).env("NOTIFY_SOCKET", "/nowhere/notify.sock");
        let mut server = launch.start();
        for text in
            ["failed to notify systemd for readiness", "dial unixgram /nowhere/notify.sock: "]
        {
            server.expect_log(text);
        }
    }
}

fn send(server: &Server, signal: i32) {
    // Use the shell, which can send real-time signals by number.
    let command = format!("kill -{signal} {}", server.pid().as_raw_nonzero());
    let status = Command::new("sh").args(["-c", &command]).status().expect("sh is installed");
    assert!(status.success(), "{command}");
}

/// A supervisor may send signals that etcd ignores, such as SIGUSR1. They must not kill quoin
/// either.
#[test]
fn signals_that_etcd_ignores_are_ignored() {
    for (whose, program) in both() {
        let dir = TempDir::new("survive");
        let launch = launch(&program, &dir, whose);
        let mut server = launch.start();
        let urgent_and_others = [10, 12, 13, 14, 17, 18, 23, 24, 25, 26, 27, 28, 29, 30];
        for signal in urgent_and_others.into_iter().chain(35..=64) {
            send(&server, signal);
        }
        let status = server.wait_exit(MOMENT);
        assert_eq!(status, None, "{whose}");
        let ended = server.terminate(SOON).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(shell_code(ended), 128 + 15, "{whose}");
    }
}

#[test]
fn fatal_signals_give_the_same_exit_code_as_etcd() {
    for signal in [1, 2, 3, 15, 34] {
        let codes = both().map(|(whose, program)| {
            let dir = TempDir::new("end");
            let launch = launch(&program, &dir, whose);
            let mut server = launch.start();
            send(&server, signal);
            let status = server.wait_exit(SOON);
            status.map(shell_code).unwrap_or_else(|| panic!("{whose} survives {signal}"))
        });
        assert_eq!(codes[0], codes[1], "signal {signal}");
    }
}
