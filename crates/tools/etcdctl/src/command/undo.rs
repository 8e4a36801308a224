//! `undo`: restores a key, or all keys with a prefix, to their state at an earlier revision.
//!
//! Invariants:
//! - Nothing is written until the diff has been shown and the user has confirmed it.
//! - Each write succeeds only if the key is unchanged since the diff, so a newer change is never
//!   overwritten.
//! - A deleted key whose lease has expired is restored only with `--restore-expired`.
//!
//! The diff is not kept in memory. It is computed twice at the same two revisions, once to show and
//! once to apply. Keys that already match are skipped, so rerunning the command resumes it.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use quoin_api::keys::prefix_range;
use quoin_api::mvccpb::KeyValue;
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_cli::progress::{self, Measure};

use super::diff::{Difference, Differences};
use super::du::next_page_keys;
use super::key::mod_revision_equals;
use super::scan::{ClusterStore, Scan, read_all, read_error};
use super::throttle::Throttled;
use super::{confirm, limit};
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;
use crate::printer::json::JsonObjectBuilder;
use crate::printer::rows::Rows;

static FLAGS: &[Flag] = &[
    Flag::int("rev", "revision to restore"),
    Flag::bool("prefix", "restore all keys with the given prefix"),
    Flag::bool("dry-run", "show what would change without changing it"),
    Flag::bool("yes", "do not ask for confirmation"),
    Flag::bool("restore-expired", "restore keys whose lease has expired, without a lease"),
    Flag::int("max-txn-ops", "maximum number of keys per transaction").with_default("128"),
];

const HELP: &str = "\
Restores a key, or all keys with a prefix, to their state at an earlier revision.

The command first shows the changes: '+' marks a key to recreate, '~' a key to revert and '-' a key
to delete. It then asks for confirmation; without a terminal, --yes is required.

If a key is modified after the changes are shown, the command stops with an error instead of
overwriting it. Each transaction writes up to --max-txn-ops keys and 1 MiB. If the command fails
partway, run it again to continue.

A key that had a lease keeps its current lease, or otherwise gets the old one back. A deleted key
whose lease has expired or was revoked stays deleted, unless --restore-expired is set.

$ undo --prefix --rev=5 /config/
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "--rev=<revision> [options] <key>",
    short: "Restores keys to their state at an earlier revision",
    long: HELP,
    group: group::INSPECTION,
    flags: FLAGS,
    exact_match_only: true,
    ..CtlCommand::new("undo", CtlAction::Undo)
};

