//! Sends valid and malformed raw HTTP/1 to quoin and etcd, and compares the responses. Scripts, old
//! clients and health checks often write HTTP/1 by hand.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use quoin_tests::cluster::Cluster;
use quoin_tests::programs::{reference_v2_etcd, subject_etcd};
use quoin_tests::wait;

/// Raw requests. Each is followed by `LAST`, so the response also shows how the server delimited
/// the first request, and whether it keeps the connection open.
const REQUESTS: &[&str] = &[
    "GET /v2/keys/no HTTP/1.1\r\nHost: x\r\n\r\n",
    "GET /v2/keys/no HTTP/1.1\r\n\r\n",
    "GET /v2/keys/no HTTP/1.0\r\n\r\n",
    "GET /v2/keys/no HTTP/1.0\r\nConnection: keep-alive\r\n\r\n",
    "GET /v2/keys/no HTTP/1.1\r\nHost: x\r\nConnection: Keep-Alive, close\r\n\r\n",
    "GET /v2/keys/no HTTP/2.0\r\nHost: x\r\n\r\n",
    "GET /v2/keys/no HTTP/1.2\r\nHost: x\r\n\r\n",
    "GET /v2/keys/no\r\n\r\n",
    "garbage\r\n\r\n",
    "\r\nGET /v2/keys/no HTTP/1.1\r\nHost: x\r\n\r\n",
    "GET /v2/keys/no HTTP/1.1\nHost: x\n\n",
    "GET  /v2/keys/no HTTP/1.1\r\nHost: x\r\n\r\n",
    "GET /v2/keys/n o HTTP/1.1\r\nHost: x\r\n\r\n",
    "GET /v2/keys/%zz HTTP/1.1\r\nHost: x\r\n\r\n",
    "GET /v2/keys/\u{e9} HTTP/1.1\r\nHost: x\r\n\r\n",
    "GET http://h/v2/keys/no HTTP/1.1\r\nHost: x\r\n\r\n",
    "GET v2 HTTP/1.1\r\nHost: x\r\n\r\n",
    "GET * HTTP/1.1\r\nHost: x\r\n\r\n",
    "OPTIONS * HTTP/1.1\r\nHost: x\r\n\r\n",
    "CONNECT h:1 HTTP/1.1\r\nHost: x\r\n\r\n",
    "G@T /v2/keys/no HTTP/1.1\r\nHost: x\r\n\r\n",
    "FOO /v2/keys/no HTTP/1.1\r\nHost: x\r\n\r\n",
    "HEAD /v2/keys/no HTTP/1.1\r\nHost: x\r\n\r\n",
    "GET /v2/keys/no HTTP/1.1\r\nHost: x\r\nHost: y\r\n\r\n",
    "GET /v2/keys/no HTTP/1.1\r\nHost: x y\r\n\r\n",
    "GET /v2/keys/no HTTP/1.1\r\nHost:\r\n\r\n",
    "GET /v2/keys/no HTTP/1.1\r\nHost: x\r\nBad Name: y\r\n\r\n",
    "GET /v2/keys/no HTTP/1.1\r\nHost: x\r\nName : y\r\n\r\n",
    "GET /v2/keys/no HTTP/1.1\r\nHost: x\r\nNoColon\r\n\r\n",
    "GET /v2/keys/no HTTP/1.1\r\nHost: x\r\nA: \x01\r\n\r\n",
    "GET /v2/keys/no HTTP/1.1\r\nHost: x\r\nA: b\r\n c\r\n\r\n",
    "GET /v2/keys/no HTTP/1.1\r\nHost: x\r\nExpect: other\r\n\r\n",
    "GET /v2/keys/no HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nabcde",
    "PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: gzip\r\n\r\n",
    "PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nContent-Length: x\r\n\r\n",
    "PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n",
    "PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab",
    "PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nFORM\r\nContent-Length: 7\r\n\
     Content-Length: 7\r\n\r\nvalue=x",
    "PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nFORM\r\nContent-Length: 7\r\n\
     Expect: 100-continue\r\n\r\nvalue=x",
    "PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nFORM\r\nTransfer-Encoding: chunked\r\n\r\n\
     3;a=b\r\nval\r\n4\r\nue=x\r\n0\r\nT: x\r\n\r\n",
    "PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nFORM\r\nTransfer-Encoding: chunked\r\n\
     Content-Length: 3\r\n\r\n\
     7\r\nvalue=x\r\n0\r\n\r\n",
    "PUT /v2/keys/a HTTP/1.1\r\nHost: x\r\nFORM\r\nTransfer-Encoding: chunked\r\n\r\n\
     zz\r\nvalue=x\r\n0\r\n\r\n",
];
const FORM: &str = "Content-Type: application/x-www-form-urlencoded";
const LAST: &str = "GET /v2/keys/last HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
/// Headers whose values differ between servers.
const OWN: [&str; 5] =
    ["Date:", "X-Etcd-Index:", "X-Raft-Index:", "X-Raft-Term:", "X-Etcd-Cluster-Id:"];

