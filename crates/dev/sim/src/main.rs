//! `quoin-sim`: runs seeds of the simulator. [`USAGE`] lists the arguments.

use std::process::ExitCode;
use std::time::Duration;

use quoin_sim::minimize::{minimize, script};
use quoin_sim::suite::{SuiteReport, first_found, run_plan};
use quoin_sim::{Plan, RunKind, Sabotage};

/// With the system allocator, a run spends a seventh of its time allocating.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "usage: quoin-sim [KIND] --seed N [--members M] [--trace] [--minimize]
                 [--sabotage NAME [--only-consequences]]
                 [--variant V] [--simpler A,B] [--strikes 1,2]
       quoin-sim [KIND] [--seeds] A..B [--members M] [--twice]
       quoin-sim --planted SEEDS [--sabotage NAME]
       quoin-sim --autopilot A..B
KIND is --witness, --finite-disk, --links, --operator or --forks";

/// Maximum number of failures to minimize. Minimizing a bug that many seeds hit would take hours.
const MINIMIZED_MAX: usize = 3;
/// Number of runs between progress lines.
const PROGRESS_RUNS: u64 = 1000;

/// Parsed command-line arguments.
#[derive(Debug, Default)]
struct Arguments {
    seed: Option<u64>,
    seeds: Option<(u64, u64)>,
    planted: Option<u64>,
    autopilot: Option<(u64, u64)>,
    members: Option<usize>,
    sabotage: Option<Sabotage>,
    only_consequences: bool,
    variant: u64,
    simpler: Vec<String>,
    strikes: Option<Vec<u64>>,
    minimize: bool,
    trace: bool,
    twice: bool,
    kind: RunKind,
}

fn main() -> ExitCode {
    let arguments = match Arguments::parse(std::env::args().skip(1)) {
        Ok(arguments) => arguments,
        Err(reason) => {
            eprintln!("{reason}\n{USAGE}");
            return ExitCode::from(2);
        }
    };

    // Silence the panic hook: a member's panic is reported as a violation of its run.
    std::panic::set_hook(Box::new(|_| ()));
    let ok = match (arguments.seed, arguments.seeds, arguments.planted, arguments.autopilot) {
        (None, None, None, Some((first, end))) => run_autopilot(first..end),
        (Some(seed), None, None, None) => run_one(seed, &arguments),
        (None, Some((first, end)), None, None) => run_many(first..end, &arguments),
        (None, None, Some(seeds), None) => planted(seeds, arguments.sabotage),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    if ok { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

impl Arguments {
    fn parse(mut words: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut arguments = Self::default();
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or(format!("{word} needs a value"));
            match word.as_str() {
                "--seed" => arguments.seed = Some(number(&value()?)?),
                "--seeds" => arguments.seeds = Some(range(&value()?)?),
                "--autopilot" => arguments.autopilot = Some(range(&value()?)?),
                "--planted" => arguments.planted = Some(number(&value()?)?),
                "--members" => {
                    let members = usize::try_from(number(&value()?)?);
                    let members = members.map_err(|error| error.to_string())?;
                    if !(1..=9).contains(&members) {
                        return Err("a cluster has 1 to 9 members".to_owned());
                    }
                    arguments.members = Some(members);
                }
                "--sabotage" => arguments.sabotage = Some(sabotage(&value()?)?),
                "--only-consequences" => arguments.only_consequences = true,
                "--variant" => arguments.variant = number(&value()?)?,
                "--simpler" => {
                    arguments.simpler = value()?.split(',').map(str::to_owned).collect();
                }
                "--strikes" => {
                    let value = value()?;
                    let numbers = value.split(',').filter(|number| !number.is_empty());
                    arguments.strikes = Some(numbers.map(number).collect::<Result<_, _>>()?);
                }
                "--minimize" | "--minimise" => arguments.minimize = true,
                "--trace" => arguments.trace = true,
                "--twice" => arguments.twice = true,
                flag if flag.starts_with('-') => arguments.kind = kind(flag)?,
                seeds => arguments.seeds = Some(range(seeds)?),
            }
        }
        Ok(arguments)
    }

    fn plan(&self, seed: u64) -> Result<Plan, String> {
        let mut plan = self.kind.plan(seed, self.members);
        plan.print = self.trace;
        plan.variant = self.variant;
        if let Some(sabotage) = self.sabotage {
            plan = plan.sabotaged(sabotage);
            plan.only_consequences = self.only_consequences;
        }
        for name in &self.simpler {
            if !plan.simplify(name) {
                return Err(format!("unknown simplification {name}"));
            }
        }
        plan.kept_faults = self.strikes.as_ref().map(|strikes| strikes.iter().copied().collect());
        Ok(plan)
    }
}

fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|error| format!("{text}: {error}"))
}

