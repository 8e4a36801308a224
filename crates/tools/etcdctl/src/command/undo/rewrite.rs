//! Selects the steps to apply, and writes them in guarded transactions.
//!
//! Invariant: each write succeeds only if the key's `mod_revision` is the one that the preview saw.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
use quoin_cli::exit::Exit;
use quoin_cli::{output, progress};
use quoin_client::Client;

use super::step::{Step, StepSource};
use crate::command::batch::TxnBatcher;
use crate::command::scan::{ClusterStore, EventReplay, ReplayEnd};
use crate::errors::rpc_error;

/// The maximum number of deleted keys that `--unchanged-since` tracks, in about 150 MB.
const DELETIONS_MAX: usize = 10_000_000;

/// The rules for writing a list of steps.
pub(super) struct Rewrite<'a, S> {
    pub(super) store: &'a S,
    /// The revision that the steps were computed at.
    pub(super) seen: i64,
    pub(super) ops_max: usize,
    pub(super) keeps_new: bool,
    /// The changes that `--unchanged-since` protects.
    pub(super) newer: Option<NewerChanges>,
    /// The flags that a second run needs, phrased to follow "run the command again".
    pub(super) rerun: String,
}

/// The numbers of keys that were selected, written or left out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct StepCounts {
    pub(super) selected: u64,
    pub(super) restored: u64,
    /// Keys that stay deleted because their lease has expired.
    pub(super) expired: u64,
    /// Keys that changed after `--unchanged-since`.
    pub(super) newer: u64,
}

/// Identifies the keys that changed after a revision.
#[derive(Debug, Default)]
pub(super) struct NewerChanges {
    pub(super) since: i64,
    /// Hashes of the deleted keys, which have no `mod_revision`. A collision only skips a key.
    deleted: HashSet<u64>,
    hasher: RandomState,
}

impl NewerChanges {
    /// Reads the deletions in `[key, range_end)` after revision `since`, up to revision `seen`.
    pub(super) async fn read(
        client: &Client,
        key: Bytes,
        range_end: Bytes,
        since: i64,
        seen: i64,
    ) -> Result<Self, Exit> {
        let unusable = |reason: &str| {
            Exit::failure(format!(
                "--unchanged-since={since}: {reason}; omit the flag and review the changes with \
                 --dry-run"
            ))
        };
        if since > seen {
            return Err(unusable(&format!("the cluster is only at revision {seen}")));
        }

        let mut newer = Self { since, ..Self::default() };
        let revisions = since + 1..=seen;
        let replay = EventReplay { key, range_end, revisions, deletions_only: true };
        let end = replay.run(client, |_, pair| newer.add_deletion(&pair.key)).await;

        match end.map_err(rpc_error)? {
            ReplayEnd::Compacted(_) => Err(unusable("the changes since then are compacted")),
            ReplayEnd::Complete if newer.deleted.len() == DELETIONS_MAX => {
                Err(unusable("too many keys were deleted since then"))
            }
            ReplayEnd::Complete => Ok(newer),
        }
    }

    fn add_deletion(&mut self, key: &[u8]) {
        if self.deleted.len() < DELETIONS_MAX {
            self.deleted.insert(self.hasher.hash_one(key));
        }
    }

    fn contains(&self, step: &Step) -> bool {
        step.mod_revision > self.since
            || self.deleted.contains(&self.hasher.hash_one(&step.key[..]))
    }
}

