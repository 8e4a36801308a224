//! Tests cluster bootstrap through a discovery service.

use std::time::Duration;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Member;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs;
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;

const PATIENCE: Duration = Duration::from_secs(60);
const TOKEN: &str = "8a591fab";
const SIZE_KEY: &str = "/_etcd/registry/8a591fab/_config/size";

/// Configures a member that uses the discovery service at `service`, with additional `settings`.
fn member(dir: &TempDir, name: &str, service: &str, settings: &[(&'static str, &str)]) -> Member {
    let mut member = Member::single_member(dir.path(), name);
    let asks =
        [("initial-cluster", ""), ("discovery-token", TOKEN), ("discovery-endpoints", service)];
    member.settings =
        asks.iter().chain(settings).map(|&(name, value)| (name, value.to_owned())).collect();
    member
}

fn wait_ready(servers: &mut [Server]) {
    for server in servers {
        server.wait_ready(PATIENCE).unwrap_or_else(|error| panic!("{error}"));
    }
}

/// The discovery service is an upstream etcd, in which `etcdctl` sets the expected cluster size.
#[test]
fn members_discover_each_other_by_token() {
    let dir = TempDir::new("discovery");
    let (etcd, program) = (programs::reference_etcd(), programs::subject_etcd());
    let service = Member::single_member(dir.path(), "service");
    let _service =
        Server::start(&service.launch(&etcd, dir.path())).unwrap_or_else(|error| panic!("{error}"));
    let registry = Etcdctl::new(&programs::reference_etcdctl(), from(&service));
    let start = |member: &Member| Server::spawn(&member.launch_by_flags(&program, dir.path()));
    let members = ["a", "b", "c", "d"].map(|name| member(&dir, name, &service.client_url, &[]));

    // Discovery fails while the size key is missing.
    let mut early = start(&members[3]);
    assert_eq!(early.wait_exit(PATIENCE).and_then(|status| status.code()), Some(1));
    let log = early.log_text();
    assert!(log.contains("discovery: size key not found"), "{log}");
    assert!(log.contains("do not reuse discovery token"), "{log}");

    registry.ok(&["put", SIZE_KEY, "3"]);
    let mut servers: Vec<Server> = members[..3].iter().map(start).collect();
    wait_ready(&mut servers);
    let ctl = Etcdctl::new(&programs::reference_etcdctl(), from(&members[1]));
    assert_eq!(ctl.ok(&["member", "list"]).lines().count(), 3);
    assert_eq!(ctl.ok(&["put", "key", "value"]), "OK\n");
    let registered = registry.ok(&["get", "--prefix", "/_etcd/registry/8a591fab/members/"]);
    let own = format!("\na={}\n", members[0].peer_url);
    assert!(registered.contains(&own), "{registered}");

    let mut late = start(&members[3]);
    assert_eq!(late.wait_exit(PATIENCE).and_then(|status| status.code()), Some(1));
    let log = late.log_text();
    assert!(log.contains("discovery: cluster is full"), "{log}");

    // A member that already has a WAL skips discovery.
    servers[0].kill();
    servers[0] = start(&members[0]);
    wait_ready(&mut servers[..1]);
    let log = servers[0].log_text();
    assert!(log.contains("discovery token is ignored since cluster already initialized"), "{log}");
}

fn from(member: &Member) -> &[String] {
    std::slice::from_ref(&member.client_url)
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
    service.client_url = service.client_url.replace("http://", "https://");
    service.settings = vec![
        ("cert-file", file("server.pem")),
        ("key-file", file("server.key")),
        ("trusted-ca-file", file("ca.pem")),
        ("client-cert-auth", "true".to_owned()),
        // Discovery requests time out after two seconds, which a debug build needs for two hashes
        // at the default cost.
        ("bcrypt-cost", "4".to_owned()),
    ];
    let _service = Server::start(&service.launch_by_flags(&program, dir.path()))
        .unwrap_or_else(|error| panic!("{error}"));
    let registry = Etcdctl::new(&programs::subject_etcdctl(), from(&service))
        .env("ETCDCTL_CACERT", &file("ca.pem"))
        .env("ETCDCTL_CERT", &file("client.pem"))
        .env("ETCDCTL_KEY", &file("client.key"));
    for line in [
        &format!("put {SIZE_KEY} 2"),
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        registry.ok(&line.split(' ').collect::<Vec<_>>());
    }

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
    wait_ready(&mut servers);

    let stranger = [&shown[..], &by_name[..1], &[("discovery-user", "root:wrong")]].concat();
    let mut refused = start(&member(&dir, "c", &service.client_url, &stranger));
    assert_eq!(refused.wait_exit(PATIENCE).and_then(|status| status.code()), Some(1));
    let log = refused.log_text();
    assert!(log.contains("authentication failed, invalid user ID or password"), "{log}");
}
