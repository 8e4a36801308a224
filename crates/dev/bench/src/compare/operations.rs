//! Checks and maintenance operations on a benchmark's cluster.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quoin_api::etcdserverpb::{
    CompactionRequest, CompactionResponse, HashKvRequest, HashKvResponse, RangeRequest,
    RangeResponse,
};

use super::BenchCluster;
use crate::call::call_with;
use crate::workload::{KEY_END, KEY_PREFIX, RequestMode};
use crate::{Error, process};

/// Timeout for an operation that may process many gigabytes.
const TIMEOUT: Duration = Duration::from_mins(30);

impl BenchCluster {
    /// Returns the current revision.
    pub(crate) fn revision(&self) -> Result<i64, Error> {
        Ok(self.status(0)?.header.unwrap_or_default().revision)
    }

    /// Compacts to `revision`. If `physical` is set, waits until the old revisions are removed.
    pub(crate) fn compact(&self, revision: i64, physical: bool) -> Result<(), Error> {
        let request = CompactionRequest { revision, physical };
        let path = "/etcdserverpb.KV/Compact";
        let endpoint = self.endpoints()[0];
        call_with::<CompactionResponse>(self.access(), endpoint, path, &request, TIMEOUT).map(drop)
    }

    /// Fails unless member `index` has `expected` of the load generator's keys.
    pub(crate) fn expect_keys(&self, index: usize, expected: u64) -> Result<(), Error> {
        let (key, range_end) = (KEY_PREFIX.into(), KEY_END.into());
        let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        let path = RequestMode::RangeLinearizable.path();
        let endpoint = self.endpoints()[index];
        let found: RangeResponse = call_with(self.access(), endpoint, path, &request, TIMEOUT)?;
        if u64::try_from(found.count) == Ok(expected) {
            return Ok(());
        }
        Err(Error::Server(format!("found {} keys, expected {expected}", found.count)))
    }

    /// Returns the hash of the history of member `index`, up to `revision`.
    pub(crate) fn hash(&self, index: usize, revision: i64) -> Result<u32, Error> {
        let request = HashKvRequest { revision };
        let path = "/etcdserverpb.Maintenance/HashKV";
        let endpoint = self.endpoints()[index];
        Ok(call_with::<HashKvResponse>(self.access(), endpoint, path, &request, TIMEOUT)?.hash)
    }

    /// Returns a command that runs the `etcdctl` at `program` against the first member.
    pub(crate) fn etcdctl(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.arg(format!("--endpoints={}", self.client_urls()[0]));
        command.arg(format!("--command-timeout={}s", TIMEOUT.as_secs()));
        if let Some(certificates) = self.certificates() {
            command.args(certificates.flags("cacert", "cert", "key"));
        }
        command
    }

    /// Saves a snapshot to the member's disk, replacing the previous one, and returns its size.
    pub(crate) fn save_snapshot(&self, etcdctl: &Path) -> Result<u64, Error> {
        let file = self.scratch_path("snapshot.db");
        let mut command = self.etcdctl(etcdctl);
        command.args(["snapshot", "save"]).arg(&file);

        let failed = |cause| Error::io(format!("{} snapshot save", etcdctl.display()), cause);
        let output = command.output().map_err(failed)?;
        if !output.status.success() {
            return Err(failed(std::io::Error::other(String::from_utf8_lossy(&output.stderr))));
        }
        Ok(file.metadata().map_err(failed)?.len())
    }

    /// Returns the bytes written to the members' disk, after flushing dirty pages so that each
    /// write counts in the window that caused it.
    pub(crate) fn flushed_device_bytes(&self) -> Option<u64> {
        rustix::fs::sync();
        process::device_bytes(&self.data_directory(0))
    }
}
