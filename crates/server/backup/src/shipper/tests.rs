//! A deterministic simulation of backups, pruning and restores. One seed is one run.
//!
//! The steps of the three backup threads run in turn, on an object store that fails, loses and
//! corrupts objects and returns incomplete listings. Clocks jump, and an operator wipes, restores,
//! rolls back and clones clusters. `checker` has the invariants.
//!
//! `QUOIN_BACKUP_SEEDS=20000` runs more seeds, and `QUOIN_BACKUP_SEED=7` runs that one alone.

mod bucket;
mod checker;
mod member;
mod world;

use crate::planted::{Bug, PLANTED};

const SEEDS: u64 = 60;
/// Seeds within which each planted bug must be found.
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
    // Refusing every restore and deleting nothing would also pass the checker.
    let world::Totals { restored, refused, pruned_states, pruned_timelines } = totals;
    let is_active = restored.min(pruned_states) as u64 > count && refused.min(pruned_timelines) > 0;
    assert!(is_active || count < SEEDS, "{totals:?}");
}

#[test]
fn a_seed_repeats_its_run() {
    let run = || {
        let mut totals = world::Totals::default();
        (world::run(3, &mut totals), totals)
    };
    assert_eq!(run(), run());
}

#[test]
fn random_runs_find_each_planted_bug() {
    for (bug, symptom) in [
        (Bug::FallBackOnCorruption, "is not the latest"),
        (Bug::LatestByTime, "is not the latest"),
        (Bug::JoinByIndex, "mixes histories"),
        (Bug::PruneByClock, "within the retention"),
        (Bug::PruneWithoutLineage, "of another history"),
        (Bug::TrustListing, "within the retention"),
        (Bug::TrustBaseSnapshot, "within the retention"),
    ] {
        let run = |seed, bug| {
            PLANTED.set(bug);
            world::run(seed, &mut world::Totals::default())
        };
        let shows = |seed: &u64| run(*seed, Some(bug)).is_err_and(|it| it.contains(symptom));
        let seed = (0..SEARCH_SEEDS).find(shows).unwrap_or_else(|| panic!("{bug:?} is not found"));
        println!("{bug:?}: seed {seed}");
        assert_eq!(run(seed, None), Ok(()), "seed {seed} fails without {bug:?}");
    }
}
