//! Compares the header fields on the wire with etcd's, without a client library that decodes them.

use std::path::Path;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::grpc_proxy::Proxy;
use quoin_tests::ports::free_port;
use quoin_tests::programs::{reference_etcd, subject_etcd};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;

use super::bash;

/// A method and its encoded request, for `printf`.
const CALLS: [(&str, &str); 5] = [
    ("etcdserverpb.KV/Range", r"\0\0\0\0\3\n\1a"),
    ("etcdserverpb.KV/Range", r"\0\0\0\0\0"),
    ("etcdserverpb.KV/Range", r"\0\0\0\0\5\n\1a\40\77"),
    ("etcdserverpb.Lease/LeaseLeases", r"\0\0\0\0\0"),
    ("etcdserverpb.Lease/LeaseRevoke", r"\0\0\0\0\2\10\7"),
];

/// Returns the status fields of each call.
fn status_fields(dir: &Path, url: &str) -> [String; CALLS.len()] {
    CALLS.map(|(method, request)| {
        let curl = "curl -s --noproxy '*' --http2-prior-knowledge -D - -o body --data-binary @-";
        let headers = "-H 'content-type: application/grpc' -H 'te: trailers'";
        let fields = "grep -E '^grpc-(status|message):' | sort";
        bash(dir, &format!("printf '{request}' | {curl} {headers} {url}/{method} | {fields}"))
    })
}

#[test]
fn status_fields_have_the_bytes_of_etcd() {
    let (etcd, url) = Cluster::alone(&reference_etcd(), "wire", &[]);
    let expected = status_fields(etcd.dir(), &url);
    assert!(expected[1].contains("etcdserver: key is not provided"), "{expected:?}");

    let (quoin, url) = Cluster::alone(&subject_etcd(), "wire", &[]);
    assert_eq!(status_fields(quoin.dir(), &url), expected);

    let proxy = Proxy::of(&quoin, &[]);
    assert_eq!(status_fields(quoin.dir(), &proxy.url()), expected);
}

/// A gRPC proxy that serves a member's metrics also connects to that port as a gRPC client.
#[test]
fn secure_metrics_port_accepts_a_client_that_offers_only_http2() {
    let dir = TempDir::new("wire-metrics");
    let authority = CertificateAuthority::new(&dir.join("pki"));
    authority.sign("member", "IP:127.0.0.1");
    let [certificate, key] = authority.files("member");

    let port = free_port();
    let mut member = Member::single_member(dir.path(), "m");
    member.set_all(&[("cert-file", certificate), ("key-file", key)]);
    member.set("listen-metrics-urls", &format!("https://127.0.0.1:{port}"));
    let _server = member.launch_by_flags(&subject_etcd(), dir.path()).start();

    let script = format!(
        "require('http2').connect('https://127.0.0.1:{port}', {{rejectUnauthorized: false}})
            .request({{':path': '/livez'}})
            .on('response', (head) => {{ console.log(head[':status']); process.exit(); }})"
    );
    assert_eq!(bash(dir.path(), &format!("NO_COLOR=1 node -e \"{script}\"")), "200\n");
}

/// curl offers HTTP/2, as the kubelet does.
#[test]
fn waiting_member_passes_a_probe_over_tls() {
    let mut cluster = Cluster::prepare(&subject_etcd(), 2, "wire-waiting");
    let authority = CertificateAuthority::new(&cluster.dir().join("pki"));
    authority.sign("member", "IP:127.0.0.1");
    let member = &mut cluster.members[0];
    member.secure_clients(&authority, "member");
    member.set("found-once", "true");
    let metrics_url = format!("https://127.0.0.1:{}", free_port());
    member.set("listen-metrics-urls", &metrics_url);

    let launch = cluster.members[0].launch_by_flags(&subject_etcd(), cluster.dir());
    cluster.spawn_as(0, &launch);
    let probe = format!("curl -sk --noproxy '*' {metrics_url}/livez || true");
    wait::until("the probe passes", || bash(cluster.dir(), &probe).starts_with("ok"));
    wait::until("the client port is closed", || cluster.members[0].refuses_connections());
}