fn range(text: &str) -> Result<(u64, u64), String> {
    let (first, end) = text.split_once("..").unwrap_or(("0", text));
    Ok((number(first)?, number(end)?))
}

fn kind(flag: &str) -> Result<RunKind, String> {
    let known = RunKind::FLAGS.iter().find(|(known, _)| *known == flag);
    known.map(|(_, kind)| *kind).ok_or_else(|| format!("unknown argument {flag}"))
}

fn sabotage(name: &str) -> Result<Sabotage, String> {
    let known = Sabotage::ALL.iter().find(|sabotage| format!("{sabotage:?}") == name);
    known
        .copied()
        .ok_or_else(|| format!("unknown sabotage {name}, expected one of {:?}", Sabotage::ALL))
}

fn run_one(seed: u64, arguments: &Arguments) -> bool {
    let plan = match arguments.plan(seed) {
        Ok(plan) => plan,
        Err(reason) => {
            eprintln!("{reason}");
            return false;
        }
    };

    let outcome = run_plan(seed, plan);
    println!("{:#?}", outcome.plan);
    println!("{}", outcome.coverage);
    println!("{} steps, {} entries, hash {:016x}", outcome.steps, outcome.entries, outcome.hash);
    if outcome.violation.is_none() {
        return true;
    }

    if !arguments.trace {
        outcome.tail.iter().for_each(|line| println!("{line}"));
    }
    let outcome = if arguments.minimize { minimize(outcome) } else { outcome };
    println!("{}", script(&outcome));
    false
}

fn run_many(seeds: std::ops::Range<u64>, arguments: &Arguments) -> bool {
    let mut report = SuiteReport::default();
    let started = now();
    for seed in seeds {
        let before = report.runs;
        report.run(arguments.kind, seed, arguments.members, arguments.twice);
        if before / PROGRESS_RUNS < report.runs / PROGRESS_RUNS {
            println!("up to seed {seed}: {}", progress_line(&report, started));
        }
    }

    println!("{}", report.coverage);
    println!("{}", progress_line(&report, started));
    let SuiteReport { failed, differing, .. } = &report;
    for outcome in failed {
        let violation = outcome.violation.as_ref().map(ToString::to_string).unwrap_or_default();
        println!("seed {} with {} members: {violation}", outcome.seed, outcome.plan.members);
    }
    for (seed, members) in differing {
        println!("seed {seed} with {members} members: two runs differ");
    }

    let is_clean = failed.is_empty() && differing.is_empty();
    for outcome in report.failed.into_iter().take(MINIMIZED_MAX) {
        println!("\n{}", script(&minimize(outcome)));
    }
    is_clean
}

fn run_autopilot(seeds: std::ops::Range<u64>) -> bool {
    let (mut runs, mut failed) = (0, 0);
    for seed in seeds {
        runs += 1;
        if let Err(violation) = quoin_sim::autopilot::run(seed, None) {
            println!("seed {seed}: {violation}");
            failed += 1;
        }
    }
    println!("{runs} runs, {failed} failed");
    failed == 0
}

/// Prints the first seed that detects each planted bug. Returns false if any goes undetected.
fn planted(seeds: u64, only: Option<Sabotage>) -> bool {
    let mut is_complete = true;
    for &sabotage in Sabotage::ALL.iter().filter(|it| only.is_none_or(|only| only == **it)) {
        match first_found(sabotage, false, 0..seeds) {
            Some(outcome) => {
                let what = outcome.violation.map(|violation| violation.message).unwrap_or_default();
                let what: String = what.chars().take(100).collect();
                println!("{sabotage:?}: seed {}: {what}", outcome.seed);
            }
            None => {
                println!("{sabotage:?}: not found by {seeds} seeds");
                is_complete = false;
            }
        }
    }
    is_complete
}

fn progress_line(report: &SuiteReport, started: Duration) -> String {
    let SuiteReport { runs, steps, entries, failed, simulated_us, .. } = report;
    let took = (now() - started).as_secs_f64().max(0.001);
    let simulated_s = simulated_us / 1_000_000;
    format!(
        "{runs} runs, {} failed, {steps} steps, {entries} entries, {simulated_s} s \
         simulated in {took:.1} s: {:.1} runs/s, {:.0}x real time",
        failed.len(),
        *runs as f64 / took,
        simulated_s as f64 / took
    )
}

/// Returns the real time since the first call. Simulated runs never use it.
#[expect(clippy::disallowed_methods, reason = "only used to report speed")]
fn now() -> Duration {
    use std::sync::LazyLock;
    use std::time::Instant;
    static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
    STARTED.elapsed()
}
