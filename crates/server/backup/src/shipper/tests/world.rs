//! A single simulation run: clusters write and back up under random faults, with restores in
//! between.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fastrand::Rng;
use tempfile::TempDir;

use super::super::shared::BackupSettings;
use super::bucket::{Bucket, Faults};
use super::checker::Checker;
use super::member::{Clocks, History, Member, WAL_DIR};
use crate::{
    Error, Point, Repository, RestorePlan, RestoreTarget, Scratch, Timeline, omissions, restore,
};

const ROUNDS: usize = 60;
const ROUND_MS: u64 = 10_000;
const DAY_MS: i64 = 86_400_000;

/// Counters that show whether the runs exercised restores and pruning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) restored: usize,
    pub(super) refused: usize,
    pub(super) pruned_states: usize,
    pub(super) pruned_timelines: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Kill,
    /// A member gets a new WAL with the same entries.
    Rebuild,
    CorruptAnyObject,
    CorruptNewestBatch,
    CorruptSnapshot,
    JumpClock,
    Wipe,
    RollBack,
    /// Restores from a snapshot file: keeps the cluster ID and restarts at log index 0.
    RestoreSnapshotFile,
    /// Restores from the backup: changes the cluster ID and bumps the revision.
    RestoreBackup,
    /// A copy of a member's data directory runs alongside the cluster, with the same backup URL.
    Clone,
}

/// Each action with the percentage of runs in which it is enabled. Actions that create a second
/// history are rarer, because they cause most restores to be rejected.
const ACTIONS: [(Action, u8); 11] = [
    (Action::Kill, 40),
    (Action::Rebuild, 50),
    (Action::CorruptAnyObject, 25),
    (Action::CorruptNewestBatch, 25),
    (Action::CorruptSnapshot, 25),
    (Action::JumpClock, 40),
    (Action::Wipe, 15),
    (Action::RollBack, 15),
    (Action::RestoreSnapshotFile, 15),
    (Action::RestoreBackup, 15),
    (Action::Clone, 15),
];

struct Cluster {
    history: History,
    members: Vec<Member>,
}

struct World<'a> {
    rng: Rng,
    clocks: Clocks,
    bucket: Bucket,
    settings: BackupSettings,
    /// The original cluster, optionally followed by its clone.
    clusters: Vec<Cluster>,
    checker: Checker,
    /// The actions performed so far, with their round numbers.
    done: Vec<(usize, Action)>,
    totals: &'a mut Totals,
}

/// Runs the simulation for one seed and returns the first invariant violation.
pub(super) fn run(seed: u64, totals: &mut Totals) -> Result<(), String> {
    quoin_log::set_level(quoin_log::Level::Error);
    let (mut rng, scratch) = (Rng::with_seed(seed), TempDir::new().unwrap());
    // Enable only a few fault types per run, so that some runs exercise each type in depth.
    let is_enabled = |&(_, percent): &(Action, u8)| rng.u8(..100) < percent;
    let actions: Vec<Action> = ACTIONS.into_iter().filter(is_enabled).map(|it| it.0).collect();
    let faults = Faults { failure: rng.u8(..2) * 3, incomplete_listing: rng.u8(..2) * 20 };
    let settings = BackupSettings {
        wal_dir: WAL_DIR.into(),
        scratch_dir: scratch.path().to_owned(),
        log_interval: Duration::from_secs(3),
        snapshot_interval: Duration::from_secs(70),
        retention: Duration::from_secs(200),
        verifies: rng.u8(..8) == 0,
    };
    let (clocks, history) = (Clocks::new(), History::default());
    let member = |id| Member::new(&history, id, 0, clocks.of_another_machine());
    let members = (1..=rng.u64(1..=2)).map(member).collect();
    let (clusters, bucket) = (vec![Cluster { history, members }], Bucket::new(rng.fork(), faults));
    let (checker, done) = Default::default();
    let mut world = World { rng, clocks, bucket, settings, clusters, checker, done, totals };
    for round in 0..ROUNDS {
        if let Err(violation) = world.round(round, &actions) {
            return Err(format!("{violation}, in round {round} after {:?}", world.done));
        }
    }
    Ok(())
}

