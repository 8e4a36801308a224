//! A cluster that is resized with `etcdctl member add` and `member remove`, as an operator would.

use std::path::Path;
use std::time::Duration;

use crate::cluster::{Member, wait_for_leader};
use crate::ctl::Etcdctl;
use crate::load::runtime;
use crate::programs;
use crate::server::Server;
use crate::temp_dir::TempDir;
use crate::wait;

/// Timeout for asynchronous cluster events, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Transient errors of a membership change, returned until the members are connected and a learner
/// has caught up.
const NOT_YET: [&str; 3] = ["unhealthy cluster", "in sync with leader", "connection refused"];

/// The running members of a resizable cluster.
#[derive(Debug)]
pub struct ResizableCluster {
    /// The configuration and process of each member.
    pub members: Vec<(Member, Server)>,
    // Declared last, so that the processes are killed before their files are removed.
    dir: TempDir,
}

impl ResizableCluster {
    /// Bootstraps a single-member cluster.
    pub fn bootstrap(program: &Path, settings: &[(&'static str, &str)]) -> Self {
        let dir = TempDir::new("members");
        let mut member = Member::single_member(dir.path(), "m1");
        member.settings.extend(settings.iter().map(|(key, value)| (*key, (*value).to_owned())));
        let server = start(&member, program, dir.path());
        Self { members: vec![(member, server)], dir }
    }

    /// Wraps members that are already running. New members keep their files in `dir`.
    pub fn of(members: Vec<(Member, Server)>, dir: TempDir) -> Self {
        Self { members, dir }
    }

    /// Adds a member named `name` to the cluster and starts it. Returns its ID.
    pub fn grow(&mut self, program: &Path, name: &str, options: &[&str]) -> String {
        let member = Member::single_member(self.dir.path(), name);
        self.join(member, program, options)
    }

    /// Adds `member` to the cluster and starts it with the initial cluster that `member add`
    /// prints. Returns its ID.
    ///
    /// # Panics
    /// If the member cannot join.
    pub fn join(&mut self, mut member: Member, program: &Path, options: &[&str]) -> String {
        let peers = format!("--peer-urls={}", member.advertised_peer_url);
        let mut args = vec!["member", "add", &member.name, &peers];
        args.extend(options);
        let said = retry_until_ready(&self.ctl(0), &args);
        let cluster = said.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
        let cluster = cluster.unwrap_or_else(|| panic!("{said}"));
        member.initial_cluster = cluster.trim_matches('"').to_owned();
        member.settings.push(("initial-cluster-state", "existing".to_owned()));
        let server = start(&member, program, self.dir.path());
        self.members.push((member, server));
        said.split_whitespace().nth(1).unwrap_or_default().to_owned()
    }

    /// Returns the directory that holds the members' files.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the client URLs of the members.
    pub fn urls(&self) -> Vec<String> {
        self.members.iter().map(|(member, _)| member.client_url.clone()).collect()
    }

    /// Returns the reference `etcdctl`, pointed at one member.
    pub fn ctl(&self, position: usize) -> Etcdctl {
        Etcdctl::new(&programs::reference_etcdctl(), &self.urls()[position..=position])
    }

    /// Returns the index of the leader.
    ///
    /// # Panics
    /// If no leader is elected in time.
    pub fn leader(&self) -> usize {
        runtime().block_on(wait_for_leader(&self.urls(), 0))
    }

    /// Returns the hexadecimal ID of member `position`, as listed by member `asked`.
    ///
    /// # Panics
    /// If the member is not listed.
    pub fn id(&self, position: usize, asked: usize) -> String {
        let list = self.ctl(asked).ok(&["member", "list"]);
        let name = format!(" {},", self.members[position].0.name);
        let line = list.lines().find(|line| line.contains(&name));
        let id = line.and_then(|line| line.split(',').next());
        id.unwrap_or_else(|| panic!("{list}")).to_owned()
    }

    /// Removes member `position` through member `asked`, and waits for its process to exit.
    ///
    /// # Panics
    /// If the process does not exit successfully on its own.
    pub fn shrink(&mut self, position: usize, asked: usize) {
        let id = self.id(position, asked);
        let said = retry_until_ready(&self.ctl(asked), &["member", "remove", &id]);
        assert!(said.contains("removed from cluster"), "{said}");
        let (_, mut server) = self.members.remove(position);
        let status = server.wait_exit(TIMEOUT);
        assert!(status.is_some_and(|status| status.success()), "{status:?} {}", server.log_tail());
    }
}

fn start(member: &Member, program: &Path, dir: &Path) -> Server {
    Server::start(&member.launch(program, dir)).unwrap_or_else(|error| panic!("{error}"))
}

/// Runs a membership command, retrying on transient errors. Returns its standard output.
///
/// # Panics
/// If the retries time out or the command fails with another error.
pub fn retry_until_ready(ctl: &Etcdctl, args: &[&str]) -> String {
    wait::until_ok(&format!("{args:?} succeeds"), || {
        let outcome = ctl.run(args);
        if outcome.code == 0 {
            return Ok(outcome.stdout);
        }
        let is_transient = NOT_YET.iter().any(|text| outcome.stderr.contains(text));
        assert!(is_transient, "{args:?}: {outcome:?}");
        Err(outcome.stderr)
    })
}
