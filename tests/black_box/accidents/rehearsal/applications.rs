//! Starts the applications of a group, and collects their tallies from
//! `tests/clients/go/rehearsal`.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::path::Path;

use quoin_tests::go_client::GoClient;
use quoin_tests::ports::free_port;
use quoin_tests::server::{Launch, Server};
use quoin_tests::{programs, wait};
use serde_json::Value;

use super::kubernetes::ControlPlane;
use super::patroni::{self, Database, Release};
use super::schedule::LOCAL_MEMBER;
use super::stage::{ANONYMOUS, Size, Stage, member_addresses};
use super::tally::{Count, Tally};

/// The applications that share a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Group {
    /// Runs with authentication, and is compared with etcd 3.7.
    Main,
    /// Is compared with Debian's etcd 3.4, which has the v2 API. It also has the applications whose
    /// renewals etcd 3.7 rejects under authentication: Debian's Patroni, and etcd's gRPC proxy.
    Legacy,
}

pub(super) struct Applications {
    clients: GoClient,
    /// The registry has its own process, so that its reconnections delay no other client.
    registry: GoClient,
    control_planes: Vec<ControlPlane>,
    databases: Vec<Database>,
    balancers: Vec<Server>,
}

impl Group {
    pub(super) const ALL: [Self; 2] = [Self::Main, Self::Legacy];

    pub(super) fn has_auth(self) -> bool {
        self == Self::Main
    }
}

impl Applications {
    pub(super) fn start(stage: &Stage, group: Group) -> Self {
        let mut arguments = vec![stage.authority.path("")];
        arguments.extend(stage.cluster.endpoints());
        let mut applications = Self {
            clients: GoClient::start("rehearsal", &arguments),
            registry: GoClient::start("rehearsal", &arguments),
            control_planes: Vec::new(),
            databases: Vec::new(),
            balancers: Vec::new(),
        };

        let size = Size::selected();
        match group {
            Group::Main => {
                applications.start_patroni(stage, "patroni-v3", Release::Current, "etcd3", group);
                applications.start_kubernetes(stage);
                applications.start_balancers(stage);
                applications.registry.run(&format!("registry registry {}", size.services));
            }
            Group::Legacy => {
                applications.start_patroni(stage, "patroni-v2", Release::Current, "etcd", group);
                applications.start_patroni(stage, "debian-v2", Release::Debian, "etcd", group);
                applications.start_patroni(stage, "debian-v3", Release::Debian, "etcd3", group);
                applications.start_proxy(stage);
            }
        }

        let name = format!("writer-{group:?}").to_lowercase();
        applications.ask(&format!("churn {name} {}", size.history));
        applications
    }

    fn start_patroni(
        &mut self,
        stage: &Stage,
        name: &str,
        release: Release,
        api: &str,
        group: Group,
    ) {
        let database = Database::start(stage, name, release, api, group.has_auth());
        self.ask(&format!("postgres {name} {}", database.hosts()));
        self.databases.push(database);
    }

    fn start_kubernetes(&mut self, stage: &Stage) {
        let all = stage.cluster.endpoints();
        let local = &all[LOCAL_MEMBER..=LOCAL_MEMBER];
        for (name, endpoints) in [("kubernetes-local", local), ("kubernetes-all", &all)] {
            let plane = ControlPlane::start(stage, name, endpoints);
            self.ask(&format!("kubernetes {name} {}", plane.url));
            self.control_planes.push(plane);
        }
    }

    fn start_balancers(&mut self, stage: &Stage) {
        let home = stage.home("balancers");
        let etcd = &stage.own_programs.etcd;
        let members = member_addresses();
        let endpoints = format!("--endpoints={}", members.join(","));

        // With one balancer for each kind of client, each member gets one client of each kind.
        for kind in ["grpc", "json"] {
            self.start_balancer("haproxy", kind, |listen| haproxy(&home, kind, listen, &members));
            self.start_balancer("gateway", kind, |listen| {
                let arguments = ["gateway", "start", &endpoints, "--listen-addr", listen];
                Launch::new(etcd, &home, "gateway").args(&arguments)
            });
        }
    }

