//! A cluster whose members run under service managers, with the procedures of its operator.
//!
//! A procedure may find the cluster in any state, so it returns an error instead of panicking.

use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::ctl::Etcdctl;
use crate::host::Host;
use crate::hung_disk::HungDisk;
use crate::{programs, wait};

/// etcd rejects membership changes for 5 s after a start.
const PATIENCE: Duration = Duration::from_secs(25);
const RETRY_PAUSE: Duration = Duration::from_millis(700);
/// How long a service manager waits between SIGTERM and SIGKILL.
const STOP_GRACE: Duration = Duration::from_secs(20);

/// The result of a procedure. The error explains why it missed its goal.
pub type Goal<T = ()> = Result<T, String>;

/// The programs of one implementation.
#[derive(Clone, Debug)]
pub struct Programs {
    /// The server.
    pub etcd: PathBuf,
    /// The online tool.
    pub etcdctl: PathBuf,
    /// The offline tool.
    pub etcdutl: PathBuf,
}

impl Programs {
    /// Returns the programs under test.
    pub fn subject() -> Self {
        Self {
            etcd: programs::subject_etcd(),
            etcdctl: programs::subject_etcdctl(),
            etcdutl: programs::subject_etcdutl(),
        }
    }

    /// Returns etcd's programs.
    pub fn reference() -> Self {
        Self {
            etcd: programs::reference_etcd(),
            etcdctl: programs::reference_etcdctl(),
            etcdutl: programs::reference_etcdutl(),
        }
    }
}

/// The members and their hosts.
#[derive(Debug)]
pub struct ManagedCluster {
    /// The implementation that is deployed.
    pub programs: Programs,
    /// The variables with which the operator runs `etcdctl`.
    pub ctl_env: Vec<(&'static str, String)>,
    /// How long the operator repeats a command.
    pub patience: Duration,
    /// Whether a new member is a learner at first.
    pub adds_learners: bool,
    /// Whether the service manager of each host starts its member.
    pub is_enabled: Vec<bool>,
    /// Whether they restart a member that has exited with code 0, as with `Restart=always`.
    pub restarts_always: bool,
    /// How often a member was found to have exited by itself.
    pub exits: u64,
    /// The fault of each member's disk.
    pub hung_disks: Vec<Option<HungDisk>>,
    /// The processes and their configuration.
    pub cluster: Cluster,
    /// Declared last, so that the processes are killed before their volumes are removed.
    pub hosts: Vec<Host>,
}

impl ManagedCluster {
    /// Configures one member on each host, and starts none.
    pub fn prepare(hosts: Vec<Host>, programs: Programs, label: &str) -> Self {
        let mut cluster = Cluster::prepare(&programs.etcd, hosts.len(), label);
        for (member, host) in cluster.members.iter_mut().zip(&hosts) {
            member.data_dir = host.data_dir();
        }

        Self {
            programs,
            ctl_env: Vec::new(),
            patience: PATIENCE,
            adds_learners: true,
            is_enabled: vec![false; hosts.len()],
            restarts_always: true,
            exits: 0,
            hung_disks: hosts.iter().map(|_| None).collect(),
            cluster,
            hosts,
        }
    }

    /// Selects the operator's tools, and the program that each member runs from its next start.
    pub fn deploy(&mut self, programs: Programs) {
        for at in self.everyone() {
            self.cluster.set_program(at, &self.hosts[at].service(&programs.etcd));
        }
        self.programs = programs;
    }

    /// Returns the position of each member.
    pub fn everyone(&self) -> std::ops::Range<usize> {
        0..self.hosts.len()
    }

    /// Returns the member after `at`.
    pub fn next(&self, at: usize) -> usize {
        (at + 1) % self.hosts.len()
    }

    /// Returns a member's part of `--initial-cluster`.
    pub fn entry(&self, at: usize) -> String {
        let member = &self.cluster.members[at];
        format!("{}={}", member.name, member.advertised_peer_url)
    }

    /// Returns the value of `--initial-cluster` that lists all members.
    pub fn all_entries(&self) -> String {
        self.everyone().map(|at| self.entry(at)).collect::<Vec<_>>().join(",")
    }

    /// Lists all members in each one's `--initial-cluster`.
    pub fn list_everyone(&mut self) {
        let everyone = self.all_entries();
        self.cluster.members.iter_mut().for_each(|it| it.initial_cluster.clone_from(&everyone));
    }

    /// Enables a member's service, and starts it.
    pub fn start(&mut self, at: usize) {
        self.is_enabled[at] = true;
        self.revive(at);
        self.supervise();
    }

    /// Starts the enabled members that have exited, as their service managers do.
    pub fn supervise(&mut self) {
        for at in self.everyone() {
            let has_exited = self.is_enabled[at] && !self.cluster.is_running(at);
            if has_exited && (self.restarts_always || !self.has_succeeded(at)) {
                self.revive(at);
            }
        }
    }

    fn revive(&mut self, at: usize) {
        if !self.cluster.is_running(at) {
            self.exits += u64::from(self.cluster.is_up(at));
            self.cluster.spawn(at);
        }
    }

    /// Returns whether a member has exited by itself with code 0.
    fn has_succeeded(&mut self, at: usize) -> bool {
        self.cluster.is_up(at) && self.cluster.server(at).try_exit().is_some_and(|it| it.success())
    }

