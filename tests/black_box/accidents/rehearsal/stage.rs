//! The three members of a run: their hosts, certificates, users and data.

use std::fs;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::host::Host;
use quoin_tests::install::{printed, succeed};
use quoin_tests::links::{self, address};
use quoin_tests::managed::{Goal, ManagedCluster, Programs};
use quoin_tests::{member_files, programs};

use super::applications::Group;
use super::run::{Order, Side};
use super::schedule::{Event, MEMBERS};

/// How long a service manager waits before it restarts a member.
pub(super) const RESTART_DELAY: Duration = Duration::from_secs(5);

/// The names of the certificates. The first two are users too, whose password is their name.
pub(super) const ROOT: &str = "root";
pub(super) const USER: &str = "application";
pub(super) const ANONYMOUS: &str = "anonymous";

/// The group ID of the first member's process.
const FIRST_GROUP: usize = 61_000;

/// The size of the store and of the applications.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    pods: usize,
    /// Pods that no API server sees.
    extra_pods: usize,
    pub(super) services: usize,
    /// The changes between the start of the watches and the first event.
    pub(super) history: usize,
}

pub(super) struct Stage {
    /// The implementation that this run tests.
    pub(super) own_programs: Programs,
    pub(super) authority: CertificateAuthority,
    /// When each member's exit was noticed.
    exited_at: [Option<Instant>; MEMBERS],
    managed: ManagedCluster,
}

