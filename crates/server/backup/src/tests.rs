//! Restore, verify and prune tests on timelines that the tests write directly to a directory, using
//! version 1 batches.
//!
//! See `format` for the encoding tests. Running backups are tested in `shipper::tests` and, end to
//! end, in `tests/black_box/restore/point_in_time.rs`.

mod format;

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest};
use quoin_raft::{Entry, Index, Term};
use quoin_store::{Checkpoint, EntryData, Store};
use quoin_vfs::OsFs;
use quoin_wal::TailedEntry;
use tempfile::TempDir;

use super::*;
use crate::batch::LogBatch;
use crate::marks::Mark;
use crate::names::BatchId;
use crate::prune::{RetentionPolicy, prune};
use crate::snapshot::digest;

struct Bucket {
    repository: Repository,
    dir: TempDir,
}

/// A fake member that puts one key per second. Entry n creates revision n + 1.
struct Member<'a> {
    bucket: &'a Bucket,
    id: TimelineId,
    /// Members with the same history number write the same values.
    history: u8,
    store: Store,
    at: Point,
    /// The digest of the state after each entry, starting at index 0.
    digests: Vec<Vec<u8>>,
}

fn second(second: u64) -> Timestamp {
    Timestamp(second * 1000)
}

impl Bucket {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let url = format!("file://{}", dir.path().display());
        Self { repository: Repository::open(&url, "").unwrap(), dir }
    }

    fn member(&self, cluster: u64, member: u64, started: Timestamp) -> Member<'_> {
        let (id, store) = (TimelineId { started, cluster, member }, Store::new());
        let digests = vec![digest(&store.view()).unwrap()];
        let at = Point { time: started, index: 0, revision: 1 };
        Member { bucket: self, id, history: 0, store, at, digests }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn timelines(&self) -> Vec<Timeline> {
        Timeline::list_all(&self.repository).unwrap()
    }

    /// Restores `target`, checkpoints the result, deletes the scratch files, and returns the digest
    /// of the reloaded checkpoint.
    fn restore(&self, target: RestoreTarget) -> Result<Vec<u8>, Error> {
        let (timelines, member) = (self.timelines(), TempDir::new().unwrap());
        let scratch = Scratch::create(&self.path("scratch"))?;
        let plan = RestorePlan::new(&self.repository, &timelines, target)?;
        let mut store = restore(&self.repository, &plan, &scratch)?;
        store.checkpoint(store.view().conf()).write(&OsFs, member.path()).unwrap();
        drop((store, scratch));
        digest(&Checkpoint::load_newest(&OsFs, member.path()).unwrap().unwrap().store.view())
    }

    #[track_caller]
    fn assert_rejected(&self, target: RestoreTarget, text: &str) {
        let error = self.restore(target).unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }

    fn prune(&self, id: TimelineId, retention_s: u64) -> usize {
        let (time, batch_time_max) = (Duration::from_secs(retention_s), Duration::from_secs(5));
        let timeline = Timeline::list(&self.repository, id).unwrap();
        prune(&self.repository, &timeline, RetentionPolicy { time, batch_time_max }).unwrap()
    }

    fn problems(&self) -> String {
        let problems = verify(&self.repository, &self.timelines()[0], &self.path("scratch"));
        problems.iter().map(|problem| format!("{problem}\n")).collect()
    }
}

impl Member<'_> {
    fn diverging(self, history: u8) -> Self {
        Self { history, ..self }
    }

    fn put(&mut self, value: u8) -> Entry {
        let index = self.at.index + 1;
        let (key, value) = (format!("k{}", index % 20).into(), vec![value; 1000].into());
        let put = Some(PutRequest { key, value, ..PutRequest::default() });
        let data = Bytes::from(InternalRaftRequest { put, ..Default::default() }.encode_to_vec());
        self.store.apply(index, 1, EntryData::Normal(&data)).unwrap();
        self.digests.push(digest(&self.store.view()).unwrap());
        let time = Timestamp(self.at.time.0 + 1000);
        self.at = Point { time, index, revision: self.store.revision() };
        Entry { index: Index(index), term: Term(1), data, ..Entry::default() }
    }

    /// Ships a batch of five entries, passing each through `change` first.
    fn ship_changed(&mut self, change: impl Fn(&mut Entry)) -> String {
        let (start, mut batch) = (self.at, LogBatch::default());
        for value in 0..5 {
            let mut entry = self.put(value + self.history);
            change(&mut entry);
            batch.push(&TailedEntry { entry, checksum: 0 });
            let Point { time, index, revision } = self.at;
            let state_hash = Some(self.store.view().state_point().state);
            batch.marks.push(Mark { index, revision, state_hash, seen: time, complete: time });
        }
        let name = self.id.batch(BatchId { start, end: self.at });
        self.bucket.repository.put(&name, &batch.encode()).unwrap();
        name
    }

    fn ship(&mut self) -> String {
        self.ship_changed(|_| ())
    }

    fn snapshot(&self) -> Point {
        let scratch = Scratch::create(&self.bucket.path("scratch")).unwrap();
        let mut file = SnapshotFile::from_view(&scratch, &self.store.view()).unwrap();
        file.point = self.at;
        file.upload(&self.bucket.repository, self.id).unwrap();
        self.at
    }

    /// Writes a snapshot followed by three batches, `snapshots` times.
    fn run(mut self, snapshots: usize) -> Self {
        for _ in 0..snapshots {
            self.snapshot();
            (0..3).for_each(|_| drop(self.ship()));
        }
        self
    }
}