fn start(program: &Path) -> (Cluster, String) {
    Cluster::alone(program, "http1", &[("enable-v2", "true"), ("cors", "'*'")])
}

/// Sends `request` and `LAST`. Returns the normalized lines received until the server closes the
/// connection.
fn exchange(url: &str, request: &str) -> Vec<String> {
    let address = url.strip_prefix("http://").expect("a plain URL");
    let mut stream = TcpStream::connect(address).unwrap_or_else(|error| panic!("{url}: {error}"));
    stream.set_read_timeout(Some(wait::DEADLINE)).expect("a nonzero timeout");
    let request = request.replace("FORM", FORM) + LAST;
    stream.write_all(request.as_bytes()).expect("the request fits in the socket buffer");
    let mut answer = Vec::new();
    // A server that closes with unread input resets the connection.
    if let Err(error) = stream.read_to_end(&mut answer) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "{request}");
    }
    let text = String::from_utf8_lossy(&answer).replace("}\nHTTP/", "}\n\r\nHTTP/");
    let mut lines: Vec<String> = text
        .split("\r\n")
        .map(|line| OWN.iter().find(|own| line.starts_with(**own)).map_or(line, |own| *own))
        .map(|line| line.split("odifiedIndex").next().unwrap_or_default())
        .map(|line| line.split("\"index\"").next().unwrap_or_default())
        .filter(|line| !line.starts_with("Content-Length"))
        .map(str::to_owned)
        .collect();
    // Ignore the order of lines within each head and body.
    lines.split_mut(String::is_empty).for_each(<[String]>::sort);
    lines
}

/// Error texts, the `Host` requirement and conflicting lengths must match etcd, because a proxy in
/// front of the server has to parse requests the same way as the server.
#[test]
fn raw_requests_match_etcd() {
    let (_reference, reference_url) = start(&reference_v2_etcd());
    let (_ours, url) = start(&subject_etcd());
    for request in REQUESTS {
        let expected = exchange(&reference_url, request);
        assert_eq!(exchange(&url, request), expected, "{request:?}");
    }
}

/// Simple v2 requests take a fast path that skips the general request and response types. Clients
/// must not be able to tell which path served them.
#[test]
fn fast_path_response_matches_slow_path() {
    let (_ours, url) = start(&subject_etcd());
    let long = "v".repeat(3_000);
    let put = |key: &str, kind: &str, value: &str| {
        let length = "value=".len() + value.len();
        format!(
            "PUT /v2/keys/{key} HTTP/1.1\r\nHost: x\r\n{FORM}{kind}\r\nContent-Length: {length}\r\n\
             \r\nvalue={value}"
        )
    };
    let get = |target: &str| format!("GET /v2/keys/{target} HTTP/1.1\r\nHost: x\r\n\r\n");
    let exchange = |request: &str| -> String {
        let address = url.strip_prefix("http://").expect("a plain URL");
        let mut stream = TcpStream::connect(address).expect("the server listens");
        stream.set_read_timeout(Some(wait::DEADLINE)).expect("a timeout");
        stream.write_all((request.to_owned() + LAST).as_bytes()).expect("the request fits");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("a complete response");
        // Drop all digits: key names, indexes and the `Date` header differ between the two
        // requests.
        answer.split(|it: char| it.is_ascii_digit()).filter(|part| !part.is_empty()).collect()
    };
    for (usual, other) in [
        (put("a1", "", "x"), put("a2", "; charset=utf-8", "x")),
        (put("a1", "", "y"), put("a2", "; charset=utf-8", "y")),
        (put("a3", "", &long), put("a4", "; charset=utf-8", &long)),
        (put("a1/b", "", "x"), put("a1/b", "; charset=utf-8", "x")),
        (get("a1"), get("a1?quorum=false")),
        (get("a3"), get("a3?quorum=false")),
        (get("none"), get("none?quorum=false")),
    ] {
        let answer = exchange(&usual);
        assert!(answer.starts_with("HTTP/."), "{answer}");
        assert_eq!(answer, exchange(&other), "{usual:.200}");
    }
}
