//! Gives `plan` arbitrary inventories.

use std::io;
use std::sync::Arc;

use fastrand::Rng;
use quoin_bbolt::{Origin, Stamp};
use quoin_datadir::inventory::{
    CheckpointFacts, Continuity, DatabaseFacts, FileFault, Inventory, LineageProof, LogFacts,
    LogSuffix, Overview, Phase, Replayable, SyncedEnd,
};
use quoin_datadir::plan::{Base, Outcome, Purpose, Remedy, StartFlags, StartupPlan, Step, plan};
use quoin_datadir::{Marker, MismatchError, Rebuild, RecoverError};
use quoin_raft::{Index, SnapshotMeta, Term};
use quoin_store::{CheckpointError, ClusterVersion, ReceivedId};
use quoin_wal::WalMetadata;

use crate::fixtures::{METADATA, dir};

const SEEDS: u64 = 20_000;
/// Few indexes, so that they often coincide.
const INDEX_MAX: u64 = 4;

fn pick<T: Clone>(random: &mut Rng, items: &[T]) -> T {
    items[random.usize(..items.len())].clone()
}

fn fault(random: &mut Rng) -> FileFault {
    let path = dir().store();
    let io = |kind: io::ErrorKind| CheckpointError::Io { path: path.clone(), source: kind.into() };
    Arc::new(match random.u8(..3) {
        0 => io(io::ErrorKind::NotFound).into(),
        1 => io(io::ErrorKind::PermissionDenied).into(),
        _ => MismatchError::ForeignTail { wal: dir().wal() }.into(),
    })
}

fn usually<T>(random: &mut Rng, value: T) -> Result<T, FileFault> {
    if random.u8(..4) > 0 { Ok(value) } else { Err(fault(random)) }
}

fn replay(random: &mut Rng, from: Index) -> Result<Replayable, FileFault> {
    let minor = if random.u8(..32) == 0 { 8 } else { 7 };
    let version = Some(ClusterVersion { minor, ..ClusterVersion::NEWEST });
    let last = from + random.u64(..INDEX_MAX);
    let replay = Replayable { last, is_untouched: random.bool(), version };
    usually(random, replay)
}

fn overview(random: &mut Rng) -> Overview {
    let rebuild = Rebuild { metadata: METADATA, term: Term(2), contacts: Vec::new() };
    let phase = match random.u8(..12) {
        0 => Phase::Quarantining(rebuild),
        1 => Phase::Refilling(rebuild),
        2 => Phase::CleaningUp,
        3 => Phase::Removed,
        _ => Phase::Normal,
    };
    let copy = Origin::Copy(Stamp { index: random.u64(..INDEX_MAX), term: 1, written_ms: 0 });
    let other_member = WalMetadata { cluster: 8, ..METADATA };
    let has_store = random.u8(..4) > 0;
    Overview {
        dir: dir(),
        markers: Marker::ALL.into_iter().filter(|_| random.u8(..3) == 0).collect(),
        phase,
        corruption: (random.u8(..8) == 0).then(|| "a bad checksum".to_owned()),
        has_log: random.u8(..8) > 0,
        has_store,
        has_segments: has_store && random.bool(),
        store_owner: pick(random, &[None, Some(METADATA), Some(METADATA), Some(other_member)]),
        origin: pick(random, &[None, Some(Origin::Placeholder), Some(Origin::Other), Some(copy)]),
    }
}

fn checkpoint(random: &mut Rng) -> CheckpointFacts {
    use LineageProof::{BeyondLog, Continued, Foreign, Lost, Unneeded, Unverifiable};
    let index = Index(random.u64(1..INDEX_MAX));
    let proofs =
        [Continued, Continued, Unneeded, Lost, Foreign, BeyondLog, Unverifiable(fault(random))];
    let continuity = Continuity { lineage: pick(random, &proofs), replay: replay(random, index) };
    let received = random.bool().then_some(ReceivedId { index: index.0, term: 1 });
    CheckpointFacts { index, received, state: usually(random, continuity) }
}

fn log(random: &mut Rng, has_checkpoint: bool) -> LogFacts {
    use SyncedEnd::{Foreign, Reached, Short};
    let ends = [Reached, Reached, Reached, Foreign, Short(fault(random))];
    let last = Index(random.u64(..2 * INDEX_MAX));
    let suffix = LogSuffix { from: SnapshotMeta::default(), last, term: Term(1) };
    LogFacts {
        owner: Some(METADATA),
        synced: pick(random, &ends),
        refilled_term: Term(random.u64(..4)),
        from_start: (!has_checkpoint).then(|| replay(random, Index::ZERO)),
        suffix: Some(usually(random, suffix)),
    }
}

fn inventory(random: &mut Rng) -> Inventory {
    let overview = overview(random);
    let is_readable = overview.has_log && !matches!(overview.phase, Phase::Quarantining(_));
    let checkpoint =
        (is_readable && overview.has_store && random.bool()).then(|| checkpoint(random));
    let log = is_readable.then(|| log(random, checkpoint.is_some()));

    let index = match overview.origin {
        Some(Origin::Other) => Some(Index(random.u64(1..INDEX_MAX))),
        Some(Origin::Copy(stamp)) if stamp.index > 0 => Some(Index(stamp.index)),
        _ => None,
    };
    let database = index.map(|index| {
        let facts = DatabaseFacts { index, replay: replay(random, index).map(Some) };
        usually(random, facts)
    });
    let unrecorded = vec![ReceivedId { index: 9, term: 1 }; random.usize(..2)];
    Inventory { overview, log, checkpoint, unrecorded, database }
}

