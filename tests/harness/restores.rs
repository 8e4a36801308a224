//! Helpers for continuous backup tests: a random workload that models every revision, and restores
//! that are checked against the model.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use quoin_api::mvccpb::KeyValue;
use time::OffsetDateTime;
use tokio::runtime::Runtime;

use crate::cluster::Member;
use crate::ctl::{Etcdctl, Outcome};
use crate::member_files::files_under;
use crate::programs::{subject_etcd, subject_etcdutl};
use crate::rng::Rng;
use crate::temp_dir::TempDir;
use crate::{load, rpc, wait};

/// General timeout, generous enough for a busy machine.
pub const TIMEOUT: Duration = Duration::from_mins(2);

/// The keys at one revision, and the time span of the write that created the revision.
#[derive(Clone, Debug)]
pub struct Revision {
    keys: BTreeMap<String, KeyValue>,
    /// When the write was sent.
    pub sent: OffsetDateTime,
    /// When the write was acknowledged.
    pub acknowledged: OffsetDateTime,
}

/// The sole client of a new cluster, with a model of the keys at every revision.
#[derive(Debug)]
pub struct Model {
    /// The expected state at each revision so far.
    pub revisions: BTreeMap<i64, Revision>,
    /// Source of randomness for the workload.
    pub rng: Rng,
    /// The lease that keys may be attached to, or 0.
    lease: i64,
    runtime: Runtime,
}

impl Model {
    /// Creates the model of an empty cluster, seeded for the test named `test`.
    pub fn new(test: &str) -> Self {
        let (now, seed) = (OffsetDateTime::now_utc(), Rng::seed_of_run(test));
        let empty = Revision { keys: BTreeMap::new(), sent: now, acknowledged: now };
        let (revisions, rng) = ([(1, empty)].into(), Rng::new(seed));
        Self { revisions, rng, lease: 0, runtime: load::runtime() }
    }

    /// Returns the latest revision.
    pub fn revision(&self) -> i64 {
        self.revisions.len() as i64
    }

    /// Sends `count` random requests: puts, deletes, lease grants and revokes, and compactions.
    ///
    /// # Panics
    /// If a request fails.
    pub fn write(&mut self, url: &str, count: usize) {
        let channel = self.runtime.block_on(async { rpc::channel(url, TIMEOUT) });
        let (mut kv, mut leases) = (rpc::kv(channel.clone()), rpc::lease(channel));
        for _ in 0..count {
            let (revision, sent) = (self.revision(), OffsetDateTime::now_utc());
            let mut keys = self.revisions[&revision].keys.clone();
            match self.rng.below(40) {
                0 => {
                    // Fails if this revision is already compacted, but still adds a log entry.
                    let request = CompactionRequest { revision, physical: false };
                    self.runtime.block_on(kv.compact(request)).ok();
                }
                1..4 if self.lease == 0 => {
                    let grant = leases.lease_grant(LeaseGrantRequest { ttl: 3600, id: 0 });
                    self.lease = self.runtime.block_on(grant).expect("a grant").into_inner().id;
                }
                1..4 => {
                    let id = std::mem::take(&mut self.lease);
                    let revoke = leases.lease_revoke(LeaseRevokeRequest { id });
                    self.runtime.block_on(revoke).expect("a revoke");
                    keys.retain(|_, key| key.lease != id);
                }
                _ => {
                    let prefixes = 0..=self.rng.below(3);
                    let success = prefixes.map(|prefix| self.change(prefix, &mut keys)).collect();
                    let txn = kv.txn(TxnRequest { success, ..TxnRequest::default() });
                    self.runtime.block_on(txn).expect("a transaction");
                }
            }
            if keys != self.revisions[&revision].keys {
                let acknowledged = OffsetDateTime::now_utc();
                self.revisions.insert(revision + 1, Revision { keys, sent, acknowledged });
            }
        }
    }

    fn change(&mut self, prefix: u64, keys: &mut BTreeMap<String, KeyValue>) -> RequestOp {
        let (name, revision) = (format!("{prefix}/{}", self.rng.below(15)), self.revision() + 1);
        let key = name.clone().into();
        if self.rng.chance(20) {
            keys.remove(&name);
            let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
            return RequestOp { request: Some(Request::RequestDeleteRange(delete)) };
        }
        let value = format!("plaintext-{}", self.rng.any()).into();
        let lease = if self.rng.chance(20) { self.lease } else { 0 };
        let put = PutRequest { key, value, lease, ..PutRequest::default() };
        let new =
            KeyValue { key: put.key.clone(), create_revision: revision, ..Default::default() };
        let stored = keys.entry(name).or_insert(new);
        (stored.value, stored.lease, stored.mod_revision) = (put.value.clone(), lease, revision);
        stored.version += 1;
        RequestOp { request: Some(Request::RequestPut(put)) }
    }

