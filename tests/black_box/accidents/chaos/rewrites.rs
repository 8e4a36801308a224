//! The procedures that discard a part of the history. They run after the workload has been judged.
//!
//! A restore and a recovery each leave two sides with one cluster ID. Once these can reach each
//! other, at most one may acknowledge writes.

use quoin_tests::cluster::{Member, SAME_IDS};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::deployment::{Deployment, DeploymentFault};
use quoin_tests::indicators::ClusterCondition;
use quoin_tests::programs::{slow_tests, subject_etcdutl};
use quoin_tests::rng::Rng;
use quoin_tests::wait;
use serde_json::Value;

use super::round;

const SENTINEL: &str = "marker";

pub(super) fn run(site: &mut Deployment, rng: &mut Rng) {
    let [recovers, compacts, restores] = [30, 40, 30].map(|percent| rng.chance(percent));
    if compacts {
        compact(site, rng);
    }
    if restores {
        restore(site);
        round::check_tolerance(site, None, rng);
    }
    if recovers {
        recover(site, rng);
    }
}

/// Compacts while as many voters are down as `status` allows.
fn compact(site: &mut Deployment, rng: &mut Rng) {
    eprintln!("compact");
    round::check_tolerance(site, None, rng);
    let printed = site.until_ok(&["put", SENTINEL, "compacted", "-w", "json"]);
    let response: Value = serde_json::from_str(&printed).unwrap();
    let revision = response["header"]["revision"].to_string();
    wait::until("the revision is compacted", || {
        let writer = site.wait_for_writes("during a compaction");
        let outcome = site.ctl([writer]).run(&["compaction", "--physical", &revision]);
        outcome.code == 0 || outcome.stderr.contains("has been compacted")
    });

    check_sentinel(site, "compacted");
}

/// Restores one voter while the others run, and then the first voters from the same snapshot. The
/// other machines start without data.
fn restore(site: &mut Deployment) {
    eprintln!("restore");
    let file = site.dir().join("restored").display().to_string();
    site.until_ok(&["put", SENTINEL, "saved"]);
    site.until_ok(&["snapshot", "save", &file]);
    site.until_ok(&["put", SENTINEL, "lost"]);

    site.wipe(0);
    start_restored(site, 0, &file);
    check_one_side(site, 0);

    (0..site.members.len()).for_each(|at| site.wipe(at));
    // Only this release opens the directories that its `etcdutl` writes.
    site.layout.foreign = None;
    (0..site.layout.voters).for_each(|at| start_restored(site, at, &file));

    check_sentinel(site, "saved");
    if slow_tests() {
        site.indicators().check(ClusterCondition::Healthy, "after the restore");
    }
}

fn start_restored(site: &mut Deployment, at: usize, snapshot: &str) {
    let initial_cluster = site.initial_cluster(0..site.layout.voters);
    let member = Member { initial_cluster, ..site.members[at].clone() };
    member.restore(&subject_etcdutl(), snapshot, &[SAME_IDS]).success();
    site.spawn(at);
}

fn check_sentinel(site: &mut Deployment, expected: &str) {
    for at in site.repair().voters().into_iter().chain(site.layout.replica()) {
        let value = site.ctl([at]).until_ok(&["get", SENTINEL, "--print-value-only"]);
        assert_eq!(value.trim_end(), expected, "at {at}");
    }
}

/// Recovers a voter that is cut off. The others may continue only as a majority, and then one
/// side stops when the network heals.
fn recover(site: &mut Deployment, rng: &mut Rng) {
    let voters = site.repair().voters();
    let survivor = *rng.pick(&voters);
    eprintln!("recover at {survivor} of {voters:?}");
    site.kill(survivor);
    let split = site.inject(DeploymentFault::Split, survivor);
    if site.layout.tolerance() > 0 {
        site.wait_for_writes("before the recovery");
    }

    let dir = site.members[survivor].data_dir.display().to_string();
    if site.layout.foreign.take().is_some() {
        site.set(survivor, "force-new-cluster", "true");
    } else {
        Etcdctl::bare(&subject_etcdutl()).ok(&["recover", "--yes", "--data-dir", &dir]);
    }
    site.spawn(survivor);
    wait::until("the recovered member writes", || site.accepts_write(survivor));

    if let [one, two] = voters[..] {
        let other = one + two - survivor;
        wait::until("the other half stops", || (0..3).all(|_| !site.accepts_write(other)));
    }

    site.clear(split);
    check_one_side(site, survivor);
}

/// Checks that the machine `lone` and the others stop acknowledging writes at the same time. The
/// slow variant also checks that they do not start again.
fn check_one_side(site: &Deployment, lone: usize) {
    let others = || (0..site.members.len()).filter(move |at| *at != lone);
    // The second write through `lone` rules out that one side has just taken over from the other.
    let both_serve = || {
        site.accepts_write(lone)
            && others().any(|at| site.accepts_write(at) && lists(site, at, lone))
            && site.accepts_write(lone)
    };

    wait::until("one side stops", || !both_serve());
    if slow_tests() {
        let relapse = wait::within(round::ELECTION_WAIT, || both_serve().then_some(()).ok_or(()));
        assert!(relapse.is_err(), "both sides serve: {}", site.status().json);
    }
}

/// Returns whether the machine `at` has `member` in its member list. Once autopilot has replaced a
/// recovered member, neither side lists the other, and both are documented to serve.
fn lists(site: &Deployment, at: usize, member: usize) -> bool {
    let list = site.ctl([at]).run(&["member", "list"]);
    list.code != 0 || list.stdout.contains(&site.peer_url(member))
}
