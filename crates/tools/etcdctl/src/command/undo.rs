//! `undo`: restores a key, or all keys with a prefix, to their state at an earlier revision.
//!
//! Invariants:
//! - Nothing is written until the diff has been shown and the user has confirmed it.
//! - Each write succeeds only if the key is unchanged since the diff, so a newer change is never
//!   overwritten.
//! - A deleted key whose lease has expired is restored only with `--restore-expired`.
//!
//! This module computes the steps from the cluster's history. `rollback` previews and confirms
//! them, and `rewrite` applies them; `restore` shares both.

mod leases;
mod rewrite;
mod rollback;
mod step;
mod summary;

use std::collections::VecDeque;

use bytes::Bytes;
use quoin_api::error::Error as EtcdError;
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagValues};
use quoin_cli::moment::PastState;
use quoin_cli::output;
use quoin_diagnose::shell_quote;
use quoin_gocompat::quote;

use super::diff::{Difference, Differences};
use super::du::next_page_keys;
use super::history::MemberClocks;
use super::scan::{ClusterStore, newest, read_all, read_error};
use super::throttle::Throttled;
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::{RequestFailure, reasons};
use crate::globals::Globals;
use crate::printer::rows::Rows;
use crate::target;

pub(super) use leases::LeaseChooser;
pub(super) use rollback::{RestoredRange, Rollback, flag};
pub(super) use step::{Step, StepSource};

static FLAGS: &[Flag] = &[
    Flag::int("rev", "revision to restore"),
    Flag::text("at", "time to restore: 10m (ago), 2026-03-01T14:30:00Z"),
    Flag::bool("prefix", "restore all keys with the given prefix"),
    flag::DRY_RUN,
    flag::YES,
    flag::RESTORE_EXPIRED,
    flag::KEEP_NEW,
    flag::UNCHANGED_SINCE,
    flag::MAX_TXN_OPS,
];

const HELP: &str = "\
Restores a key, or all keys with a prefix, to their state at an earlier revision or time. If that
revision is compacted, use `restore`.

The command first shows the changes: '+' marks a key to recreate, '~' a key to revert and '-' a key
to delete. It then asks for confirmation; without a terminal, --yes is required. A terminal gets
a summary of a large change, unless --dry-run is set.

If a key is modified after the changes are shown, the command stops with an error instead of
overwriting it. Each transaction writes up to --max-txn-ops keys and 1 MiB. If the command fails
partway, run it again to continue, with the --rev that it printed for --at.

A key that had a lease keeps its current lease, or otherwise gets the old one back. A deleted key
whose lease has expired or was revoked stays deleted, unless --restore-expired is set.

$ undo --prefix --rev=5 /config/
$ undo --prefix --at=10m /config/
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "(--rev=<revision> | --at=<time>) [options] <key>",
    short: "Restores keys to their state at an earlier revision",
    long: HELP,
    group: group::INSPECTION,
    flags: FLAGS,
    exact_match_only: true,
    ..CtlCommand::new("undo", CtlAction::Undo)
};

/// The number of values in the first read. It is small because their sizes are still unknown.
const FIRST_KEYS: usize = 8;

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let [key] = invocation.arguments.as_slice() else {
        return Err(Exit::bad_arguments("undo command needs one argument as key"));
    };
    let flags = &invocation.flags;
    let at = read_past_state(flags)?;
    Rollback::check_flags(flags)?;

    let globals = Globals::read(invocation).await?;
    let rows = Rows::new("changes", globals.printer)?;
    let client = &Throttled(globals.client().await?);

    let range = RestoredRange { key: Bytes::copy_from_slice(key), is_prefix: flags.bool("prefix") };
    let (first, _) = range.bounds();
    let clocks = MemberClocks::new(&client.0, &globals.endpoints);
    let revision = clocks.revision_of(at, &first, ["at", "rev"]).await?;
    let rerun = match at {
        PastState::Time(_) => format!(" with --rev={revision} instead of --at"),
        PastState::Latest | PastState::Revision(_) => String::new(),
    };

    let advise = |exit| advise_restore(exit, &range, revision, flags);
    let seen = newest(client, first, revision).await;
    let seen = seen.map_err(|error| advise(read_error(error, revision)))?;
    check_selection(client, &range, [revision, seen]).await.map_err(advise)?;
    let leases = &LeaseChooser::new(flags.bool("restore-expired"), false);
    let undo =
        Undo { store: client, leases, range, revision, seen, ops_max: Rollback::ops_max(flags) };

    let flags = &globals.flags;
    let range = &undo.range;
    let target = format!("revision {revision}");
    let rollback = Rollback { client, flags, range, seen, target, rerun, announces_resume: false };
    let result = rollback.run(rows, || undo.steps()).await;
    result.map_err(|exit| advise_restore(exit, range, revision, flags))
}

/// Replaces the advice of a read that has failed because `revision` is compacted. A newer revision
/// is of no use here, because it may have the mistake.
fn advise_restore(exit: Exit, range: &RestoredRange, revision: i64, flags: &FlagValues) -> Exit {
    if !reasons(&exit).contains(&RequestFailure::Etcd(EtcdError::Compacted)) {
        return exit;
    }

    let prefix = shell_quote(&range.key);
    let mut words = format!("restore --prefix={prefix} --at={revision}");
    // Without these flags, the command would revert writes that the operator means to keep.
    for guard in ["unchanged-since", "keep-new"] {
        words.extend(flags.typed(guard).map(|value| format!(" --{guard}={value}")));
    }
    let command = target::command(&words);
    let scope = if range.is_prefix { "" } else { ", which also covers longer keys" };
    Exit::failure(format!(
        "{}: revision {revision} is gone; get it from a backup with `{command}`{scope}",
        EtcdError::Compacted.message()
    ))
}

