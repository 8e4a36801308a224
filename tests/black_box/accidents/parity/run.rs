//! Runs a scenario on one implementation, and prints what the user sees after each step.

use std::fs;
use std::time::Duration;

use quoin_tests::managed::{Goal, Programs};
use quoin_tests::member_files;

use super::accidents::Accident;
use super::incident::copy_volume;
use super::observation::{Check, Observation};
use super::scenario::{Incident, Scenario};
use super::site::{BACKUP, Site};

/// Starts each line of output that describes a step.
const STEP: &str = "step ";

/// After a step, members that exit are restarted this often. A member in a crash loop then stays
/// down, instead of being observed at a random moment.
const RESTARTS: usize = 3;
const RESTART_PAUSE: Duration = Duration::from_secs(2);

/// A cluster has settled once all checks pass, or the same ones fail this many times in a row.
const SETTLED_CHECKS: usize = 3;
const CHECKS_MAX: usize = 12;
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// The state of the cluster after a step. Both runs of a scenario have the same steps.
#[derive(Clone, Debug)]
pub(super) struct Step {
    /// The step's name, and then that of an overlapping accident.
    pub(super) causes: Vec<String>,
    pub(super) seen: Observation,
}

impl Step {
    pub(super) fn parse_all(output: &str) -> Vec<Self> {
        let step = |line: &str| {
            let (causes, failures) = line.split_once(':').expect("causes and failures");
            let causes = causes.split(" with ").map(str::to_owned).collect();
            Self { causes, seen: Observation::parse(failures) }
        };
        output.lines().filter_map(|line| line.strip_prefix(STEP)).map(step).collect()
    }
}

struct Run {
    site: Site,
    partitions_sides: bool,
    /// The other accident, in the steps that two overlapping ones affect.
    overlapping: Option<Accident>,
    /// The failures of the last step, as `tests/clients/go/observe` has reported them.
    last: String,
}

/// # Panics
/// If the cluster cannot be built, or if quoin panics.
pub(super) fn run(scenario: &Scenario, programs: Programs) {
    // The test harness has left a line unfinished.
    println!();
    let Scenario { first, second, partitions_sides, .. } = *scenario;
    let site = build(scenario, programs);
    let mut run = Run { site, partitions_sides, overlapping: None, last: String::new() };

    if first.accident.lasts() {
        run.episode(first, second);
    } else {
        scenario.incidents().for_each(|incident| run.episode(incident, None));
    }
    run.strike(Incident { accident: Accident::PowerCut, ..first });

    let files = member_files::files_under(run.site.cluster.dir());
    for path in files.iter().filter(|path| path.extension().is_some_and(|it| it == "log")) {
        let text = fs::read_to_string(path).unwrap();
        let panic = text.lines().find(|line| line.contains("panicked at"));
        assert_eq!(panic, None, "{}", path.display());
    }
}

fn build(scenario: &Scenario, programs: Programs) -> Site {
    let mut site = Site::prepare(scenario, programs);
    if scenario.first.accident.starts_on_etcd() {
        site.deploy(Programs::reference());
    } else {
        site.deploy_own_programs();
    }

    let installed = site.install(|site| {
        if scenario.has(Accident::RevertedToSoleMember) {
            copy_volume(site, 0, "alone").unwrap();
        }
    });
    installed.unwrap_or_else(|error| panic!("{error}\n{}", site.cluster.logs()));

    if scenario.is_busy {
        site.user.run("busy");
    }
    // This gives an idle cluster some acknowledged writes.
    site.user.run("check");
    site
}

impl Run {
    /// Takes the cluster through an accident, `meanwhile` another, their repair, and the recovery
    /// of what is still broken.
    fn episode(&mut self, incident: Incident, meanwhile: Option<Incident>) {
        let prepared = self.site.back_up().and_then(|()| self.site.move_leader(incident.leader));
        let goal = incident.strike(&mut self.site);
        self.observe(&format!("{:?}", incident.accident), prepared.and(goal));
        if incident.accident == Accident::FormerMembersReturn {
            self.lose_each_side(incident);
        }

        if let Some(inner) = meanwhile {
            self.overlapping = Some(incident.accident);
            self.strike(inner);
            self.repair(inner);
            self.overlapping = Some(inner.accident);
        }
        self.repair(incident);
        self.overlapping = None;

        let name = format!("{:?} recovered", incident.accident);
        let seen = Observation::parse(&self.last);
        if seen.is_clean() {
            return println!("{STEP}{name}:");
        }
        let goal = self.recover(&seen);
        self.observe(&name, goal);
    }

