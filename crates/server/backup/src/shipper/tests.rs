//! A deterministic simulation of backups, pruning and restores. Each seed defines one run.
//!
//! The steps of the three backup threads are interleaved on an object store that fails requests,
//! loses and corrupts objects, and returns incomplete listings. Clocks jump, and a simulated
//! operator wipes, restores, rolls back and clones clusters. See `checker` for the invariants.
//!
//! Set `QUOIN_BACKUP_SEEDS=20000` to run more seeds, or `QUOIN_BACKUP_SEED=7` to run a single seed.

mod bucket;
mod checker;
mod member;
mod world;

use crate::planted::{InjectedBackupBug, PLANTED};

const SEEDS: u64 = 60;
/// Each injected bug must be detected within this many seeds.
const SEARCH_SEEDS: u64 = 400;

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

#[test]
fn random_runs_pass_the_checker() {
    let seeds = match variable("QUOIN_BACKUP_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..variable("QUOIN_BACKUP_SEEDS").unwrap_or(SEEDS),
    };
    let (count, mut totals) = (seeds.end - seeds.start, world::Totals::default());
    for seed in seeds {
        if let Err(violation) = world::run(seed, &mut totals) {
            panic!("QUOIN_BACKUP_SEED={seed}: {violation}");
        }
    }
    println!("{count} seeds: {totals:?}");
    // Require some activity: rejecting every restore and deleting nothing would also pass the
    // checker.
    let world::Totals { restored, refused, pruned_states, pruned_timelines } = totals;
    let is_active = restored.min(pruned_states) as u64 > count && refused.min(pruned_timelines) > 0;
    assert!(is_active || count < SEEDS, "{totals:?}");
}

#[test]
fn same_seed_gives_same_run() {
    let run = || {
        let mut totals = world::Totals::default();
        (world::run(3, &mut totals), totals)
    };
    assert_eq!(run(), run());
}

#[test]
fn random_runs_detect_each_injected_bug() {
    for (bug, symptom) in [
        (InjectedBackupBug::FallBackOnCorruption, "is not the latest"),
        (InjectedBackupBug::LatestByTime, "is not the latest"),
        (InjectedBackupBug::JoinByIndex, "mixes histories"),
        (InjectedBackupBug::PruneByClock, "within the retention"),
        (InjectedBackupBug::PruneWithoutAncestry, "of another history"),
        (InjectedBackupBug::TrustListing, "within the retention"),
        (InjectedBackupBug::TrustBaseSnapshot, "within the retention"),
    ] {
        let run = |seed, bug| {
            PLANTED.set(bug);
            world::run(seed, &mut world::Totals::default())
        };
        let shows = |seed: &u64| run(*seed, Some(bug)).is_err_and(|it| it.contains(symptom));
        let seed =
            (0..SEARCH_SEEDS).find(shows).unwrap_or_else(|| panic!("{bug:?} was not detected"));
        println!("{bug:?}: seed {seed}");
        assert_eq!(run(seed, None), Ok(()), "seed {seed} fails without {bug:?}");
    }
}