/// The maximum size of a transaction, well below the 1.5 MiB that servers accept. A larger value
/// gets its own transaction.
const BATCH_BYTES: usize = 1 << 20;
/// The number of values in the first read. It is small because their sizes are still unknown.
const FIRST_KEYS: usize = 8;

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let [key] = invocation.arguments.as_slice() else {
        return Err(Exit::bad_arguments("undo command needs one argument as key"));
    };
    let flags = &invocation.flags;
    let revision = flags.int("rev");
    if revision <= 0 {
        return Err(Exit::bad_arguments("undo command needs `--rev`, the revision to restore"));
    }
    let ops_max = usize::try_from(flags.int("max-txn-ops")).unwrap_or(0).max(1);
    let (dry_run, confirmed) = (flags.bool("dry-run"), flags.bool("yes"));
    let globals = Globals::read(invocation).await?;
    let mut rows = Rows::new("changes", globals.printer)?;
    let client = Throttled(globals.client().await?);
    let range = Range { key: Bytes::copy_from_slice(key), is_prefix: flags.bool("prefix") };
    let leases =
        LeaseChooser { restores_expired: flags.bool("restore-expired"), ..LeaseChooser::default() };
    let mut undo = Undo { store: &client, range, revision, seen: 0, ops_max, leases: &leases };

    let comparing = rows.progress("comparing", Measure::Time);
    let mut steps = undo.steps();
    let mut total = 0;
    let mut next = steps.next().await?;
    undo.seen = steps.differences.revision();
    output::with(|output| rows.begin(output, undo.seen))?;
    while let Some(step) = next {
        total += 1;
        output::with(|output| rows.write(output, &[step.difference()]))?;
        next = steps.next().await?;
    }
    drop(comparing);
    if steps.expired > 0 {
        output::eprint(&format!(
            "Warning: skipped {} whose lease has expired or was revoked. Use `--restore-expired` \
             to restore such keys without a lease.\n",
            confirm::keys(steps.expired)
        ));
    }
    let mut restored = 0;
    if total > 0 && !dry_run {
        let what = confirm::keys(total);
        if !confirmed && !confirm::is_possible() {
            let message = "nothing was changed: pass `--yes` to confirm without a terminal";
            return Err(Exit::bad_arguments(message));
        }
        if !confirmed
            && !confirm::confirm(&format!("Restore {what} to revision {revision}?")).await?
        {
            return Err(Exit::failure("nothing was changed"));
        }
        let _progress = rows.progress("restoring", Measure::KeysOf(total));
        let applied = undo.apply(total).await;
        let (first, end) = prefix_range(key);
        if undo.range.is_prefix && limit::may_contain_limits(&first, &end) {
            limit::warn_if_deleted(&client.0, undo.seen, 0).await;
        }
        restored = applied?;
    }
    output::with(|output| {
        if !rows.is_json && !dry_run {
            writeln!(output, "{} restored", confirm::keys(restored))?;
        }
        rows.end(output, JsonObjectBuilder::new().number("restored", restored))
    })
}

/// The key or prefix to restore.
#[derive(Clone, Debug)]
struct Range {
    key: Bytes,
    is_prefix: bool,
}

impl Range {
    fn scan<'a, S: ClusterStore>(&self, store: &'a S, revision: i64) -> Scan<'a, S> {
        if self.is_prefix {
            return Scan::of_prefix(store, &self.key, revision);
        }
        Scan::new(store, self.key.clone(), Bytes::new(), revision)
    }
}

/// Chooses the leases of restored keys.
#[derive(Debug, Default)]
struct LeaseChooser {
    restores_expired: bool,
    /// Caches the liveness of each lease, so that the applied changes match the ones shown.
    is_live: RefCell<BTreeMap<i64, bool>>,
}

impl LeaseChooser {
    /// Returns the lease to restore a key with, given its `old` lease and its lease `now` (`None`
    /// if the key is deleted). Returns `None` if the key must stay deleted.
    async fn choose(
        &self,
        store: &impl ClusterStore,
        old: i64,
        now: Option<i64>,
    ) -> Result<Option<i64>, Exit> {
        match (old, now) {
            (0, _) => return Ok(Some(0)),
            // The owner of the key renews this lease, and relies on the key expiring with it.
            (_, Some(now)) if now != 0 => return Ok(Some(now)),
            _ => {}
        }
        let known = self.is_live.borrow().get(&old).copied();
        let is_live = match known {
            Some(is_live) => is_live,
            None => store.has_lease(old).await.map_err(rpc_error)?,
        };
        self.is_live.borrow_mut().insert(old, is_live);
        // A lock or registration restored without a lease would never be released.
        Ok(if is_live { Some(old) } else { (now.is_some() || self.restores_expired).then_some(0) })
    }
}

struct Undo<'a, S> {
    store: &'a S,
    leases: &'a LeaseChooser,
    range: Range,
    /// The revision to restore.
    revision: i64,
    /// The revision that the shown diff was computed at. Zero (the latest) until the first read.
    seen: i64,
    ops_max: usize,
}

