//! A cluster of one implementation on its hosts, with the procedures of its operator.
//!
//! A procedure may find the cluster in any state, so it returns an error instead of panicking.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::go_client::GoClient;
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::install::succeed;
use quoin_tests::links::{self, address};
use quoin_tests::{programs, wait};
use rustix::process::Signal;

use super::accidents::Accident;
use super::host::Host;
use super::scenario::{Installer, Layout, Scenario};

/// How long an operator repeats a command. etcd rejects membership changes for 5 s after a start.
const PATIENCE: Duration = Duration::from_secs(25);
const RETRY_PAUSE: Duration = Duration::from_millis(700);
/// How long a service manager waits between SIGTERM and SIGKILL.
const STOP_GRACE: Duration = Duration::from_secs(20);

const TLS_FILES: [&str; 3] = ["peer.pem", "peer.key", "ca.pem"];
/// The file of the snapshot that is saved before an accident.
pub(super) const BACKUP: &str = "backup.db";

/// The result of a procedure. The error explains why it missed its goal.
pub(super) type Goal<T = ()> = Result<T, String>;

/// The programs of one implementation.
#[derive(Clone)]
pub(super) struct Programs {
    etcd: PathBuf,
    etcdctl: PathBuf,
    etcdutl: PathBuf,
}

impl Programs {
    pub(super) fn subject() -> Self {
        Self {
            etcd: programs::subject_etcd(),
            etcdctl: programs::subject_etcdctl(),
            etcdutl: programs::subject_etcdutl(),
        }
    }

    pub(super) fn reference() -> Self {
        Self {
            etcd: programs::reference_etcd(),
            etcdctl: programs::reference_etcdctl(),
            etcdutl: programs::reference_etcdutl(),
        }
    }
}

pub(super) struct Site {
    pub(super) layout: Layout,
    /// The implementation that this site tests.
    own_programs: Programs,
    /// The implementation that is deployed.
    programs: Programs,
    pub(super) user: GoClient,
    /// Whether the service manager of each host starts its member.
    pub(super) is_enabled: Vec<bool>,
    pub(super) hung_disks: Vec<Option<HungDisk>>,
    pub(super) authority: Option<CertificateAuthority>,
    pub(super) cluster: Cluster,
    // Declared last, so that the processes are killed before their volumes are removed.
    pub(super) hosts: Vec<Host>,
}

impl Site {
    /// Configures the hosts, and starts no member. Needs its own network and mount namespaces.
    pub(super) fn prepare(scenario: &Scenario, programs: Programs) -> Self {
        let layout = scenario.layout.clone();
        let mut hosts: Vec<Host> =
            (0..layout.size).map(|_| Host::new(layout.runs_as_root)).collect();
        for incident in scenario.incidents() {
            match incident.accident {
                Accident::FullDisk => hosts[incident.victim].mount_ext4(0),
                Accident::OnlyRootHasSpace => hosts[incident.victim].mount_ext4(5),
                _ => {}
            }
        }

        let cluster = Cluster::prepare(&programs.etcd, layout.size, "parity");
        let mut site = Self {
            user: GoClient::start("observe", &cluster.endpoints()),
            is_enabled: vec![false; layout.size],
            hung_disks: (0..layout.size).map(|_| None).collect(),
            authority: layout.has_peer_tls.then(|| authority(&cluster.dir().join("ca"))),
            hosts,
            cluster,
            own_programs: programs.clone(),
            programs,
            layout,
        };

        site.publish_names(None);
        // No name server listens there. An accident can drop the queries, which then take a minute.
        let resolver = "nameserver 127.0.0.1\noptions timeout:30 attempts:2\n";
        fs::write(site.cluster.dir().join("resolv.conf"), resolver).unwrap();
        for name in ["hosts", "resolv.conf"] {
            let own = site.cluster.dir().join(name);
            succeed(Command::new("mount").arg("--bind").arg(own).arg(Path::new("/etc").join(name)));
        }

        site.everyone().for_each(|at| site.configure(at));
        site
    }

    fn configure(&mut self, at: usize) {
        links::add_address(at);
        let scheme = if self.layout.has_peer_tls { "https" } else { "http" };
        let name = if self.layout.has_names { host_name(at) } else { address(at) };
        let member = &mut self.cluster.members[at];
        member.data_dir = self.hosts[at].data_dir();
        member.peer_url = format!("{scheme}://{}:2380", address(at));
        member.advertised_peer_url = format!("{scheme}://{name}:2380");

        if self.layout.has_peer_tls {
            let [certificate, key, ca] = TLS_FILES.map(|it| self.hosts[at].file(it));
            let files = format!("cert-file: {certificate:?}, key-file: {key:?}");
            let trust = format!("trusted-ca-file: {ca:?}, client-cert-auth: true");
            member.set("peer-transport-security", &format!("{{{files}, {trust}}}"));
            self.install_certificates(at);
        }
    }

    pub(super) fn install_certificates(&self, at: usize) {
        let authority = self.authority.as_ref().expect("the layout has TLS");
        TLS_FILES.iter().for_each(|name| self.hosts[at].install(&authority.path(name), name));
    }

