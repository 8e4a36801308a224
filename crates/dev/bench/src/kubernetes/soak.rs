//! Runs the Kubernetes workload for a long time, to find resources that keep growing.
//!
//! Compactions, continuous backups, snapshot saves and restarts accompany the load. The first
//! member is never restarted, so that its leaks accumulate. The others are killed in turn. The
//! clients move to the remaining members for a restart, and return after it.

mod series;
mod trend;

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use super::objects::ObjectCatalog;
use super::population::{ObjectCounts, Population};
use super::{TrafficOptions, preload, traffic};
use crate::Error;
use crate::compare::{BenchCluster, BenchDir, LARGE_QUOTA};
use crate::figures::{Figures, ServerPlan};

pub use series::SoakSeries;

/// The resolution of the schedule.
const TICK: Duration = Duration::from_millis(100);
/// The backup's retention, in snapshot intervals.
const RETAINED_INTERVALS: u64 = 2;

/// Options for the soak test. An interval of zero disables its task.
#[derive(Clone, Debug)]
pub struct SoakOptions {
    /// The server. Only the one under test runs, once.
    pub servers: ServerPlan,
    /// The program that saves the snapshots.
    pub etcdctl: PathBuf,
    /// The objects to preload.
    pub counts: ObjectCounts,
    /// Number of distinct pod templates.
    pub applications: usize,
    /// Seed for the objects and the order of writes.
    pub seed: u64,
    /// The load.
    pub traffic: TrafficOptions,
    /// Duration of the load.
    pub duration: Duration,
    /// Time between samples.
    pub sample_interval: Duration,
    /// Time between compactions. Each keeps the history of one interval.
    pub compaction_interval: Duration,
    /// Time between the snapshots of the continuous backup.
    pub backup_interval: Duration,
    /// Time between runs of `etcdctl snapshot save`.
    pub snapshot_interval: Duration,
    /// Time between restarts.
    pub restart_interval: Duration,
}

/// The state of the periodic tasks.
struct SoakRun<'a> {
    options: &'a SoakOptions,
    progress: &'a mut dyn FnMut(&str),
    start: Instant,
    samples: SoakTimer,
    compactions: SoakTimer,
    snapshots: SoakTimer,
    restarts: SoakTimer,
    /// The target of the next compaction.
    revision: i64,
    series: SoakSeries,
}

/// A periodic timer that skips missed periods.
struct SoakTimer {
    interval: Duration,
    periods: u128,
}

/// Runs the soak test, reporting each task and the clients' results to `progress`.
pub fn run(options: &SoakOptions, progress: &mut dyn FnMut(&str)) -> Result<SoakSeries, Error> {
    if options.servers.members < 3 {
        return Err(Error::Usage("restarts under load need --members 3 or more".to_owned()));
    }
    let catalog = ObjectCatalog::new(options.applications, options.seed)?;
    let mut population = Population::new(&catalog, options.counts, options.seed);

    let directory = BenchDir::create(&options.servers.directory)?;
    let interval_s = options.backup_interval.as_secs();
    let mut flags = vec![LARGE_QUOTA.to_owned()];
    let mut backup = None;
    if interval_s > 0 {
        let path = directory.path.canonicalize().map_err(|cause| Error::io("--dir", cause))?;
        flags.push(format!("--backup-to=file://{}", path.display()));
        flags.push(format!("--backup-snapshot-interval={interval_s}s"));
        flags.push(format!("--backup-retention={}s", RETAINED_INTERVALS * interval_s));
        backup = Some(path);
    }
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();

    options.servers.under_test().run(&flags, true, |cluster| {
        preload::run(&cluster.target(), &mut population)?;
        cluster.wait_until_caught_up()?;

        let mut run = SoakRun {
            options,
            progress,
            start: Instant::now(),
            samples: SoakTimer::new(options.sample_interval),
            compactions: SoakTimer::new(options.compaction_interval),
            snapshots: SoakTimer::new(options.snapshot_interval),
            restarts: SoakTimer::new(options.restart_interval),
            revision: cluster.revision()?,
            series: SoakSeries::new(options.servers.members, backup),
        };
        if let Err(error) = run.load(cluster, &mut population) {
            (run.progress)(&format!("the samples before the failure:\n{}", run.series));
            return Err(error);
        }
        Ok(run.series)
    })
}

impl SoakRun<'_> {
    /// Alternates between load on all members and a restart under load.
    fn load(
        &mut self,
        cluster: &mut BenchCluster,
        population: &mut Population<'_>,
    ) -> Result<(), Error> {
        let options = self.options;
        for member in (1..options.servers.members).cycle() {
            let mut target = cluster.target();
            let tasks = || self.run_tasks(cluster);
            let (results, ()) = traffic::run(&target, &options.traffic, population, tasks)?;
            self.log_traffic("load on all members", &results);
            if results.writes.all.count() == 0 && results.writes.failed > 0 {
                return Err(Error::Server("the cluster rejected every write".to_owned()));
            }
            if self.start.elapsed() >= options.duration {
                break;
            }

            target.endpoints.remove(member);
            let (results, ()) = traffic::run(&target, &options.traffic, population, || {
                cluster.restart(member)?;
                cluster.wait_until_caught_up()
            })?;
            self.log_traffic(&format!("restart of m{member}"), &results);
        }
        Ok(())
    }

    /// Runs the periodic tasks until a restart is due or the test completes.
    fn run_tasks(&mut self, cluster: &mut BenchCluster) -> Result<(), Error> {
        loop {
            thread::sleep(TICK);
            cluster.check_running()?;

            let now = self.start.elapsed();
            if self.samples.fires(now) {
                self.series.sample(now, cluster)?;
            }
            if now >= self.options.duration {
                return Ok(());
            }

            if self.compactions.fires(now) {
                cluster.compact(self.revision, false)?;
                self.log(&format!("compacted to revision {}", self.revision));
                self.revision = cluster.revision()?;
            }
            if self.snapshots.fires(now) {
                let bytes = cluster.save_snapshot(&self.options.etcdctl)?;
                self.log(&format!("saved a snapshot of {bytes} bytes"));
            }
            if self.restarts.fires(now) {
                return Ok(());
            }
        }
    }

    fn log_traffic(&mut self, phase: &str, results: &traffic::TrafficResults) {
        let mut figures = Figures::default();
        results.report("", &mut figures);
        self.log(&format!("{phase}: {figures}"));
    }

    fn log(&mut self, message: &str) {
        (self.progress)(&format!("{} s: {message}", self.start.elapsed().as_secs()));
    }
}

impl SoakTimer {
    fn new(interval: Duration) -> Self {
        Self { interval, periods: 0 }
    }

    /// Returns whether a period has elapsed since the previous call.
    fn fires(&mut self, elapsed: Duration) -> bool {
        let periods = elapsed.as_millis().checked_div(self.interval.as_millis()).unwrap_or(0);
        std::mem::replace(&mut self.periods, periods) < periods
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timer_skips_missed_periods_and_zero_disables_it() {
        let mut timer = SoakTimer::new(Duration::from_secs(10));
        let fired = [9, 10, 11, 45, 46].map(|now| timer.fires(Duration::from_secs(now)));
        assert_eq!(fired, [false, true, false, true, false]);
        assert!(!SoakTimer::new(Duration::ZERO).fires(Duration::MAX));
    }
}