    /// Reboots or cuts off the recovered member, and then the former ones, while clients contend
    /// for locks.
    fn lose_each_side(&mut self, Incident { accident, victim, .. }: Incident) {
        let former: Vec<usize> = self.site.everyone().filter(|at| *at != victim).collect();
        self.site.user.run("contend");
        let mut goal = self.site.wait_for_writes(victim);
        // The recovered side grants the first lock before it goes away.
        std::thread::sleep(RESTART_PAUSE);

        for (name, side) in [("the recovered side", vec![victim]), ("the former side", former)] {
            if self.partitions_sides {
                Site::cut_off(&side);
            } else {
                side.iter().for_each(|at| self.site.power_off(*at));
            }
            self.observe(&format!("loss of {name} with {accident:?}"), goal);

            if self.partitions_sides {
                Site::cut_off(&[]);
            } else {
                side.iter().for_each(|at| self.site.start(*at));
            }
            goal = self.site.wait_for_writes(victim);
        }
        self.observe(&format!("return of both sides with {accident:?}"), goal);
    }

    fn strike(&mut self, incident: Incident) {
        let goal = incident.strike(&mut self.site);
        self.observe(&format!("{:?}", incident.accident), goal);
    }

    fn repair(&mut self, incident: Incident) {
        if let Some(goal) = incident.repair(&mut self.site) {
            self.observe(&format!("{:?} repaired", incident.accident), goal);
        }
    }

    /// Replaces a broken minority. Without a sound majority, restores the backup on all members.
    fn recover(&mut self, seen: &Observation) -> Goal {
        let site = &mut self.site;
        let is_sound = |at: &usize| {
            let name = &site.cluster.members[*at].name;
            [Check::Write, Check::OldWrites, Check::NewWrites]
                .iter()
                .all(|it| !seen.fails(*it, name))
        };
        let (sound, broken): (Vec<usize>, Vec<usize>) = site.everyone().partition(is_sound);

        if sound.len() <= broken.len() {
            return site.restore_cluster(|_| BACKUP);
        }
        broken.iter().for_each(|at| site.power_off(*at));
        broken.into_iter().try_for_each(|at| site.replace(at, sound[0]))
    }

    fn observe(&mut self, name: &str, goal: Goal) {
        for _ in 0..RESTARTS {
            self.site.supervise();
            std::thread::sleep(RESTART_PAUSE);
        }
        self.last = self.settled_failures();

        let other = self.overlapping.map(|it| format!(" with {it:?}")).unwrap_or_default();
        let missed = goal.err().map(|error| format!("Goal@all: {}\t", error.trim()));
        println!("{STEP}{name}{other}: {}{}", missed.unwrap_or_default(), self.last.trim());
        self.print_exits();
    }

    fn settled_failures(&mut self) -> String {
        let mut failures = self.site.user.run("check");
        let mut repeats = 1;
        let mut second_holder = None;
        for _ in 1..CHECKS_MAX {
            let lock = failures.trim().split('\t').find(|it| it.starts_with("Lock@"));
            second_holder = second_holder.or(lock.map(str::to_owned));
            let seen = Observation::parse(&failures);
            if seen.is_clean() || repeats == SETTLED_CHECKS {
                break;
            }
            std::thread::sleep(CHECK_PAUSE);
            failures = self.site.user.run("check");
            repeats = if Observation::parse(&failures) == seen { repeats + 1 } else { 1 };
        }

        // A second holder counts even if the cluster has settled since.
        format!("{}\t{}", failures.trim(), second_holder.unwrap_or_default())
    }

    /// Prints the last error of each member that has exited, to explain a difference.
    fn print_exits(&mut self) {
        let everyone = self.site.everyone();
        let cluster = &mut self.site.cluster;
        for at in everyone {
            if cluster.is_up(at) && !cluster.is_running(at) {
                let log = cluster.server(at).log_text();
                let levels = ["\"error\"", "\"fatal\"", "panic"];
                let error = log.lines().rfind(|line| levels.iter().any(|it| line.contains(it)));
                println!("m{} has exited: {:.500}", at + 1, error.unwrap_or_default());
            }
        }
    }
}
