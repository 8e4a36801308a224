//! Runs three members under the Kubernetes workload into a full disk and out of it, repeatedly.
//!
//! One test fills each disk in turn. In the other, a neighbor fills two and all three disks, and
//! then the cluster fills them itself. Neither disarms an alarm. A ledger records the writes that
//! must survive. `FULL_DISK_ROUNDS` sets the number of rounds.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Instant;

use quoin_api::etcdserverpb::RangeRequest;
use quoin_tests::blocking::{BlockingClient, NO_SPACE, prefix_request};
use quoin_tests::cluster::{Cluster, make_leader};
use quoin_tests::go_client::GoClient;
use quoin_tests::ledger::{Ledger, PREFIX as LEDGER};
use quoin_tests::load::runtime;
use quoin_tests::rng::Rng;
use quoin_tests::server::{Launch, READY, Server};
use quoin_tests::small_disk::{MIB, SmallDisk};
use quoin_tests::{programs, wait};
use tonic::Status;

use super::{fill_until_alarm, fill_until_withdrawn};

const MEMBERS: usize = 3;
const DISK_BYTES: u64 = 256 * MIB;

/// The workload, at rates that unoptimized members sustain. The test compacts, and kills the
/// workload before the longest duration that the benchmark accepts.
const WORKLOAD: &str = "kubernetes --members=3 --no-tls --no-compaction --seconds=600 \
    --pods=1000 --nodes=200 --events=500 --applications=40 --pod-rate=50 --lease-rate=150 \
    --watchers=3 --list-every=2 --list-pods=500";
/// The benchmark starts its own servers, and exits if a connection closes. A gRPC proxy takes the
/// place of each, and moves to another member as the client of an API server does.
const PLACEHOLDER: &str = r#"#!/bin/sh
while [ "$1" != --listen-client-urls ]; do shift; done
exec setpriv --pdeathsig KILL ETCD grpc-proxy start --endpoints=ENDPOINTS \
    --listen-addr="${2#http://}" --advertise-client-url="${2#http://}"
"#;
/// The writes of the workload that each round waits for before the disks fill up.
const WORKLOAD_WRITES: i64 = 300;

/// Large objects that do not compress, with which the cluster fills its disks.
const SECRETS: &str = "/registry/secrets/";
const SECRET_BYTES: usize = 1 << 20;
/// More secrets than a disk holds.
const SECRETS_MAX: u64 = 2 * DISK_BYTES / SECRET_BYTES as u64;

/// With etcd the full member exits, so clientv3 may see the writes in flight there fail.
#[test]
fn clientv3_sees_no_error_while_each_disk_fills_in_turn() {
    let mut site = TightCluster::start();
    let endpoints = site.cluster.endpoints();
    let writer = Ledger::start(endpoints.clone(), wait::DEADLINE);
    let mut client = GoClient::start("failover", &[endpoints.join(",")]);

    let rounds = programs::repetitions("FULL_DISK_ROUNDS", 20, 20);
    for round in 0..rounds {
        let full = round % MEMBERS;
        let other = (full + 1) % MEMBERS;
        let leader = if round.is_multiple_of(2) { full } else { other };
        runtime().block_on(make_leader(&endpoints, leader));
        client.run("start -1");

        fill_until_withdrawn(&site.disks[full], &endpoints[full], &site.clients[other]);
        site.wait_for_writes(other);
        assert!(site.clients[other].members_without_space().expect("the alarms").is_empty());
        site.disks[full].free_all();
        wait::until_ok("the member serves again", || site.clients[full].put("/last", b""));

        let counts: serde_json::Value = serde_json::from_str(&client.run("stop")).expect("JSON");
        println!("round {round}: {counts}");
        assert_eq!([&counts["failed"], &counts["wrong"]], [0, 0], "round {round}");
        site.compact();
        site.check_running();
    }
    site.check_nothing_is_lost(&writer.stop(), rounds);
}