    /// Kills a member, and disables its service.
    pub fn power_off(&mut self, at: usize) {
        self.is_enabled[at] = false;
        // A process cannot exit while its disk hangs, and must not finish its sync either.
        if self.cluster.is_running(at) {
            self.cluster.server(at).signal(Signal::KILL);
        }
        self.hung_disks[at] = None;
        self.cluster.kill(at);
    }

    /// Stops a member as a service manager does. Having to kill it misses the goal.
    pub fn stop(&mut self, at: usize) -> Goal {
        let stopped = if self.cluster.is_up(at) { self.terminate(at) } else { Ok(()) };
        self.power_off(at);
        stopped
    }

    /// Counts an exit if the member has exited by itself, or crashes during its shutdown.
    fn terminate(&mut self, at: usize) -> Goal {
        let status = self.cluster.server(at).terminate(STOP_GRACE);
        let status = status.map_err(|_| format!("m{} ignores SIGTERM", at + 1))?;
        self.exits += u64::from(status.signal() != Some(Signal::TERM.as_raw()));
        Ok(())
    }

    /// Stops a member, and starts it without waiting for it.
    pub fn restart(&mut self, at: usize) -> Goal {
        let stopped = self.stop(at);
        self.start(at);
        stopped
    }

    /// Runs an `etcdctl` command once.
    pub fn ctl(&self, at: usize, args: &[&str]) -> Goal<String> {
        let ctl = Etcdctl::new(&self.programs.etcdctl, &self.cluster.endpoints()[at..=at]);
        let ctl = self.ctl_env.iter().fold(ctl, |ctl, (name, value)| ctl.env(name, value));
        let outcome = ctl.run(&[&["--command-timeout=3s"], args].concat());
        let error = outcome.stderr.lines().last().unwrap_or_default();
        if outcome.code == 0 { Ok(outcome.stdout) } else { Err(format!("{args:?}: {error}")) }
    }

    /// Repeats an `etcdctl` command until it succeeds, for a limited time.
    pub fn insist(&mut self, at: usize, args: &[&str]) -> Goal<String> {
        wait::within(self.patience, || {
            let outcome = self.ctl(at, args);
            if outcome.is_err() {
                std::thread::sleep(RETRY_PAUSE);
                self.supervise();
            }
            outcome
        })
    }

    /// Waits until a put through member `at` succeeds.
    pub fn wait_for_writes(&mut self, at: usize) -> Goal {
        self.insist(at, &["put", "key", "value"]).map(drop)
    }

    /// Returns the ID of member `at`, if member `asked` lists it.
    fn id(&mut self, at: usize, asked: usize) -> Goal<Option<String>> {
        let list = self.insist(asked, &["member", "list"])?;
        let url = &self.cluster.members[at].advertised_peer_url;
        let line = list.lines().find(|line| line.contains(url));
        Ok(line.and_then(|line| line.split(',').next()).map(str::to_owned))
    }

    /// Makes member `to` the leader.
    pub fn move_leader(&mut self, to: usize) -> Goal {
        let id = self.id(to, to)?.ok_or("the member is not listed")?;
        let mut attempts = self.everyone().map(|at| self.ctl(at, &["move-leader", &id]));
        attempts.find_map(Result::ok).map(drop).ok_or_else(|| "no leader hands over".to_owned())
    }

    /// Adds member `at` through member `through`, and starts it without data.
    pub fn join(&mut self, at: usize, through: usize) -> Goal {
        self.power_off(at);
        self.cluster.wipe(at);

        let member = self.cluster.members[at].clone();
        let urls = format!("--peer-urls={}", member.advertised_peer_url);
        let role = format!("--learner={}", self.adds_learners);
        let printed = self.insist(through, &["member", "add", &member.name, &urls, &role])?;
        let listed = printed.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
        let listed = listed.ok_or("`member add` prints no flags")?;

        self.cluster.members[at].initial_cluster = listed.trim_matches('"').to_owned();
        self.cluster.members[at].set("initial-cluster-state", "existing");
        self.start(at);
        if self.adds_learners {
            let id = self.id(at, through)?.ok_or("the learner is not listed")?;
            self.promote(&id, through)?;
        }
        self.wait_for_writes(at)
    }

    /// Asks the leader, because etcd does not forward the user of a client certificate.
    fn promote(&mut self, id: &str, through: usize) -> Goal {
        let leads = |at: &usize| {
            let status = self.ctl(*at, &["endpoint", "status", "--write-out=json"]);
            let status: Value =
                serde_json::from_str(&status.unwrap_or_default()).unwrap_or_default();
            let status = &status[0]["Status"];
            status["leader"].is_number() && status["leader"] == status["header"]["member_id"]
        };

        let mut running = self.everyone().filter(|at| self.cluster.is_up(*at));
        let leader = running.find(leads).unwrap_or(through);
        self.insist(leader, &["member", "promote", id]).map(drop)
    }

    /// Removes member `at` through member `through`, and adds it again.
    pub fn replace(&mut self, at: usize, through: usize) -> Goal {
        if let Some(id) = self.id(at, through)? {
            let removed = self.insist(through, &["member", "remove", &id]);
            // The response is lost if the member that was removed has led.
            if self.id(at, through)?.is_some() {
                removed?;
            }
        }
        self.join(at, through)
    }
}