impl<'a, S: ClusterStore> Undo<'a, S> {
    /// Returns an iterator over the changes needed, in key order.
    fn steps(&self) -> Steps<'a, S> {
        let old = self.range.scan(self.store, self.revision);
        let new = self.range.scan(self.store, self.seen);
        let differences = Differences::new(old, new);
        let keys_max = (self.ops_max / 2).max(1);
        let (ready, keys) = (VecDeque::new(), FIRST_KEYS.min(keys_max));
        let Self { store, leases, revision, .. } = *self;
        Steps { store, leases, revision, differences, ready, keys, keys_max, expired: 0 }
    }

    /// Applies all changes in batches and returns the number of keys restored.
    async fn apply(&self, total: u64) -> Result<u64, Exit> {
        let mut steps = self.steps();
        let mut done = 0;
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(step) = steps.next().await? {
            let size = step.size();
            if batch.len() == self.ops_max || (!batch.is_empty() && bytes + size > BATCH_BYTES) {
                done += self.write(std::mem::take(&mut batch), done, total).await?;
                bytes = 0;
            }
            bytes += size;
            batch.push(step);
        }
        if !batch.is_empty() {
            done += self.write(batch, done, total).await?;
        }
        Ok(done)
    }

    /// Writes a batch atomically and returns its key count. `done` and `total` are for error
    /// messages.
    async fn write(&self, batch: Vec<Step>, done: u64, total: u64) -> Result<u64, Exit> {
        let count = batch.len() as u64;
        let compare = batch.iter().map(Step::guard).collect();
        let success = batch.into_iter().map(Step::request).collect();
        let txn = TxnRequest { compare, success, failure: Vec::new() };
        let response = self.store.txn(txn).await.map_err(|error| {
            output::eprint(&format!(
                "At least {done} of {total} keys are restored; run the command again to see what \
                 is left.\n"
            ));
            rpc_error(error)
        })?;
        if !response.succeeded {
            return Err(Exit::failure(format!(
                "keys have changed since revision {}, and no newer change was overwritten: \
                 {done} of {total} keys are restored; run the command again to see what is left",
                self.seen
            )));
        }
        progress::advance(count);
        Ok(count)
    }
}

/// The change needed to restore one key.
#[derive(Debug)]
struct Step {
    key: Bytes,
    /// The key's `mod_revision` when the diff was computed, or 0 if it did not exist.
    mod_revision: i64,
    /// The pair to restore, or `None` if the key did not exist and must be deleted.
    old: Option<KeyValue>,
}

impl Step {
    fn size(&self) -> usize {
        // The key appears in both the comparison and the request.
        self.key.len() * 2 + self.old.as_ref().map_or(0, |pair| pair.value.len())
    }

    fn guard(&self) -> Compare {
        mod_revision_equals(&self.key, self.mod_revision)
    }

    fn request(self) -> RequestOp {
        let key = self.key;
        let request = match self.old {
            Some(KeyValue { value, lease, .. }) => {
                Request::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })
            }
            None => Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() }),
        };
        RequestOp { request: Some(request) }
    }

    /// Returns the diff line for this step, from the current state to the restored state.
    fn difference(&self) -> Difference {
        let pair = KeyValue {
            key: self.key.clone(),
            mod_revision: self.mod_revision,
            ..KeyValue::default()
        };
        let old = (self.mod_revision > 0).then_some(pair);
        let new = self.old.clone().map(|pair| KeyValue { value: Bytes::new(), ..pair });
        Difference { old, new }
    }
}

struct Steps<'a, S> {
    store: &'a S,
    leases: &'a LeaseChooser,
    /// The number of keys that stay deleted because their lease has expired.
    expired: u64,
    revision: i64,
    differences: Differences<'a, S>,
    /// Prefetched steps. Values are read in batches, because one request per value would dominate
    /// the run time.
    ready: VecDeque<Step>,
    /// The number of keys in the next batch of value reads.
    keys: usize,
    keys_max: usize,
}

