//! Tests the peer port's non-Raft HTTP endpoints: etcd and quoin must respond identically.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use quoin_tests::cluster::Member;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::ctl_pair::hide_patch_release;
use quoin_tests::programs::{
    Version, etcd_version, reference_etcd, reference_etcdctl, subject_etcd,
};
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;

const PATIENCE: Duration = Duration::from_secs(60);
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
    (6, "GET /members/hashkv HTTP/1.1\r\nX-Etcd-Cluster-ID: 1", b"{}"),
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

/// Reads one response using its `Content-Length`, because etcd takes seconds to close the
/// connection.
fn read(mut stream: BufReader<TcpStream>) -> io::Result<String> {
    let (mut answer, mut length) = (String::new(), 0);
    while !answer.ends_with("\r\n\r\n") {
        let begin = answer.len();
        stream.read_line(&mut answer)?;
        if let Some(text) = answer[begin..].to_lowercase().strip_prefix("content-length:") {
            length = text.trim().parse().expect("a number");
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    Ok(answer + &String::from_utf8_lossy(&body))
}

fn ask(member: &Member, question: &str, body: &[u8]) -> String {
    let host = member.peer_url.strip_prefix("http://").expect("a plain URL");
    let line = if question.contains("HTTP/1.1") {
        question.to_owned()
    } else {
        format!("{question} HTTP/1.1")
    };
    let length = body.len();
    let head =
        format!("{line}\r\nHost: {host}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n");
    let mut stream = TcpStream::connect(host).unwrap_or_else(|error| panic!("{host}: {error}"));
    stream.set_read_timeout(Some(PATIENCE)).expect("a nonzero timeout");
    stream.write_all(&[head.as_bytes(), body].concat()).expect("the request is sent");
    let answer = read(BufReader::new(stream)).unwrap_or_else(|error| panic!("{question}: {error}"));
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
    let mut lines = head.lines();
    let status = lines.next().unwrap_or_default().to_owned();
    let headers = lines.map(|line| line.to_lowercase());
    let mut headers: Vec<String> = headers
        .filter(|line| COMPARED.iter().any(|name| line.starts_with(&format!("{name}:"))))
        .collect();
    headers.sort();
    format!("{status}\n{}\n{body}", headers.join("\n"))
}

/// Starts `program`, sends each request that applies to etcd version `since`, and returns the
/// responses.
fn answers(program: &Path, member: &Member, dir: &Path, since: Version) -> Vec<String> {
    let server = Server::start(&member.launch(program, dir));
    let mut server = server.unwrap_or_else(|error| panic!("{error}"));
    let ctl = Etcdctl::new(&reference_etcdctl(), std::slice::from_ref(&member.client_url));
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
    server.terminate(PATIENCE).unwrap_or_else(|error| panic!("{error}"));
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
