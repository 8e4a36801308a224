//! Tests peer TLS, including with etcd members, and probes the peer port with curl and openssl.

use std::path::PathBuf;

use prost::Message as _;
use quoin_api::raftpb::{Message, MessageType};
use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs::{reference_etcd, reference_etcdctl, subject_etcd};
use quoin_tests::server::{START_TIMEOUT, Server};

use crate::security::client_tls::Fixture;

const HOSTS: &str = "DNS:localhost,IP:127.0.0.1";
const REJECTED: &str = "rejected connection on peer endpoint";

/// Prepares, but does not start, a cluster of `programs` with HTTPS peer URLs.
fn secure_cluster(programs: &[PathBuf], label: &str) -> Cluster {
    let mut cluster = Cluster::prepare_mixed(programs, label);
    cluster.members.iter_mut().for_each(Member::secure_peer_urls);
    cluster
}

/// Writes through each member, and asserts that every member can read the value.
fn check_writes(cluster: &Cluster) {
    for url in cluster.endpoints() {
        let ctl = Etcdctl::new(&reference_etcdctl(), std::slice::from_ref(&url));
        assert_eq!(ctl.ok(&["put", "key", &url]), "OK\n");
        for reader in cluster.endpoints() {
            let reader = Etcdctl::new(&reference_etcdctl(), &[reader]);
            assert_eq!(reader.ok(&["get", "key", "--print-value-only"]), format!("{url}\n"));
        }
    }
}

#[test]
fn members_connect_over_tls() {
    let programs = [subject_etcd(), subject_etcd(), reference_etcd()];
    let mut cluster = secure_cluster(&programs, "peer-tls");
    let authority = CertificateAuthority::new(&cluster.dir().join("ca"));
    authority.sign("m4", HOSTS);
    for (position, name) in ["m1", "m2", "m3"].into_iter().enumerate() {
        authority.sign(name, HOSTS);
        // The first member uses a separate client certificate for outgoing connections.
        let [cert, key] = authority.files("m4");
        let other = format!(", client-cert-file: {cert}, client-key-file: {key}");
        let more = if position == 0 { other.as_str() } else { "" };
        cluster.members[position].set("peer-transport-security", &authority.mutual_tls(name, more));
    }
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    check_writes(&cluster);

    // A certificate from a new CA takes effect on the next connection, once the peers trust that
    // CA.
    let second = CertificateAuthority::new(&cluster.dir().join("second"));
    second.sign("m1", HOSTS);
    let ca = [&authority, &second].map(|it| std::fs::read(it.path("ca.pem")).expect("a file"));
    std::fs::write(authority.path("ca.pem"), ca.concat()).expect("the CA file is writable");
    authority.import(&second, "m1", "m1");
    authority.import(&second, "m1", "m4");
    cluster.restart(1);
    let one_and_two = &cluster.endpoints()[..2];
    for url in one_and_two {
        let ctl = Etcdctl::new(&reference_etcdctl(), std::slice::from_ref(url));
        assert_eq!(ctl.ok(&["put", "key", "value"]), "OK\n");
    }
}

#[test]
fn auto_tls_generates_peer_certificates() {
    let programs = [subject_etcd(), reference_etcd(), subject_etcd()];
    let mut cluster = secure_cluster(&programs, "peer-auto");
    for member in &mut cluster.members {
        member.set("peer-transport-security", "{auto-tls: true}");
    }
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    check_writes(&cluster);
    let made = cluster.members[0].data_dir.join("fixtures/peer/cert.pem");
    assert!(made.is_file());
}