impl World<'_> {
    fn round(&mut self, round: usize, actions: &[Action]) -> Result<(), String> {
        self.clocks.advance(ROUND_MS + self.rng.u64(..500));
        for cluster in 0..self.clusters.len() {
            let history = &mut self.clusters[cluster].history;
            // A real cluster always starts with the entries that publish its members.
            let least = usize::from(history.writes.len() == history.restored);
            for _ in 0..self.rng.usize(least..3) {
                self.checker.write(history, self.clocks.elapsed());
            }
            for member in 0..self.clusters[cluster].members.len() {
                self.step(cluster, member)?;
            }
        }
        let action = self.rng.choice(actions).filter(|_| self.rng.u8(..8) == 0);
        if let Some(&action) = action {
            self.done.push((round, action));
            self.act(action);
        }
        if action.is_some() || self.rng.u8(..15) == 0 || round == ROUNDS - 1 {
            // Disable faults for the restore, which cannot distinguish an incomplete listing from
            // an older backup.
            let faults = std::mem::take(&mut self.bucket.contents().faults);
            self.check_restore()?;
            self.bucket.contents().faults = faults;
        }
        Ok(())
    }

    fn step(&mut self, cluster: usize, member: usize) -> Result<(), String> {
        // Each clock jump may add up to one batch's maximum duration to the computed age.
        let slack = self.settings.retention().batch_time_max * self.count(&[Action::JumpClock]);
        let may_hide_fork = self.may_hide_fork();
        let Cluster { history, members } = &mut self.clusters[cluster];
        let member = &mut members[member];
        if member.process.is_none() {
            if self.rng.u8(..3) > 0 {
                return Ok(());
            }
            member.start(&self.bucket, &self.settings);
        }
        member.catch_up(history);
        member.ship();
        self.checker.record_uploads(&mut self.bucket.contents(), history);
        let before = self.checker.restorable(&self.bucket.contents());
        let timelines = timelines_in(&self.bucket);
        member.maintain();
        self.totals.pruned_timelines += timelines.difference(&timelines_in(&self.bucket)).count();
        let mut contents = self.bucket.contents();
        self.checker.record_uploads(&mut contents, history);
        let expired = (self.clocks.elapsed() + slack).saturating_sub(self.settings.retention);
        for state in before.difference(&self.checker.restorable(&contents)) {
            self.totals.pruned_states += 1;
            if !may_hide_fork {
                self.checker.check_pruned(*state, history, expired)?;
            }
        }
        Ok(())
    }

    fn act(&mut self, action: Action) {
        let Cluster { history, members } = &mut self.clusters[0];
        let chosen = self.rng.usize(..members.len());
        let (member, mut next) = (&mut members[chosen], history.clone());
        let copy = |history: &History, member: &Member, vote, clocks| {
            Member::new(history, member.identity.node.0, vote, clocks)
        };
        match action {
            Action::Kill => member.process = None,
            Action::Rebuild => {
                *member = copy(history, member, member.vote + 1, member.clocks.clone());
            }
            Action::CorruptAnyObject => self.corrupt_object("/", false),
            Action::CorruptNewestBatch => self.corrupt_object("/log/", true),
            Action::CorruptSnapshot => self.corrupt_object("/parts/", false),
            Action::JumpClock => {
                let errors = [0, 0, 30 * DAY_MS, 30 * DAY_MS, -30 * DAY_MS, 600_000, -40_000];
                member.clocks.error_ms.store(self.rng.choice(errors).unwrap(), Ordering::Relaxed);
            }
            Action::Clone => {
                let members = vec![copy(history, member, member.vote, member.clocks.clone())];
                self.clusters.truncate(1);
                self.clusters.push(Cluster { history: next, members });
            }
            Action::Wipe
            | Action::RollBack
            | Action::RestoreSnapshotFile
            | Action::RestoreBackup => {
                next.writes.truncate(self.rng.usize(next.restored..=next.writes.len()));
                if action == Action::Wipe {
                    next = History { cluster: next.cluster, ..History::default() };
                } else if action != Action::RollBack {
                    next.restored = next.writes.len();
                }
                if action == Action::RestoreBackup {
                    next.cluster += 1;
                    next.bump = 1000 * next.cluster as i64;
                }
                members.iter_mut().for_each(|it| *it = copy(&next, it, it.vote, it.clocks.clone()));
                *history = next;
            }
        }
    }

    fn corrupt_object(&mut self, folder: &str, is_newest: bool) {
        let mut contents = self.bucket.contents();
        let names: Vec<&String> =
            contents.objects.keys().filter(|name| name.contains(folder)).collect();
        let revision = |name: &&String| name.rsplit('-').next()?.parse::<i64>().ok();
        let name = match is_newest {
            true => names.into_iter().max_by_key(revision),
            false => self.rng.choice(names),
        };
        if let Some(name) = name.cloned() {
            contents.corrupt_object(&name);
        }
    }

    /// Restores the latest state, and a random revision of a random timeline.
    fn check_restore(&mut self) -> Result<(), String> {
        let repository = Repository::with_store(self.bucket.clone()).unwrap();
        let all = Timeline::list_all(&repository).unwrap();
        let is_healthy = self.count(&[Action::Kill, Action::Rebuild]) as usize == self.done.len()
            && !all.is_empty()
            && all.iter().all(|timeline| timeline.span().is_some());
        if let Some(error) = self.restore(&repository, &all, &all, RestoreTarget::Latest)?
            && is_healthy
        {
            return Err(format!("restore of a healthy backup was rejected: {error}"));
        }
        let Some(timeline) = self.rng.choice(all.chunks(1).collect::<Vec<_>>()) else {
            return Ok(());
        };
        let target = RestoreTarget::Revision(timeline[0].end().revision - self.rng.i64(0..20));
        let chosen = if self.rng.bool() { timeline } else { &all };
        self.restore(&repository, &all, chosen, target).map(drop)
    }

    /// Runs and checks a restore. Returns `Ok(Some(error))` if it was rejected, and `Err` on an
    /// invariant violation.
    fn restore(
        &mut self,
        repository: &Repository,
        all: &[Timeline],
        chosen: &[Timeline],
        target: RestoreTarget,
    ) -> Result<Option<Error>, String> {
        let scratch = Scratch::create(&self.settings.scratch_dir.join("restore")).unwrap();
        let restored = RestorePlan::new(repository, chosen, target)
            .and_then(|plan| Ok((restore(repository, &plan, &scratch)?, plan.timeline)));
        let (store, timeline) = match restored {
            Ok(restored) => restored,
            Err(error) => {
                self.totals.refused += usize::from(target == RestoreTarget::Latest);
                return Ok(Some(error));
            }
        };
        self.totals.restored += usize::from(target == RestoreTarget::Latest);
        let writes = self.checker.history_of(&store)?;
        let (index, revision) = (store.applied().index, store.revision());
        let point = Point { index, revision, ..Point::default() };
        let omissions = omissions(repository, all, timeline, point);
        let contents = self.bucket.contents();
        match target {
            RestoreTarget::Revision(wanted) if wanted != revision => {
                return Err(format!("restored revision {revision} instead of {wanted}"));
            }
            RestoreTarget::Latest => self.checker.check_latest(&contents, revision)?,
            RestoreTarget::Revision(_) | RestoreTarget::Time(_) | RestoreTarget::Entry(_) => {}
        }
        if !self.may_hide_fork() {
            self.checker.check_reported(&contents, &writes, &omissions)?;
        }
        Ok(None)
    }

    /// Returns whether corruption may have destroyed the only batches that reveal a clone's fork.
    /// The clone's writes may then be pruned or go unreported, but are still never mixed with
    /// another history.
    fn may_hide_fork(&self) -> bool {
        self.count(&[Action::Clone]) > 0
            && self.count(&[Action::CorruptAnyObject, Action::CorruptNewestBatch]) > 0
    }

    fn count(&self, actions: &[Action]) -> u32 {
        self.done.iter().filter(|(_, action)| actions.contains(action)).count() as u32
    }
}

fn timelines_in(bucket: &Bucket) -> BTreeSet<String> {
    let contents = bucket.contents();
    let mut names: Vec<&str> =
        contents.objects.keys().filter_map(|name| name.split('/').next()).collect();
    names.dedup();
    names.into_iter().map(str::to_owned).collect()
}