    /// Asserts that the server's keys equal the model's at `revision`. Returns the server's
    /// revision.
    ///
    /// # Panics
    /// If the keys differ.
    pub fn assert_served(&self, url: &str, revision: i64) -> i64 {
        let all = RangeRequest { key: "0".into(), range_end: "9".into(), ..Default::default() };
        let read = async { rpc::kv(rpc::channel(url, TIMEOUT)).range(all).await };
        let found = self.runtime.block_on(read).expect("a range").into_inner();
        let expected: Vec<KeyValue> = self.revisions[&revision].keys.values().cloned().collect();
        assert_eq!(found.kvs, expected, "revision {revision}");
        found.header.expect("a header").revision
    }
}

/// A continuous backup, accessed through `etcdutl`.
#[derive(Debug)]
pub struct Backup {
    /// URL of the backup location.
    pub url: String,
    /// Path of the encryption key file; empty if the backup is not encrypted.
    pub key_file: String,
    /// The `etcdutl` runner, with its environment.
    pub tool: Etcdctl,
    /// Holds the backup's objects under `bucket`; tests may put other files next to it.
    pub dir: TempDir,
}

impl Backup {
    /// Creates a `file://` backup location in a new temporary directory.
    pub fn new(label: &str) -> Self {
        let dir = TempDir::new(label);
        let url = format!("file://{}", dir.join("bucket").display());
        Self { url, key_file: String::new(), tool: Etcdctl::bare(&subject_etcdutl()), dir }
    }

    /// Runs an `etcdutl` command against this backup.
    pub fn run(&self, args: &[&str]) -> Outcome {
        self.tool.run(&[args, &["--from", &self.url, "--key-file", &self.key_file]].concat())
    }

    /// Runs a command against this backup and returns its standard output.
    ///
    /// # Panics
    /// If the command fails.
    #[track_caller]
    pub fn ok(&self, args: &[&str]) -> String {
        let outcome = self.run(args);
        assert_eq!(outcome.code, 0, "{args:?}: {}{}", outcome.stdout, outcome.stderr);
        outcome.stdout
    }

    /// Lists the backup's timelines. Returns an empty list if no backup exists yet.
    pub fn timelines(&self) -> Vec<serde_json::Value> {
        serde_json::from_str(&self.run(&["backup", "list", "-wjson"]).stdout).unwrap_or_default()
    }

    /// Waits until at least `timelines` restorable timelines end at `revision`.
    #[track_caller]
    pub fn wait_for(&self, revision: i64, timelines: usize) {
        let has = |timeline: &&serde_json::Value| timeline["span"]["to"]["revision"] == revision;
        let what = format!("revision {revision} is in {timelines} timelines");
        wait::until(&what, || self.timelines().iter().filter(has).count() >= timelines);
    }

    /// Restores a member at the point `at`, starts it and checks it against the model. Returns the
    /// revision that `etcdutl` reported, and its full output.
    ///
    /// # Panics
    /// If any step fails.
    #[track_caller]
    pub fn assert_restores(&self, at: &str, model: &Model) -> (i64, String) {
        let dir = TempDir::new("restored");
        let member = Member::single_member(dir.path(), "restored");
        let output = self.restore(at, &member);
        let revision = word_after(&output, "Restored revision ").parse().expect("a revision");
        let _server = member.launch(&subject_etcd(), dir.path()).start();
        assert!(model.assert_served(&member.client_url, revision) > 1_000_000_000);
        (revision, output)
    }

    /// Restores the data directory of `member` at the point `at`. Returns the command's output.
    #[track_caller]
    pub fn restore(&self, at: &str, member: &Member) -> String {
        let data_dir = format!("--data-dir={}", member.data_dir.display());
        let cluster = format!("--initial-cluster={}", member.initial_cluster);
        self.ok(&["restore", "--at", at, &data_dir, &cluster, "--name", &member.name])
    }

    /// Returns the paths of all backup objects, sorted by name.
    pub fn objects(&self) -> Vec<PathBuf> {
        let mut files = files_under(&self.dir.join("bucket"));
        // Skip the temporary files of interrupted uploads.
        files.retain(|path| !path.to_string_lossy().contains('#'));
        files
    }
}

/// Returns the first word after `text` in `output`.
///
/// # Panics
/// If there is no such word.
pub fn word_after<'a>(output: &'a str, text: &str) -> &'a str {
    let word = output.split_once(text).and_then(|(_, rest)| rest.split_whitespace().next());
    word.unwrap_or_else(|| panic!("no {text:?} in {output}"))
}