/// All certificates are trusted and valid for their source address, but the third member's client
/// certificate does not cover the host of its peer URL.
#[test]
fn verify_sender_rejects_a_stream_with_a_mismatched_certificate() {
    let mut cluster = secure_cluster(&[(); 3].map(|()| subject_etcd()), "peer-sender");
    let authority = CertificateAuthority::new(&cluster.dir().join("ca"));
    authority.sign("member", HOSTS);
    authority.sign("other", "IP:127.0.0.1");
    let (cert, key) = (authority.path("other.pem"), authority.path("other.key"));
    let other = format!(", client-cert-file: {cert}, client-key-file: {key}");
    for (member, more) in cluster.members.iter_mut().zip(["", "", &other]) {
        for url in [&mut member.advertised_peer_url, &mut member.initial_cluster] {
            *url = url.replace("127.0.0.1", "localhost");
        }
        member.set("peer-transport-security", &authority.mutual_tls("member", more));
        member.set("peer-verify-sender", "true");
    }
    (0..3).for_each(|position| cluster.spawn(position));
    for position in 0..2 {
        cluster.wait_ready(position, START_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
        cluster.wait_log(position, "not valid for its peer URLs");
    }
    let log = cluster.log(0);
    let lines = log.lines().filter(|line| line.contains("not valid for its peer URLs"));
    let mut senders: Vec<&str> = lines.filter_map(|it| it.split("peer-id-from").nth(1)).collect();
    senders.dedup();
    assert_eq!(senders.len(), 1, "only the third member is rejected");
}

/// curl posts on behalf of a learner at 127.0.0.2 that never starts, so no stream is involved.
#[test]
fn verify_sender_rejects_posts_with_a_mismatched_certificate() {
    let mut fixture = secure_member("peer-posts");
    fixture.authority.sign("learner", "IP:127.0.0.1,IP:127.0.0.2");
    fixture.authority.sign("other", "IP:127.0.0.1");
    let mut server = fixture.set("peer-verify-sender", "true").start();
    let ctl = fixture.member.reference_ctl();
    let urls = "--peer-urls=https://127.0.0.2:1";
    let added = ctl.ok(&["member", "add", "m2", "--learner", urls, "--write-out=json"]);
    server.expect_log("added remote peer");
    let added: serde_json::Value = serde_json::from_str(&added).expect("JSON");
    let [cluster_id, to, from] = ["/header/cluster_id", "/header/member_id", "/member/ID"]
        .map(|field| added.pointer(field).and_then(|id| id.as_u64()).expect("an ID"));
    // The URL in `X-PeerURLs` must not override the member's configured URL.
    let headers = format!(
        "X-Etcd-Cluster-ID: {cluster_id:x}\nX-Server-From: {from:x}\nX-Server-Version: 3.7.0\n\
         X-PeerURLs: https://127.0.0.1:1\n"
    );
    let file = |name: &str, content: &[u8]| {
        std::fs::write(fixture.dir.join(name), content).expect("the directory is writable");
        format!("@{}", fixture.dir.join(name).display())
    };
    let headers = file("headers", headers.as_bytes());
    let post = |client: &str, target: &str, body: &[u8]| {
        status(
            &fixture,
            Some(client),
            target,
            &["-H", &headers, "--data-binary", &file("body", body)],
        )
    };
    let encoded = |kind: MessageType| {
        Message { r#type: kind.into(), to, from, term: 1, ..Message::default() }.encode_to_vec()
    };

    let message = encoded(MessageType::MsgHeartbeatResp);
    assert_eq!(post("other", "/raft", &message), "401");
    assert_eq!(post("learner", "/raft", &message), "204");

    let message = encoded(MessageType::MsgSnap);
    let snapshot = [&(message.len() as u64).to_be_bytes(), &message[..]].concat();
    assert_eq!(post("other", "/raft/snapshot", &snapshot), "401");
    // The learner's snapshot passes the check, and fails only because it is empty.
    assert_eq!(post("learner", "/raft/snapshot", &snapshot), "500");
    server.expect_log("failed to save incoming database snapshot");
    assert_eq!(server.log_text().matches("receiving database snapshot").count(), 1);
}

/// Returns an unstarted member with peer TLS.
fn secure_member(label: &str) -> Fixture {
    let mut fixture = Fixture::plain(label);
    fixture.member.secure_peers(&fixture.authority, "server");
    fixture
}

/// Returns true if a client with the named certificate, or without one, gets a response.
fn gets_response(fixture: &Fixture, client: Option<&str>, options: &[&str]) -> bool {
    let status = status(fixture, client, "/members", options);
    assert!(status == "200" || status == "000", "{status}");
    status == "200"
}

/// Sends a request to the peer port, and returns the HTTP status, or `000` if there is none.
fn status(fixture: &Fixture, client: Option<&str>, target: &str, options: &[&str]) -> String {
    let url = format!("{}{target}", fixture.member.peer_url);
    fixture.curl(&url, client, &[&["-o", "/dev/null", "-w", "%{http_code}"], options].concat())
}

/// Returns the last log line that rejects a connection for `reason`. Waits for it, because the
/// client may see the rejection before it is logged.
#[track_caller]
fn rejection(server: &mut Server, reason: &str) -> String {
    server.expect_log(reason);
    let log = server.log_text();
    let line = log.lines().rfind(|line| line.contains(reason)).expect("the line was just found");
    assert!(line.contains(REJECTED), "{line}");
    line.to_owned()
}

#[test]
fn only_peers_with_an_allowed_name_can_connect() {
    for (setting, value) in
        [("peer-cert-allowed-cn", "good,server"), ("peer-cert-allowed-hostname", "good.test")]
    {
        let mut fixture = secure_member("peer-names");
        fixture.authority.sign("good", &format!("DNS:good.test,{HOSTS}"));
        fixture.authority.sign("bad", &format!("DNS:bad.test,{HOSTS}"));
        fixture.set(setting, value);
        let mut server = fixture.start();
        assert!(gets_response(&fixture, Some("good"), &[]), "{setting}");
        assert!(!gets_response(&fixture, Some("bad"), &[]), "{setting}");
        rejection(&mut server, "client certificate authentication failed");
    }
}

#[test]
fn peer_address_must_match_its_certificate() {
    let mut fixture = secure_member("peer-address");
    fixture.authority.sign("elsewhere", "IP:127.0.0.2");
    fixture.authority.sign("named", "DNS:localhost");
    fixture.authority.sign("unknown", "DNS:*.invalid");
    let from_there = ["--interface", "127.0.0.2"];
    let mut server = fixture.start();
    assert!(!gets_response(&fixture, Some("elsewhere"), &[]));
    let reason = "x509: certificate is valid for 127.0.0.2, not 127.0.0.1";
    let line = rejection(&mut server, reason);
    assert!(line.contains(r#""ip-addresses":["127.0.0.2"]"#), "{line}");
    assert!(gets_response(&fixture, Some("elsewhere"), &from_there));
    assert!(gets_response(&fixture, Some("named"), &[]));
    assert!(!gets_response(&fixture, Some("unknown"), &[]));
    rejection(&mut server, "does not match any of DNSNames");
    server.kill();

    fixture.set("peer-skip-client-san-verification", "true");
    let _server = fixture.start();
    assert!(gets_response(&fixture, Some("elsewhere"), &[]));
}
