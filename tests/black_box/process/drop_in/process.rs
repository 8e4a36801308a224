//! Tests signal handling, directory paths and proxy environment variables.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::http::{Connection, Request};
use quoin_tests::metrics::page;
use quoin_tests::programs::{subject_etcd, subject_etcdctl, subject_etcdutl};
use quoin_tests::server::{Launch, Server, shell_code};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;
use rustix::process::Signal;

use super::{bash, isolated};

#[test]
fn long_running_commands_exit_on_signals_as_pid_1() {
    isolated(|| {
        let dir = TempDir::new("pid-1");
        let (etcd, etcdctl) = (subject_etcd(), subject_etcdctl());
        for (program, line) in [
            (&etcd, "--discovery-token=t --discovery-endpoints=http://127.0.0.1:9"),
            (&etcd, "gateway start --endpoints=127.0.0.1:9"),
            (&etcd, "grpc-proxy start --endpoints=127.0.0.1:9"),
            (&etcdctl, "--endpoints=127.0.0.1:9 watch k"),
        ] {
            for (signal, code) in [("TERM", 143), ("INT", 130)] {
                let launch = Launch::new(Path::new("unshare"), dir.path(), "first");
                let launch = launch.args(&["-pf", "--kill-child", program.to_str().unwrap()]);
                let mut server = Server::spawn(&launch.args(&line.split(' ').collect::<Vec<_>>()));
                let pid = server.pid().as_raw_nonzero();
                let child = format!("$(cat /proc/{pid}/task/{pid}/children)");
                // The kernel discards signals that arrive before `main`.
                wait::until("the process exits", || {
                    bash(dir.path(), &format!("kill -{signal} {child} || true"));
                    server.try_exit().is_some()
                });
                assert_eq!(server.try_exit().map(shell_code), Some(code), "{line}");
            }
        }
    });
}

#[test]
fn wal_dir_may_be_a_symlink_mount_point_or_end_with_a_slash() {
    isolated(|| {
        let dir = TempDir::new("wal-dirs");
        let mount = "mkdir $1; mount -t tmpfs none $1; mkdir $1/lost+found";
        bash(dir.path(), &format!("m() {{ {mount}; }}; m mounted; m data; m log; mkdir real"));
        bash(dir.path(), "ln -s real link");
        let run = |member: &Member, line: &[&str]| {
            let server = Server::start(&member.launch(&subject_etcd(), dir.path())).unwrap();
            let ctl = Etcdctl::new(&subject_etcdctl(), std::slice::from_ref(&member.client_url));
            let output = ctl.ok(line);
            drop(server);
            output
        };
        let saved = dir.join("saved.db").display().to_string();
        for (number, wal) in ["new/", "link", "mounted"].into_iter().enumerate() {
            let mut member = Member::single_member(dir.path(), &format!("m{number}"));
            member.settings.push(("wal-dir", wal.to_owned()));
            run(&member, &["put", "k", wal]);
            assert_eq!(run(&member, &["get", "k"]), format!("k\n{wal}\n"));
            run(&member, &["snapshot", "save", &saved]);
        }
        bash(dir.path(), "test -L link; ls real/*.wal mounted/lost+found");

        let mut member = Member::single_member(dir.path(), "restored");
        member.settings = vec![("wal-dir", "log".to_owned()), ("data-dir", "data".to_owned())];
        let restore = "snapshot restore saved.db --data-dir=data --wal-dir=log/";
        bash(dir.path(), &format!("{} {restore}", subject_etcdutl().display()));
        assert_eq!(run(&member, &["get", "k"]), "k\nmounted\n");
        // A failed restore must remove neither an existing member nor a symlink to an unmounted
        // disk.
        bash(dir.path(), "ln -s nowhere dangling; truncate -s 0 m0.etcd/member/snap/db");
        for target in ["missing/../m0.etcd", "dangling"] {
            let restore = format!("snapshot restore saved.db --data-dir={target}");
            bash(dir.path(), &format!("! {} {restore}", subject_etcdutl().display()));
        }
        bash(dir.path(), "test -L dangling; test ! -e missing; ls m0.etcd/member/store/*");
        bash(dir.path(), "umount --lazy mounted data log");
    });
}

/// Acts as an HTTP CONNECT proxy that tunnels one client to `target`. Returns the client's request
/// line.
fn tunnel(listener: &TcpListener, target: &str) -> String {
    let (mut client, _) = listener.accept().unwrap();
    let head = BufReader::with_capacity(1, &client).lines().map(Result::unwrap);
    let head: Vec<String> = head.take_while(|line| !line.is_empty()).collect();
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
    let server = TcpStream::connect(target).unwrap();
    for (from, to) in [(&client, &server), (&server, &client)] {
        let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));
    }
    head[0].clone()
}

#[test]
fn etcdctl_honors_proxy_environment_variables() {
    isolated(|| {
        let cluster = Cluster::start(&subject_etcd(), 1, "proxied");
        let target = cluster.endpoints()[0].replace("http://", "");
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = format!("http://{}", listener.local_addr().unwrap());
        let asked = std::thread::spawn(move || tunnel(&listener, &target));
        let ctl = Etcdctl::new(&subject_etcdctl(), &["db.test:1".to_owned()]);
        let ctl = ctl.env("HTTPS_PROXY", &proxy);
        let exempt = ctl.clone().env("NO_PROXY", ".test");
        assert_eq!(exempt.run(&["--command-timeout=300ms", "put", "k", "v"]).code, 1);
        assert!(!asked.is_finished(), "NO_PROXY was ignored");
        assert_eq!(ctl.ok(&["put", "k", "v"]), "OK\n");
        assert_eq!(asked.join().unwrap(), "CONNECT db.test:1 HTTP/1.1");
    });
}

