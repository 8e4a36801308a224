//! Never worse than etcd: one seed runs the same layout, workload and accidents on etcd and on
//! quoin, both with default flags, and compares what a user sees after each step.
//!
//! | variable | meaning |
//! |---|---|
//! | `PARITY_SEEDS` | seeds and ranges, such as `0..200` or `3,14` |
//! | `PARITY_JOBS` | the number of concurrent seeds |
//!
//! Timing can decide etcd's outcome, so a difference counts only if every repetition of its seed
//! shows it. The exception is a fixed expectation: unless an accident destroys or forks data, one
//! lost write or second lock holder fails the test.
//!
//! In reading order: `scenario`, `accidents`, `run`, `observation`, `known`, `incident`,
//! `trials`, `site`.

mod accidents;
mod incident;
mod known;
mod observation;
mod run;
mod scenario;
mod site;
mod trials;

use std::fmt::Write as _;

use quoin_tests::links;
use quoin_tests::managed::Programs;
use quoin_tests::programs::{is_upstream, repetitions, slow_tests, subject_etcd};
use quoin_tests::seeds::{self, IsolatedTest};

use self::accidents::Accident;
use self::known::{Difference, KnownCase, differences};
use self::run::Step;
use self::scenario::Scenario;

/// Selects the side and the seed that a process runs in its own namespaces.
const RUN: &str = "PARITY_RUN";
const ATTEMPTS: usize = 3;

/// These seeds need no root, and take little time.
const SAMPLE: &str = "0,8,19";

#[test]
fn no_accident_ends_worse_than_on_etcd() {
    if let Ok(order) = std::env::var(RUN) {
        let (side, seed) = order.split_once(' ').expect("a side and a seed");
        let programs =
            if side == "reference" { Programs::reference() } else { Programs::subject() };
        let scenario = Scenario::draw(seed.parse().expect("a seed"));
        return links::isolated(|| run::run(&scenario, programs));
    }

    // With etcd on both sides, the test checks itself, and no difference is expected.
    let known = if is_upstream(&subject_etcd()) { Vec::new() } else { KnownCase::all() };
    let listed: Vec<String> = known.iter().map(|case| case.seed.to_string()).collect();
    let default = if slow_tests() {
        format!("0..{},{}", Accident::ALL.len(), listed.join(","))
    } else {
        SAMPLE.into()
    };

    let test = IsolatedTest::current();
    let seeds = seeds::selected("PARITY_SEEDS", &default);
    seeds::run_all(&seeds, repetitions("PARITY_JOBS", 3, 8), |seed| judge(&test, seed, &known));
}

/// Runs a seed until its differences are the listed ones, or a deviation has shown in each attempt.
fn judge(test: &IsolatedTest, seed: u64, known: &[KnownCase]) -> Result<String, String> {
    let scenario = Scenario::draw(seed);
    let is_data_safe = scenario.incidents().all(|it| !it.accident.endangers_data());
    let mut report = format!("{scenario:?}\n");
    let mut unseen: Vec<&KnownCase> = known.iter().filter(|case| case.seed == seed).collect();
    let mut persistent: Option<Vec<Difference>> = None;

    for attempt in 1..=ATTEMPTS {
        let [ours, theirs] = run_both(test, seed).map_err(|output| format!("{report}{output}"))?;
        let mut found = differences(&Step::parse_all(&ours), &Step::parse_all(&theirs));
        unseen.retain(|case| !found.iter().any(|difference| case.shows_in(difference)));
        for difference in &found {
            let status = if difference.is_listed(known) { "listed" } else { "not listed" };
            writeln!(report, "attempt {attempt}: {difference:?}: {status}").unwrap();
        }

        found.retain(|difference| !difference.is_listed(known));
        if !found.is_empty() || !unseen.is_empty() {
            writeln!(report, "--- quoin\n{ours}--- etcd\n{theirs}").unwrap();
        }
        if is_data_safe && found.iter().flat_map(|it| &it.worse).any(|(it, _)| it.is_safety()) {
            return Err(format!("{report}a write or a lock was lost without a reason"));
        }

        let persistent = persistent.get_or_insert_with(|| found.clone());
        persistent.retain(|earlier| found.iter().any(|it| it.repeats(earlier)));
        if persistent.is_empty() && unseen.is_empty() {
            return Ok(report);
        }
    }
    Err(format!("{report}not in known.txt: {persistent:?}\nin known.txt, but not seen: {unseen:?}"))
}

/// Runs a seed on the subject and on the reference at once, and returns their outputs.
fn run_both(test: &IsolatedTest, seed: u64) -> Result<[String; 2], String> {
    std::thread::scope(|scope| {
        let theirs = scope.spawn(|| test.run(RUN, &format!("reference {seed}")));
        let ours = test.run(RUN, &format!("subject {seed}"));
        Ok([ours?, theirs.join().expect("running a process does not panic")?])
    })
}
