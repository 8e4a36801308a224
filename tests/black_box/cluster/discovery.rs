//! Tests cluster bootstrap through a discovery service.

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Member;
use quoin_tests::programs;
use quoin_tests::server::{READY, Server};
use quoin_tests::temp_dir::TempDir;

const TOKEN: &str = "8a591fab";
const SIZE_KEY: &str = "/_etcd/registry/8a591fab/_config/size";

/// Configures a member that uses the discovery service at `service`, with additional `settings`.
fn member(dir: &TempDir, name: &str, service: &str, settings: &[(&'static str, &str)]) -> Member {
    let asks =
        [("initial-cluster", ""), ("discovery-token", TOKEN), ("discovery-endpoints", service)];
    Member::single_member(dir.path(), name).with(&[&asks, settings].concat())
}

/// The discovery service is an upstream etcd, in which `etcdctl` sets the expected cluster size.
#[test]
fn members_discover_each_other_by_token() {
    let dir = TempDir::new("discovery");
    let (etcd, program) = (programs::reference_etcd(), programs::subject_etcd());
    let service = Member::single_member(dir.path(), "service");
    let _service = service.launch(&etcd, dir.path()).start();
    let registry = service.reference_ctl();
    let start = |member: &Member| Server::spawn(&member.launch_by_flags(&program, dir.path()));
    let members = ["a", "b", "c", "d"].map(|name| member(&dir, name, &service.client_url, &[]));

    // Discovery fails while the size key is missing.
    let mut early = start(&members[3]);
    early.expect_failure(&["discovery: size key not found", "do not reuse discovery token"]);

    registry.ok(&["put", SIZE_KEY, "3"]);
    let mut servers: Vec<Server> = members[..3].iter().map(start).collect();
    servers.iter_mut().for_each(|server| server.expect_log(READY));
    let ctl = members[1].reference_ctl();
    assert_eq!(ctl.ok(&["member", "list"]).lines().count(), 3);
    assert_eq!(ctl.ok(&["put", "key", "value"]), "OK\n");
    let registered = registry.ok(&["get", "--prefix", "/_etcd/registry/8a591fab/members/"]);
    let own = format!("\na={}\n", members[0].peer_url);
    assert!(registered.contains(&own), "{registered}");

    let mut late = start(&members[3]);
    late.expect_failure(&["discovery: cluster is full"]);

    // A member that already has a WAL skips discovery.
    servers[0].kill();
    servers[0] = start(&members[0]);
    servers[0].expect_log(READY);
    let log = servers[0].log_text();
    assert!(log.contains("discovery token is ignored since cluster already initialized"), "{log}");
}

#[test]
fn discovery_supports_tls_and_authentication() {
    let dir = TempDir::new("discovery-tls");
    let authority = CertificateAuthority::new(&dir.join("ca"));
    authority.sign("server", "DNS:localhost,IP:127.0.0.1");
    authority.sign("client", "DNS:client");
    let file = |name: &str| authority.path(name);
    let program = programs::subject_etcd();

    let mut service = Member::single_member(dir.path(), "service");
    service.secure_clients(&authority, "server");
    service.set_all(&[("trusted-ca-file", file("ca.pem").as_str()), ("client-cert-auth", "true")]);
    // Discovery requests time out after two seconds, which a debug build needs for two hashes at
    // the default cost.
    service.set("bcrypt-cost", "4");
    let _service = service.launch_by_flags(&program, dir.path()).start();
    let registry = service.ctl().presenting(&authority, "client");
    registry.ok(&["put", SIZE_KEY, "2"]);
    registry.enable_auth("secret");

    let (cert, key, authorities) = (file("client.pem"), file("client.key"), file("ca.pem"));
    let shown = [("discovery-cert", cert.as_str()), ("discovery-key", key.as_str())];
    let by_name = [("discovery-cacert", authorities.as_str()), ("discovery-user", "root:secret")];
    let by_trust = [
        ("discovery-insecure-transport", "false"),
        ("discovery-insecure-skip-tls-verify", "true"),
        ("discovery-user", "root"),
        ("discovery-password", "secret"),
    ];
    // For an address without a scheme, the flags decide whether to use TLS.
    let address = service.client_url.replace("https://", "");
    let members = [
        member(&dir, "a", &service.client_url, &[&shown[..], &by_name].concat()),
        member(&dir, "b", &address, &[&shown[..], &by_trust].concat()),
    ];
    let start = |member: &Member| Server::spawn(&member.launch_by_flags(&program, dir.path()));
    let mut servers = members.each_ref().map(start);
    servers.iter_mut().for_each(|server| server.expect_log(READY));

    let stranger = [&shown[..], &by_name[..1], &[("discovery-user", "root:wrong")]].concat();
    let mut refused = start(&member(&dir, "c", &service.client_url, &stranger));
    refused.expect_failure(&["authentication failed, invalid user ID or password"]);
}
