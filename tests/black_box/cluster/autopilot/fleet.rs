//! Machines that run autopilot with identical settings, in their own network. One name in
//! `/etc/hosts` stands for all of them.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use quoin_api::etcdserverpb::cluster_client::ClusterClient;
use quoin_api::etcdserverpb::{Member, MemberListRequest};
use quoin_tests::install::succeed;
use quoin_tests::load::runtime;
use quoin_tests::programs::subject_etcd;
use quoin_tests::rpc;
use quoin_tests::server::{Launch, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;

/// The number of client ports. A new machine takes a free one, so that clients keep their
/// endpoints.
pub(crate) const SLOTS: usize = 10;

pub(crate) struct Machine {
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) slot: usize,
    pub(crate) flags: Vec<String>,
    pub(crate) server: Option<Server>,
}

pub(crate) struct Fleet {
    pub(crate) machines: Vec<Machine>,
    pub(crate) size: usize,
    pub(crate) scheme: &'static str,
    /// The environment variables of every machine.
    pub(crate) env: Vec<(&'static str, &'static str)>,
    /// The IDs of members whose disks were wiped.
    lost: BTreeSet<u64>,
    members: Vec<Member>,
    serial: usize,
    pub(crate) dir: TempDir,
}

pub(crate) fn client_url(slot: usize) -> String {
    format!("http://127.0.0.1:{}", 3000 + slot)
}

pub(crate) fn shell(script: &str) {
    succeed(Command::new("sh").args(["-ec", script]));
}

impl Fleet {
    /// Sets up the network, which must be the test's own.
    pub(crate) fn new(size: usize, scheme: &'static str) -> Self {
        let dir = TempDir::new("autopilot");
        let hosts = dir.join("hosts").display().to_string();
        shell(&format!("touch {hosts}; mount --bind {hosts} /etc/hosts"));
        shell("ip route add local 10.77.0.0/16 dev lo");
        Self {
            machines: Vec::new(),
            size,
            scheme,
            env: Vec::new(),
            lost: BTreeSet::new(),
            members: Vec::new(),
            serial: 0,
            dir,
        }
    }

    pub(crate) fn new_address(&mut self) -> String {
        self.serial += 1;
        format!("10.77.{}.{}", self.serial / 200, self.serial % 200 + 1)
    }

    /// Adds a machine without starting it, and returns its index.
    pub(crate) fn add(&mut self) -> usize {
        let slot = (0..SLOTS).find(|slot| self.machines.iter().all(|it| it.slot != *slot));
        let (address, slot) = (self.new_address(), slot.expect("a free client port"));
        let name = format!("m{}", self.serial);
        self.machines.push(Machine { name, address, slot, flags: Vec::new(), server: None });
        self.machines.len() - 1
    }

    pub(crate) fn grow_to(&mut self, count: usize) {
        for _ in self.machines.len()..count {
            self.add();
        }
    }

    /// Makes the DNS name resolve to the current addresses.
    pub(crate) fn update_dns(&self) {
        let lines = self.machines.iter().map(|machine| format!("{} etcd.test\n", machine.address));
        std::fs::write(self.dir.join("hosts"), lines.collect::<String>()).expect("a writable file");
    }

    /// Kills the machine's process, if any, and starts a new one.
    pub(crate) fn restart(&mut self, at: usize) {
        self.machines[at].server = None;
        let Machine { name, slot, flags, .. } = &self.machines[at];
        let (peer, client) = (self.peer_url(&self.machines[at]), client_url(*slot));
        let line = format!(
            "--name={name} --data-dir={name} --listen-peer-urls={peer} \
             --initial-advertise-peer-urls={peer} --listen-client-urls={client} \
             --advertise-client-urls={client} --autopilot-size={} \
             --autopilot-peers={}://etcd.test:2380 --autopilot-grace=3s --heartbeat-interval=50 \
             --election-timeout=300 --snapshot-count=500 --snapshot-catchup-entries=200 \
             --autopilot-insecure --found-once=false \
             --initial-cluster-token=test --feature-gates=SetMemberLocalAddr=true {}",
            self.size,
            self.scheme,
            flags.join(" "),
        );
        let launch = Launch::new(&subject_etcd(), self.dir.path(), name);
        let launch = self.env.iter().fold(launch, |launch, (name, value)| launch.env(name, value));
        let server = Server::spawn(&launch.args(&line.split_whitespace().collect::<Vec<_>>()));
        self.machines[at].server = Some(server);
    }

    pub(crate) fn restart_all(&mut self) {
        (0..self.machines.len()).for_each(|at| self.restart(at));
    }

    /// Starts all machines under their DNS name, and waits until they have founded a cluster.
    pub(crate) fn found(&mut self) {
        self.update_dns();
        self.restart_all();
        self.settle("the start");
    }

    /// Kills the machine's process and deletes its data.
    pub(crate) fn wipe(&mut self, at: usize) {
        self.machines[at].server = None;
        let name = &self.machines[at].name;
        self.lost.extend(self.members.iter().filter(|it| it.name == *name).map(|it| it.id));
        std::fs::remove_dir_all(self.dir.join(name)).expect("the machine has a data directory");
    }

    /// Returns whether the machine was a voter when the cluster last settled.
    pub(crate) fn is_voter(&self, at: usize) -> bool {
        self.members.iter().any(|it| it.name == self.machines[at].name && !it.is_learner)
    }

    pub(crate) fn log(&self, at: usize) -> String {
        self.machines[at].server.as_ref().map(Server::log_text).unwrap_or_default()
    }

    /// Waits until the members are exactly the machines, at their addresses and with the right
    /// number of voters, and all voters serve linearizable requests.
    pub(crate) fn settle(&mut self, after: &str) {
        let runtime = runtime();
        let wanted = self.machines.iter().map(|it| (it.name.clone(), vec![self.peer_url(it)]));
        let wanted: BTreeSet<_> = wanted.collect();
        self.members = wait::until_ok(&format!("the cluster settles after {after}"), || {
            let lists = self.machines.iter().filter_map(|it| runtime.block_on(list(it.slot)));
            let is_right = |members: &Vec<Member>| {
                let found = members.iter().map(|it| (it.name.clone(), it.peer_ur_ls.clone()));
                found.collect::<BTreeSet<_>>() == wanted
                    && members.len() == wanted.len()
                    && members.iter().all(|member| !self.lost.contains(&member.id))
                    && members.iter().filter(|member| !member.is_learner).count() == self.size
            };
            let mut lists: Vec<Vec<Member>> = lists.collect();
            if lists.len() >= self.size && lists.iter().all(is_right) {
                return Ok(lists.remove(0));
            }
            let tails = self.machines.iter().flat_map(|it| &it.server).map(Server::log_tail);
            Err(format!("{lists:#?}\n{}", tails.collect::<String>()))
        });
    }

    fn peer_url(&self, machine: &Machine) -> String {
        format!("{}://{}:2380", self.scheme, machine.address)
    }
}

async fn list(slot: usize) -> Option<Vec<Member>> {
    let mut client =
        ClusterClient::new(rpc::channel(&client_url(slot), Duration::from_millis(500)));
    let response = client.member_list(MemberListRequest { linearizable: true }).await;
    Some(response.ok()?.into_inner().members)
}
