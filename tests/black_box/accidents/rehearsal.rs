//! Rehearses production: one seed runs the same events on etcd and on quoin, and compares what
//! applications see that were connected all along. It needs root.
//!
//! | variable | meaning |
//! |---|---|
//! | `SLOW_TESTS=1` | runs every event, at full size, on one cluster at a time |
//! | `REHEARSAL_SEEDS` | seeds and ranges, such as `0..5`; each is one round of the benchmark |
//! | `REHEARSAL_EVENTS` | only these events, such as `Import,FullDisk` |
//! | `REHEARSAL_GROUPS` | only these groups of applications: `Main` or `Legacy` |
//! | `REHEARSAL_JOBS` | the number of concurrent clusters; with more than one, ignore the gaps |
//! | `REHEARSAL_RESULTS` | a directory that keeps each output, to resume the unchanged test |
//! | `REHEARSAL_EXTRA_PODS` | adds that many pods, and runs only the routine events on quoin |
//! | `QUOIN_OLDER_ETCD` | odd seeds start on this release of quoin, instead of etcd |
//!
//! In reading order: `schedule`, `run`, `events`, `tally`, `verdict`, `table`, `stage`,
//! `applications`, `kubernetes`, `patroni`.

mod applications;
mod events;
mod kubernetes;
mod patroni;
mod run;
mod schedule;
mod stage;
mod table;
mod tally;
mod verdict;

use std::fmt::Write as _;
use std::path::Path;
use std::sync::Mutex;

use quoin_tests::links;
use quoin_tests::programs::{
    is_upstream, older_etcd, reference_etcd, repetitions, slow_tests, subject_etcd,
};
use quoin_tests::seeds::{self, IsolatedTest};

use self::applications::Group;
use self::run::{Order, Side};
use self::schedule::Step;
use self::stage::Size;
use self::tally::Report;
use self::verdict::Rules;

/// Holds the order that a process runs in its own namespaces.
const RUN: &str = "REHEARSAL_RUN";
/// Timing decides some counts, so a worse count must show in this many runs.
const ATTEMPTS: usize = 3;

/// The events of the short form.
const SAMPLE: &str = "Migration,Upgrade,RollingRestart,HungDisk,FullDisk";

/// The reports of one seed and group.
struct Round {
    group: Group,
    ours: Report,
    /// Empty if the store is too large for etcd.
    theirs: Report,
}

struct Rehearsal {
    test: IsolatedTest,
    rules: Rules,
    runs_sides_at_once: bool,
}