    fn start_proxy(&mut self, stage: &Stage) {
        let home = stage.home("proxy");
        let is_etcd = programs::is_upstream(&stage.own_programs.etcd);
        let etcd = if is_etcd { programs::reference_etcd() } else { programs::subject_etcd() };
        let endpoints = format!("--endpoints={}", member_addresses().join(","));
        let [certificate, key] = stage.authority.files(ANONYMOUS);
        let ca = stage.authority.path("ca.pem");
        self.start_balancer("proxy", "grpc", |listen| {
            Launch::new(&etcd, &home, "proxy")
                .args(&["grpc-proxy", "start", &endpoints, "--listen-addr", listen])
                .args(&["--advertise-client-url", listen])
                .args(&["--cert", &certificate, "--key", &key, "--cacert", &ca])
                .args(&["--cert-file", &certificate, "--key-file", &key, "--trusted-ca-file", &ca])
        });
    }

    fn start_balancer(&mut self, name: &str, kind: &str, launch: impl FnOnce(&str) -> Launch) {
        let listen = format!("127.0.0.1:{}", free_port());
        let balancer = Server::spawn(&launch(&listen));
        let connect = || TcpStream::connect(&listen).map_err(|_| balancer.log_tail());
        wait::until_ok(&format!("{name} listens"), connect);

        self.ask(&format!("{kind} {name}-{kind} https://{listen}"));
        self.balancers.push(balancer);
    }

    fn ask(&mut self, command: &str) -> Value {
        serde_json::from_str(&self.clients.run(command)).expect("the response is JSON")
    }

    fn ask_both(&mut self, command: &str) -> [Value; 2] {
        let registry = serde_json::from_str(&self.registry.run(command));
        [self.ask(command), registry.expect("the response is JSON")]
    }

    /// Starts one of the operator's jobs.
    pub(super) fn start_job(&mut self, job: &str, arguments: &str) {
        self.ask(&format!("{job} jobs {arguments}"));
    }

    pub(super) fn has_jobs(&mut self) -> bool {
        self.ask("jobs") != 0
    }

    /// Returns the applications that do not work yet.
    pub(super) fn unsettled(&mut self) -> Vec<String> {
        let parse = |names| serde_json::from_value::<Vec<String>>(names).expect("a list of names");
        self.ask_both("unsettled").map(parse).concat()
    }

    /// Gives a member every Patroni, and its share of the balancers' clients. Chance and earlier
    /// events would otherwise decide whom its fault affects.
    pub(super) fn gather_at(&mut self, member: usize) {
        self.ask("spread");
        patroni::attach_to(member);
    }

    pub(super) fn restart_exited(&mut self) {
        self.control_planes.iter_mut().for_each(ControlPlane::restart_if_exited);
    }

    /// Returns each application's tally since the last report.
    pub(super) fn report(&mut self) -> BTreeMap<String, Tally> {
        let reports = self.ask_both("report");
        let mut tallies: BTreeMap<_, _> = reports.iter().flat_map(Tally::parse_all).collect();
        for plane in &mut self.control_planes {
            let tally = tallies.get_mut(&plane.name).expect("it has a client");
            tally.add(Count::LostLeaderships, std::mem::take(&mut plane.lost_leaderships));
        }
        tallies
    }
}

/// Passes TLS through, and checks only that a member accepts connections.
fn haproxy(home: &Path, name: &str, listen: &str, members: &[String]) -> Launch {
    let mut settings = format!(
        "global\n maxconn 200\nlisten etcd\n mode tcp\n bind {listen}\n balance leastconn\n \
         option redispatch\n timeout connect 5s\n timeout client 1h\n timeout server 1h\n"
    );
    for (at, member) in members.iter().enumerate() {
        settings += &format!(" server m{at} {member} check\n");
    }

    let file = format!("{name}.cfg");
    std::fs::write(home.join(&file), settings).unwrap();
    Launch::new(Path::new("/usr/sbin/haproxy"), home, "haproxy").args(&["-db", "-f", &file])
}
