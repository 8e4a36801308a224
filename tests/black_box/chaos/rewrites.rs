//! The procedures that discard a part of the history. They run after the workload has been judged.

use quoin_tests::cluster::{Member, SAME_IDS};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::deployment::{Deployment, DeploymentFault};
use quoin_tests::programs::subject_etcdutl;
use quoin_tests::rng::Rng;
use quoin_tests::wait;
use serde_json::Value;

use super::round;

const MARKER: &str = "marker";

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
    let printed = site.until_ok(&["put", MARKER, "compacted", "-w", "json"]);
    let response: Value = serde_json::from_str(&printed).unwrap();
    let revision = response["header"]["revision"].to_string();
    wait::until("the revision is compacted", || {
        let writer = site.wait_for_writes("during a compaction");
        let outcome = site.ctl([writer]).run(&["compaction", "--physical", &revision]);
        outcome.code == 0 || outcome.stderr.contains("has been compacted")
    });

    check_marker(site, "compacted");
}

/// Restores the first voters from one snapshot. The other machines start without data.
fn restore(site: &mut Deployment) {
    eprintln!("restore");
    let file = site.dir().join("restored").display().to_string();
    site.until_ok(&["put", MARKER, "saved"]);
    site.until_ok(&["snapshot", "save", &file]);
    site.until_ok(&["put", MARKER, "lost"]);

    (0..site.members.len()).for_each(|at| site.wipe(at));
    // Only this release opens the directories that its `etcdutl` writes.
    site.layout.foreign = None;
    let voters = 0..site.layout.voters;
    for at in voters.clone() {
        let initial_cluster = site.initial_cluster(voters.clone());
        let member = Member { initial_cluster, ..site.members[at].clone() };
        member.restore(&subject_etcdutl(), &file, &[SAME_IDS]).success();
        site.spawn(at);
    }

    check_marker(site, "saved");
}

fn check_marker(site: &mut Deployment, expected: &str) {
    for at in site.repair().voters().into_iter().chain(site.layout.replica()) {
        let value = site.ctl([at]).until_ok(&["get", MARKER, "--print-value-only"]);
        assert_eq!(value.trim_end(), expected, "at {at}");
    }
}

/// Recovers a voter that is cut off. The others may continue only as a majority.
fn recover(site: &mut Deployment, rng: &mut Rng) {
    let voters = site.repair().voters();
    let survivor = *rng.pick(&voters);
    eprintln!("recover at {survivor} of {voters:?}");
    site.kill(survivor);
    site.inject(DeploymentFault::Split, survivor);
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
}
