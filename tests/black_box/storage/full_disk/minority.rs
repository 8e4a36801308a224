//! A full disk costs only its own member, as long as the other voters are a quorum.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::Instant;

use quoin_api::rpc::WITHDRAWN_MESSAGE;
use quoin_tests::blocking::{BlockingClient, NO_SPACE};
use quoin_tests::cluster::{Cluster, Member, make_leader};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::http::{self, Connection, Request};
use quoin_tests::load::runtime;
use quoin_tests::manager_socket::ManagerSocket;
use quoin_tests::programs::{reference_etcd, reference_etcdctl, subject_etcd};
use quoin_tests::rng::Rng;
use quoin_tests::small_disk::{MIB, SmallDisk};
use quoin_tests::wait;

use super::{DISK_BYTES, VALUE_BYTES, fill_until_alarm, fill_until_withdrawn};

/// More values than a member's reserve holds.
const VALUES: usize = 60;
/// A disk on which they fit into the WAL, the store and `member/snap/db`, next to the reserve. On a
/// smaller one, a member that catches up withdraws again until a checkpoint releases the WAL.
const ROOMY_BYTES: u64 = 3 * DISK_BYTES;
/// The first bytes of a gRPC client.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Starts a cluster in which each of the first members has one of `disks`, and `leader` leads.
fn start(programs: &[PathBuf], disks: &[&SmallDisk], leader: usize) -> Cluster {
    let mut cluster = Cluster::prepare_mixed(programs, "minority");
    for (member, disk) in cluster.members.iter_mut().zip(disks) {
        member.data_dir = disk.path().join("data");
        member.add_metrics_url();
    }
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    runtime().block_on(make_leader(&cluster.endpoints(), leader));
    cluster
}

fn quoins() -> [PathBuf; 3] {
    [(); 3].map(|()| subject_etcd())
}

fn leads(member: &Member) -> bool {
    member.metric("etcd_server_is_leader") == 1.0
}

/// Opens a connection, and sends `first`.
fn connect(url: &str, first: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(url.trim_start_matches("http://")).expect("a listener");
    stream.set_read_timeout(Some(wait::DEADLINE)).expect("a socket");
    stream.write_all(first).expect("a write");
    stream
}

/// Writes more than the full member could store, and returns the last revision.
fn write_much(client: &BlockingClient) -> i64 {
    let value = Rng::new(2).bytes(VALUE_BYTES);
    let revisions = (0..VALUES).map(|_| client.put("key", &value).expect("a quorum has space"));
    revisions.max().expect("a revision")
}

/// Frees the disk of the first member, and waits until it serves the others' data.
fn check_catches_up(cluster: &mut Cluster, disk: &SmallDisk, revision: i64) {
    disk.free_all();
    let [full, other] = [0, 1].map(|position| cluster.members[position].client());
    wait::until_ok("the member serves again", || full.put("last", b""));
    assert_eq!(full.hash(revision), other.hash(revision));
    assert_eq!(http::get(&cluster.members[0].client_url, "/readyz").head.status, 200);
    assert_eq!(cluster.server(0).try_exit(), None);
}

/// Checks what clients, probes and tools see of the first member, whose disk is full.
fn check_withdrawn(cluster: &Cluster) {
    let member = &cluster.members[0];
    assert!(member.refuses_connections());

    let probe = |path| http::get(member.metrics_url(), path);
    let statuses = ["/livez", "/readyz", "/health"].map(|path| probe(path).head.status);
    assert_eq!(statuses, [200, 503, 503]);
    assert!(probe("/readyz").text().contains("short of disk space"));
    assert!(member.metric("quoin_disk_pressure") > 0.0);

    let status = cluster.ctl_all().run(&["status"]);
    assert!(status.stdout.contains("m1 cannot write its log; its disk"), "{status:?}");
    let report = || cluster.ctl_all().run(&["diagnose"]).stdout;
    let names_it = |text: &String| text.contains("m1 is short of space, and refuses clients");
    let report = wait::until_value("diagnose names the cause", report, names_it);
    assert!(!report.contains("unreachable"), "{report}");
}

