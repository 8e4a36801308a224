//! A cluster with any combination of features, in the isolated network of [`links`].
//!
//! `layout` describes it, `operator` observes and repairs it with `etcdctl`, and `faults` breaks
//! it. All methods panic if a process cannot be started or a wait times out.

mod faults;
mod layout;
mod operator;

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};

pub use faults::{ActiveFault, DeploymentFault};
pub use layout::ClusterLayout;
pub use operator::StatusReport;

use crate::certificates::CertificateAuthority;
use crate::cluster::{Cluster, Member};
use crate::links::{self, address};
use crate::programs::subject_etcd;
use crate::relay::TcpRelay;
use crate::server::Launch;
use crate::small_disk::{MIB, SmallDisk};
use crate::tunnel::Tunnel;

/// The port of a server whose advertised port belongs to a relay.
const HIDDEN_PORT: u16 = 2390;

/// The machines and the witness of a cluster. It dereferences to the [`Cluster`] that runs them.
#[derive(Debug)]
pub struct Deployment {
    /// The features in use.
    pub layout: ClusterLayout,

    /// A plaintext URL of each machine, which needs no login.
    pub endpoints: Vec<String>,
    /// The machines, and the witness after them.
    cluster: Cluster,
    relays: Vec<Option<TcpRelay>>,
    authority: Option<CertificateAuthority>,
    small_disk: Option<SmallDisk>,
    has_login: bool,
    /// The IDs under which machines were added.
    added: BTreeSet<String>,
}

impl Deployment {
    /// Starts a cluster, and waits until it is healthy.
    pub fn start(layout: ClusterLayout) -> Self {
        let mut deployment = Self::prepare(layout);
        deployment.found();
        deployment
    }

    /// Sets up the network and configures the machines, for [`Self::found`].
    pub fn prepare(layout: ClusterLayout) -> Self {
        let mut cluster = Cluster::prepare(&subject_etcd(), layout.machines(), "deployment");
        cluster.uses_flags = true;
        let new = |at| Member::single_member(cluster.dir(), &format!("m{at}"));
        cluster.members = (0..layout.machines()).map(new).collect();
        links::connect(&mut cluster.members);
        links::add_address(layout.machines());

        let relay = |at| {
            let host = address(at);
            let is_relayed = layout.has_relays || at == layout.machines();
            is_relayed
                .then(|| TcpRelay::start(&format!("{host}:2380"), format!("{host}:{HIDDEN_PORT}")))
        };
        let mut deployment = Self {
            endpoints: Vec::new(),
            relays: (0..=layout.machines()).map(relay).collect(),
            authority: layout.has_tls.then(|| authority(cluster.dir(), &layout)),
            small_disk: layout.has_small_disk.then(|| SmallDisk::new(400 * MIB)),
            has_login: false,
            added: BTreeSet::new(),
            layout,
            cluster,
        };
        for at in 0..deployment.layout.machines() {
            deployment.configure(at);
            deployment.secure(at);
        }
        deployment
    }

    /// Starts the witness and the machines, and waits until the cluster is healthy.
    pub fn found(&mut self) {
        if self.layout.has_witness {
            self.spawn(self.witness());
        }
        (0..self.layout.voters).for_each(|at| self.spawn(at));
        self.repair();

        if self.layout.has_auth {
            self.until_ok(&["user", "add", "root:secret"]);
            self.until_ok(&["auth", "enable"]);
            self.has_login = true;
        }
    }

    fn configure(&mut self, at: usize) {
        let ClusterLayout { voters, .. } = self.layout;
        let urls: Vec<String> = (0..voters).map(|it| self.peer_url(it)).collect();
        self.members[at].initial_cluster = self.initial_cluster(0..voters);
        self.members[at].advertised_peer_url = self.peer_url(at);
        self.members[at].peer_url = self.listen_url(at);
        if let (0, Some(disk)) = (at, &self.small_disk) {
            self.cluster.members[at].data_dir = disk.path().join("data");
        }

        self.set(at, "snapshot-count", "100");
        self.set(at, "bcrypt-cost", "4");
        if self.layout.has_witness {
            self.set(at, "witness", &self.peer_url(self.witness()));
        }
        if self.layout.has_autopilot {
            self.set(at, "autopilot-size", &voters.to_string());
            self.set(at, "autopilot-peers", &urls.join(","));
            self.set(at, "autopilot-grace", "10s");
            // The last release lacks this flag, and ignores the variable.
            self.members[at].env.push(("ETCD_AUTOPILOT_INSECURE", "true".to_owned()));
            self.set(at, "found-once", "false");
        }
        if self.layout.replica() == Some(at) {
            self.set(at, "read-replica", "true");
        }
        if self.layout.has_priority && at == 0 {
            self.set(at, "leader-priority", "1");
        }
    }