#[test]
fn every_revision_and_time_is_restorable() {
    let bucket = Bucket::new();
    let member = bucket.member(1, 1, second(100)).run(2);
    for (index, expected) in (0..).zip(&member.digests) {
        for target in
            [RestoreTarget::Revision(index as i64 + 1), RestoreTarget::Time(second(100 + index))]
        {
            assert_eq!(&bucket.restore(target).unwrap(), expected, "{target}");
        }
    }
    assert_eq!(bucket.restore(RestoreTarget::Time(Timestamp(105_999))).unwrap(), member.digests[5]);
    assert_eq!(bucket.restore(RestoreTarget::Latest).unwrap(), member.digests[30]);
    for target in [
        RestoreTarget::Revision(32),
        RestoreTarget::Time(second(99)),
        RestoreTarget::Time(second(131)),
    ] {
        bucket.assert_rejected(target, "no backup holds");
    }
    assert_eq!(bucket.problems(), "");
}

#[test]
fn missing_batch_is_reported_and_fails_only_dependent_restores() {
    for lost in 0..3 {
        let bucket = Bucket::new();
        let member = bucket.member(1, 1, second(0)).run(2);
        let name = member.id.batch(bucket.timelines()[0].batches[lost]);
        std::fs::remove_file(bucket.path(&name)).unwrap();
        let gap = format!("log is missing from revision {} ", lost * 5 + 1);
        bucket.assert_rejected(RestoreTarget::Revision(14), &gap);
        bucket.assert_rejected(RestoreTarget::Time(second(13)), &gap);
        assert!(bucket.problems().contains(&gap));
        let before = bucket.restore(RestoreTarget::Entry(lost as u64 * 5));
        assert_eq!(before.unwrap(), member.digests[lost * 5]);
        assert_eq!(bucket.restore(RestoreTarget::Latest).unwrap(), member.digests[30]);
    }
}

#[test]
fn restore_falls_back_to_older_snapshot_on_corruption() {
    let bucket = Bucket::new();
    let member = bucket.member(1, 1, second(0)).run(1);
    let part = member.id.part(member.snapshot(), 0);
    std::fs::remove_file(bucket.path(&part)).unwrap();
    assert_eq!(bucket.restore(RestoreTarget::Latest).unwrap(), member.digests[15]);
    assert_eq!(bucket.problems(), format!("{part} is missing\n"));
}

#[test]
fn divergent_log_fails_the_test_restore() {
    let bucket = Bucket::new();
    let mut member = bucket.member(1, 1, second(0)).run(1);
    // Change the last byte of the value. Only the next snapshot's digest covers values.
    member.ship_changed(|it| it.data = [&it.data[..it.data.len() - 1], b"x"].concat().into());
    member.snapshot();
    assert!(bucket.problems().contains("differs from the state"));
    let name = member.ship_changed(|entry| entry.data.clear());
    bucket.assert_rejected(RestoreTarget::Latest, &format!("{name} produces a state that differs"));
}

#[test]
fn restore_to_a_time_during_downtime_uses_another_member() {
    let bucket = Bucket::new();
    let mut down = bucket.member(1, 1, second(0)).run(1);
    down.at.time = second(50);
    down.ship();
    bucket.assert_rejected(RestoreTarget::Time(second(25)), "last known point is revision 16 ");
    let up = bucket.member(1, 2, second(0)).run(2);
    assert_eq!(bucket.restore(RestoreTarget::Time(second(17))).unwrap(), up.digests[17]);
    assert_eq!(bucket.restore(RestoreTarget::Time(second(25))).unwrap(), up.digests[25]);
    assert_eq!(bucket.restore(RestoreTarget::Latest).unwrap(), up.digests[30]);
}

