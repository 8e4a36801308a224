//! Tests `etcdutl trial` next to real etcd members.

mod bugs;
mod prediction;
mod preflight;
mod safety;
mod workload;

use std::path::Path;

use quoin_tests::cluster::Cluster;
use quoin_tests::programs;
use quoin_tests::server::{Launch, Server, shell_code};
use quoin_tests::wait;
use rustix::process::Signal;
use serde_json::Value;

/// A trial that runs until the test stops it.
struct RunningTrial(Server);

impl RunningTrial {
    /// Starts a trial of the first member, and waits until it has loaded its snapshot.
    fn beside(cluster: &mut Cluster) -> Self {
        let pid = pid_flag(cluster);
        Self::start(&command(cluster.dir(), &[&pid]))
    }

    fn start(launch: &Launch) -> Self {
        let mut trial = Server::spawn(&launch.clone().args(&["--duration=0", "-w", "json"]));
        trial.expect_log("comparing after revision");
        Self(trial)
    }

    /// Stops the trial, and returns its exit code and verdict.
    fn stop(mut self) -> (i32, Value) {
        if self.0.try_exit().is_none() {
            self.0.signal(Signal::INT);
        }
        self.verdict()
    }

    /// Waits for the trial to end, and returns its exit code and verdict.
    fn verdict(mut self) -> (i32, Value) {
        let status = self.0.wait_exit(wait::DEADLINE);
        let log = self.0.log_text();
        let line = log.lines().rfind(|line| line.starts_with('{'));
        let (Some(status), Some(line)) = (status, line) else { panic!("no verdict: {log}") };
        (shell_code(status), serde_json::from_str(line).expect("the verdict is JSON"))
    }
}

/// Returns the command of a trial whose files are in `dir`.
fn command(dir: &Path, flags: &[&str]) -> Launch {
    let scratch = format!("--scratch-dir={}/scratch", dir.display());
    Launch::new(&programs::subject_etcdutl(), dir, "trial").args(&["trial", &scratch]).args(flags)
}

fn pid_flag(cluster: &mut Cluster) -> String {
    format!("--pid={}", cluster.server(0).pid().as_raw_nonzero())
}