    /// Sets up the TLS and the endpoint of a machine.
    fn secure(&mut self, at: usize) {
        let url = self.members[at].client_url.clone();
        self.set(at, "listen-metrics-urls", &Self::metrics_url(at));
        let Some(authority) = &self.authority else { return self.endpoints.push(url) };

        let ca_file = authority.path("ca.pem");
        let member = &mut self.cluster.members[at];
        member.secure_clients(authority, "root");
        member.secure_peers(authority, "root");
        member.set_all(&[("trusted-ca-file", ca_file.as_str()), ("client-cert-auth", "true")]);

        let (server, certificate) = (url.replace("http://", ""), authority.files("root"));
        self.endpoints.push(Tunnel { server, ca_file, certificate, protocol: "h2" }.open());
    }

    /// Sets a flag for the next start of a machine.
    pub fn set(&mut self, at: usize, flag: &'static str, value: &str) {
        self.members[at].set(flag, value);
    }

    /// Starts a machine or the witness, unless it runs.
    pub fn spawn(&mut self, at: usize) {
        if self.is_running(at) {
            return;
        }
        let launch = match self.members.get(at) {
            Some(member) => member.launch_by_flags(&self.program(at), self.dir()),
            None => self.witness_launch(),
        };
        self.kill(at);
        self.spawn_as(at, &launch);
    }

    fn witness_launch(&self) -> Launch {
        let url = self.listen_url(self.witness());
        let launch = Launch::new(&subject_etcd(), self.dir(), "witness");
        let launch = launch.args(&["witness", "--listen-url", &url, "--data-dir=witness"]);
        let Some(authority) = &self.authority else { return launch.args(&["--insecure"]) };
        let ([certificate, key], ca) = (authority.files("root"), authority.path("ca.pem"));
        launch.args(&["--trusted-ca-file", &ca, "--cert-file", &certificate, "--key-file", &key])
    }

    fn program(&self, at: usize) -> PathBuf {
        match &self.layout.foreign {
            Some(program) if at + 1 == self.layout.voters => program.clone(),
            Some(_) | None => subject_etcd(),
        }
    }

    /// Kills a machine's process or the witness.
    ///
    /// # Panics
    /// If the process has panicked.
    pub fn kill(&mut self, at: usize) {
        if self.is_up(at) {
            let server = self.server(at);
            server.kill();
            assert!(!server.log_text().contains("panicked at"), "{}", server.log_tail());
        }
        self.cluster.kill(at);
    }

    /// Kills a machine's process and deletes its data.
    pub fn wipe(&mut self, at: usize) {
        self.kill(at);
        self.cluster.wipe(at);
    }

    /// Returns the relay in front of a peer port or the witness.
    ///
    /// # Panics
    /// If the layout has none there.
    pub fn relay(&self, at: usize) -> &TcpRelay {
        self.relays[at].as_ref().expect("the layout has relays")
    }

    /// Returns the position of the witness.
    pub fn witness(&self) -> usize {
        self.layout.machines()
    }

    /// Returns the advertised URL of a peer port or the witness.
    pub fn peer_url(&self, at: usize) -> String {
        let scheme = if self.layout.has_tls { "https" } else { "http" };
        format!("{scheme}://{}:2380", address(at))
    }

    /// Returns the value of `--initial-cluster` that lists `machines`.
    pub fn initial_cluster(&self, machines: impl Iterator<Item = usize>) -> String {
        let named: Vec<String> =
            machines.map(|at| format!("m{at}={}", self.peer_url(at))).collect();
        named.join(",")
    }

    /// Returns the plaintext URL of a machine's metrics and probes.
    pub fn metrics_url(at: usize) -> String {
        format!("http://{}:2381", address(at))
    }

    fn listen_url(&self, at: usize) -> String {
        let url = self.peer_url(at);
        if self.relays[at].is_some() {
            url.replace(":2380", &format!(":{HIDDEN_PORT}"))
        } else {
            url
        }
    }
}

impl Deref for Deployment {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Deployment {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

impl Drop for Deployment {
    /// Prints the members' log lines about the witness if the test fails. Failed requests push them
    /// out of the log tails.
    fn drop(&mut self) {
        let files = std::fs::read_dir(self.dir()).into_iter().flatten().flatten();
        for path in files.map(|file| file.path()).filter(|_| std::thread::panicking()) {
            let log = std::fs::read_to_string(&path).unwrap_or_default();
            for line in log.lines().filter(|line| line.contains(r#""caller":"witness/"#)) {
                eprintln!("{}: {line}", path.display());
            }
        }
    }
}

/// Issues one certificate for all parties. Its name makes a client the root user.
fn authority(dir: &Path, layout: &ClusterLayout) -> CertificateAuthority {
    let authority = CertificateAuthority::new(&dir.join("ca"));
    let hosts: Vec<String> =
        (0..=layout.machines()).map(|at| format!("IP:{}", address(at))).collect();
    authority.sign("root", &format!("IP:127.0.0.1,{}", hosts.join(",")));
    authority
}
