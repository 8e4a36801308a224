//! Runs a three-member TLS cluster in environments typical of containers. Each test also runs
//! against etcd 3.7.

use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs::{reference_etcd, reference_etcdctl, subject_etcd, subject_etcdctl};
use quoin_tests::server::{Launch, START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{bash, isolated};

const LOCALHOST: &str = "127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n";
const NAMES: &str = "DNS:localhost,DNS:*.etcd,IP:127.0.0.1,IP:::1,IP:10.9.0.1,IP:2001:db8::1";

/// A host environment. All members share one address and use different ports.
#[derive(Clone, Copy)]
struct Host {
    /// Shell commands that configure the network.
    setup: &'static str,
    /// The members' entries in `/etc/hosts`.
    hosts: &'static str,
    listen: &'static str,
    /// The host name in `--initial-cluster`. `advertised` is the advertised peer host, and
    /// `endpoint` the host that clients use.
    name: &'static str,
    advertised: &'static str,
    endpoint: &'static str,
    /// Command prefix that launches the server.
    wrapper: &'static [&'static str],
    is_dns_late: bool,
    idle_connections: usize,
}

const PLAIN: Host = Host {
    setup: "",
    hosts: "127.0.0.1 m.etcd\n",
    listen: "0.0.0.0",
    name: "m.etcd",
    advertised: "m.etcd",
    endpoint: "m.etcd",
    wrapper: &["env"],
    is_dns_late: false,
    idle_connections: 0,
};

impl Host {
    fn check(self) {
        isolated(|| {
            let dir = TempDir::new("hosts");
            bash(
                dir.path(),
                &format!("touch hosts; mount --bind hosts /etc/hosts; {}", self.setup),
            );
            let authority = CertificateAuthority::new(&dir.join("pki"));
            authority.sign("member", NAMES);
            for (label, etcd, etcdctl) in [
                ("quoin", subject_etcd(), subject_etcdctl()),
                ("etcd", reference_etcd(), reference_etcdctl()),
            ] {
                eprintln!("the smoke test of {label}");
                std::fs::create_dir(dir.join(label)).unwrap();
                self.smoke(&dir.join(label), &authority, &etcd, &etcdctl);
            }
        });
    }

    fn smoke(self, dir: &Path, authority: &CertificateAuthority, etcd: &Path, etcdctl: &Path) {
        let write_hosts = |line| std::fs::write(dir.join("../hosts"), [LOCALHOST, line].concat());
        write_hosts(if self.is_dns_late { "" } else { self.hosts }).unwrap();
        let launch = |number| self.launch(dir, authority, etcd, number);
        let mut servers = [1, 2, 3].map(|number| Server::spawn(&launch(number)));
        if self.is_dns_late {
            for server in &mut servers {
                server.wait_log("failed to resolve URL Host", START_TIMEOUT).unwrap();
            }
            write_hosts(self.hosts).unwrap();
        }
        servers.iter_mut().for_each(|server| server.wait_ready(START_TIMEOUT).unwrap());
        let connect = |_| TcpStream::connect("127.0.0.1:12379").unwrap();
        let idle: Vec<TcpStream> = (0..self.idle_connections).map(connect).collect();
        let ctl = |number: usize| {
            Etcdctl::new(etcdctl, &[format!("https://{}:{number}2379", self.endpoint)])
                .env("ETCDCTL_CACERT", &authority.path("ca.pem"))
                .env("ETCDCTL_CERT", &authority.path("member.pem"))
                .env("ETCDCTL_KEY", &authority.path("member.key"))
                .env("ETCDCTL_COMMAND_TIMEOUT", "30s")
        };
        ctl(1).ok(&["put", "k", "first"]);
        drop(idle);
        assert_eq!(ctl(2).ok(&["get", "k"]), "k\nfirst\n");
        // A wrapper either execs the server or runs it as its only child.
        let pid = servers[2].pid().as_raw_nonzero();
        let child = format!("$(cat /proc/{pid}/task/{pid}/children)");
        bash(dir, &format!("child={child}; kill -TERM ${{child:-{pid}}}"));
        servers[2].wait_exit(Duration::from_secs(30)).expect("SIGTERM stops the member");
        assert_eq!(ctl(1).ok(&["get", "k"]), "k\nfirst\n");
        ctl(2).ok(&["put", "k", "second"]);
        servers[2] = Server::start(&launch(3)).unwrap();
        assert_eq!(ctl(3).ok(&["get", "k"]), "k\nsecond\n");
    }

    fn launch(
        self,
        dir: &Path,
        authority: &CertificateAuthority,
        etcd: &Path,
        number: usize,
    ) -> Launch {
        let Self { listen, name, advertised, .. } = self;
        let cluster = [1, 2, 3].map(|number| format!("m{number}=https://{name}:{number}2380"));
        let mut flags = vec![
            format!("--name=m{number}"),
            format!("--initial-cluster={}", cluster.join(",")),
            format!("--listen-client-urls=https://{listen}:{number}2379"),
            format!("--listen-peer-urls=https://{listen}:{number}2380"),
            format!("--advertise-client-urls=https://{name}:{number}2379"),
            format!("--initial-advertise-peer-urls=https://{advertised}:{number}2380"),
        ];
        for side in ["", "peer-"] {
            flags.push(format!("--{side}cert-file={}", authority.path("member.pem")));
            flags.push(format!("--{side}key-file={}", authority.path("member.key")));
            flags.push(format!("--{side}trusted-ca-file={}", authority.path("ca.pem")));
            flags.push(format!("--{side}client-cert-auth"));
        }
        let launch = Launch::new(Path::new(self.wrapper[0]), dir, &format!("m{number}"));
        let mut launch = launch.args(&self.wrapper[1..]).args(&[etcd.to_str().unwrap()]);
        launch.args.extend(flags);
        launch
    }
}

#[test]
fn localhost_also_maps_to_ipv6() {
    let name = "localhost";
    let hosts = "::1 localhost\n";
    Host { hosts, listen: name, name, advertised: name, endpoint: "127.0.0.1", ..PLAIN }.check();
}

#[test]
fn ipv6_only() {
    let setup = "ip addr add 2001:db8::1/64 dev lo nodad";
    Host { setup, hosts: "2001:db8::1 m.etcd\n", ..PLAIN }.check();
}

#[test]
fn dual_stack_with_ipv6_dropped() {
    let setup = "ip addr add 2001:db8::1/64 dev lo nodad; ip addr add 10.9.0.1/24 dev lo
        nft 'table ip6 t { chain c { type filter hook input priority 0; policy drop; }; }'";
    Host { setup, hosts: "2001:db8::1 m.etcd\n10.9.0.1 m.etcd\n", listen: "[::]", ..PLAIN }.check();
}

#[test]
fn pid_1() {
    Host { wrapper: &["unshare", "--pid", "--fork", "--kill-child"], ..PLAIN }.check();
}

#[test]
fn soft_limit_of_1024_open_files() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    Host { wrapper: &["prlimit", "--nofile=1024:4096"], idle_connections: 1200, ..PLAIN }.check();
}

#[test]
fn unprivileged_user_with_read_only_root() {
    const SCRIPT: &str = r#"mount --bind . . && cd "$PWD" && mount -o remount,bind,ro / &&
        ! test -w /etc && exec unshare --user --map-user=65534 --map-group=65534 "$@""#;
    Host { wrapper: &["unshare", "--mount", "sh", "-c", SCRIPT, "sh"], ..PLAIN }.check();
}

#[test]
fn late_dns() {
    Host { advertised: "127.0.0.1", is_dns_late: true, ..PLAIN }.check();
}