#[test]
fn restore_rejects_ambiguous_histories() {
    // A wiped cluster reuses IDs, indexes and terms. Test new logs both shorter and longer than the
    // old one.
    for (started, snapshots) in [(40, 1), (40, 3), (1, 2)] {
        let bucket = Bucket::new();
        bucket.member(1, 1, second(0)).run(2);
        bucket.member(1, 1, second(started)).diverging(9).run(snapshots);
        bucket.assert_rejected(RestoreTarget::Revision(5), "different histories");
        bucket.assert_rejected(RestoreTarget::Latest, "different histories");
    }
}

#[test]
fn latest_does_not_select_a_cluster_that_restarted_empty() {
    for cluster in [1, 2] {
        let bucket = Bucket::new();
        bucket.member(1, 1, second(0)).run(2);
        bucket.member(cluster, 1, second(500)).snapshot();
        bucket.assert_rejected(RestoreTarget::Latest, "(up to revision 31) and ");
    }
}

#[test]
fn corrupt_newest_object_fails_despite_intact_older_timeline() {
    let bucket = Bucket::new();
    bucket.member(1, 1, second(0)).run(1);
    let name = bucket.member(1, 2, second(0)).run(1).ship();
    std::fs::write(bucket.path(&name), "QUOINBAK").unwrap();
    bucket.assert_rejected(RestoreTarget::Latest, &name);
}

#[test]
fn restore_reports_omissions() {
    let bucket = Bucket::new();
    bucket.member(1, 1, second(0)).run(1);
    let (chosen, longer) = (bucket.member(1, 2, second(1)).run(1), bucket.member(1, 3, second(2)));
    let (longer, other) = (longer.run(2).id, bucket.member(1, 4, second(3)).diverging(9).run(1).id);
    let all = bucket.timelines();
    let report = omissions(&bucket.repository, &all, &all[1], chosen.at);
    let expected = [
        format!("Not restored: revisions 17 to 31 of timeline {longer}"),
        format!(
            "Not restored: timeline {other}, which has a different history or cluster ID \
             (revisions 1 to 16)"
        ),
    ];
    assert_eq!(Vec::from_iter(report.iter().map(ToString::to_string)), expected);
}

#[test]
fn clock_jump_prunes_nothing() {
    let bucket = Bucket::new();
    let mut member = bucket.member(1, 1, second(0)).run(3);
    member.at.time = second(30 * 86_400);
    let name = member.id.batch(BatchId { start: bucket.timelines()[0].end(), end: member.at });
    bucket.repository.put(&name, &LogBatch::default().encode()).unwrap();
    assert_eq!(bucket.prune(member.run(2).id, 3600), 0);
}

#[test]
fn pruning_keeps_everything_since_the_cutoff() {
    let bucket = Bucket::new();
    let member = bucket.member(1, 1, second(0)).run(4);
    for (retention, oldest) in [(46, 0), (45, 15), (31, 15), (1, 30)] {
        bucket.prune(member.id, retention);
        let timeline = &bucket.timelines()[0];
        assert_eq!(timeline.snapshots[0].index, oldest);
        assert_eq!(timeline.batches[0].start.index, oldest.saturating_sub(5));
        let parts = std::fs::read_dir(bucket.path(&format!("{}/parts", member.id))).unwrap();
        assert_eq!(parts.count(), timeline.snapshots.len());
        assert_eq!(bucket.problems(), "");
    }
}

#[test]
fn only_timelines_of_the_same_history_are_pruned() {
    let bucket = Bucket::new();
    let other_cluster = bucket.member(2, 1, second(0)).run(1).id;
    let wiped = bucket.member(1, 1, second(1)).diverging(9).run(1).id;
    let removed = bucket.member(1, 2, second(2)).run(1).id;
    let own = bucket.member(1, 1, second(3)).run(4).id;
    bucket.prune(own, 45);
    assert_eq!(bucket.repository.timelines().unwrap(), [other_cluster, wiped, removed, own]);
    bucket.prune(own, 30);
    assert_eq!(bucket.repository.timelines().unwrap(), [other_cluster, wiped, own]);
}

/// Scenario: the other members are lost, and a member that was down for days starts alone and takes
/// an overdue snapshot. Its stale state must not count as the latest or prune the newer backups.
#[test]
fn late_snapshot_of_stale_state_supersedes_nothing() {
    let bucket = Bucket::new();
    let newer = bucket.member(1, 1, second(0)).run(2);
    let mut stale = bucket.member(1, 2, second(0)).run(1);
    stale.at.time = second(1000);
    stale.snapshot();
    bucket.prune(stale.id, 1);
    assert_eq!(bucket.restore(RestoreTarget::Latest).unwrap(), newer.digests[30]);
}

