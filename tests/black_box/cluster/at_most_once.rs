//! Checks that clientv3's retries never apply a write twice. The client is `tests/clients/go/once`.
//!
//! If a member returns `DeadlineExceeded` slightly before the client's deadline, clientv3 resends
//! the write to another endpoint, and both copies can commit.

mod abandoned;
mod lost_response;

use std::io::Write as _;
use std::time::{Duration, Instant};

use quoin_tests::cluster::Cluster;
use quoin_tests::frames::{Frame, HEADERS, RawConnection};
use quoin_tests::go_client::GoClient;
use quoin_tests::grpc_proxy::Proxy;
use quoin_tests::ports::free_port;
use quoin_tests::programs::{repetitions, subject_etcd};
use quoin_tests::server::{Launch, START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;
use rustix::process::Signal;

/// How long a burst runs before a member is stopped, so that writes are in flight.
const HEAD_START: Duration = Duration::from_millis(40);

/// Starts `etcd gateway` and returns it with its URL.
fn tcp_gateway(dir: &TempDir, endpoints: &[String]) -> (Server, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let flags =
        [format!("--endpoints={}", endpoints.join(",")), format!("--listen-addr={address}")];
    let launch = Launch::new(&subject_etcd(), dir.path(), "gateway");
    let launch = launch.args(&["gateway", "start", "--retry-delay=1s", &flags[0], &flags[1]]);
    (Server::spawn(&launch), format!("http://{address}"))
}

#[tokio::test]
async fn clientv3_never_duplicates_writes_during_leader_faults() {
    let mut cluster = Cluster::start(&subject_etcd(), 3, "at-most-once");
    let (dir, endpoints) = (TempDir::new("at-most-once-proxies"), cluster.endpoints());
    let proxy = Proxy::start(&subject_etcd(), dir.path(), &endpoints, &[]);
    let (_gateway, gateway_url) = tcp_gateway(&dir, &endpoints);
    let mut writer = GoClient::start("once", &[endpoints.join(","), proxy.url(), gateway_url]);
    writer.run("settle");
    writer.run("burst");

    for _ in 0..3 {
        writer.run("settle");
        let leader = cluster.leader().await;
        cluster.server(leader).signal(Signal::STOP);
        writer.run("burst");
        cluster.server(leader).signal(Signal::CONT);
    }
    for signal in [Signal::KILL, Signal::TERM] {
        writer.run("settle");
        let leader = cluster.leader().await;
        writer.run_with("burst", || {
            std::thread::sleep(HEAD_START);
            cluster.server(leader).signal(signal);
        });
        cluster.server(leader).wait_exit(START_TIMEOUT).expect("the member exits");
        cluster.kill(leader);
        cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    }

    writer.run("settle");
    let counts: serde_json::Value = serde_json::from_str(&writer.run("check")).expect("JSON");
    println!("{counts}");
    assert!(counts["twice"] == 0 && counts["lost"] == 0, "{counts}");
    assert!(counts["applied_after_error"] != 0, "no write had an unknown outcome: {counts}");
}

#[test]
fn rolling_restarts_fail_no_request() {
    let restarts = repetitions("ROLLING_RESTARTS", 12, 36);
    let mut cluster = Cluster::start(&subject_etcd(), 3, "rolling");
    let mut writer = GoClient::start("once", &vec![cluster.endpoints().join(","); 8]);
    writer.run("start");
    for position in (0..3).cycle().take(restarts) {
        cluster.stop(position);
        cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
        // Lets the clients reconnect, so that the next member stops with requests in flight.
        std::thread::sleep(Duration::from_millis(600));
    }
    let counts: serde_json::Value = serde_json::from_str(&writer.run("stop")).expect("JSON");
    println!("{restarts} restarts: {counts}");
    assert!(counts["failed"] == 0 && counts["writes"].as_u64() > Some(1000), "{counts}");
}

/// Makes an RPC with a 50 ms deadline, which the client itself does not enforce. Returns the
/// response's header block.
fn expire(url: &str, method: &str, message: &[u8]) -> String {
    let mut head = Frame::call(1, &format!("/etcdserverpb.{method}"));
    head.payload.extend(b"\0\x0cgrpc-timeout\x0650990u");
    let request = [head.bytes(), Frame::request(1, message).bytes()].concat();
    let mut connection = RawConnection::open(url);
    let sent = Instant::now();
    connection.stream.write_all(&request).expect("the member is up");
    loop {
        let frame = connection.next(START_TIMEOUT).expect("a response").expect("a frame");
        if frame.kind == HEADERS {
            assert!(sent.elapsed() >= Duration::from_micros(50_990), "{method} expired early");
            return String::from_utf8_lossy(&frame.payload).replace("%20", " ");
        }
    }
}

#[test]
fn timed_out_write_returns_a_non_retryable_code() {
    // Without keepalive pings, the deadline is the only timer that can flush the response.
    let settings = [("grpc-keepalive-interval", "0")];
    let mut cluster = Cluster::start_with(&subject_etcd(), 2, "expiry", &settings);
    let url = cluster.endpoints().remove(0);
    cluster.server(1).signal(Signal::STOP);
    let (key, number) = (&b"\x0a\x01k"[..], &b"\x08\x3c"[..]);
    for (method, message, error) in [
        ("KV/Put", key, "request timed out"),
        ("KV/DeleteRange", key, "request timed out"),
        ("KV/Txn", &b"\x12\x05\x12\x03\x0a\x01k"[..], "request timed out"),
        ("Lease/LeaseGrant", number, "request timed out"),
        ("Auth/RoleAdd", key, "request timed out"),
        ("KV/Range", key, "context deadline exceeded"),
    ] {
        let response = expire(&url, method, message);
        assert!(response.contains(error), "{method}: {response:?}");
    }
}
