//! Draws a layout, a workload, and rounds of faults and operator actions from one seed.
//!
//! `CHAOS_SEEDS` lists seeds and ranges, such as `0..200`. `CHAOS_JOBS` seeds run at once.
//!
//! To test the checks, run seeds 4, 6, 9, 13, 44, 75, 127 and 169 with the programs of 674a663.
//! Each exposes a fault, though not in every run, because a seed does not determine who leads.

use std::time::Duration;

use quoin_tests::checker::check;
use quoin_tests::deployment::{ClusterLayout, Deployment};
use quoin_tests::load::{Load, read_everywhere, runtime};
use quoin_tests::lockers::{self, Lockers};
use quoin_tests::programs::{repetitions, slow_tests};
use quoin_tests::rng::Rng;
use quoin_tests::seeds::{self, IsolatedTest};
use quoin_tests::tenants::Tenants;
use quoin_tests::witness::Witnesses;
use quoin_tests::{links, wait};

use super::{procedures, rewrites, round};

const SEEDS: &str = "CHAOS_SEEDS";
const ROUNDS: usize = 2;
/// The load is light, because several seeds share a core.
const PACE: Duration = Duration::from_millis(300);

#[test]
fn features_keep_their_promises_together() {
    let seeds = seeds::selected(SEEDS, if slow_tests() { "0..12" } else { "0..3" });
    if links::is_isolated() {
        return seeds.into_iter().for_each(run);
    }

    let test = IsolatedTest::current();
    let jobs = repetitions("CHAOS_JOBS", 3, 2);
    seeds::run_all(&seeds, jobs, |seed| test.run(SEEDS, &seed.to_string()));
}

fn run(seed: u64) {
    let mut rng = Rng::new(seed);
    let layout = ClusterLayout::draw(&mut rng);
    eprintln!("{layout:?}");
    let has_v2 = rng.chance(40) && layout.foreign.is_none() && !layout.has_tls;
    let mut site = Deployment::start(layout);
    eprintln!("in {}", site.dir().display());
    if has_v2 {
        site.until_ok(&["set", "/old", "v2"]);
    }

    let workload = DrawnWorkload::start(&site.endpoints, &mut rng);
    for _ in 0..ROUNDS {
        round::run(&mut site, &mut rng.fork());
        procedures::run(&mut site, &mut rng.fork());
    }

    let mut serving = site.repair().voters();
    serving.extend(site.layout.replica());
    workload.judge(&serving.iter().map(|at| site.endpoints[*at].clone()).collect::<Vec<_>>());
    for at in serving.into_iter().filter(|_| has_v2) {
        assert_eq!(site.ctl([at]).env("ETCDCTL_API", "2").ok(&["get", "/old"]), "v2\n");
    }
    rewrites::run(&mut site, &mut rng);
    (0..=site.witness()).for_each(|at| site.kill(at));
}

/// Any part may be missing, because an idle cluster hides other faults than a busy one.
struct DrawnWorkload {
    load: Option<Load>,
    watchers: Option<Witnesses>,
    tenants: Option<Tenants>,
    lockers: Option<Lockers>,
}

impl DrawnWorkload {
    fn start(endpoints: &[String], rng: &mut Rng) -> Self {
        let is_busy = rng.chance(80);
        let [watches, leases, locks] = [50, 25, 40].map(|percent| rng.chance(percent) && is_busy);
        let padding = *rng.pick(&[0, 200_000]);
        eprintln!(
            "busy {is_busy}, watches {watches}, leases {leases}, locks {locks} ({padding} B)"
        );
        Self {
            load: is_busy.then(|| Load::start_paced(endpoints, rng, PACE)),
            watchers: watches.then(|| Witnesses::start(endpoints)),
            tenants: leases.then(|| Tenants::start(endpoints, rng)),
            lockers: locks.then(|| Lockers::start(endpoints, padding)),
        }
    }

    fn judge(self, endpoints: &[String]) {
        let operations = self.load.map(Load::stop).unwrap_or_default();
        if let Some(lockers) = self.lockers {
            lockers.stop();
        }
        let leases = self.tenants.map(|tenants| tenants.judge_at(&endpoints[0]).unwrap());

        let history = wait::until_ok("all members have the same history", || {
            runtime().block_on(read_everywhere(endpoints))
        });
        let summary = check(&operations, &history).unwrap();
        assert!(operations.is_empty() || summary.answered > 0);
        let events = self.watchers.map(|watchers| watchers.judge(&history).unwrap());
        let locks = lockers::check(&history).unwrap();
        eprintln!("{summary:?}, events {events:?}, leases {leases:?}, locks {locks}");
    }
}
