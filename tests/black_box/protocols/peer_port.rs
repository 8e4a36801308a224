//! Tests the peer port's non-Raft HTTP endpoints: etcd and quoin must respond identically.

use std::path::Path;

use quoin_tests::cluster::Member;
use quoin_tests::ctl_pair::{hide_patch_release, wait_for_versions};
use quoin_tests::http::{Connection, Request};
use quoin_tests::programs::{Version, etcd_version, reference_etcd, subject_etcd};
use quoin_tests::temp_dir::TempDir;

/// The response headers that matter to callers.
const COMPARED: [&str; 5] =
    ["allow", "content-length", "content-type", "x-content-type-options", "x-etcd-cluster-id"];

/// A request: the oldest etcd minor version with the current response, the request line and any
/// headers, and the body.
type PeerRequest = (u32, &'static str, &'static [u8]);

const REQUESTS: &[PeerRequest] = &[
    (4, "GET /members", b""),
    (4, "POST /members", b""),
    (4, "GET /members/", b""),
    (4, "GET /other", b""),
    (6, "GET /version", b""),
    (4, "POST /version", b""),
    (4, "GET /members/promote/1", b""),
    (4, "POST /members/promote/1", b""),
    (4, "POST /members/promote/x", b""),
    (6, "GET /members/hashkv", b"{}"),
    (6, "GET /members/hashkv", b"{\"revision\":2}"),
    (6, "GET /members/hashkv", b"{\"revision\":3}"),
    (6, "GET /members/hashkv", b"{\"revision\":1}"),
    (6, "GET /members/hashkv", b"{\"revision\":99}"),
    (6, "GET /members/hashkv", b""),
    (6, "GET /members/hashkv", b"[1"),
    (6, "POST /members/hashkv", b"{}"),
    (6, "GET /members/hashkv\nX-Etcd-Cluster-ID: 1", b"{}"),
    (4, "GET /leases", b""),
    (4, "POST /leases", b"\x08\x07"),
    (4, "POST /leases", b"\x08\x05"),
    (4, "POST /leases", b"x"),
    (4, "POST /leases/internal", b"\x0a\x02\x08\x05"),
    (4, "POST /leases/internal", b"x"),
    (7, "POST /leases/other", b""),
    (6, "GET /downgrade/enabled", b""),
    (6, "POST /downgrade/enabled", b""),
];

fn ask(member: &Member, question: &str, body: &[u8]) -> String {
    let mut lines = question.lines();
    let (method, target) =
        lines.next().and_then(|line| line.split_once(' ')).expect("a request line");
    let mut request = Request::new(method, target);
    for line in lines {
        let (name, value) = line.split_once(": ").expect("a header");
        request = request.header(name, value);
    }
    request.body = body.to_vec();

    let response = Connection::new(&member.peer_url).send(&request);
    let response = response.unwrap_or_else(|error| panic!("{question}: {error}"));

    let headers = response.head.headers.iter();
    let compared =
        headers.filter(|(name, _)| COMPARED.iter().any(|it| it.eq_ignore_ascii_case(name)));
    let mut headers: Vec<String> =
        compared.map(|(name, value)| format!("{name}: {value}").to_lowercase()).collect();
    headers.sort();
    format!("{}\n{}\n{}", response.head.status_line(), headers.join("\n"), response.text())
}

/// Starts `program`, sends each request that applies to etcd version `since`, and returns the
/// responses.
fn answers(program: &Path, member: &Member, dir: &Path, since: Version) -> Vec<String> {
    let mut server = member.launch(program, dir).start();
    wait_for_versions(&member.client_url);
    let ctl = member.reference_ctl();
    for value in ["1", "2", "3"] {
        ctl.ok(&["put", "key", value]);
    }
    ctl.ok(&["compact", "2"]);
    let asked = REQUESTS.iter().filter(|(minor, _, _)| *minor <= since.minor);
    let answers = asked.map(|(_, question, body)| {
        let body_text = String::from_utf8_lossy(body);
        format!("{question} {body_text:?}\n{}", ask(member, question, body))
    });
    let answers = answers.collect();
    server.stop();
    std::fs::remove_dir_all(&member.data_dir).expect("the data directory exists");
    answers
}

#[test]
fn peer_endpoints_match_etcd() {
    let (dir, reference) = (TempDir::new("peer-port"), reference_etcd());
    // Run both servers in turn on the same URLs, so that they derive the same IDs.
    let member = Member::single_member(dir.path(), "m1");
    let version = etcd_version(&reference);
    let expected = answers(&reference, &member, dir.path(), version);
    let found = answers(&subject_etcd(), &member, dir.path(), version);
    for (expected, found) in expected.iter().zip(&found) {
        assert_eq!(*found, hide_patch_release(expected));
    }
}
