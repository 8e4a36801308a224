//! Writes are lost with their leader, and their clients leave. The member must not retry them,
//! because they would overwrite what those clients wrote next.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use prost::Message;
use quoin_api::etcdserverpb::{LeaseGrantRequest, LeaseLeasesRequest};
use quoin_api::v3lockpb::LockRequest;
use quoin_tests::blocking::{all_keys, put_request};
use quoin_tests::cluster::{Cluster, make_leader};
use quoin_tests::frames::{Frame, HEADERS, PING, RST_STREAM, RawConnection};
use quoin_tests::programs::subject_etcd;
use quoin_tests::server::START_TIMEOUT;
use quoin_tests::{metrics, rpc, wait};
use rustix::process::Signal;

/// Long enough that a busy machine neither starts an election nor lets a request time out.
pub(super) const ELECTION_MS: &str = "10000";
const PUT: &str = "/etcdserverpb.KV/Put";
/// The HTTP/2 error code `CANCEL`.
const CANCEL: [u8; 4] = [0, 0, 0, 8];
const LOCK_LEASE: i64 = 1;

fn grant(id: i64) -> LeaseGrantRequest {
    LeaseGrantRequest { id, ttl: 600 }
}

/// Starts an RPC on a new connection. A request in one write takes the KV fast path.
fn call(url: &str, head: &Frame, request: &impl Message) -> RawConnection {
    let bytes = [head.bytes(), Frame::request(1, &request.encode_to_vec()).bytes()].concat();

    let mut connection = RawConnection::open(url);
    connection.stream.write_all(&bytes).expect("the member is up");
    connection
}

fn wait_for_frame(connection: &mut RawConnection, kind: u8) {
    while connection.next(START_TIMEOUT).expect("a frame").expect("the connection is open").kind
        != kind
    {}
}

/// Sends an HTTP/1 request on a new connection.
fn send(url: &str, target: &str, connection: &str, body: &str) -> TcpStream {
    let mut stream = RawConnection::silent(url).stream;
    let request = format!(
        "{target} HTTP/1.1\r\nHost: localhost\r\nConnection: {connection}\r\n\
         Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).expect("the member is up");
    stream
}

/// Starts one write per entry point and way of leaving, and leaves once the member holds them all.
/// Returns the connections that stay open. The first has a write whose client still waits.
fn start_and_abandon_writes(url: &str) -> [RawConnection; 3] {
    let put_head = Frame::call(1, PUT);
    let mut expiring_head = put_head.clone();
    expiring_head.payload.extend(b"\0\x0cgrpc-timeout\x021S");
    let lock = LockRequest { name: "lock".into(), lease: LOCK_LEASE };

    let waiting = call(url, &put_head, &put_request("awaited", ""));
    let mut expiring = call(url, &expiring_head, &put_request("k", "old"));
    let mut canceled = call(url, &put_head, &put_request("canceled", ""));
    let closed = [
        call(url, &put_head, &put_request("closed", "")).stream,
        call(url, &Frame::call(1, "/etcdserverpb.Lease/LeaseGrant"), &grant(2)).stream,
        call(url, &Frame::call(1, "/v3lockpb.Lock/Lock"), &lock).stream,
        send(url, "POST /v3/kv/put", "keep-alive", r#"{"key":"anNvbg=="}"#),
        send(url, "PUT /v2/keys/abandoned-fast", "keep-alive", "value=old"),
        send(url, "PUT /v2/keys/abandoned-slow", "close", "value=old"),
    ];
    wait::until("the member holds all nine writes", || {
        metrics::page(url).value("etcd_server_proposals_pending", &[]) >= 9.0
    });

    drop(closed);
    canceled.send(&Frame::new(RST_STREAM, 1, &CANCEL)).expect("the member is up");
    canceled.send(&Frame::new(PING, 0, &[0; 8])).expect("the member is up");
    wait_for_frame(&mut canceled, PING);
    wait_for_frame(&mut expiring, HEADERS);
    [waiting, expiring, canceled]
}

#[tokio::test]
async fn lost_writes_are_retried_only_for_waiting_clients() {
    let settings = [("election-timeout", ELECTION_MS)];
    let mut cluster = Cluster::start_with(&subject_etcd(), 3, "abandoned", &settings);
    let urls = cluster.endpoints();
    make_leader(&urls, 0).await;
    let url = &urls[1];
    let mut kv = rpc::kv(rpc::channel(url, START_TIMEOUT));
    let mut leases = rpc::lease(rpc::channel(url, START_TIMEOUT));
    leases.lease_grant(grant(LOCK_LEASE)).await.unwrap();
    // The first v2 write waits until the member knows its peers' versions.
    let mut response = String::new();
    send(url, "PUT /v2/keys/first", "close", "value=v").read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 201"), "{response}");

    // The third member is stopped too, so that no election precedes the clients' departure.
    cluster.server(0).signal(Signal::STOP);
    cluster.server(2).signal(Signal::STOP);
    let [mut waiting, _expired, _canceled] = start_and_abandon_writes(url);
    cluster.kill(0);
    cluster.server(2).signal(Signal::CONT);
    kv.put(put_request("k", "new")).await.unwrap();
    wait_for_frame(&mut waiting, HEADERS);

    let range = kv.range(all_keys()).await.unwrap().into_inner();
    let pairs: Vec<_> = range.kvs.iter().map(|it| (it.key.clone(), it.value.clone())).collect();
    assert_eq!(pairs, [("awaited".into(), "".into()), ("k".into(), "new".into())]);
    assert_eq!(range.header.unwrap().revision, 3, "no other write came and went");
    assert_eq!(range.kvs[0].mod_revision, 2, "the retry precedes the newer write");
    let listed = leases.lease_leases(LeaseLeasesRequest {}).await.unwrap().into_inner();
    assert_eq!(listed.leases.len(), 1);
    let (_, v2_keys) = rpc::http_get(url, "/v2/keys/");
    assert!(v2_keys.contains("/first") && !v2_keys.contains("abandoned"), "{v2_keys}");
}

/// A member stalls. A client sends it a put and cancels the put, and the member then reads both.
#[tokio::test]
async fn write_that_arrives_with_its_cancellation_is_dropped() {
    let mut cluster = Cluster::start(&subject_etcd(), 1, "canceled");
    let url = cluster.endpoints().remove(0);

    cluster.server(0).signal(Signal::STOP);
    let mut canceled = call(&url, &Frame::call(1, PUT), &put_request("canceled", ""));
    canceled.send(&Frame::new(RST_STREAM, 1, &CANCEL)).unwrap();
    canceled.send(&Frame::new(PING, 0, &[0; 8])).unwrap();
    cluster.server(0).signal(Signal::CONT);
    wait_for_frame(&mut canceled, PING);

    let mut kv = rpc::kv(rpc::channel(&url, START_TIMEOUT));
    let header = kv.put(put_request("later", "")).await.unwrap().into_inner().header;
    assert_eq!(header.unwrap().revision, 2, "no write precedes this one");
}