    /// Writes `/etc/hosts`, without the name of `omitted`.
    pub(super) fn publish_names(&self, omitted: Option<usize>) {
        let mut text = "127.0.0.1 localhost\n".to_owned();
        for at in self.everyone().filter(|at| Some(*at) != omitted) {
            text += &format!("{} {}\n", address(at), host_name(at));
        }
        fs::write(self.cluster.dir().join("hosts"), text).unwrap();
    }

    /// Selects the operator's tools, and the program that each member runs from its next start.
    pub(super) fn deploy(&mut self, programs: Programs) {
        for at in self.everyone() {
            self.cluster.set_program(at, &self.hosts[at].service(&programs.etcd));
        }
        self.programs = programs;
    }

    /// Deploys the implementation that this site tests, under the layout's memory limit.
    pub(super) fn deploy_own_programs(&mut self) {
        if self.layout.has_memory_limit {
            self.hosts.iter_mut().for_each(Host::limit_memory);
        }
        self.deploy(self.own_programs.clone());
    }

    /// Builds the cluster as its installer does. `while_alone` runs before the second member joins.
    pub(super) fn install(&mut self, while_alone: impl FnOnce(&mut Self)) -> Goal {
        if self.layout.installer == Installer::Static {
            self.list_everyone();
            self.everyone().for_each(|at| self.start(at));
            return self.everyone().try_for_each(|at| self.wait_for_writes(at));
        }

        self.cluster.members[0].initial_cluster = self.entry(0);
        self.start(0);
        self.wait_for_writes(0)?;
        while_alone(self);
        for at in 1..self.layout.size {
            self.join(at, 0)?;
        }

        if self.layout.installer == Installer::Joined {
            self.list_everyone();
            self.cluster.members[0].set("initial-cluster-state", "existing");
        }
        Ok(())
    }

    pub(super) fn everyone(&self) -> std::ops::Range<usize> {
        0..self.layout.size
    }

    /// Returns the member after `at`.
    pub(super) fn next(&self, at: usize) -> usize {
        (at + 1) % self.layout.size
    }

    fn entry(&self, at: usize) -> String {
        let member = &self.cluster.members[at];
        format!("{}={}", member.name, member.advertised_peer_url)
    }

    /// Returns the value of `--initial-cluster` that lists all members.
    pub(super) fn all_entries(&self) -> String {
        self.everyone().map(|at| self.entry(at)).collect::<Vec<_>>().join(",")
    }

    fn list_everyone(&mut self) {
        let everyone = self.all_entries();
        self.cluster.members.iter_mut().for_each(|it| it.initial_cluster.clone_from(&everyone));
    }

    pub(super) fn start(&mut self, at: usize) {
        self.is_enabled[at] = true;
        self.supervise();
    }

    /// Starts the enabled members that have exited, as their service managers do.
    pub(super) fn supervise(&mut self) {
        for at in self.everyone() {
            if self.is_enabled[at] && !self.cluster.is_running(at) {
                self.cluster.spawn(at);
            }
        }
    }

    pub(super) fn power_off(&mut self, at: usize) {
        self.is_enabled[at] = false;
        // A process cannot exit while its disk hangs, and must not finish its sync either.
        if self.cluster.is_running(at) {
            self.cluster.server(at).signal(Signal::KILL);
        }
        self.hung_disks[at] = None;
        self.cluster.kill(at);
    }

    /// Kills the enabled members, calls `meanwhile`, and starts them again.
    pub(super) fn cut_power(&mut self, meanwhile: impl FnOnce(&mut Self)) {
        let enabled: Vec<usize> = self.everyone().filter(|at| self.is_enabled[*at]).collect();
        enabled.iter().for_each(|at| self.power_off(*at));
        meanwhile(self);
        enabled.iter().for_each(|at| self.start(*at));
    }

    /// Stops a member as a service manager does. Having to kill it misses the goal.
    pub(super) fn stop(&mut self, at: usize) -> Goal {
        let is_running = self.cluster.is_running(at);
        let has_stopped = !is_running || self.cluster.server(at).terminate(STOP_GRACE).is_ok();
        self.power_off(at);
        if has_stopped { Ok(()) } else { Err(format!("m{} ignores SIGTERM", at + 1)) }
    }

    pub(super) fn restart(&mut self, at: usize) -> Goal {
        let stopped = self.stop(at);
        self.start(at);
        stopped
    }

    /// Runs an `etcdctl` command once.
    pub(super) fn ctl(&self, at: usize, args: &[&str]) -> Goal<String> {
        let ctl = Etcdctl::new(&self.programs.etcdctl, &self.cluster.endpoints()[at..=at]);
        let outcome = ctl.run(&[&["--command-timeout=3s"], args].concat());
        let error = outcome.stderr.lines().last().unwrap_or_default();
        if outcome.code == 0 { Ok(outcome.stdout) } else { Err(format!("{args:?}: {error}")) }
    }

    /// Repeats an `etcdctl` command until it succeeds, for at most [`PATIENCE`].
    pub(super) fn insist(&mut self, at: usize, args: &[&str]) -> Goal<String> {
        wait::within(PATIENCE, || {
            let outcome = self.ctl(at, args);
            if outcome.is_err() {
                std::thread::sleep(RETRY_PAUSE);
                self.supervise();
            }
            outcome
        })
    }

