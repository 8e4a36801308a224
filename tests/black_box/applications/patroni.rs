//! Checks that Patroni with PostgreSQL on two hosts survives the loss of either host.
//!
//! Each host runs a member, a Patroni that uses only that member, and PostgreSQL. A witness runs
//! alongside them. Losing a host kills all its processes with SIGKILL. The versions and Patroni's
//! settings are in `tests/programs/patroni`.
//!
//! The test takes minutes and prints the failover times. It needs PID namespaces. When root runs
//! it, the user `nobody` must be able to read `QUOIN_CACHE`.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use quoin_tests::cluster::{Cluster, make_leader};
use quoin_tests::install::{from_conda_forge, from_pypi};
use quoin_tests::load::runtime;
use quoin_tests::ports::free_port;
use quoin_tests::programs::subject_etcd;
use quoin_tests::server::{Launch, START_TIMEOUT, Server};
use quoin_tests::wait;
use serde_json::Value;

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/programs/patroni");
/// `ttl` in `patroni.yml`.
const TTL: Duration = Duration::from_secs(20);
const LEADER_KEY: &str = "/service/pair/leader";
/// A member logs these when the witness's record gains and loses a grant.
const DEGRADED: &str = "witness lets half of the voters commit";
const REDUNDANT: &str = "witness is on standby";

/// One host's Patroni and PostgreSQL.
struct Database {
    launch: Launch,
    psql: PathBuf,
    port: u16,
    process: Option<Server>,
}

impl Database {
    /// Configures the database on the host of the member at `host`.
    fn prepare(cluster: &Cluster, host: usize) -> Self {
        let patroni = from_pypi("programs/patroni").join("patroni");
        let postgres = from_conda_forge("patroni");
        let (name, port) = (format!("host{host}"), free_port());
        let home = cluster.dir().join(&name);
        std::fs::create_dir(&home).expect("a new directory");
        std::fs::set_permissions(&home, Permissions::from_mode(0o777)).expect("our directory");
        std::fs::copy(Path::new(FILES).join("patroni.yml"), home.join("patroni.yml"))
            .expect("the directory is writable");
        let (sql, api) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{}", free_port()));
        let launch = in_pid_namespace(&home)
            .args(&[&patroni.display().to_string(), "patroni.yml"])
            .env("HOME", &home.display().to_string())
            .env("PATRONI_NAME", &name)
            .env("PATRONI_ETCD3_HOSTS", &cluster.members[host].client_url.replace("http://", ""))
            .env("PATRONI_RESTAPI_LISTEN", &api)
            .env("PATRONI_RESTAPI_CONNECT_ADDRESS", &api)
            .env("PATRONI_POSTGRESQL_LISTEN", &sql)
            .env("PATRONI_POSTGRESQL_CONNECT_ADDRESS", &sql)
            .env("PATRONI_POSTGRESQL_BIN_DIR", &postgres.display().to_string())
            .env("PATRONI_POSTGRESQL_DATA_DIR", &home.join("data").display().to_string());
        Self { launch, psql: postgres.join("psql"), port, process: None }
    }

    fn start(&mut self) {
        self.process = Some(Server::spawn(&self.launch));
    }

    /// Runs a statement in a new connection, and returns its rows or the error.
    fn sql(&self, statement: &str) -> Result<String, String> {
        let server = format!("host=127.0.0.1 port={} user=postgres connect_timeout=30", self.port);
        let mut psql = Command::new(&self.psql);
        psql.env_clear().env("PGOPTIONS", "-c statement_timeout=60s");
        psql.args(["--no-psqlrc", "--tuples-only", "--no-align", "--command", statement, &server]);
        let output = psql.output().expect("psql is installed");
        let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    fn returns(&self, query: &str, expected: &str) -> bool {
        self.sql(query).is_ok_and(|rows| rows == expected)
    }
}

/// Two hosts and their witness.
struct Site {
    databases: [Database; 2],
    _witness: Server,
    // Declared after the other processes, because it owns their directory.
    cluster: Cluster,
    primary: usize,
    /// The table has the rows from 1 to this number.
    rows: u64,
}

impl Site {
    fn start() -> Self {
        let mut cluster = Cluster::prepare(&subject_etcd(), 2, "patroni");
        let databases = [0, 1].map(|host| Database::prepare(&cluster, host));
        let url = format!("http://127.0.0.1:{}", free_port());
        let launch = Launch::new(&subject_etcd(), cluster.dir(), "witness");
        let mut witness = Server::spawn(&launch.args(&[
            "witness",
            "--listen-url",
            &url,
            "--data-dir",
            "witness",
        ]));
        witness.expect_log("the witness is ready");
        for member in &mut cluster.members {
            member.settings.push(("witness", url.clone()));
        }
        cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
        for host in 0..2 {
            cluster.wait_log(host, "witness changed");
        }
        let mut site = Self { databases, _witness: witness, cluster, primary: 0, rows: 0 };
        site.databases[0].start();
        wait::until("the first host is the primary", || site.key(0, LEADER_KEY).is_some());
        site.databases[0].sql("CREATE TABLE numbers (n bigint PRIMARY KEY)").expect("a primary");
        site.databases[1].start();
        site.wait_for_replica();
        site
    }

    /// Checks that the replica is promoted, and has every replicated row.
    fn lose_primary(&mut self, has_quoin_leader: bool) {
        let (lost, survivor) = (self.primary, 1 - self.primary);
        let killed = self.lose(lost, has_quoin_leader);
        let database = &self.databases[survivor];
        wait::until("the promotion", || database.returns("SELECT pg_is_in_recovery()", "f"));
        assert!(self.has_all_rows(survivor), "the new primary lacks replicated rows");
        self.primary = survivor;
        self.insert();
        println!("  host {survivor} is the primary and writable after {:.1?}", killed.elapsed());
        self.rejoin(lost);
    }

