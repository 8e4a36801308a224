//! The documented procedures, on a healthy cluster of any layout. `rewrites` has those that discard
//! a part of the history.

use quoin_tests::deployment::{Deployment, StatusReport};
use quoin_tests::rng::Rng;
use quoin_tests::wait;

pub(super) fn run(site: &mut Deployment, rng: &mut Rng) {
    let status = site.repair();
    let voter = *rng.pick(&status.voters());
    let names = ["restart", "upgrade", "move-leader", "replace", "backup", "witness"];
    let name = *rng.pick(&names);
    eprintln!("{name} at {voter} of {:?}", status.voters());

    match name {
        "move-leader" => drop(site.until_ok(&["move-leader", status.id(voter)])),
        "replace"
            if site.layout.has_autopilot && site.layout.foreign.is_none() && rng.chance(50) =>
        {
            retire(site, voter);
        }
        "replace" if site.layout.tolerance() > 0 => replace(site, &status, voter),
        "backup" => {
            site.until_ok(&["snapshot", "save", &site.dir().join("saved").display().to_string()]);
            site.until_ok(&["defrag"]);
        }
        "witness" if site.layout.has_witness => {
            if rng.chance(50) {
                site.until_ok(&["witness", "remove"]);
            }
            site.until_ok(&["witness", "set", &site.peer_url(site.witness())]);
        }
        "upgrade" => {
            site.layout.foreign = None;
            restart_all(site);
        }
        _ => restart_all(site),
    }
}

/// Restarts one machine at a time, each as soon as the previous one is ready.
fn restart_all(site: &mut Deployment) {
    for at in (0..site.members.len()).rev() {
        site.server(at).terminate(wait::DEADLINE).unwrap();
        if site.layout.tolerance() > 0 {
            site.wait_for_writes("during a rolling restart");
        }

        site.spawn(at);
        if site.layout.has_autopilot {
            // The grace period is so short that the member may have been replaced.
            site.repair();
        } else {
            wait::until("the member is ready", || Deployment::probe(at, "/readyz").is_some());
        }
    }
}

/// Retires a voter. The next repair starts its machine as a blank node.
fn retire(site: &mut Deployment, voter: usize) {
    site.server(voter).terminate(wait::DEADLINE).unwrap();
    site.set(voter, "autopilot-retire", "true");
    site.spawn(voter);
    let exit = site.server(voter).wait_exit(wait::DEADLINE);
    assert!(exit.is_some_and(|exit| exit.success()), "the retired member's exit: {exit:?}");

    site.wait_for_writes("after a retirement");
    site.wipe(voter);
    site.set(voter, "autopilot-retire", "false");
}

/// Loses the disk of a voter. The next repair adds the machine again.
fn replace(site: &mut Deployment, status: &StatusReport, voter: usize) {
    site.wipe(voter);
    if !site.layout.has_autopilot || site.layout.voters == 2 {
        wait::until("the member is removed", || {
            let writer = site.wait_for_writes("after the loss of a disk");
            let outcome = site.ctl([writer]).run(&["member", "remove", status.id(voter)]);
            outcome.code == 0 || outcome.stderr.contains("not found")
        });
    }
}