#[test]
fn cluster_leaves_a_full_disk_repeatedly_and_loses_no_write() {
    let mut site = TightCluster::start();
    let writer = Ledger::start(site.cluster.endpoints(), wait::DEADLINE);

    let rounds = programs::repetitions("FULL_DISK_ROUNDS", 6, 6);
    for round in 0..rounds {
        let started = Instant::now();
        site.wait_for_writes(0);
        match round % 3 {
            0 => site.fill_by_neighbor(&[round / 3 % MEMBERS, (round / 3 + 1) % MEMBERS]),
            1 => site.fill_by_neighbor(&[0, 1, 2]),
            _ => site.fill_with_secrets(round),
        }
        site.wait_for_no_alarm();
        site.wait_for_all_members();
        site.check_running();
        println!("round {round}: {:.1?}", started.elapsed());
    }
    site.wait_for_writes(0);
    site.check_nothing_is_lost(&writer.stop(), rounds);
}

/// A cluster under load, with a small disk for each member.
struct TightCluster {
    bench: Server,
    cluster: Cluster,
    clients: Vec<BlockingClient>,
    disks: Vec<SmallDisk>,
}

impl TightCluster {
    fn start() -> Self {
        let disks: Vec<_> = (0..MEMBERS).map(|_| SmallDisk::new(DISK_BYTES)).collect();
        let mut cluster = Cluster::prepare(&programs::subject_etcd(), MEMBERS, "full-disks");
        for (member, disk) in cluster.members.iter_mut().zip(&disks) {
            member.data_dir = disk.path().join("data");
        }
        cluster.start_all().unwrap_or_else(|error| panic!("{error}"));

        let dir = cluster.dir().to_owned();
        let placeholder = dir.join("placeholder");
        let script = PLACEHOLDER
            .replace("ENDPOINTS", &cluster.endpoints().join(","))
            .replace("ETCD", &programs::subject_etcd().to_string_lossy());
        std::fs::write(&placeholder, script).expect("a new file");
        let executable = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(&placeholder, executable).expect("the file exists");
        let launch = Launch::new(&programs::bench(), &dir, "bench");
        let launch = launch.args(&WORKLOAD.split_whitespace().collect::<Vec<_>>());
        let bench = Server::spawn(&launch.args(&["--ours=./placeholder", "--dir=."]));

        let clients = clients_of(&cluster.endpoints());
        Self { bench, cluster, clients, disks }
    }

    /// Stops the workload, and checks the `acknowledged` writes before and after a restart.
    fn check_nothing_is_lost(mut self, acknowledged: &Ledger, rounds: usize) {
        println!("{} acknowledged writes in the ledger", acknowledged.revisions.len());
        assert!(acknowledged.revisions.len() > rounds);
        self.check_running();
        self.bench.kill();
        self.check_data(acknowledged);

        // The files must have the writes too.
        (0..MEMBERS).for_each(|position| self.cluster.kill(position));
        self.cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
        self.clients = clients_of(&self.cluster.endpoints());
        self.check_data(acknowledged);
        self.check_members();
    }

    /// Waits until the member at `position` sees writes of pods, node leases and the ledger.
    fn wait_for_writes(&self, position: usize) {
        let client = &self.clients[position];
        let revision = client.status().header.unwrap_or_default().revision + WORKLOAD_WRITES;
        for prefix in ["/registry/leases/", LEDGER, "/registry/pods/"] {
            let request = RangeRequest {
                min_mod_revision: revision,
                keys_only: true,
                ..prefix_request(prefix)
            };
            wait::until(&format!("{prefix} is written"), || {
                client.range(request.clone()).is_ok_and(|found| !found.kvs.is_empty())
            });
        }
    }

