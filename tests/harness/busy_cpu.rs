//! A host whose CPU other programs keep busy. It needs root.
//!
//! The host is a cgroup with half a core, so that the rest of the test keeps its speed.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::Pid;

use crate::server::{Launch, Server};
use crate::temp_dir::TempDir;

const NEIGHBORS: usize = 4;
/// A short period keeps the pauses of the quota as short as those of a run queue.
const PERIOD_US: &str = "20000";
const QUOTA_US: &str = "10000";

/// Makes a process compete with programs that only compute, until dropped.
#[derive(Debug)]
pub struct BusyCpu {
    process: Pid,
    /// The cgroup that the process returns to.
    former: PathBuf,
    path: PathBuf,
    neighbors: Vec<Server>,
    _dir: TempDir,
}

impl BusyCpu {
    /// Moves `process` to a busy host.
    ///
    /// # Panics
    /// If the test does not run as root.
    pub fn around(process: Pid) -> Self {
        let own = fs::read_to_string("/proc/self/cgroup").expect("this is Linux");
        let find = |name| own.lines().find_map(|line| Some(line.split_once(name)?.1));
        let version_1 = find(":cpu:").or_else(|| find(":cpu,cpuacct:"));
        let former = match version_1 {
            Some(path) => format!("/sys/fs/cgroup/cpu{path}"),
            None => format!("/sys/fs/cgroup{}", find("0::").expect("a cgroup")),
        };

        let dir = TempDir::new("busy-cpu");
        let parent = if version_1.is_some() { &former } else { "/sys/fs/cgroup" };
        let path = Path::new(parent).join(dir.path().file_name().expect("a name"));
        fs::create_dir(&path).expect("a CPU limit needs root");
        let set = |name, value| fs::write(path.join(name), value).expect("a CPU controller");
        if version_1.is_some() {
            set("cpu.cfs_period_us", PERIOD_US.to_owned());
            set("cpu.cfs_quota_us", QUOTA_US.to_owned());
        } else {
            set("cpu.max", format!("{QUOTA_US} {PERIOD_US}"));
        }

        // The loop exits with the test, even if that is killed.
        let spin = Launch::new(Path::new("sh"), dir.path(), "neighbor");
        let spin = spin.args(&["-c", "while kill -0 $PPID; do :; done"]);
        let neighbors: Vec<Server> = (0..NEIGHBORS).map(|_| Server::spawn(&spin)).collect();
        for pid in neighbors.iter().map(Server::pid).chain([process]) {
            set("cgroup.procs", pid.as_raw_nonzero().to_string());
        }
        Self { process, former: former.into(), path, neighbors, _dir: dir }
    }
}

impl Drop for BusyCpu {
    fn drop(&mut self) {
        self.neighbors.clear();
        let process = self.process.as_raw_nonzero().to_string();
        fs::write(self.former.join("cgroup.procs"), process).ok();
        fs::remove_dir(&self.path).ok();
    }
}
