//! A PostgreSQL primary and its replica, each under a Patroni that knows all members.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quoin_tests::install::{from_conda_forge, from_pypi};
use quoin_tests::links::address;
use quoin_tests::ports::free_port;
use quoin_tests::server::Server;
use serde_json::{Value, json};

use super::stage::{ANONYMOUS, Firewall, Stage, USER, member_addresses};
use crate::applications::patroni::in_pid_namespace;

/// The default is 10 s, with which most short events would fall between two of Patroni's cycles.
const LOOP_WAIT_S: u64 = 2;

#[derive(Clone, Copy, Debug)]
pub(super) enum Release {
    /// The one that `tests/programs/patroni` pins.
    Current,
    Debian,
}

pub(super) struct Database {
    ports: [u16; 2],
    _nodes: Vec<Server>,
}

impl Release {
    /// Returns the program, and the directory of PostgreSQL's programs.
    fn programs(self) -> (PathBuf, PathBuf) {
        let patroni = match self {
            Self::Current => from_pypi("programs/patroni").join("patroni"),
            Self::Debian => "/usr/bin/patroni".into(),
        };
        (patroni, from_conda_forge("patroni"))
    }
}

impl Database {
    /// Starts both nodes, and waits until the second follows the first. `api` is the section of
    /// Patroni's settings: `etcd` for v2, or `etcd3`.
    pub(super) fn start(
        stage: &Stage,
        name: &str,
        release: Release,
        api: &str,
        has_auth: bool,
    ) -> Self {
        let (patroni, postgres) = release.programs();
        let ports = [free_port(), free_port()];

        let start = |(port, role): (u16, &str)| {
            let home = stage.home(&format!("{name}-{port}"));
            fs::set_permissions(&home, Permissions::from_mode(0o777)).unwrap();
            let mut settings = settings(name, port, &home, &postgres);
            settings[api] = store_settings(stage, &home, has_auth);
            fs::write(home.join("patroni.yml"), settings.to_string()).unwrap();

            let launch =
                in_pid_namespace(&home).args(&[&patroni.display().to_string(), "patroni.yml"]);
            let mut node = Server::spawn(&launch.env("HOME", &home.display().to_string()));
            node.expect_log(role);
            node
        };
        let roles = ["the leader with the lock", "a secondary, and following a leader"];
        Self { ports, _nodes: ports.into_iter().zip(roles).map(start).collect() }
    }

    /// Returns the addresses of both servers.
    pub(super) fn hosts(&self) -> String {
        self.ports.map(|port| format!("127.0.0.1:{port}")).join(",")
    }
}

/// Resets Patroni's connections to all other members for one cycle. It stays where it succeeds.
pub(super) fn attach_to(member: usize) {
    let others = format!("meta skuid 65534 ip daddr != {} tcp dport 2379", address(member));
    let rule = format!("{others} reject with tcp reset");
    let _firewall = Firewall::raise("patroni", &[("output", &rule)]);
    std::thread::sleep(Duration::from_secs(LOOP_WAIT_S + 1));
}

/// The TTL and the timeout of retries are Patroni's defaults.
fn settings(name: &str, port: u16, home: &Path, postgres: &Path) -> Value {
    let sql = format!("127.0.0.1:{port}");
    let api = format!("127.0.0.1:{}", free_port());
    json!({
        "scope": name,
        "name": format!("node{port}"),
        "watchdog": {"mode": "off"},
        "restapi": {"listen": api, "connect_address": api},
        "bootstrap": {
            "dcs": {"loop_wait": LOOP_WAIT_S, "postgresql": {"use_pg_rewind": true}},
            "initdb": ["data-checksums", "no-sync"],
        },
        "postgresql": {
            "listen": sql,
            "connect_address": sql,
            "bin_dir": postgres,
            "data_dir": home.join("data"),
            "authentication": {
                "superuser": {"username": "postgres"},
                "replication": {"username": "replicator"},
            },
            "pg_hba": ["host all all 127.0.0.0/8 trust", "host replication all 127.0.0.0/8 trust"],
            "basebackup": {"checkpoint": "fast"},
            "parameters": {
                "unix_socket_directories": "",
                "dynamic_shared_memory_type": "mmap",
                // In production, PostgreSQL does not wait for the members' disk.
                "synchronous_commit": "off",
            },
        },
    })
}

fn store_settings(stage: &Stage, home: &Path, has_auth: bool) -> Value {
    let [certificate, key] = stage.authority.files(ANONYMOUS);
    let own_key = home.join("client.key");
    fs::write(&own_key, fs::read(key).unwrap()).unwrap();

    let mut settings = json!({
        "hosts": member_addresses(),
        "protocol": "https",
        "cacert": stage.authority.path("ca.pem"),
        "cert": certificate,
        "key": own_key,
    });
    if has_auth {
        settings["username"] = USER.into();
        settings["password"] = USER.into();
    }
    settings
}
