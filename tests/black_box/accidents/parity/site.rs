//! A cluster as an installer builds it, with its user, its names and its backups.

use std::fs;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::Command;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::go_client::GoClient;
use quoin_tests::host::Host;
use quoin_tests::install::succeed;
use quoin_tests::links::{self, address};
use quoin_tests::managed::{Goal, ManagedCluster, Programs};

use super::accidents::Accident;
use super::scenario::{Installer, Layout, Scenario};

const TLS_FILES: [&str; 3] = ["peer.pem", "peer.key", "ca.pem"];
/// The file of the snapshot that is saved before an accident.
pub(super) const BACKUP: &str = "backup.db";

pub(super) struct Site {
    pub(super) layout: Layout,
    /// The implementation that this site tests.
    own_programs: Programs,
    pub(super) user: GoClient,
    pub(super) authority: Option<CertificateAuthority>,
    managed: ManagedCluster,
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

        let mut managed = ManagedCluster::prepare(hosts, programs.clone(), "parity");
        managed.adds_learners = layout.installer != Installer::Joined;
        managed.restarts_always = scenario.restarts_always;
        let cluster = &managed.cluster;
        let mut site = Self {
            user: GoClient::start("observe", &cluster.endpoints()),
            authority: layout.has_peer_tls.then(|| authority(&cluster.dir().join("ca"))),
            managed,
            own_programs: programs,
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
        let member = &mut self.managed.cluster.members[at];
        member.peer_url = format!("{scheme}://{}:2380", address(at));
        member.advertised_peer_url = format!("{scheme}://{name}:2380");

        if self.layout.has_peer_tls {
            let [certificate, key, ca] = TLS_FILES.map(|it| self.managed.hosts[at].file(it));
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

    /// Deploys the implementation that this site tests, under the layout's memory limit.
    pub(super) fn deploy_own_programs(&mut self) {
        if self.layout.has_memory_limit {
            self.hosts.iter_mut().for_each(Host::limit_memory);
        }
        self.managed.deploy(self.own_programs.clone());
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

    /// Kills the enabled members, calls `meanwhile`, and starts them again.
    pub(super) fn cut_power(&mut self, meanwhile: impl FnOnce(&mut Self)) {
        let enabled: Vec<usize> = self.everyone().filter(|at| self.is_enabled[*at]).collect();
        enabled.iter().for_each(|at| self.power_off(*at));
        meanwhile(self);
        enabled.iter().for_each(|at| self.start(*at));
    }

    /// Drops all packets to the peer ports of `members`. An empty list lets them pass again.
    pub(super) fn cut_off(members: &[usize]) {
        let rule = |at: &usize| format!("ip daddr {} tcp dport 2380 drop;", address(*at));
        let rules: String = members.iter().map(rule).collect();
        let chain = format!("chain input {{ type filter hook input priority 0; {rules} }}");
        succeed(Command::new("nft").arg("table ip sides; delete table ip sides"));
        succeed(Command::new("nft").arg(format!("table ip sides {{ {chain}; }}")));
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

impl Deref for Site {
    type Target = ManagedCluster;

    fn deref(&self) -> &ManagedCluster {
        &self.managed
    }
}

impl DerefMut for Site {
    fn deref_mut(&mut self) -> &mut ManagedCluster {
        &mut self.managed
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