/// A table of firewall rules, which is deleted on drop.
pub(super) struct Firewall(&'static str);

impl Size {
    pub(super) fn selected() -> Self {
        let extra_pods = programs::repetitions("REHEARSAL_EXTRA_PODS", 0, 0);
        if programs::slow_tests() {
            Self { pods: 20_000, extra_pods, services: 500, history: 20_000 }
        } else {
            Self { pods: 1000, extra_pods, services: 100, history: 2000 }
        }
    }

    pub(super) fn is_beyond_etcd(self) -> bool {
        self.extra_pods > 0
    }

    /// Returns how long the operator waits for a procedure.
    pub(super) fn patience(self) -> Duration {
        Duration::from_secs(if self.is_beyond_etcd() { 1800 } else { 180 })
    }
}

impl Stage {
    /// Fills the first member, and lets the others join it. Needs its own namespaces.
    pub(super) fn build(order: &Order) -> Self {
        let mut stage = Self::prepare(order);
        let size = Size::selected();
        let check = |stage: &Self, goal: Goal| {
            goal.unwrap_or_else(|error| panic!("{error}\n{}", stage.cluster.logs()));
        };

        stage.cluster.members[0].initial_cluster = stage.entry(0);
        stage.start(0);
        let started = stage.wait_for_writes(0);
        check(&stage, started);
        stage.add_pods("", size.pods);
        if size.is_beyond_etcd() {
            stage.add_pods("/extra", size.extra_pods);
        }

        let joined = (1..MEMBERS).try_for_each(|at| stage.join(at, 0));
        check(&stage, joined);
        if order.group.has_auth() {
            let enabled = stage.enable_auth();
            check(&stage, enabled);
        }
        stage
    }

    fn prepare(order: &Order) -> Self {
        let mut reference = Programs::reference();
        if order.group == Group::Legacy {
            reference.etcd = programs::reference_v2_etcd();
        }
        let is_etcd =
            order.side == Side::Reference || programs::is_upstream(&programs::subject_etcd());
        let own_programs = if is_etcd { reference.clone() } else { Programs::subject() };
        let first_programs = match (order.side, order.steps[0].event) {
            (Side::Subject, Event::Migration) => reference,
            (Side::Subject, Event::Upgrade) if !is_etcd => {
                let etcd = programs::older_etcd().expect("an upgrade is drawn only with a release");
                Programs { etcd, ..Programs::subject() }
            }
            _ => own_programs.clone(),
        };

        let mut hosts: Vec<Host> = (0..MEMBERS).map(|_| Host::new(true)).collect();
        hosts.iter_mut().zip(FIRST_GROUP..).for_each(|(host, group)| host.set_group(group));
        if let Some(step) = order.steps.iter().find(|step| step.event == Event::FullDisk) {
            hosts[step.member].mount_ext4(0);
        }

        let mut managed = ManagedCluster::prepare(hosts, first_programs.clone(), "rehearsal");
        managed.deploy(first_programs);
        managed.patience = Size::selected().patience();
        managed.cluster.uses_flags = true;

        let authority = CertificateAuthority::new(&managed.cluster.dir().join("ca"));
        authority.sign(ROOT, &names());
        authority.sign(USER, &names());
        authority.sign_anonymous(ANONYMOUS, &names());
        let [certificate, key] = authority.files(ROOT);
        let ca = authority.path("ca.pem");
        managed.ctl_env =
            vec![("ETCDCTL_CACERT", ca), ("ETCDCTL_CERT", certificate), ("ETCDCTL_KEY", key)];

        let mut stage = Self { own_programs, authority, exited_at: [None; MEMBERS], managed };
        stage.renew_certificates();
        (0..MEMBERS).for_each(|at| stage.configure(at, order.group));
        stage
    }

    fn configure(&mut self, at: usize, group: Group) {
        links::add_address(at);
        let file = |name| self.hosts[at].file(name).display().to_string();
        let [certificate, key] = ["member.pem", "member.key"].map(file);
        let ca = self.authority.path("ca.pem");

        let member = &mut self.cluster.members[at];
        member.client_url = format!("https://{}:2379", address(at));
        member.peer_url = format!("https://{}:2380", address(at));
        member.advertised_peer_url.clone_from(&member.peer_url);
        member.set_all(&[("cert-file", &certificate), ("peer-cert-file", &certificate)]);
        member.set_all(&[("key-file", &key), ("peer-key-file", &key)]);
        member.set_all(&[("trusted-ca-file", &ca), ("peer-trusted-ca-file", &ca)]);
        member.set_all(&[("client-cert-auth", "true"), ("peer-client-cert-auth", "true")]);

        if group == Group::Legacy {
            member.set("enable-v2", "true");
        }
        if Size::selected().is_beyond_etcd() {
            member.set("quota-backend-bytes", &(1u64 << 37).to_string());
            member.set("snap-db-max-age", "0");
        }
    }

    fn add_pods(&self, prefix: &str, pods: usize) {
        let [certificate, key] = self.authority.files(ROOT);
        let mut fill = Command::new(programs::bench());
        fill.args(["kubernetes-fill", "--endpoint", &format!("{}:2379", address(0))]);
        fill.args(["--cacert", &self.authority.path("ca.pem"), "--cert", &certificate]);
        fill.args(["--key", &key, "--prefix", prefix, "--pods", &pods.to_string()]);
        print!("{pods} pods: {}", printed(&mut fill));
    }

    fn enable_auth(&mut self) -> Goal {
        let commands = [
            format!("user add {ROOT}:{ROOT}"),
            format!("user grant-role {ROOT} root"),
            format!("user add {USER}:{USER}"),
            format!("role add {USER}"),
            format!("role grant-permission {USER} readwrite / --prefix"),
            format!("user grant-role {USER} {USER}"),
            "auth enable".to_owned(),
        ];
        let mut commands = commands.iter().map(|line| Vec::from_iter(line.split(' ')));
        commands.try_for_each(|command| self.insist(0, &command).map(drop))
    }

    pub(super) fn deploy_own_programs(&mut self) {
        self.managed.deploy(self.own_programs.clone());
    }

    /// Gives each member a new key and certificate, in the place of its present ones.
    pub(super) fn renew_certificates(&self) {
        for host in &self.hosts {
            self.authority.sign("member", &names());
            for name in ["member.key", "member.pem"] {
                fs::rename(self.authority.path(name), host.file(name)).unwrap();
            }
        }
    }

    /// Repeats `endpoint health --cluster` at a member until it passes.
    pub(super) fn wait_until_healthy(&mut self, at: usize) -> Goal {
        self.insist(at, &["endpoint", "health", "--cluster"]).map(drop)
    }

    /// Checks that a fault has taken a member out of service.
    pub(super) fn expect_unhealthy(&self, at: usize) -> Goal {
        let health = self.ctl(at, &["endpoint", "health"]);
        if health.is_err() { Ok(()) } else { Err("the fault has no effect".to_owned()) }
    }

    /// Checks that a new connection to a member gets the certificate in its file.
    pub(super) fn expect_current_certificate(&self, at: usize) -> Goal {
        let [certificate, key] = self.authority.files(ROOT);
        let mut connect = Command::new("openssl");
        connect.args(["s_client", "-connect", &format!("{}:2379", address(at))]);
        connect.args(["-cert", &certificate, "-key", &key]);

        let current = fs::read_to_string(self.hosts[at].file("member.pem")).unwrap();
        let is_served = printed(&mut connect).contains(&current);
        if is_served { Ok(()) } else { Err("a member serves its old certificate".to_owned()) }
    }

    /// Restarts each member that has been down for the [`RESTART_DELAY`].
    pub(super) fn restart_exited(&mut self) {
        for at in 0..MEMBERS {
            if !self.is_enabled[at] || self.cluster.is_running(at) {
                self.exited_at[at] = None;
            } else if self.exited_at[at].get_or_insert_with(Instant::now).elapsed() > RESTART_DELAY
            {
                self.exited_at[at] = None;
                self.supervise();
            }
        }
    }

    /// Drops the packets between a member and its peers that match `filter`, but not its clients'.
    pub(super) fn drop_peer_packets(&self, at: usize, filter: &str) -> Firewall {
        assert!(self.is_enabled[at], "the member runs");
        // The kernel would report a drop on output to the sender.
        let mark = |socket: String| format!("{socket} meta mark set 1");
        let own = format!("meta skgid {} tcp", FIRST_GROUP + at);
        let sockets = [
            format!("{own} sport 2380"),
            format!("{own} dport 2380"),
            format!("ip daddr {} tcp dport 2380", address(at)),
        ];
        let output = sockets.map(mark).join("; ");
        // A peer's responses to this member are those of the connections that it has opened.
        let output = format!("{output}; meta mark 1 ct mark set 1; ct mark 1 meta mark set 1");
        let input = format!("meta mark 1 {filter} drop");
        Firewall::raise("cut", &[("output", &output), ("input", &input)])
    }

    /// Drops the packets between two members.
    pub(super) fn break_link(&self, one: usize, other: usize) -> Firewall {
        // Without the packets of its dialer, a connection stalls in both directions.
        let mark = |(from, to): (usize, usize)| {
            let group = FIRST_GROUP + from;
            format!("meta skgid {group} ip daddr {} tcp dport 2380 meta mark set 1", address(to))
        };
        let output = [(one, other), (other, one)].map(mark).join("; ");
        Firewall::raise("cut", &[("output", &output), ("input", "meta mark 1 drop")])
    }

    /// Returns where a snapshot goes. That of a large store would not fit on the disk.
    pub(super) fn snapshot_file(&self) -> PathBuf {
        let is_large = Size::selected().is_beyond_etcd();
        if is_large { "/dev/null".into() } else { self.cluster.dir().join("snapshot.db") }
    }

    /// Describes the peak memory of each member's process.
    pub(super) fn usage(&mut self) -> String {
        let peak = |at| {
            let is_running = self.cluster.is_running(at);
            is_running.then(|| self.cluster.server(at).status_field("VmHWM:") >> 10)
        };
        let peaks: Vec<u64> = (0..MEMBERS).filter_map(peak).collect();
        format!("peak memory in MiB: {peaks:?}")
    }

    pub(super) fn assert_no_panic(&self) {
        let files = member_files::files_under(self.cluster.dir());
        let is_log = |path: &&PathBuf| path.parent() == Some(self.cluster.dir());
        for path in files.iter().filter(is_log).filter(|it| it.extension() == Some("log".as_ref()))
        {
            let text = fs::read_to_string(path).unwrap();
            let panic = text.lines().find(|line| line.contains("panicked at"));
            assert_eq!(panic, None, "{}", path.display());
        }
    }

    /// Creates a directory for an application.
    pub(super) fn home(&self, name: &str) -> PathBuf {
        let home = Path::new(self.cluster.dir()).join(name);
        fs::create_dir(&home).unwrap();
        home
    }
}

impl Deref for Stage {
    type Target = ManagedCluster;

    fn deref(&self) -> &ManagedCluster {
        &self.managed
    }
}

impl DerefMut for Stage {
    fn deref_mut(&mut self) -> &mut ManagedCluster {
        &mut self.managed
    }
}

impl Firewall {
    /// Adds a table with the rules of each hook.
    pub(super) fn raise(table: &'static str, hooks: &[(&str, &str)]) -> Self {
        let chain = |(hook, rules): &(&str, &str)| {
            format!("chain {hook} {{ type filter hook {hook} priority 0; {rules}; }};")
        };
        let chains: String = hooks.iter().map(chain).collect();
        succeed(Command::new("nft").arg(format!("table ip {table} {{ {chains} }}")));
        Self(table)
    }
}

impl Drop for Firewall {
    fn drop(&mut self) {
        succeed(Command::new("nft").arg(format!("delete table ip {}", self.0)));
    }
}

/// Returns the host and the client port of each member.
pub(super) fn member_addresses() -> Vec<String> {
    (0..MEMBERS).map(|at| format!("{}:2379", address(at))).collect()
}

/// Returns the addresses of all certificates. Clients reach the balancers on loopback.
fn names() -> String {
    let hosts: Vec<String> = (0..MEMBERS).map(|at| format!("IP:{}", address(at))).collect();
    format!("IP:127.0.0.1,{}", hosts.join(","))
}