/// The directories belong to the test's user, and root loses its right to ignore their modes.
#[test]
fn tools_work_in_directories_that_they_cannot_list() {
    let (cluster, url) = Cluster::alone(&subject_etcd(), "unlisted", &[]);
    cluster.ctl(0).ok(&["put", "k", "v"]);
    let dir = cluster.dir();
    bash(dir, "mkdir -m 0300 drop");

    let rights = "-dac_override,-dac_read_search";
    let is_root = rustix::process::geteuid().is_root();
    let limited = if is_root { format!("setpriv --bounding-set={rights}") } else { String::new() };
    let [etcd, ctl, utl] = [subject_etcd(), subject_etcdctl(), subject_etcdutl()]
        .map(|program| format!("{limited} {}", program.display()));
    bash(dir, &format!("if {limited} ls drop; then exit 1; fi"));

    bash(dir, &format!("{ctl} --endpoints={url} snapshot save drop/db"));
    bash(dir, &format!("{utl} snapshot restore drop/db --data-dir=drop/data --wal-dir=drop/wal"));
    for (name, flags) in
        [("restored", "data --wal-dir=drop/wal"), ("new", "new --wal-dir=drop/log")]
    {
        let urls = "--listen-client-urls=unix://c:1 --advertise-client-urls=unix://c:1";
        let line =
            format!("exec {etcd} {urls} --listen-peer-urls=unix://p:1 --data-dir=drop/{flags}");
        let script = format!("cd {} && {line}", dir.display());
        Launch::new(Path::new("bash"), dir, name).args(&["-c", &script]).start().stop();
    }
    bash(dir, "chmod 0700 drop");
}

#[test]
fn in_flight_write_survives_sigterm() {
    let mut cluster =
        Cluster::start_with(&subject_etcd(), 2, "drain", &[("election-timeout", "4000")]);
    let url = cluster.endpoints().remove(0);
    cluster.server(1).signal(Signal::STOP);
    let ctl = Etcdctl::new(&subject_etcdctl(), std::slice::from_ref(&url));
    let put = std::thread::spawn(move || ctl.run(&["--command-timeout=20s", "put", "k", "v"]));
    let pending = || page(&url).value("etcd_server_proposals_pending", &[]) > 0.0;
    wait::until("the write is proposed", pending);
    cluster.server(0).signal(Signal::TERM);
    cluster.server(0).wait_log("closing etcd server", Duration::from_secs(30)).unwrap();
    cluster.server(1).signal(Signal::CONT);
    assert_eq!(put.join().unwrap().stdout, "OK\n");
    cluster.server(0).wait_exit(Duration::from_secs(30)).expect("the member exits");
}

/// Without the header, the client would send its next request into a socket that closes.
#[test]
fn last_response_before_a_stop_closes_its_connection() {
    let v3 = Request::new("POST", "/v3/kv/put").body("application/json", r#"{"key": "aw=="}"#);
    check_last_response(v3, 200);
    check_last_response(Request::new("PUT", "/v2/keys/k").form("value=v"), 201);
}

fn check_last_response(request: Request, status: u16) {
    let settings = [("election-timeout", "4000"), ("enable-v2", "true")];
    let mut cluster = Cluster::start_with(&subject_etcd(), 2, "last-response", &settings);
    let url = cluster.endpoints().remove(0);
    cluster.server(1).signal(Signal::STOP);
    let mut connection = Connection::new(&url);
    let put = std::thread::spawn(move || connection.send(&request));
    let pending = || page(&url).value("etcd_server_proposals_pending", &[]) > 0.0;
    wait::until("the write is proposed", pending);

    cluster.server(0).signal(Signal::TERM);
    wait::until("the port is closed", || TcpStream::connect(url.replace("http://", "")).is_err());
    cluster.server(1).signal(Signal::CONT);

    let head = put.join().unwrap().unwrap().head;
    assert_eq!((head.status, head.header("Connection")), (status, Some("close")));
}

/// Patroni sends a request's head and body separately, and demotes its primary if a renewal fails.
#[test]
fn renewal_whose_body_arrives_during_a_stop_succeeds() {
    let (mut cluster, url) = Cluster::alone(&subject_etcd(), "late-renewal", &[]);
    let grant = Request::new("POST", "/v3/lease/grant");
    let grant = grant.body("application/json", r#"{"ID": 7, "TTL": 600}"#);
    assert_eq!(Connection::new(&url).send(&grant).unwrap().head.status, 200);

    let body = r#"{"ID": 7}"#;
    let head = format!("Host: localhost\r\nContent-Length: {}", body.len());
    let mut socket = TcpStream::connect(url.replace("http://", "")).unwrap();
    socket.set_read_timeout(Some(wait::DEADLINE)).unwrap();
    write!(socket, "POST /v3/lease/keepalive HTTP/1.1\r\n{head}\r\n\r\n").unwrap();
    let method = [("grpc_method", "LeaseKeepAlive")];
    wait::until("the call runs", || page(&url).value("grpc_server_started_total", &method) > 0.0);

    cluster.server(0).signal(Signal::TERM);
    // A gRPC stream is closed within this time.
    std::thread::sleep(Duration::from_millis(250));
    socket.write_all(body.as_bytes()).unwrap();

    let response = std::io::read_to_string(socket).unwrap();
    assert!(response.contains(r#""TTL":"600""#), "{response}");
}
