//! A trial names the first wrong key of each planted apply bug.
//!
//! The trial reads a copy of etcd's WAL in which requests are rewritten. Its store then does what a
//! store with the bug would do, and the programs need no hook for that.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use prost::Message;
use quoin_api::etcdserverpb::InternalRaftRequest;
use quoin_raft::{EntryId, EntryKind, HardState, Index, Term};
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::{programs, wait};
use quoin_vfs::OsFs;
use quoin_wal::{Tailer, Wal, WalOptions};
use rustix::process::Signal;

use super::{RunningTrial, command};

struct PlantedBug {
    rewrite: fn(&mut InternalRaftRequest),
    /// The arguments of `etcdctl` that trigger the bug, and its input.
    trigger: (&'static str, &'static str),
    /// The kind and the name of the first difference.
    expected: (&'static str, &'static str),
}

const BUGS: [PlantedBug; 6] = [
    // A deletion includes the end of its range.
    PlantedBug {
        rewrite: |request| {
            if let Some(delete) = &mut request.delete_range {
                delete.range_end = [&delete.range_end[..], &[0]].concat().into();
            }
        },
        trigger: ("del a c", ""),
        expected: ("event", "\"c\""),
    },
    // A put does not attach its lease.
    PlantedBug {
        rewrite: |request| request.put.iter_mut().for_each(|put| put.lease = 0),
        trigger: ("put leased 1 --lease=LEASE", ""),
        expected: ("event", "\"leased\""),
    },
    // A transaction takes the wrong branch.
    PlantedBug {
        rewrite: |request| {
            if let Some(txn) = &mut request.txn {
                std::mem::swap(&mut txn.success, &mut txn.failure);
            }
        },
        trigger: ("txn", "value(\"c\") = \"1\"\n\nput d right\n\nput d wrong\n\n"),
        expected: ("event", "\"d\""),
    },
    // A deletion has no effect, so the store lacks etcd's last revision.
    PlantedBug {
        rewrite: |request| request.delete_range.iter_mut().for_each(|it| it.key = "none".into()),
        trigger: ("del d", ""),
        expected: ("event", "\"d\""),
    },
    // A deletion of a missing key deletes another, so the store has one revision too many.
    PlantedBug {
        rewrite: |request| request.delete_range.iter_mut().for_each(|it| it.key = "c".into()),
        trigger: ("del missing", ""),
        expected: ("event", "\"c\""),
    },
    // A role gets another name, which no event shows.
    PlantedBug {
        rewrite: |request| request.auth_role_add.iter_mut().for_each(|it| it.name.push('s')),
        trigger: ("role add reader", ""),
        expected: ("role", "\"reader\""),
    },
];

#[test]
fn each_planted_bug_is_named() {
    let cluster = Cluster::start(&programs::reference_etcd(), 1, "trial-bugs");
    let member = &cluster.members[0];
    let ctl = member.ctl();
    ctl.ok_lines(&["put a 1", "put b 1", "put c 1"]);
    let lease =
        format!("{:x}", ctl.json(&["lease", "grant", "900", "-w", "json"])["ID"].as_i64().unwrap());

    let copy = Member { data_dir: cluster.dir().join("copy"), ..member.clone() };
    let config = cluster.dir().join("copy.yaml");
    std::fs::write(&config, copy.yaml()).unwrap();
    let launch = command(cluster.dir(), &[&format!("--config-file={}", config.display())]);
    let mut log = RewrittenLog::create(member, &copy.data_dir);
    log.copy(member, |_| {});

    for PlantedBug { rewrite, trigger: (arguments, input), expected } in BUGS {
        let mut trial = RunningTrial::start(&launch);
        ctl.ok(&["put", "unaffected", "1"]);
        let arguments = arguments.replace("LEASE", &lease);
        ctl.run_with_input(&arguments.split(' ').collect::<Vec<_>>(), input).success();
        let revision = member.client().status().header.unwrap().revision;
        log.copy(member, rewrite);

        // The trial's own reads of users and roles are entries too.
        trial.0.signal(Signal::INT);
        wait::until("the trial ends", || {
            log.copy(member, rewrite);
            trial.0.try_exit().is_some()
        });
        let (code, verdict) = trial.verdict();
        let first = &verdict["differences"][0];
        assert_eq!(code, 1, "{arguments}: {verdict}");
        assert_eq!((&first["kind"], &first["name"]), (&expected.0.into(), &expected.1.into()));
        let is_surplus = arguments == "del missing";
        assert_eq!(first["revision"], revision + i64::from(is_surplus), "{verdict}");
        assert!(!verdict.to_string().contains("wrong"), "a value is printed: {verdict}");
    }
}

/// A copy of a member's WAL.
struct RewrittenLog {
    source: Tailer,
    copy: Wal,
    copied: Index,
}

impl RewrittenLog {
    fn create(member: &Member, data_dir: &Path) -> Self {
        let wal = |data_dir: &Path| -> PathBuf { data_dir.join("member/wal") };
        let source = Tailer::open(&OsFs, &wal(&member.data_dir), Index::ZERO).unwrap();
        std::fs::create_dir_all(data_dir.join("member/snap")).unwrap();

        let metadata = source.metadata().unwrap();
        let copy = Wal::create(Arc::new(OsFs), &wal(data_dir), &metadata, &WalOptions::default());
        Self { source, copy: copy.unwrap(), copied: Index::ZERO }
    }

    /// Copies the entries that the member has committed since the last call.
    fn copy(&mut self, member: &Member, rewrite: fn(&mut InternalRaftRequest)) {
        let status = member.client().status();
        let committed = EntryId { index: Index(status.raft_index), term: Term(status.raft_term) };
        while self.copied < committed.index {
            let next = || self.source.next(&OsFs, committed).unwrap().ok_or("not written");
            let mut entry = wait::until_ok("an entry is in the WAL", next).entry;
            if entry.kind == EntryKind::Normal && !entry.data.is_empty() {
                let mut request = InternalRaftRequest::decode(entry.data).unwrap();
                rewrite(&mut request);
                entry.data = request.encode_to_vec().into();
            }

            self.copied = entry.index;
            let state = HardState { term: entry.term, commit: entry.index, ..HardState::default() };
            self.copy.append(Some(&state), &[entry]).unwrap();
        }
        self.copy.sync().unwrap();
    }
}
