//! Tests the plain HTTP endpoints of the client port against etcd 3.7: every method and path, and
//! the CORS and host checks.

use std::collections::BTreeMap;
use std::time::Instant;

use quoin_tests::cluster::Cluster;
use quoin_tests::http::{Connection, Framing, Request, websocket};
use quoin_tests::programs::{reference_etcd, subject_etcd};
use quoin_tests::wait;

const PATHS: [&str; 22] = [
    "/version",
    "/version/",
    "/health",
    "/health?serializable=true",
    "/health?serializable=TRUE",
    "/health?exclude=NOSPACE",
    "/health/x",
    "/livez",
    "/livez?verbose",
    "/livez/serializable_read",
    "/livez/linearizable_read",
    "/readyz",
    "/readyz?exclude=linearizable_read&exclude=x",
    "/readyz/data_corruption",
    "/readyz/",
    "/metrics",
    "/debug/vars",
    "/debug/pprof/",
    "/nosuch",
    "/",
    "//version",
    "/a/../version",
];
const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "FOO"];

/// An HTTP response without the parts that differ between servers.
#[derive(Debug, PartialEq)]
struct NormalizedResponse {
    status: String,
    headers: BTreeMap<String, String>,
    body: String,
}

fn ask(
    url: &str,
    method: &str,
    path: &str,
    host: &str,
    extra: &[(&str, &str)],
) -> NormalizedResponse {
    let mut request = Request::new(method, path).header("Host", host).header("Connection", "close");
    for (name, value) in extra {
        request = request.header(name, value);
    }

    let mut connection = Connection::new(url);
    let deadline = Instant::now() + wait::DEADLINE;
    let head = connection.open(&request, deadline);
    let mut head = head.unwrap_or_else(|error| panic!("{method} {url}{path}: {error}"));
    // Read to the end, so that a body in a response to HEAD is noticed.
    head.framing = Framing::Close;
    let body = connection.read_body(&head, deadline).expect("the server closes the connection");

    let status = head.status_line();
    let own = ["date", "content-length", "transfer-encoding", "x-quoin-version", "connection"];
    let headers = head
        .headers
        .iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), value.clone()))
        .filter(|(name, _)| !own.contains(&name.as_str()));
    // These bodies depend on the server, and etcd's storage version also depends on timing.
    let own_pages = ["/metrics", "/debug/vars", "/version"];
    let is_page = status.contains("200") && own_pages.iter().any(|page| path.starts_with(page));
    let is_own = is_page || status.contains("421");
    let body = if is_own { String::new() } else { String::from_utf8_lossy(&body).into_owned() };
    NormalizedResponse { status, headers: headers.collect(), body }
}

/// Errors must carry `X-Content-Type-Options: nosniff`, or a browser might execute input that they
/// quote. Probes and monitors rely on `/livez`, `/readyz` and `/debug/vars`.
#[test]
fn every_method_and_path_matches_etcd() {
    // That is etcd's default.
    let (_server, url) = Cluster::alone_by_flags(&subject_etcd(), "http", &[("cors", "*")]);
    let get = |path: &str| ask(&url, "GET", path, "h", &[]);
    let refused = ask(&url, "POST", "/health", "h", &[]);
    assert_eq!(refused.status, "HTTP/1.1 405 Method Not Allowed");
    assert_eq!(refused.headers.get("x-content-type-options").map(String::as_str), Some("nosniff"));
    assert_eq!(get("/livez").body, "ok\n");
    let checks = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n\
                  [+]non_learner ok\nok\n";
    assert_eq!(get("/readyz?verbose").body, checks);
    assert_eq!(get("/debug/vars").status, "HTTP/1.1 200 OK");
    // Scrapers request gzip, which shrinks the page to a tenth of its size.
    let gzip = ask(&url, "GET", "/metrics", "h", &[("Accept-Encoding", "br, gzip;q=0.5")]);
    assert_eq!(gzip.headers.get("content-encoding").map(String::as_str), Some("gzip"));

    let (_reference, reference_url) = Cluster::alone_by_flags(&reference_etcd(), "http", &[]);
    for path in PATHS {
        for method in METHODS {
            let mut expected = ask(&reference_url, method, path, "h", &[]);
            if path == "/metrics" {
                // The header names a variant of the exposition format, which may differ.
                expected.headers.remove("content-type");
            }
            let mut found = ask(&url, method, path, "h", &[]);
            if path == "/metrics" {
                found.headers.remove("content-type");
            }
            assert_eq!(found, expected, "{method} {path}");
        }
    }
}