#[test]
fn applications_lose_no_more_than_on_etcd() {
    if let Ok(order) = std::env::var(RUN) {
        return links::isolated(|| run::run(&Order::parse(&order)));
    }

    // With etcd on both sides, the test checks itself.
    let rules = if is_upstream(&subject_etcd()) { Rules::for_etcd() } else { Rules::for_quoin() };
    let jobs = repetitions("REHEARSAL_JOBS", 2, 1);
    let rehearsal =
        Rehearsal { test: IsolatedTest::current(), rules, runs_sides_at_once: jobs > 1 };

    let rounds = Mutex::new(Vec::new());
    let judge = |seed| {
        let verdicts = selected_groups().into_iter().map(|group| {
            let round = rehearsal.round(group, seed, 1, &selected_steps(seed))?;
            let verdict = rehearsal.judge(group, seed, &round);
            rounds.lock().unwrap().push(round);
            verdict
        });
        let verdicts: Vec<Result<String, String>> = verdicts.collect();
        let has_passed = verdicts.iter().all(Result::is_ok);
        let text = verdicts.into_iter().map(|it| it.unwrap_or_else(|text| text)).collect();
        if has_passed { Ok(text) } else { Err(text) }
    };

    let seeds = seeds::selected("REHEARSAL_SEEDS", "0");
    let failed = seeds::failures(&seeds, jobs.div_ceil(2), judge);
    println!("{}", table::render(&rounds.lock().unwrap()));
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

fn selected_groups() -> Vec<Group> {
    let names = std::env::var("REHEARSAL_GROUPS");
    names.map_or(Group::ALL.to_vec(), |names| parse_list(&names, &Group::ALL))
}

fn selected_steps(seed: u64) -> Vec<Step> {
    let mut steps = schedule::draw(seed, older_etcd().is_some());
    let names = std::env::var("REHEARSAL_EVENTS").ok();
    if let Some(names) = names.or_else(|| (!slow_tests()).then(|| SAMPLE.to_owned())) {
        let events = parse_list(&names, &schedule::Event::ALL);
        steps.retain(|step| events.contains(&step.event) && step.during.is_none());
    }
    if Size::selected().is_beyond_etcd() {
        steps.retain(|step| step.is_routine() && step.event != schedule::Event::Migration);
    }
    steps
}

/// Returns the value with this name.
fn parse_name<T: Copy + std::fmt::Debug>(name: &str, all: &[T]) -> T {
    let found = all.iter().find(|it| format!("{it:?}") == name);
    *found.unwrap_or_else(|| panic!("{name:?} is none of {all:?}"))
}

fn parse_list<T: Copy + std::fmt::Debug>(names: &str, all: &[T]) -> Vec<T> {
    names.split(',').map(|name| parse_name(name, all)).collect()
}

impl Rehearsal {
    /// Repeats the steps in which quoin was worse, until they are not or the attempts are used up.
    fn judge(&self, group: Group, seed: u64, first: &Round) -> Result<String, String> {
        let mut text = format!("\ngroup {group:?}\n");
        let mut persistent = self.rules.findings(first);
        persistent.iter().for_each(|it| writeln!(text, "attempt 1: {it}").unwrap());
        persistent.retain(|it| !it.is_listed);

        for attempt in 2..=ATTEMPTS {
            let doubtful = persistent.iter().filter(|it| !it.is_certain);
            let doubtful: Vec<Step> = doubtful.map(|it| it.step).collect();
            if doubtful.is_empty() {
                break;
            }

            let steps = schedule::with_prerequisites(&selected_steps(seed), &doubtful);
            let round = self.round(group, seed, attempt, &steps);
            let found = self.rules.findings(&round.map_err(|output| format!("{text}{output}"))?);
            found.iter().for_each(|it| writeln!(text, "attempt {attempt}: {it}").unwrap());
            persistent.retain(|it| it.is_certain || found.iter().any(|again| again.repeats(it)));
            persistent.extend(found.into_iter().filter(|it| it.is_certain && !it.is_listed));
        }

        persistent.iter().for_each(|it| writeln!(text, "worse: {it}").unwrap());
        if persistent.is_empty() { Ok(text) } else { Err(text) }
    }

    fn round(
        &self,
        group: Group,
        seed: u64,
        attempt: usize,
        steps: &[Step],
    ) -> Result<Round, String> {
        let run = |side| {
            if side == Side::Reference && Size::selected().is_beyond_etcd() {
                return Ok(Report::default());
            }
            let order = Order { side, group, steps: steps.to_vec() };
            let output = self.output(&format!("{side:?}-{group:?}-{seed}-{attempt}"), &order)?;
            let report = Report::parse(&output);
            Ok::<Report, String>(if side == Side::Reference {
                report.while_sound()
            } else {
                report
            })
        };

        if !self.runs_sides_at_once {
            return Ok(Round { group, ours: run(Side::Subject)?, theirs: run(Side::Reference)? });
        }
        std::thread::scope(|scope| {
            let theirs = scope.spawn(|| run(Side::Reference));
            let ours = run(Side::Subject);
            Ok(Round { group, theirs: theirs.join().expect("a run does not panic")?, ours: ours? })
        })
    }

    /// Runs an order, unless `REHEARSAL_RESULTS` has the same program's output under `name`.
    fn output(&self, name: &str, order: &Order) -> Result<String, String> {
        let Some(dir) = std::env::var_os("REHEARSAL_RESULTS") else {
            return self.test.run(RUN, &order.to_string());
        };
        let program = if order.side == Side::Subject { subject_etcd() } else { reference_etcd() };
        let built = program.metadata().and_then(|it| it.modified()).expect("the program exists");
        let title = format!("{order}; {:?}; {program:?} of {built:?}", Size::selected());

        let file = Path::new(&dir).join(name);
        let kept = std::fs::read_to_string(&file).unwrap_or_default();
        if kept.lines().next() == Some(&title) {
            return Ok(kept);
        }

        let output = self.test.run(RUN, &order.to_string())?;
        std::fs::write(&file, format!("{title}\n{output}")).expect("the directory exists");
        Ok(output)
    }
}