#[test]
fn full_leader_hands_over_and_sends_its_clients_away() {
    let disk = SmallDisk::new(ROOMY_BYTES);
    let mut cluster = start(&quoins(), &[&disk], 0);
    let url = cluster.members[0].client_url.clone();
    let writer = cluster.members[1].client();

    let deadline = Instant::now() + wait::DEADLINE;
    let create = r#"{"create_request":{"key":"eA=="}}"#;
    let v3 = Request::new("POST", "/v3/watch").body("application/json", create);
    let v2 = Request::new("GET", "/v2/keys/x?wait=true");
    let watches = [v3, v2].map(|request| {
        let mut connection = Connection::new(&url);
        let head = connection.open(&request, deadline).expect("a watch");
        (connection, head)
    });

    let mut open = connect(&url, HTTP2_PREFACE);
    let mut idle = connect(&url, b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n");

    fill_until_withdrawn(&disk, &url, &writer);
    let revision = write_much(&writer);
    assert!(!leads(&cluster.members[0]));
    assert!(writer.members_without_space().expect("the alarms").is_empty());

    let [v3, v2] = watches.map(|(mut connection, head)| connection.read_body(&head, deadline));
    assert!(String::from_utf8_lossy(&v3.expect("the watch ends")).contains(WITHDRAWN_MESSAGE));
    assert_eq!(v2.expect("the watch ends"), b"");

    // A client that stays with one member leaves only when it loses its connection.
    disk.fill();
    assert!(open.read_to_end(&mut Vec::new()).expect("the connection closes") > 0);
    assert!(idle.read_to_end(&mut Vec::new()).expect("the connection closes") > 0);
    check_withdrawn(&cluster);

    // Each tool sends its first request to any of the endpoints.
    let upstream = reference_etcdctl();
    for ctl in [cluster.ctl_all(), Etcdctl::new(&upstream, &cluster.endpoints())] {
        ctl.ok_lines(&["put small value"; 6]);
    }
    let v2 = cluster.ctl_all().env("ETCDCTL_API", "2");
    // As in etcd, `rm` tries only one endpoint, even if that refuses the connection.
    v2.ok_lines(&["--no-sync set small value"; 6]);

    // This is too little to catch up, and the leader must not send more than fits.
    let applied = || cluster.members[0].metric("etcd_server_proposals_applied_total");
    let before = applied();
    disk.free(12 * MIB);
    wait::until("the member takes entries", || applied() > before + 1.0);
    let pressure = || cluster.members[0].metric("quoin_disk_pressure");
    wait::until("the member lacks space again", || pressure() > 1.0);
    assert!(!cluster.log(0).contains("the log waits"), "the member keeps its reserve");
    check_catches_up(&mut cluster, &disk, revision);
}

#[test]
fn member_that_starts_on_a_full_disk_says_so() {
    let disk = SmallDisk::new(ROOMY_BYTES);
    let mut cluster = start(&quoins(), &[&disk], 1);
    cluster.stop(0);
    let revision = write_much(&cluster.members[1].client());
    disk.fill();
    disk.free(4 * MIB);

    cluster.spawn(0);
    cluster.wait_log(0, "this member is short of disk space");
    wait::until("the member refuses clients", || cluster.members[0].refuses_connections());
    check_withdrawn(&cluster);
    assert!(!cluster.log(0).contains("the log waits"), "the member takes no more than fits");

    check_catches_up(&mut cluster, &disk, revision);
}

#[test]
fn member_lacks_space_while_its_snapshot_does_not_fit() {
    let disk = SmallDisk::new(4 * DISK_BYTES);
    let mut cluster = start(&quoins(), &[&disk], 1);
    cluster.stop(0);
    write_much(&cluster.members[1].client());

    // The others forget the entries that it lacks.
    cluster.set_all(&[
        ("snapshot-count", "5"),
        ("snapshot-catchup-entries", "1"),
        ("max-wals", "1"),
    ]);
    [1, 2].into_iter().for_each(|position| cluster.restart(position));
    let writer = cluster.members[1].client();
    let revision = write_much(&writer);
    writer.advance(20);
    [1, 2].into_iter().for_each(|position| cluster.restart(position));
    disk.fill();
    disk.free(40 * MIB);

    cluster.spawn(0);
    cluster.wait_log(0, "a snapshot from the leader does not fit");
    let url = cluster.members[0].metrics_url().to_owned();
    let status = || Connection::new(&url).send(&Request::new("GET", "/metrics"));
    wait::until("the metric names the disk", || {
        status().is_ok_and(|page| page.text().contains("quoin_disk_pressure 2"))
    });
    check_catches_up(&mut cluster, &disk, revision);
}

#[test]
fn full_member_is_needed_while_another_is_down() {
    let disk = SmallDisk::new(DISK_BYTES);
    let mut cluster = start(&quoins(), &[&disk], 1);
    let [full, other] = [0, 1].map(|position| cluster.members[position].client());
    let id = full.status().header.unwrap_or_default().member_id;
    fill_until_withdrawn(&disk, &cluster.members[0].client_url, &other);

    cluster.kill(2);
    assert_eq!(fill_until_alarm(&[&disk], &other), [id]);
    wait::until_ok("the full member deletes", || full.delete_prefix("probe"));
    assert_eq!(full.put("key", b"").expect_err("no quorum has space").message(), NO_SPACE);

    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    wait::until_ok("writes succeed", || other.put("key", b""));
    assert!(other.members_without_space().expect("the alarms").is_empty());
}

/// etcd sends entries to a full follower, which uses up its reserve and then waits for space.
#[test]
fn full_member_of_a_mixed_cluster_stops_no_write() {
    let disk = SmallDisk::new(ROOMY_BYTES);
    let mut cluster = start(&[subject_etcd(), reference_etcd(), reference_etcd()], &[&disk], 0);
    let writer = cluster.members[1].client();

    // etcd fails a write that meets the transfer of leadership, so none is sent until then.
    let full = cluster.members[0].client();
    wait::until("the full member hands over", || {
        disk.fill();
        full.put("probe", &vec![0; VALUE_BYTES]).is_err() && !leads(&cluster.members[0])
    });
    wait::until_ok("writes succeed", || writer.put("key", b""));
    let revision = write_much(&writer);

    fill_until_withdrawn(&disk, &cluster.members[0].client_url, &writer);
    assert!(writer.members_without_space().expect("the alarms").is_empty());
    check_catches_up(&mut cluster, &disk, revision);
}

/// A playbook stops the next member as soon as systemd reports this one as started.
#[test]
fn withdrawn_member_that_restarts_is_not_ready_until_it_serves() {
    let disk = SmallDisk::new(2 * DISK_BYTES);
    let mut cluster = start(&quoins(), &[&disk], 1);
    fill_until_withdrawn(&disk, &cluster.members[0].client_url, &cluster.members[1].client());
    cluster.stop(0);
    disk.fill();

    let manager = ManagerSocket::new(cluster.dir());
    cluster.spawn_as(0, &manager.attach(cluster.launch(0)));
    let notices = manager.wait_for("short of disk space");
    assert!(!notices.contains(&"READY=1".to_owned()), "{notices:?}");

    disk.free_all();
    manager.wait_for("READY=1");
    cluster.members[0].client().put("k", b"v").expect("a ready member serves");
}

#[test]
fn member_exits_if_its_port_was_taken_while_it_was_withdrawn() {
    let disk = SmallDisk::new(2 * DISK_BYTES);
    let mut cluster = start(&quoins(), &[&disk], 1);
    let url = cluster.members[0].client_url.clone();
    fill_until_withdrawn(&disk, &url, &cluster.members[1].client());

    let _other = TcpListener::bind(url.trim_start_matches("http://")).expect("the port is free");
    disk.free_all();
    cluster.server(0).expect_failure(&["failed to listen for clients", "address already in use"]);
}