/// Runs `check` on the plans of many inventories. It returns whether its case occurred.
fn for_all(check: impl Fn(&Inventory, &StartFlags, &StartupPlan) -> bool) {
    let mut cases = 0;
    for seed in 0..SEEDS {
        let random = &mut Rng::with_seed(seed);
        let inventory = inventory(random);
        let flags = StartFlags {
            force_new_cluster: random.bool(),
            accepts_short_log: random.bool(),
            rejoins: random.bool(),
            ..StartFlags::default()
        };
        cases += u64::from(check(&inventory, &flags, &start(&inventory, flags.clone())));
    }
    assert!(cases > SEEDS / 1000, "only {cases} inventories had the case");
}

fn start(inventory: &Inventory, flags: StartFlags) -> StartupPlan {
    plan(inventory, &Purpose::Start(flags))
}

fn has(plan: &StartupPlan, is_step: fn(&Step) -> bool) -> bool {
    plan.steps.iter().any(is_step)
}

#[test]
fn files_that_may_be_the_only_copy_are_kept() {
    for_all(|inventory, _, plan| {
        let overview = &inventory.overview;
        if has(plan, |step| matches!(step, Step::DiscardPartialStore)) {
            assert!(
                matches!(overview.phase, Phase::Refilling(_)) && !overview.has_log,
                "{inventory:?}"
            );
        }
        if has(plan, |step| matches!(step, Step::CreateLog)) && overview.rebuild().is_none() {
            assert!(!overview.has_store && !overview.has_log, "{inventory:?}");
        }
        if has(plan, |step| matches!(step, Step::Import)) && inventory.checkpoint.is_some() {
            assert!(has(plan, |step| matches!(step, Step::KeepStore)), "{inventory:?}");
        }
        if has(plan, |step| matches!(step, Step::Rebase { .. })) {
            assert!(has(plan, |step| matches!(step, Step::KeepLog)), "{inventory:?}");
        }

        let removes = has(plan, |step| matches!(step, Step::RemoveLeftovers));
        if removes {
            let log_has_all = matches!(plan.outcome, Outcome::Use(Base::Empty));
            assert!(inventory.checkpoint.is_none(), "{inventory:?}");
            assert!(log_has_all || !overview.has(Marker::LogBegun), "{inventory:?}");
        }
        removes
    });
}

#[test]
fn start_accepts_less_than_was_synced_only_with_permission() {
    for_all(|inventory, flags, plan| {
        let is_short =
            inventory.log.as_ref().is_some_and(|log| matches!(log.synced, SyncedEnd::Short(_)));
        if is_short && matches!(plan.outcome, Outcome::Use(_)) {
            assert!(plan.torn.is_some_and(|torn| torn.is_log_short), "{inventory:?}");
        }
        if let Some(torn) = plan.torn.filter(|_| !flags.is_forced(&inventory.overview)) {
            assert!(flags.accepts_short_log && torn.kept == torn.known, "{inventory:?}");
        }
        plan.torn.is_some()
    });
}

#[test]
fn refusal_changes_no_data_and_names_a_way_out() {
    for_all(|inventory, flags, plan| {
        let Outcome::Refuse(refusal) = &plan.outcome else { return false };
        assert!(!has(plan, |step| !matches!(step, Step::Clear(Marker::Forced))), "{inventory:?}");
        assert!(refusal.cause.to_string().contains("/d/member"), "{}", refusal.cause);
        assert!(refusal.remedy.text(&dir()).contains('`'));

        let outcome = |flags| start(inventory, flags).outcome;
        let is_cured = match refusal.remedy {
            Remedy::ForceNewCluster => {
                let mut unmarked = inventory.clone();
                unmarked.overview.markers.remove(&Marker::Forced);
                let flags = StartFlags { force_new_cluster: true, ..flags.clone() };
                !matches!(start(&unmarked, flags).outcome, Outcome::Refuse(_))
            }
            Remedy::Rejoin => !matches!(
                outcome(StartFlags { rejoins: true, ..flags.clone() }),
                Outcome::Refuse(_)
            ),
            Remedy::FinishRebuild => !matches!(outcome(StartFlags::default()),
                Outcome::Refuse(it) if matches!(*it.cause, RecoverError::RebuildInProgress { .. })),
            // These remedies change the files, not the flags.
            _ => return false,
        };
        assert!(is_cured, "{refusal:?} for {inventory:?}");
        true
    });
}

#[test]
fn reading_takes_no_steps() {
    for_all(|inventory, _, _| {
        let plan = plan(inventory, &Purpose::Read);
        assert!(plan.steps.is_empty() && !matches!(plan.outcome, Outcome::Rescan), "{inventory:?}");
        matches!(plan.outcome, Outcome::Use(_))
    });
}
