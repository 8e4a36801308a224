//! Tests members that listen on Unix domain sockets instead of TCP ports.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs;

fn get(socket: &Path, path: &str) -> String {
    let mut stream = UnixStream::connect(socket).unwrap_or_else(|error| panic!("{error}"));
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("the request is sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("a UTF-8 response");
    answer
}

/// Every kind of listener must accept a `unix` URL: client, HTTP, metrics and peer.
#[test]
fn cluster_on_unix_sockets_serves_and_removes_them_on_exit() {
    let mut cluster = Cluster::prepare(&programs::subject_etcd(), 2, "sockets");
    let dir = cluster.dir().to_owned();
    let authority = CertificateAuthority::new(&dir.join("authority"));
    authority.sign("server", "DNS:localhost");
    let tls = ["server.pem", "server.key"].map(|file| authority.path(file));
    let tls = format!("{{cert-file: {}, key-file: {}}}", tls[0], tls[1]);
    for member in &mut cluster.members {
        let (name, dir) = (&member.name, dir.display());
        // One socket serves both plaintext and TLS. The certificate must cover the file name up to
        // the colon.
        let client = format!("{dir}/localhost:{}", &name[1..]);
        let settings = [
            ("listen-client-urls", format!("unix://{client},unixs://{client}")),
            ("listen-client-http-urls", format!("unix:{name}.http")),
            ("listen-metrics-urls", format!("unix://{dir}/{name}.metrics")),
            ("client-transport-security", tls.clone()),
        ];
        member.settings.extend(settings);
        member.peer_url = format!("unix://{name}.peer:1");
        member.advertised_peer_url = member.peer_url.clone();
        member.initial_cluster = "m1=unix://m1.peer:1,m2=unix://m2.peer:1".to_owned();
        member.client_url = format!("unix://{client}");
    }
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));

    let endpoints = cluster.members.iter().map(|member| member.client_url.clone());
    let endpoints: Vec<String> = endpoints.collect();
    let plain = [programs::subject_etcdctl(), programs::reference_etcdctl()];
    let [ours, theirs] = plain.map(|program| Etcdctl::new(&program, &endpoints));
    assert_eq!(ours.ok(&["put", "key", "value"]), "OK\n");
    assert_eq!(theirs.ok(&["get", "key"]), "key\nvalue\n");
    let secure = endpoints[1].replacen("unix", "unixs", 1);
    let secure = Etcdctl::new(&programs::subject_etcdctl(), &[secure]);
    let trusted = format!("--cacert={}", authority.path("ca.pem"));
    assert_eq!(secure.ok(&["get", "key", &trusted]), "key\nvalue\n");
    assert!(get(&dir.join("m1.http"), "/version").contains("\"etcdserver\""));
    assert!(get(&dir.join("m1.metrics"), "/metrics").contains("etcd_server_has_leader 1"));

    // A killed process leaves its socket files behind, which must not prevent a restart.
    cluster.kill(0);
    assert!(dir.join("m1.peer:1").exists());
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(ours.ok(&["get", "key"]), "key\nvalue\n");

    for (position, name) in ["m1", "m2"].into_iter().enumerate() {
        cluster.server(position).stop();
        let kinds = ["peer:1", "http", "metrics"].map(|kind| format!("{name}.{kind}"));
        for socket in kinds.into_iter().chain([format!("localhost:{}", position + 1)]) {
            assert!(!dir.join(&socket).exists(), "{socket} was not removed");
        }
    }
}

/// A member sends its peer URLs in a header, from which an emptied member learns of its cluster.
#[test]
fn peer_sockets_may_have_names_outside_ascii() {
    let mut cluster = Cluster::prepare(&programs::subject_etcd(), 3, "sockets");
    let dir = cluster.dir().to_owned();
    let url = |name: &str| format!("unix://{}/{name}-\u{e9}.peer", dir.display());
    for member in &mut cluster.members {
        member.peer_url = url(&member.name);
        member.advertised_peer_url = member.peer_url.clone();
        member.initial_cluster = format!("m1={},m2={},m3={}", url("m1"), url("m2"), url("m3"));
    }
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));

    let ctl = Etcdctl::new(&programs::subject_etcdctl(), &[cluster.members[0].client_url.clone()]);
    assert_eq!(ctl.ok(&["put", "key", "value"]), "OK\n");

    cluster.wipe(0);
    cluster.members[0].set("found-once", "true");
    cluster.members[0].initial_cluster = format!("m1={}", url("m1"));
    cluster.restart(0);
    assert_eq!(ctl.ok(&["get", "key"]), "key\nvalue\n");
}