    /// Checks that the primary keeps its leader key, and accepts every write, for twice the TTL.
    fn lose_replica(&mut self, has_quoin_leader: bool) {
        let (lost, survivor) = (1 - self.primary, self.primary);
        let tenure = |site: &Self| {
            let key = site.key(survivor, LEADER_KEY).expect("the primary has the leader key");
            // A demotion restarts PostgreSQL.
            let started = site.databases[survivor].sql("SELECT pg_postmaster_start_time()");
            (key["create_revision"].clone(), started.expect("the primary is running"))
        };
        let (before, rows) = (tenure(self), self.rows);
        let killed = self.lose(lost, has_quoin_leader);
        // The replica's key shows that leases expire, so the primary must have renewed its own.
        let replica_key = format!("/service/pair/members/host{lost}");
        wait::until("the replica's key expires", || {
            self.insert();
            killed.elapsed() > 2 * TTL && self.key(survivor, &replica_key).is_none()
        });
        assert_eq!(tenure(self), before, "the primary lost its role in between");
        let writes = self.rows - rows;
        println!("  host {survivor} accepted all {writes} writes in {:.1?}", killed.elapsed());
        self.rejoin(lost);
    }

    /// Places quoin's leader, kills all processes of `host`, and returns the time of the kill.
    fn lose(&mut self, host: usize, has_quoin_leader: bool) -> Instant {
        let role = if host == self.primary { "primary" } else { "replica" };
        let member = if has_quoin_leader { "leader" } else { "follower" };
        println!("losing host {host}, with the {role} and quoin's {member}");
        let leader = if has_quoin_leader { host } else { 1 - host };
        runtime().block_on(make_leader(&self.cluster.endpoints(), leader));
        let killed = Instant::now();
        self.cluster.kill(host);
        self.databases[host].process = None;
        assert!(self.databases[host].sql("SELECT 1").is_err(), "PostgreSQL survived its host");
        let ctl = self.cluster.ctl(1 - host);
        wait::until("quoin accepts a write", || ctl.run(&["put", "probe", "1"]).code == 0);
        println!("  quoin accepts a write after {:.1?}", killed.elapsed());
        killed
    }

    /// Restarts a lost host, and waits until both quoin and PostgreSQL are redundant again.
    fn rejoin(&mut self, host: usize) {
        wait::until("the survivor reports its grant", || self.is_degraded(1 - host));
        let started = Instant::now();
        self.cluster.spawn(host);
        self.databases[host].start();
        self.cluster.wait_ready(host, START_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
        wait::until("the survivor releases its grant", || !self.is_degraded(1 - host));
        self.wait_for_replica();
        println!("  host {host} is a replica {:.1?} after its restart", started.elapsed());
    }

    /// Waits until the other host streams from the primary and has all rows, including a new one.
    fn wait_for_replica(&mut self) {
        let replica = 1 - self.primary;
        let query = "SELECT pg_is_in_recovery(), status FROM pg_stat_wal_receiver";
        wait::until("the replica streams", || {
            self.databases[replica].returns(query, "t|streaming")
        });
        self.insert();
        wait::until("the replica has all rows", || self.has_all_rows(replica));
        let key = format!("/service/pair/members/host{replica}");
        wait::until("the replica registers", || self.key(replica, &key).is_some());
    }

    fn insert(&mut self) {
        self.rows += 1;
        let statement = format!("INSERT INTO numbers VALUES ({})", self.rows);
        self.databases[self.primary].sql(&statement).expect("the primary is writable");
    }

    fn has_all_rows(&self, host: usize) -> bool {
        let expected = format!("{0}|{0}", self.rows);
        self.databases[host].returns("SELECT count(*), max(n) FROM numbers", &expected)
    }

    fn is_degraded(&mut self, host: usize) -> bool {
        let log = self.cluster.log(host);
        log.rfind(DEGRADED) > log.rfind(REDUNDANT)
    }

    /// Reads a key from the member on `host`.
    fn key(&self, host: usize, key: &str) -> Option<Value> {
        let response = self.cluster.ctl(host).json(&["get", key, "--write-out=json"]);
        response["kvs"].get(0).cloned()
    }
}

#[test]
fn patroni_survives_the_loss_of_either_host() {
    let mut site = Site::start();
    // The first round fails over from host 0 to host 1, and the second one back.
    for has_quoin_leader in [true, false] {
        site.lose_primary(has_quoin_leader);
        site.lose_replica(has_quoin_leader);
    }
}

/// Returns a command that runs its further arguments, unprivileged, as the first process of a PID
/// namespace. Killing the command kills every process in it, including PostgreSQL, which detaches
/// from Patroni. The IPC namespace frees PostgreSQL's shared memory.
pub(crate) fn in_pid_namespace(dir: &Path) -> Launch {
    let unshare = Launch::new(Path::new("unshare"), dir, "patroni");
    let unshare = unshare.args(&["--pid", "--ipc", "--mount-proc", "--kill-child"]);
    if rustix::process::geteuid().is_root() {
        // PostgreSQL refuses to run as root. Changing the user clears the signal of `--kill-child`.
        let nobody = ["--reuid=65534", "--regid=65534", "--clear-groups", "--pdeathsig=keep"];
        unshare.args(&["setpriv"]).args(&nobody)
    } else {
        unshare.args(&["--map-current-user"])
    }
}