impl<S: ClusterStore> Rewrite<'_, S> {
    /// Returns the next step to apply, and counts it and the steps that are left out.
    pub(super) async fn select(
        &self,
        steps: &mut impl StepSource,
        counts: &mut StepCounts,
    ) -> Result<Option<Step>, Exit> {
        while let Some(step) = steps.next().await? {
            if self.keeps_new && step.old.is_none() {
                continue;
            }
            if self.newer.as_ref().is_some_and(|newer| newer.contains(&step)) {
                counts.newer += 1;
            } else if step.is_expired {
                counts.expired += 1;
            } else {
                counts.selected += 1;
                return Ok(Some(step));
            }
        }
        Ok(None)
    }

    /// Applies the steps in batches. `total` is their number, for error messages.
    pub(super) async fn apply(
        &self,
        steps: impl StepSource,
        total: u64,
    ) -> Result<StepCounts, Exit> {
        let mut counts = StepCounts::default();
        let is_complete = self.write_all(steps, &mut counts).await;
        let Self { seen, rerun, .. } = self;
        let left = format!(
            "{} of {total} keys are restored; run the command again{rerun} to see what is left",
            counts.restored
        );
        if !is_complete.inspect_err(|_| output::eprint(&format!("At least {left}.\n")))? {
            return Err(Exit::failure(format!(
                "keys have changed since revision {seen}, and no newer change was overwritten: \
                 {left}"
            )));
        }
        Ok(counts)
    }

    /// Returns false if it stopped at a key that has changed.
    async fn write_all(
        &self,
        mut steps: impl StepSource,
        counts: &mut StepCounts,
    ) -> Result<bool, Exit> {
        let mut batcher = TxnBatcher::new(self.ops_max);
        while let Some(step) = self.select(&mut steps, counts).await? {
            let size = step.size();
            if let Some(batch) = batcher.push(step, size)
                && !self.write(batch, counts).await?
            {
                return Ok(false);
            }
        }

        self.write(batcher.finish(), counts).await
    }

    /// Writes a batch atomically. If a key has changed, writes nothing and returns false, or with
    /// `--unchanged-since` writes the other keys.
    async fn write(&self, mut batch: Vec<Step>, counts: &mut StepCounts) -> Result<bool, Exit> {
        // Each iteration returns or shortens the batch.
        while !batch.is_empty() {
            let count = batch.len() as u64;
            let reads = batch.iter().filter(|_| self.newer.is_some()).map(|step| {
                let key = step.key.clone();
                let read = RangeRequest { key, keys_only: true, ..RangeRequest::default() };
                RequestOp { request: Some(Request::RequestRange(read)) }
            });
            let txn = TxnRequest {
                compare: batch.iter().map(Step::guard).collect(),
                success: batch.iter().map(Step::request).collect(),
                failure: reads.collect(),
            };

            let response = self.store.txn(txn).await.map_err(rpc_error)?;
            if response.succeeded {
                counts.restored += count;
                progress::advance(count);
                break;
            }

            // Drop the steps whose keys have changed since the preview.
            let mut reads = response.responses.into_iter();
            batch.retain(|step| match reads.next().and_then(|op| op.response) {
                Some(Response::ResponseRange(now)) => {
                    now.kvs.first().map_or(0, |pair| pair.mod_revision) == step.mod_revision
                }
                Some(_) | None => true,
            });
            let changed = count - batch.len() as u64;
            if changed == 0 {
                return Ok(false);
            }

            counts.newer += changed;
            progress::advance(changed);
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use quoin_api::mvccpb::KeyValue;

    use super::*;
    use crate::command::fake::FakeStore;
    use crate::command::undo::LeaseChooser;

    impl StepSource for std::vec::IntoIter<Step> {
        async fn next(&mut self) -> Result<Option<Step>, Exit> {
            Ok(Iterator::next(self))
        }
    }

    #[tokio::test]
    async fn unchanged_since_skips_earlier_and_concurrent_changes() {
        let store = FakeStore::default();
        for key in ["deleted", "extra", "racing", "unchanged", "written"] {
            store.put(key, "bad");
        }
        let mut newer = NewerChanges { since: store.revision(), ..NewerChanges::default() };
        store.put("written", "client");
        store.delete("deleted");
        newer.add_deletion(b"deleted");
        let seen = store.revision();
        let mut now = store.at(seen);
        let mut steps = vec![Step::delete(now.remove(&b"extra"[..]).unwrap())];
        for key in ["deleted", "racing", "unchanged", "written"] {
            let old = KeyValue { key: key.into(), value: "good".into(), ..KeyValue::default() };
            let (leases, now) = (LeaseChooser::default(), now.remove(key.as_bytes()));
            steps.extend(Step::put(&store, &leases, old, now).await.unwrap());
        }
        store.concurrent_writes.borrow_mut().push(("racing".into(), "client".into()));
        let (newer, rerun) = (Some(newer), String::new());
        let rewrite = Rewrite { store: &store, seen, ops_max: 128, keeps_new: true, newer, rerun };
        let counts = rewrite.apply(steps.into_iter(), 2).await.unwrap();
        assert_eq!(counts, StepCounts { selected: 2, restored: 1, expired: 0, newer: 3 });
        let expected =
            [("extra", "bad"), ("racing", "client"), ("unchanged", "good"), ("written", "client")];
        let expected = expected.map(|(key, value)| (Bytes::from(key), Bytes::from(value)));
        assert_eq!(store.values(store.revision()), expected.into());
    }
}