/// Reads the state to restore from `--at` or `--rev`, one of which is required.
fn read_past_state(flags: &FlagValues) -> Result<PastState, Exit> {
    let at = PastState::read(flags, "at", "rev")?;
    if at == PastState::Latest {
        return Err(Exit::bad_arguments(
            "undo command needs `--rev`, the revision to restore, or `--at`, a time",
        ));
    }

    // A forgotten unit must not roll the keys back to the start of their history.
    if flags.is_set("at") && matches!(at, PastState::Revision(_)) {
        return Err(Exit::bad_arguments(
            "--at needs a unit here, as in 10m; `--rev` takes a revision",
        ));
    }
    Ok(at)
}

/// Reports a key or prefix that selects nothing at either of `revisions`. That is an error if the
/// argument is a directory. Otherwise an earlier run may have deleted the keys.
async fn check_selection(
    store: &impl ClusterStore,
    range: &RestoredRange,
    revisions: [i64; 2],
) -> Result<(), Exit> {
    if has_keys(store, range, revisions).await? {
        return Ok(());
    }

    let key = quote(&range.key);
    let directory = [range.key.strip_suffix(b"/").unwrap_or(&range.key), b"/"].concat();
    let directory = RestoredRange { key: directory.into(), is_prefix: true };
    // A user may have the permission for the key alone.
    if has_keys(store, &directory, revisions).await.unwrap_or(false) {
        let message = format!(
            "nothing was changed: {key} is not a key; add `--prefix` for the keys under it"
        );
        return Err(Exit::bad_arguments(message));
    }

    let next = if range.is_prefix { "" } else { " A prefix needs `--prefix`." };
    output::eprint(&format!(
        "Warning: {key} matches no key, now or at revision {}.{next}\n",
        revisions[0]
    ));
    Ok(())
}

async fn has_keys(
    store: &impl ClusterStore,
    range: &RestoredRange,
    revisions: [i64; 2],
) -> Result<bool, Exit> {
    for revision in revisions {
        let mut scan = range.scan(store, revision);
        scan.page_keys = 1;
        if !scan.page(true).await?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

struct Undo<'a, S> {
    store: &'a S,
    leases: &'a LeaseChooser,
    range: RestoredRange,
    /// The revision to restore.
    revision: i64,
    /// The revision that the shown diff was computed at.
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
        Steps { store, leases, revision, differences, ready, keys, keys_max }
    }
}

struct Steps<'a, S> {
    store: &'a S,
    leases: &'a LeaseChooser,
    revision: i64,
    differences: Differences<'a, S>,
    /// Prefetched steps. Values are read in batches, because one request per value would dominate
    /// the run time.
    ready: VecDeque<Step>,
    /// The number of keys in the next batch of value reads.
    keys: usize,
    keys_max: usize,
}

impl<S: ClusterStore> StepSource for Steps<'_, S> {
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
}

impl<S: ClusterStore> Steps<'_, S> {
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
            if old.is_none() {
                steps.extend(new.map(Step::delete));
                continue;
            }
            let (old, now) = (pairs.next().flatten(), pairs.next().flatten());
            let lost = || {
                Exit::failure(
                    "the server did not return a key that existed at the earlier revision",
                )
            };
            steps.extend(Step::put(self.store, self.leases, old.ok_or_else(lost)?, now).await?);
        }
        Ok(steps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::fake::FakeStore;

    impl Undo<'_, FakeStore> {
        async fn apply(&self, total: u64) -> Result<u64, Exit> {
            let Self { store, seen, ops_max, .. } = *self;
            let rerun = String::new();
            let rewrite =
                rewrite::Rewrite { store, seen, ops_max, keeps_new: false, newer: None, rerun };
            Ok(rewrite.apply(self.steps(), total).await?.restored)
        }
    }

    fn undo<'a>(store: &'a FakeStore, prefix: &'static str, revision: i64) -> Undo<'a, FakeStore> {
        let range = RestoredRange { key: prefix.into(), is_prefix: true };
        let leases = Box::leak(Box::default());
        Undo { store, leases, range, revision, seen: store.revision(), ops_max: 128 }
    }

    async fn lines(undo: &Undo<'_, FakeStore>) -> String {
        use crate::printer::rows::StreamedRow;
        let mut steps = undo.steps();
        let mut lines = Vec::new();
        while let Some(step) = steps.next().await.unwrap() {
            if !step.is_expired {
                lines.extend(step.difference().line(false));
            }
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
        let range = RestoredRange { key: "a".into(), is_prefix: false };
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
            let leases = &LeaseChooser::new(restores_expired, false);
            Undo { leases, ..undo(&store, "k", 2) }.apply(1).await.unwrap();
            let pair = store.at(store.revision()).into_values().next();
            let expected = expected.map(|lease| (lease, "old".into()));
            assert_eq!(pair.map(|pair| (pair.lease, pair.value)), expected, "{old} {now:?}");
            assert_eq!(lines(&Undo { leases, ..undo(&store, "k", 2) }).await, "");
        }
    }

    /// A live lease with the same ID as one of another cluster is unrelated to it.
    #[tokio::test]
    async fn foreign_lease_counts_as_expired() {
        let store = FakeStore::default();
        store.leases.replace(vec![7]);
        assert_eq!(LeaseChooser::new(false, false).choose(&store, 7, None).await, Ok(Some(7)));
        assert_eq!(LeaseChooser::new(false, true).choose(&store, 7, None).await, Ok(None));
        assert_eq!(LeaseChooser::new(true, true).choose(&store, 7, None).await, Ok(Some(0)));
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