/// Scenario: a member without a quorum ships no entries but keeps taking snapshots. Pruning must
/// keep its last batch, which is the only record of how old the state in those snapshots is.
#[test]
fn member_without_quorum_is_never_selected_as_latest() {
    let bucket = Bucket::new();
    let newer = bucket.member(1, 1, second(0)).run(2);
    let mut stale = bucket.member(1, 2, second(0)).run(1);
    for time in [1000, 2000, 3000, 4000] {
        stale.at.time = second(time);
        stale.snapshot();
        bucket.prune(stale.id, 1);
        assert_eq!(bucket.restore(RestoreTarget::Latest).unwrap(), newer.digests[30], "at {time}");
    }
}

/// Scenario: after a long outage, a lagging member is restarted with `--force-new-cluster`. Its
/// first pruning run must not delete the only copy of the writes that it missed.
#[test]
fn pruning_keeps_writes_that_the_surviving_member_missed() {
    let bucket = Bucket::new();
    let lost = bucket.member(1, 1, second(0)).run(2).id;
    let mut forced = bucket.member(1, 2, second(0)).run(1);
    forced.at.time = second(1000);
    let own = forced.diverging(9).run(4).id;
    assert!(bucket.prune(own, 1) > 0);
    assert_eq!(bucket.repository.timelines().unwrap(), [lost, own]);
}

/// Scenario: a timeline without a snapshot follows the only timeline that has one, and then the
/// member restarts empty. Pruning must not treat the restorable timeline as superseded.
#[test]
fn timeline_without_snapshot_supersedes_nothing() {
    let bucket = Bucket::new();
    bucket.member(1, 1, second(0)).run(1);
    bucket.member(1, 1, second(20)).ship();
    let own = bucket.member(1, 1, second(1000)).run(1).id;
    assert_eq!(bucket.prune(own, 1), 0);
}

/// Scenario: a user is deleted by mistake, which does not increment the revision, and then a
/// snapshot is taken. A restore to that revision must not include the deletion.
#[test]
fn restore_to_revision_excludes_later_entries() {
    let bucket = Bucket::new();
    let mut member = bucket.member(1, 1, second(0)).run(1);
    member.store.apply(16, 1, EntryData::Normal(&Bytes::new())).unwrap();
    member.at = Point { time: second(500), index: 16, ..member.at };
    member.snapshot();
    let applied = || {
        let (timelines, scratch) = (bucket.timelines(), bucket.path("scratch"));
        let plan =
            RestorePlan::new(&bucket.repository, &timelines, RestoreTarget::Revision(16)).unwrap();
        restore(&bucket.repository, &plan, &Scratch::create(&scratch).unwrap())
            .unwrap()
            .applied()
            .index
    };
    assert_eq!(applied(), 15);
    // If the log is missing, the operator must request the snapshot's entry explicitly.
    std::fs::remove_file(bucket.path(&member.id.batch(bucket.timelines()[0].batches[1]))).unwrap();
    bucket
        .assert_rejected(RestoreTarget::Revision(16), "`--at entry:16` restores the same revision");
}

/// Scenario: a copy runs alongside a cluster and starts another timeline after the original has
/// failed. A restore to `latest` must not silently pick the copy.
#[test]
fn latest_is_ambiguous_between_a_cluster_and_its_copy() {
    let bucket = Bucket::new();
    bucket.member(1, 1, second(0)).run(2);
    bucket.member(2, 1, second(10)).run(1);
    bucket.member(2, 2, second(500)).run(1);
    bucket.assert_rejected(RestoreTarget::Latest, "different histories");
}

/// Scenario: an empty file is named like a batch without entries, which a restore does not replay.
/// The forged name must not make an old timeline the latest, or determine the reported completeness
/// time.
#[test]
fn forged_batch_name_does_not_make_a_timeline_the_latest() {
    let bucket = Bucket::new();
    let old = bucket.member(1, 1, second(0)).run(1);
    bucket.member(1, 2, second(0)).run(1);
    let name = old.id.batch(BatchId { start: old.at, end: Point { time: second(900), ..old.at } });
    std::fs::write(bucket.path(&name), "").unwrap();
    bucket.assert_rejected(RestoreTarget::Latest, &name);
}

#[test]
fn scratch_space_is_exclusive_and_checked() {
    let bucket = Bucket::new();
    let scratch = Scratch::create(&bucket.path("scratch")).unwrap();
    assert!(Scratch::create(scratch.path()).unwrap_err().to_string().contains("another process"));
    assert!(scratch.check_space(1 << 60).unwrap_err().to_string().contains("must stay free"));
}

#[test]
fn invalid_urls_are_rejected() {
    for url in ["", "/a", "file://a", "file:///a/../b", "s3://", "s3://a:secret@b", "ftp://a/b"] {
        let error = Repository::open(url, "").unwrap_err().to_string();
        assert!(error.contains("must be") && !error.contains("secret"), "{url}: {error}");
    }
}