/// `--host-whitelist` protects against DNS rebinding (CVE-2018-5702), where a page whose hostname
/// resolves to a member's address reads the member's responses.
#[test]
fn only_listed_hosts_and_origins_are_allowed() {
    let settings = [("cors", "http://a:1"), ("host-whitelist", "h,::1")];
    let (_server, url) = Cluster::alone_by_flags(&subject_etcd(), "http", &settings);
    let status = |host: &str| ask(&url, "GET", "/version", host, &[]).status;
    assert_eq!(status("h:2379"), "HTTP/1.1 200 OK");
    assert_eq!(status("evil"), "HTTP/1.1 421 Misdirected Request");
    let origin = |origin: &str| {
        let answer = ask(&url, "GET", "/version", "h", &[("Origin", origin)]);
        answer.headers.get("access-control-allow-origin").cloned()
    };
    assert_eq!(origin("http://a:1").as_deref(), Some("http://a:1"));
    assert_eq!(origin("http://b:1"), None);

    let (_reference, reference_url) = Cluster::alone_by_flags(&reference_etcd(), "http", &settings);
    let hosts =
        ["h", "h:2379", "H", "evil", "evil:2379", "[::1]", "[::1]:2379", "::1", "h:1:2", ""];
    for host in hosts {
        for origin in [None, Some("http://a:1"), Some("http://b:1"), Some("http://A:1")] {
            for (method, path) in [("GET", "/version"), ("OPTIONS", "/nosuch"), ("GET", "/nosuch")]
            {
                let extra: Vec<_> = origin.iter().map(|origin| ("Origin", *origin)).collect();
                let expected = ask(&reference_url, method, path, host, &extra);
                let found = ask(&url, method, path, host, &extra);
                assert_eq!(found, expected, "{method} {path} with host {host:?} from {origin:?}");
            }
        }
    }
}

/// CVE-2018-1098: CORS headers only hide the response from a cross-origin page, so the server must
/// also reject the write itself.
#[test]
fn cross_origin_writes_are_rejected() {
    let (_server, url) =
        Cluster::alone_by_flags(&subject_etcd(), "http", &[("cors", "http://a:1")]);
    // Omit `Sec-WebSocket-Key`, so that an allowed upgrade also closes immediately.
    let upgrade = [("Connection", "Upgrade"), ("Upgrade", "websocket")];
    for (method, path, headers) in [
        ("POST", "/v2/keys/k", &[][..]),
        ("POST", "/v3/kv/txn", &[]),
        ("GET", "/v3/kv/txn", &upgrade),
    ] {
        let is_refused = |extra: &[(&str, &str)]| {
            ask(&url, method, path, "h:1", &[headers, extra].concat()).status.contains("403")
        };
        for origin in ["http://b:1", "http://h:2", "null"] {
            assert!(is_refused(&[("Origin", origin)]), "{method} {path} from {origin}");
        }
        assert!(!is_refused(&[]) && !is_refused(&[("Origin", "http://a:1")]));
        assert!(is_refused(&[("Origin", "http://h:1")]), "a name that may be rebound");
        let console = [headers, &[("Origin", "http://localhost:1")]].concat();
        assert!(!ask(&url, method, path, "localhost:1", &console).status.contains("403"));
        assert!(!is_refused(&[("Origin", "https://proxy"), ("Sec-Fetch-Site", "same-origin")]));
    }
}

/// A proxy has rewritten `Host`, so only `Sec-Fetch-Site` shows that the origin is the same.
#[test]
fn same_origin_websocket_works_behind_a_proxy() {
    let (_server, url) =
        Cluster::alone_by_flags(&subject_etcd(), "http", &[("cors", "http://a:1")]);
    let request = Request::new("GET", "/v3/kv/put")
        .header("Connection", "Upgrade")
        .header("Origin", "https://proxy")
        .header("Sec-Fetch-Site", "same-origin");

    let mut socket = websocket(&url, request);
    socket.send(tungstenite::Message::text(r#"{"key":"aw=="}"#)).unwrap();
    let response = socket.read().unwrap().to_string();
    assert!(response.contains(r#""revision":"2""#), "{response}");
}