    pub(super) fn wait_for_writes(&mut self, at: usize) -> Goal {
        self.insist(at, &["put", "key", "value"]).map(drop)
    }

    /// Returns the ID of member `at`, if member `asked` lists it.
    fn id(&mut self, at: usize, asked: usize) -> Goal<Option<String>> {
        let list = self.insist(asked, &["member", "list"])?;
        let url = &self.cluster.members[at].advertised_peer_url;
        let line = list.lines().find(|line| line.contains(url));
        Ok(line.and_then(|line| line.split(',').next()).map(str::to_owned))
    }

    pub(super) fn move_leader(&mut self, to: usize) -> Goal {
        let id = self.id(to, to)?.ok_or("the member is not listed")?;
        let mut attempts = self.everyone().map(|at| self.ctl(at, &["move-leader", &id]));
        attempts.find_map(Result::ok).map(drop).ok_or_else(|| "no leader hands over".to_owned())
    }

    /// Adds member `at` through member `through`, and starts it without data.
    pub(super) fn join(&mut self, at: usize, through: usize) -> Goal {
        self.power_off(at);
        self.cluster.wipe(at);

        let is_learner = self.layout.installer != Installer::Joined;
        let member = self.cluster.members[at].clone();
        let urls = format!("--peer-urls={}", member.advertised_peer_url);
        let role = format!("--learner={is_learner}");
        let printed = self.insist(through, &["member", "add", &member.name, &urls, &role])?;
        let listed = printed.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
        let listed = listed.ok_or("`member add` prints no flags")?;

        self.cluster.members[at].initial_cluster = listed.trim_matches('"').to_owned();
        self.cluster.members[at].set("initial-cluster-state", "existing");
        self.start(at);
        if is_learner {
            let id = self.id(at, through)?.ok_or("the learner is not listed")?;
            self.insist(through, &["member", "promote", &id])?;
        }
        self.wait_for_writes(at)
    }

    /// Removes member `at` through member `through`, and adds it again.
    pub(super) fn replace(&mut self, at: usize, through: usize) -> Goal {
        if let Some(id) = self.id(at, through)? {
            let removed = self.insist(through, &["member", "remove", &id]);
            // The response is lost if the member that was removed has led.
            if self.id(at, through)?.is_some() {
                removed?;
            }
        }
        self.join(at, through)
    }

    /// Marks the acknowledged writes, and saves a snapshot that has them.
    pub(super) fn back_up(&mut self) -> Goal {
        self.user.run("mark");
        // These writes make each member record that the marked ones are committed.
        self.everyone().try_for_each(|at| self.wait_for_writes(at))?;
        self.save(BACKUP)
    }

    pub(super) fn save(&mut self, snapshot: &str) -> Goal {
        let file = self.cluster.dir().join(snapshot).display().to_string();
        self.insist(0, &["snapshot", "save", &file]).map(drop)
    }

    /// Turns all machines off, and starts each from the snapshot that `snapshot_of` names.
    pub(super) fn restore_cluster(&mut self, snapshot_of: impl Fn(usize) -> &'static str) -> Goal {
        self.everyone().for_each(|at| self.power_off(at));
        self.user.run("rollback");
        self.everyone()
            .try_for_each(|at| self.restore(at, snapshot_of(at), &self.all_entries()))?;
        self.everyone().for_each(|at| self.start(at));
        Ok(())
    }

    /// Restores a snapshot next to a member's data directory, and swaps the two.
    pub(super) fn restore(&self, at: usize, snapshot: &str, initial_cluster: &str) -> Goal {
        let mut member = self.cluster.members[at].clone();
        member.data_dir.set_extension("new");
        member.initial_cluster = initial_cluster.to_owned();
        let file = self.cluster.dir().join(snapshot);
        let flags = ["--skip-hash-check", "--initial-cluster-token=quoin-tests"];
        let outcome = member.restore(&self.programs.etcdutl, file, &flags);
        if outcome.code != 0 {
            return Err(outcome.stderr.lines().last().unwrap_or_default().to_owned());
        }

        self.swap_in_new_directory(at);
        Ok(())
    }

    /// Puts `data.new` in the place of the data directory.
    pub(super) fn swap_in_new_directory(&self, at: usize) {
        self.hosts[at].hand_over();
        self.hosts[at]
            .shell("rm -rf data.old; mv data data.old; mv -T data.new data || rm -r data.new");
    }
}

fn host_name(at: usize) -> String {
    format!("m{}.cluster.test", at + 1)
}

/// Creates a CA, and issues the certificates `peer` and `expired` for all hosts.
pub(super) fn authority(dir: &Path) -> CertificateAuthority {
    let authority = CertificateAuthority::new(dir);
    let names = (0..3).map(|at| format!("IP:{},DNS:{}", address(at), host_name(at)));
    let names = names.collect::<Vec<_>>().join(",");
    authority.sign("peer", &names);
    authority.sign_expired("expired", &names);
    authority
}
