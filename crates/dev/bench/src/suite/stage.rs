//! The options of the suite, and the state and the results of one stage.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::Error;

/// Options for the suite.
#[derive(Clone, Debug)]
pub struct SuiteOptions {
    /// The directory of upstream's `etcd`, `etcdctl` and `etcdutl`.
    pub reference: PathBuf,
    /// The directory of an `etcd` and an `etcdctl` that have the v2 API.
    pub reference_v2: PathBuf,
    /// The directory of the programs under test.
    pub candidate: PathBuf,
    /// The names of the stages to run.
    pub stages: Vec<String>,
    /// The usual number of keys.
    pub keys: u64,
    /// The number of runs of each stage, size and implementation.
    pub rounds: usize,
    /// The seed of the first round's keys and values.
    pub seed: u64,
    /// The parent of the data directories.
    pub directory: PathBuf,
}

/// One run of a stage, with the programs of one implementation.
pub(super) struct StageRun<'a> {
    pub(super) options: &'a SuiteOptions,
    pub(super) programs: &'a Path,
    pub(super) keys: u64,
    pub(super) seed: u64,
    pub(super) costs: Vec<Cost>,
}

/// The cost of one operation.
#[derive(Clone, Debug, Default)]
pub(super) struct Cost {
    pub(super) name: String,
    /// The number of requests, keys or events.
    pub(super) count: u64,
    pub(super) wall_s: f64,
    pub(super) server_cpu_s: f64,
    /// The CPU time of the tools, and of the clients in this process.
    pub(super) client_cpu_s: f64,
    /// The peak anonymous memory of the largest server.
    pub(super) server_mib: f64,
    pub(super) tool_mib: f64,
    pub(super) device_mb: f64,
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, count, wall_s, server_cpu_s, client_cpu_s, .. } = self;
        write!(f, "{name}, {count}: {wall_s:.3} s, CPU {server_cpu_s:.3} + {client_cpu_s:.3} s")
    }
}

impl StageRun<'_> {
    /// Returns the number of operations for a job that has one per `keys_each` keys.
    pub(super) fn share(&self, keys_each: u64) -> u64 {
        self.keys.div_ceil(keys_each)
    }

    pub(super) fn program(&self, name: &str) -> PathBuf {
        self.programs.join(name)
    }
}

/// Fails unless an operation has produced the `expected` amount of `what`.
pub(super) fn expect<T: PartialEq + fmt::Debug>(
    what: &str,
    found: T,
    expected: T,
) -> Result<(), Error> {
    if found == expected {
        return Ok(());
    }
    Err(Error::Server(format!("wrong {what}: found {found:?}, expected {expected:?}")))
}