    /// Fills the disks at the positions in `full`, including the space that their members give up.
    fn fill_by_neighbor(&self, full: &[usize]) {
        let disks: Vec<_> = full.iter().map(|position| &self.disks[*position]).collect();
        let fill = || disks.iter().for_each(|disk| disk.fill());
        // A member that withdrew in the last round has closed its idle connections.
        let status = |at: usize| self.cluster.members[at].client().status();
        let id = |at: &usize| status(*at).header.unwrap_or_default().member_id;
        let ids: Vec<u64> = full.iter().map(id).collect();
        // The alarm stops the writes, so a third member may keep some headroom.
        let raised = || fill_until_alarm(&disks, &self.clients[0]);
        let has_full = |raised: &Vec<u64>| ids.iter().any(|id| raised.contains(id));
        wait::until_value("a full member raises NOSPACE", raised, has_full);

        for client in &self.clients {
            wait::until_ok("a read succeeds", || client.list(LEDGER));
        }
        let client = &self.clients[full[0]];
        fill();
        wait::until_ok("a delete succeeds", || client.delete_prefix("/registry/events/"));
        fill();
        self.compact();

        self.disks.iter().for_each(SmallDisk::free_all);
    }

    /// Writes secrets until the members reject one, and then deletes them.
    fn fill_with_secrets(&self, round: usize) {
        let mut rng = Rng::new(round as u64);
        let is_rejected = |number: &u64| {
            let key = format!("{SECRETS}{number}");
            let secret = rng.bytes(SECRET_BYTES);
            self.on_any_member("a put gets a response", |client| match client.put(&key, &secret) {
                Err(error) if error.message() == NO_SPACE => Ok(true),
                result => result.map(|_| false),
            })
        };
        let stored = (0..SECRETS_MAX).find(is_rejected).expect("the disks fill up");
        println!("round {round}: the disks are full after {stored} secrets");
        assert!(stored * SECRET_BYTES as u64 > DISK_BYTES / 8, "earlier rounds leaked space");

        // Another member may not have applied the delete, and would compact only up to there.
        self.on_any_member("a delete and a compaction succeed", |client| {
            client.delete_prefix(SECRETS)?;
            compact(client)
        });
    }

    /// Sends `request` to the members in turn until it succeeds. The first one whose disk is full
    /// withdraws.
    fn on_any_member<T>(
        &self,
        what: &str,
        request: impl Fn(&BlockingClient) -> Result<T, Status>,
    ) -> T {
        let mut clients = self.clients.iter().cycle();
        wait::until_ok(what, || request(clients.next().expect("the cycle is endless")))
    }

    fn compact(&self) {
        wait::until_ok("a compaction succeeds", || compact(&self.clients[0]));
    }

    fn wait_for_no_alarm(&self) {
        wait::until_ok("all alarms are disarmed", || {
            match self.clients[0].members_without_space() {
                Ok(raised) if raised.is_empty() => Ok(()),
                other => Err(format!("{other:x?}")),
            }
        });
    }

    /// The alarm clears once a quorum has space. The third member may withdraw until it has too.
    fn wait_for_all_members(&self) {
        for client in &self.clients {
            wait::until_ok("each member takes a write", || client.put("/last", b""));
        }
    }

    fn check_running(&mut self) {
        assert_eq!(self.bench.try_exit(), None, "the workload ended");
        self.check_members();
    }

    /// A member that restarts itself keeps its process ID, so this reads the logs too.
    fn check_members(&mut self) {
        for position in 0..MEMBERS {
            let server = self.cluster.server(position);
            assert_eq!(server.try_exit(), None, "member {position} exited");
            let log = server.log_text();
            assert_eq!(log.matches(READY).count(), 1, "member {position} restarted");
            assert!(!log.contains("found corruption"), "member {position} is corrupt");
        }
    }

    /// Checks that every member has the `acknowledged` writes, and that all have the same history.
    fn check_data(&self, acknowledged: &Ledger) {
        let revision = wait::until_ok("a put succeeds", || self.clients[0].put("/last", b""));
        self.clients.iter().for_each(|client| acknowledged.check(client));
        let hashes: Vec<u32> = self.clients.iter().map(|client| client.hash(revision)).collect();
        assert_eq!(hashes, [hashes[0]; MEMBERS]);
    }
}

fn compact(client: &BlockingClient) -> Result<(), Status> {
    match client.compact() {
        // An earlier attempt has timed out, and was applied later.
        Err(error) if error.message().ends_with("has been compacted") => Ok(()),
        result => result,
    }
}

fn clients_of(urls: &[String]) -> Vec<BlockingClient> {
    urls.iter().map(|url| BlockingClient::new(url)).collect()
}