impl<S: ClusterStore> Steps<'_, S> {
    async fn next(&mut self) -> Result<Option<Step>, Exit> {
        loop {
            if let Some(step) = self.ready.pop_front() {
                return Ok(Some(step));
            }
            let mut differences = Vec::new();
            while differences.len() < self.keys
                && let Some(difference) = self.differences.next().await?
            {
                differences.push(difference);
            }
            if differences.is_empty() {
                return Ok(None);
            }
            self.ready = self.read(differences).await?;
        }
    }

    /// Reads the old and current values of `differences`, and returns the steps that restore them.
    async fn read(&mut self, differences: Vec<Difference>) -> Result<VecDeque<Step>, Exit> {
        let revisions = [self.revision, self.differences.revision()];
        let known = differences.iter().filter_map(|difference| difference.old.as_ref());
        let keys = known.flat_map(|pair| revisions.map(|revision| (pair.key.clone(), revision)));
        let pairs = read_all(self.store, keys.collect()).await;
        let pairs = pairs.map_err(|error| read_error(error, self.revision))?;
        let bytes = pairs.iter().flatten().map(|pair| pair.value.len() as u64).sum();
        let next = next_page_keys(differences.len() as u64, bytes);
        self.keys = usize::try_from(next).unwrap_or(1).clamp(1, self.keys_max);

        let mut pairs = pairs.into_iter();
        let mut steps = VecDeque::new();
        for Difference { old, new } in differences {
            let mod_revision = new.as_ref().map_or(0, |pair| pair.mod_revision);
            if old.is_none() {
                let key = new.map(|pair| pair.key).unwrap_or_default();
                steps.push_back(Step { key, mod_revision, old: None });
                continue;
            }
            let (old, now) = (pairs.next().flatten(), pairs.next().flatten());
            let lost = || {
                Exit::failure(
                    "the server did not return a key that existed at the earlier revision",
                )
            };
            let mut old = old.ok_or_else(lost)?;
            let lease = now.as_ref().map(|pair| pair.lease);
            let Some(lease) = self.leases.choose(self.store, old.lease, lease).await? else {
                self.expired += 1;
                continue;
            };
            old.lease = lease;
            // Skip keys that were rewritten with the same value and lease, such as by an earlier
            // `undo`.
            if now.is_some_and(|now| now.lease == old.lease && now.value == old.value) {
                continue;
            }
            steps.push_back(Step { key: old.key.clone(), mod_revision, old: Some(old) });
        }
        Ok(steps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::fake::FakeStore;

    fn undo<'a>(store: &'a FakeStore, prefix: &'static str, revision: i64) -> Undo<'a, FakeStore> {
        let range = Range { key: prefix.into(), is_prefix: true };
        let leases = Box::leak(Box::default());
        Undo { store, leases, range, revision, seen: store.revision(), ops_max: 128 }
    }

    async fn lines(undo: &Undo<'_, FakeStore>) -> String {
        use crate::printer::rows::StreamedRow;
        let mut steps = undo.steps();
        let mut lines = Vec::new();
        while let Some(step) = steps.next().await.unwrap() {
            lines.extend(step.difference().line(false));
        }
        String::from_utf8(lines).unwrap()
    }

    #[tokio::test]
    async fn all_differences_are_restored_in_one_transaction() {
        let store = FakeStore::default();
        for key in ["a/changed", "a/deleted", "a/same", "b"] {
            store.put(key, "old");
        }
        let before = store.revision();
        store.put("a/changed", "new");
        store.delete("a/deleted");
        store.put("a/made", "new");
        store.put("a/same", "old");
        store.put("b", "new");
        let undo = undo(&store, "a/", before);
        assert_eq!(lines(&undo).await, "~ a/changed\n+ a/deleted\n- a/made\n");
        assert_eq!(undo.apply(3).await, Ok(3));
        assert_eq!(store.revision(), undo.seen + 1, "one transaction");
        let mut expected = store.values(before);
        expected.insert("b".into(), "new".into());
        assert_eq!(store.values(store.revision()), expected);
    }

    #[tokio::test]
    async fn single_key_is_restored_without_its_prefix() {
        let store = FakeStore::default();
        store.put("a", "old");
        store.put("ab", "old");
        store.put("a", "new");
        store.put("ab", "new");
        let range = Range { key: "a".into(), is_prefix: false };
        let undo = Undo { range, ..undo(&store, "", 3) };
        assert_eq!(undo.apply(1).await, Ok(1));
        assert_eq!(store.values(store.revision())["a".as_bytes()], "old");
        assert_eq!(store.values(store.revision())["ab".as_bytes()], "new");
    }

    /// A concurrent write made after the diff was shown survives, and a rerun restores the
    /// remaining keys.
    #[tokio::test]
    async fn newer_change_is_never_overwritten() {
        let seed = fastrand::u64(..);
        let mut random = fastrand::Rng::with_seed(seed);
        for _ in 0..30 {
            let store = FakeStore::default();
            let key = |random: &mut fastrand::Rng| format!("k{:02}", random.usize(..40));
            for _ in 0..60 {
                store.put(&key(&mut random), "old");
            }
            let before = store.revision();
            for _ in 0..60 {
                let key = key(&mut random);
                if random.bool() { store.put(&key, "new") } else { store.delete(&key) }
            }
            let undo = Undo { ops_max: random.usize(1..20), ..undo(&store, "k", before) };
            let total = lines(&undo).await.lines().count() as u64;
            let rival = key(&mut random);
            store.concurrent_writes.borrow_mut().push((rival.clone(), "rival".to_owned()));
            let applied = undo.apply(total).await;
            let now = store.values(store.revision());
            if total > 0 {
                assert_eq!(now[rival.as_bytes()], "rival", "seed {seed}");
            }
            if applied.is_ok() {
                let mut expected = store.values(before);
                if total > 0 {
                    expected.insert(rival.into(), "rival".into());
                }
                assert_eq!(now, expected, "seed {seed}");
                continue;
            }
            // The rerun's diff includes the concurrent write.
            let again = Undo { seen: store.revision(), ..undo };
            let left = lines(&again).await.lines().count() as u64;
            assert!(left <= total + 1, "seed {seed}");
            assert_eq!(again.apply(left).await, Ok(left), "seed {seed}");
            assert_eq!(store.values(store.revision()), store.values(before), "seed {seed}");
        }
    }

    /// For example, a service that registered again under a new lease must keep that lease after
    /// `undo`.
    #[tokio::test]
    async fn leased_key_does_not_become_permanent() {
        const EXPIRED: i64 = 1;
        const LIVE: i64 = 2;
        const NEW: i64 = 3;
        // Columns: old lease, current lease, `--restore-expired`, resulting lease. `None` means
        // that the key does not exist.
        for (old, now, restores_expired, expected) in [
            (EXPIRED, Some(NEW), false, Some(NEW)),
            (LIVE, Some(NEW), false, Some(NEW)),
            (LIVE, Some(0), false, Some(LIVE)),
            (LIVE, None, false, Some(LIVE)),
            (EXPIRED, None, false, None),
            (EXPIRED, None, true, Some(0)),
            (0, Some(NEW), false, Some(0)),
        ] {
            let store = FakeStore::default();
            store.leases.replace(vec![LIVE, NEW]);
            store.put_with_lease("k", "old", old);
            match now {
                Some(lease) => store.put_with_lease("k", "new", lease),
                None => store.delete("k"),
            }
            let leases = &LeaseChooser { restores_expired, ..LeaseChooser::default() };
            Undo { leases, ..undo(&store, "k", 2) }.apply(1).await.unwrap();
            let pair = store.at(store.revision()).into_values().next();
            let expected = expected.map(|lease| (lease, "old".into()));
            assert_eq!(pair.map(|pair| (pair.lease, pair.value)), expected, "{old} {now:?}");
            assert_eq!(lines(&Undo { leases, ..undo(&store, "k", 2) }).await, "");
        }
    }

    /// A key restored without its expired lease must not appear in the next diff.
    #[tokio::test]
    async fn restore_without_the_lease_is_idempotent() {
        let store = FakeStore::default();
        store.put_with_lease("a/k", "old", 7);
        let before = store.revision();
        store.put("a/k", "new");
        assert_eq!(undo(&store, "a/", before).apply(1).await, Ok(1));
        assert_eq!(lines(&undo(&store, "a/", before)).await, "");
    }
}
