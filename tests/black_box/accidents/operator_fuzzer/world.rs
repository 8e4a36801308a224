//! The state of one sequence: the operator's view of the members, and the clients' history.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quoin_tests::cluster::Member;
use quoin_tests::ctl::{Etcdctl, Outcome};
use quoin_tests::programs;
use quoin_tests::rng::Rng;
use quoin_tests::server::{Launch, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;
use tonic::{Code, Status};

use super::client::Client;
use super::history::History;
use super::{Verdict, is_skipped};

/// Timeout for every wait.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const POLL: Duration = Duration::from_millis(100);

/// Flags that both etcd and quoin accept, with the values that each start picks from. An empty
/// value omits the flag.
const FLAGS: &[(&str, &[&str])] = &[
    ("heartbeat-interval", &["100"]),
    ("election-timeout", &["600", "800"]),
    ("bcrypt-cost", &["4"]),
    ("snapshot-count", &["", "", "5", "20"]),
    ("snapshot-catchup-entries", &["", "", "5"]),
    ("max-learners", &["", "3", "3"]),
    ("max-txn-ops", &["", "2"]),
    ("max-request-bytes", &["", "20000"]),
    ("max-wals", &["", "1"]),
    ("quota-backend-bytes", &["", "100000000"]),
    ("auth-token-ttl", &["", "1000"]),
    ("strict-reconfig-check", &["", "false", "false", "false"]),
];

/// Like `FLAGS`, for flags that only quoin has.
const QUOIN_FLAGS: &[(&str, &[&str])] = &[
    ("snap-db-max-age", &["", "", "", "", "10m", "0"]),
    ("scrub-interval", &["", "", "2s"]),
    ("state-check-interval", &["", "", "1s"]),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    Quoin,
    Etcd,
}

impl Program {
    pub(crate) fn path(self) -> PathBuf {
        match self {
            Self::Quoin => programs::subject_etcd(),
            Self::Etcd => programs::reference_etcd(),
        }
    }
}

/// A copy of a stopped member's directory.
#[derive(Clone)]
pub(crate) struct Archive {
    pub(crate) path: PathBuf,
    pub(crate) program: Program,
    pub(crate) history: History,
    pub(crate) epoch: u64,
}

pub(crate) struct Node {
    pub(crate) config: Member,
    pub(crate) program: Program,
    pub(crate) is_learner: bool,
    /// The member was added to a running cluster.
    pub(crate) has_joined: bool,
    /// `--force-new-cluster` is in the configuration.
    pub(crate) is_forced: bool,
    /// The directory may hold files of a discarded history, which justifies a refusal.
    pub(crate) has_leftovers: bool,
    pub(crate) archive: Option<Archive>,
    /// The latest process, which may have exited.
    pub(crate) server: Option<Server>,
}

impl Node {
    pub(crate) fn url(&self) -> &str {
        &self.config.client_url
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.config.data_dir
    }

    pub(crate) fn has_flag(&self, name: &str) -> bool {
        self.config.settings.iter().any(|(flag, _)| *flag == name)
    }

    /// Returns true if `member/snap/db` is a placeholder instead of a database.
    pub(crate) fn has_placeholder(&self) -> bool {
        self.config.settings.contains(&("snap-db-max-age", "0".to_owned()))
    }

    pub(crate) fn server(&mut self) -> &mut Server {
        self.server.as_mut().expect("the member was started")
    }
}

pub(crate) struct World {
    /// Source of the operator's choices. The number of draws must not depend on timing.
    pub(crate) rng: Rng,
    /// The current members.
    pub(crate) nodes: Vec<Node>,
    pub(crate) history: Arc<Mutex<History>>,
    /// Incremented whenever the membership or the cluster's identity changes.
    pub(crate) epoch: u64,
    /// quoin members start with `--backup-to`.
    pub(crate) backs_up: bool,
    /// The data includes v2 keys. etcd 3.7 rejects such data, so the sequence does not start etcd.
    pub(crate) has_v2_keys: bool,
    /// The store has every kind of file; see `large_store`.
    pub(crate) is_large: bool,
    /// Saved snapshots, each with the history that it contains.
    pub(crate) snapshots: Vec<(PathBuf, History)>,
    /// The number of the current step.
    pub(crate) step: i64,
    /// The lines of the failure report.
    pub(crate) steps: Vec<String>,
    /// Separate from `rng`, so that a seed yields the same steps on a build that lacks one of
    /// `QUOIN_FLAGS`.
    quoin_flags_rng: Rng,
    names_used: u64,
    // Declared last, so that the processes exit before their files are removed.
    pub(crate) dir: TempDir,
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            rng: Rng::new(seed),
            nodes: Vec::new(),
            history: Arc::default(),
            epoch: 0,
            backs_up: false,
            has_v2_keys: false,
            is_large: false,
            snapshots: Vec::new(),
            step: 0,
            steps: Vec::new(),
            quoin_flags_rng: Rng::new(!seed),
            names_used: 0,
            dir: TempDir::new(&format!("operator-{seed}")),
        }
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("the lock is not poisoned")
    }

    /// Adds a line to the failure report.
    pub(crate) fn note(&mut self, text: impl AsRef<str>) {
        self.steps.push(format!("    {}", text.as_ref()));
    }

    pub(crate) fn unique(&mut self, stem: &str) -> String {
        self.names_used += 1;
        format!("{stem}{}", self.names_used)
    }

    pub(crate) fn new_path(&mut self, stem: &str) -> PathBuf {
        let name = self.unique(stem);
        self.dir.join(name)
    }

    /// Configures a new member without adding it to the cluster, and returns its index.
    pub(crate) fn push_node(&mut self, program: Program) -> usize {
        let name = self.unique("m");
        self.nodes.push(Node {
            config: Member::single_member(self.dir.path(), &name),
            program,
            is_learner: false,
            has_joined: false,
            is_forced: false,
            has_leftovers: false,
            archive: None,
            server: None,
        });
        self.epoch += 1;
        self.nodes.len() - 1
    }

    pub(crate) fn name(&self, at: usize) -> String {
        self.nodes[at].config.name.clone()
    }

    /// Returns the indexes of the members that satisfy `filter`.
    pub(crate) fn select(&self, filter: impl Fn(&Node) -> bool) -> Vec<usize> {
        (0..self.nodes.len()).filter(|at| filter(&self.nodes[*at])).collect()
    }

    pub(crate) fn voters(&self) -> Vec<usize> {
        self.select(|node| !node.is_learner)
    }

    pub(crate) fn pick(&mut self, filter: impl Fn(&Node) -> bool) -> Option<usize> {
        let candidates = self.select(filter);
        (!candidates.is_empty()).then(|| *self.rng.pick(&candidates))
    }

    pub(crate) fn pick_voter(&mut self) -> usize {
        self.pick(|node| !node.is_learner).expect("a cluster has a voter")
    }

    /// Returns true if the other voters form a quorum without this member.
    pub(crate) fn can_spare(&self, at: usize) -> bool {
        self.nodes[at].is_learner || self.voters().len() >= 3
    }

    pub(crate) fn initial_cluster(&self) -> String {
        let entry = |node: &Node| format!("{}={}", node.config.name, node.config.peer_url);
        self.nodes.iter().map(entry).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn backup_url(&self) -> String {
        format!("file://{}", self.dir.join("backup").display())
    }

    /// Starts a member with new random flags, without waiting for it to be ready.
    pub(crate) fn start(&mut self, at: usize) {
        let mut settings = draw_flags(&mut self.rng, FLAGS);
        settings.retain(|(flag, _)| {
            !self.is_large || !super::large_store::OMITTED_FLAGS.contains(flag)
        });
        // etcd obeys `--force-new-cluster` at every start.
        let is_quoin = self.nodes[at].program == Program::Quoin;
        self.nodes[at].is_forced &= is_quoin;
        let node = &self.nodes[at];
        if !is_quoin {
            // etcd enforces this limit during apply, so it must be at least every other member's.
            settings.retain(|(flag, _)| *flag != "max-learners");
            settings.push(("max-learners", "3".to_owned()));
        } else if self.backs_up {
            settings.push(("backup-to", self.backup_url()));
            settings.push(("backup-log-interval", "200ms".to_owned()));
        }
        if is_quoin {
            settings.extend(draw_flags(&mut self.quoin_flags_rng, QUOIN_FLAGS));
        }
        if node.has_joined {
            settings.push(("initial-cluster-state", "existing".to_owned()));
        }
        if node.is_forced {
            settings.push(("force-new-cluster", "true".to_owned()));
        }
        let hidden = ["heartbeat-interval", "election-timeout", "bcrypt-cost", "backup-to"];
        let shown = settings.iter().filter(|(flag, _)| !hidden.contains(flag));
        let shown: String = shown.map(|(flag, value)| format!(" --{flag}={value}")).collect();
        self.note(format!("start {} with {:?}{shown}", self.name(at), node.program));
        self.nodes[at].config.settings = settings;
        self.nodes[at].config.initial_cluster = self.initial_cluster();
        self.start_unchanged(at);
    }

    /// Starts a member with the flags of its last start, as a supervisor does.
    pub(crate) fn start_unchanged(&mut self, at: usize) {
        let launch = self.launch(&self.nodes[at].config, self.nodes[at].program);
        self.nodes[at].server = Some(Server::spawn(&launch));
    }

    pub(crate) fn launch(&self, config: &Member, program: Program) -> Launch {
        config.launch_by_flags(&program.path(), self.dir.path())
    }

    pub(crate) fn start_all(&mut self) {
        (0..self.nodes.len()).for_each(|at| self.start(at));
    }

    /// Stops a member with SIGTERM or SIGKILL, and returns whether the stop was clean.
    pub(crate) fn stop(&mut self, at: usize) -> Verdict<bool> {
        let is_clean = self.rng.chance(60);
        if is_clean {
            self.terminate(at)?;
        } else {
            self.kill(at);
        }
        Ok(is_clean)
    }

    pub(crate) fn terminate(&mut self, at: usize) -> Verdict {
        self.note(format!("stop {}", self.name(at)));
        self.nodes[at].server().terminate(TIMEOUT).map(drop)
    }

    pub(crate) fn kill(&mut self, at: usize) {
        self.note(format!("kill {}", self.name(at)));
        self.nodes[at].server().kill();
    }

    pub(crate) fn kill_all(&mut self) {
        (0..self.nodes.len()).for_each(|at| self.kill(at));
    }

    /// Stops `first` with SIGTERM or SIGKILL, then kills the others. Stopping them cleanly would
    /// stall: a leader without followers waits for a leadership transfer that cannot succeed.
    pub(crate) fn stop_all(&mut self, first: usize) -> Verdict {
        self.stop(first)?;
        (0..self.nodes.len()).filter(|at| *at != first).for_each(|at| self.kill(at));
        Ok(())
    }

    /// Repeats a request as root until it succeeds.
    pub(crate) fn retry<T>(
        &self,
        at: usize,
        what: &str,
        mut request: impl FnMut(&Client) -> Result<T, Status>,
    ) -> Verdict<T> {
        // Reuse the token: a login needs a quorum, which `member add` can take away.
        let mut client = Client::anonymous(self.nodes[at].url());
        wait_for(&format!("{what} on {}", self.name(at)), || {
            if client.token.is_none() {
                client.log_in()?;
            }
            let result = request(&client);
            if result.as_ref().is_err_and(|status| status.code() == Code::Unauthenticated) {
                client.token = None;
            }
            result
        })
    }

    pub(crate) fn etcdutl(&mut self, args: &[&str]) -> Outcome {
        let outcome = Etcdctl::bare(&programs::subject_etcdutl()).run(args);
        self.note(format!("etcdutl {}: exit code {}", args.join(" "), outcome.code));
        outcome
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub(crate) fn etcdutl_ok(&mut self, args: &[&str]) -> Verdict<String> {
        match self.etcdutl(args) {
            Outcome { code: 0, stdout, .. } => Ok(stdout),
            Outcome { stderr, .. } => Err(format!("etcdutl {} failed: {stderr}", args[0])),
        }
    }
}

fn draw_flags(rng: &mut Rng, flags: &[(&'static str, &[&str])]) -> Vec<(&'static str, String)> {
    let drawn = flags.iter().map(|(flag, values)| (*flag, (*rng.pick(values)).to_owned()));
    drawn.filter(|(flag, value)| !value.is_empty() && !is_skipped(flag)).collect()
}

/// Polls until `attempt` succeeds.
pub(crate) fn wait_for<T>(what: &str, attempt: impl FnMut() -> Result<T, Status>) -> Verdict<T> {
    wait::try_until_ok(&format!("{what} succeeds"), attempt)
}
