//! One fault, and one more event while it lasts.
//!
//! Writes must continue if the layout can spare the victim, after a removal that the cluster has
//! accepted, and after as many further failures as `status` promises to tolerate. The health
//! indicators must agree with the writes, both under the fault and after the repair.

use std::time::Duration;

use quoin_tests::deployment::{ActiveFault, Deployment, DeploymentFault as Fault};
use quoin_tests::indicators::ClusterCondition;
use quoin_tests::rng::Rng;
use quoin_tests::wait;

/// The age up to which evidence of health is documented to count, with a margin.
const EVIDENCE_AGE: Duration = Duration::from_secs(15);
/// The age of a fault at which the indicators are first read. A reading can take 7 s, so it
/// completes by [`EVIDENCE_AGE`].
const FIRST_READING_AGE: Duration = Duration::from_secs(8);
/// How long the members get to elect a leader that they must not have.
pub(super) const ELECTION_WAIT: Duration = Duration::from_secs(6);

pub(super) fn run(site: &mut Deployment, rng: &mut Rng) {
    let voters = site.repair().voters();
    let fault = *rng.pick(&Fault::all(&site.layout));
    let candidates: Vec<usize> = voters.iter().copied().chain(site.layout.replica()).collect();
    let victim = if fault == Fault::FullDisk { 0 } else { *rng.pick(&candidates) };
    eprintln!("{fault:?} at {victim} of {voters:?}");

    let active = site.inject(fault, victim);
    if rng.chance(20) {
        site.endure(&active, Duration::from_millis(300 + rng.below(1500)));
        site.clear(active);
    } else {
        site.endure(&active, FIRST_READING_AGE);
        let indicators = site.indicators();
        std::thread::scope(|scope| {
            scope.spawn(|| indicators.check(ClusterCondition::Faulty, "under the fault"));
            site.endure(&active, EVIDENCE_AGE - FIRST_READING_AGE);
            check_progress(site, &active, voters.contains(&victim));
        });
        aggravate(site, active, rng);
    }

    site.repair();
    site.indicators().check(ClusterCondition::Healthy, "after the repair");
    if rng.chance(50) {
        check_tolerance(site, None, rng);
    }
}

fn check_progress(site: &mut Deployment, active: &ActiveFault, is_voter: bool) {
    use Fault::*;

    let is_harmless =
        matches!(active.fault, SlowDisk | SlowWitness(_) | UnwritableWitness | WitnessCut);
    // An etcd leader with a hung disk keeps leading.
    let is_handled = site.layout.foreign.is_none() || active.fault != HungDisk;
    if !is_voter || is_harmless || (site.layout.tolerance() > 0 && is_handled) {
        site.wait_for_writes("with a healthy quorum");
    }

    let is_total = matches!(active.fault, Killed | Crashing | Frozen | Split | Mute | HungDisk);
    if is_total
        && site.layout.has_autopilot
        && site.layout.voters > 2
        && site.layout.foreign.is_none()
    {
        wait::until_ok("the spare replaces the victim", || {
            site.endure(active, Duration::from_millis(500));
            let status = site.status();
            let voters = status.voters();
            let is_replaced =
                voters.len() == site.layout.voters && !voters.contains(&active.victim);
            if is_replaced { Ok(()) } else { Err(status.json) }
        });
    }
}

fn aggravate(site: &mut Deployment, active: ActiveFault, rng: &mut Rng) {
    // etcd gives no evidence, so only its silence shows.
    let is_visible = site.layout.foreign.is_none() || active.fault == Fault::Killed;
    match rng.below(10) {
        0..6 if is_visible => check_tolerance(site, Some(active.victim), rng),
        6 | 7 if is_visible => remove_voter(site, rng),
        _ => return cut_power(site, active, rng),
    }
    site.clear(active);
}

/// Kills as many voters other than `spared` as `status` allows, usually the leader first.
pub(super) fn check_tolerance(site: &mut Deployment, spared: Option<usize>, rng: &mut Rng) {
    let status = site.status();
    let mut voters = status.voters();
    voters.retain(|at| Some(*at) != spared);
    if rng.chance(30) {
        voters.reverse();
    }
    voters.truncate(status.tolerance());
    eprintln!("status tolerates the loss of {voters:?}");

    if !voters.is_empty() {
        voters.into_iter().for_each(|at| site.kill(at));
        site.wait_for_writes(&format!("as status has promised in {}", status.json));
    }
}

fn remove_voter(site: &mut Deployment, rng: &mut Rng) {
    let status = site.status();
    let Some(leader) = status.leader() else { return };
    let removed = *rng.pick(&status.voters());
    let outcome = site.ctl([leader]).run(&["member", "remove", status.id(removed)]);
    eprintln!("the removal of {removed} exits with {}", outcome.code);
    if outcome.code == 0 {
        site.wait_for_writes("after an accepted removal");
    }
}

/// Kills all voters. Of two with a witness, one may then start without its volume.
fn cut_power(site: &mut Deployment, active: ActiveFault, rng: &mut Rng) {
    let voters = site.status().voters();
    eprintln!("power cut of {voters:?}");
    // A process cannot exit while its disk hangs.
    for &at in &voters {
        if site.is_running(at) {
            site.server(at).signal(rustix::process::Signal::KILL);
        }
    }
    site.clear(active);
    voters.iter().for_each(|at| site.kill(*at));

    if let Some(replica) =
        site.layout.replica().filter(|at| !voters.is_empty() && site.is_running(*at))
    {
        wait::until("the replica notices the lost leader", || {
            Deployment::probe(replica, "/metrics").is_none_or(|it| it.contains("has_leader 0"))
        });
    }

    let layout = &site.layout;
    if layout.has_witness && layout.voters == 2 && !layout.has_autopilot && layout.foreign.is_none()
    {
        start_unmounted(site, *rng.pick(&[0, 1]));
    }
}

fn start_unmounted(site: &mut Deployment, at: usize) {
    eprintln!("{at} starts without its volume");
    let dir = site.members[at].data_dir.clone();
    let aside = dir.with_extension("unmounted");
    std::fs::rename(&dir, &aside).expect("the member has run");
    site.spawn(at);
    std::thread::sleep(Duration::from_secs(1));
    site.spawn(1 - at);

    // Once the member has acknowledged entries, its volume would be an old copy.
    if wait::within(ELECTION_WAIT, || site.accepts_write(at).then_some(()).ok_or(())).is_ok() {
        return std::fs::remove_dir_all(aside).expect("the volume exists");
    }
    site.kill(1 - at);
    site.wipe(at);
    std::fs::rename(&aside, &dir).expect("the volume exists");
}
