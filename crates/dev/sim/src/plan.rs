//! The parameters of a run: cluster size, limits, and which faults are injected how often.
//!
//! Each seed draws its own plan. A fault that is always active masks others, so most faults are
//! disabled in most runs. Limits are small, so that events that are rare in production happen
//! constantly.

use std::collections::BTreeSet;

use crate::kind::RunKind;
use crate::queue::{MS, SECOND, Time};
use crate::rng::Rng;
use crate::sabotage::Sabotage;

/// The usual value of [`WorkloadPlan::long_values`].
const LONG_VALUES: u64 = 150;

type Simplify = fn(&mut Plan);

/// Named plan simplifications, used to minimize a failure.
pub const SIMPLER: &[(&str, Simplify)] = &[
    ("no-loss", |plan| plan.network.lost = 0),
    ("no-repeats", |plan| plan.network.broken = 0),
    ("no-lateness", |plan| plan.network.late = 0),
    ("in-order", |plan| plan.network.reorders = false),
    ("whole-snapshots", |plan| plan.network.snapshot_truncated = 0),
    ("no-failed-files", |plan| plan.disk.file_fails = 0),
    ("no-spares", |plan| plan.disk.spare = 0),
    ("written-late", |plan| plan.disk.written_early = 0),
    ("no-drift", |plan| plan.limits.drift = 0),
    ("no-alarms", |plan| plan.load.alarms = false),
    ("small-values", |plan| plan.load.large_values = 0),
    ("no-downfall", |plan| plan.faults.new_leader_fault = 0),
    ("no-lost-log", |plan| plan.faults.lost_log = 0),
    ("no-damage", |plan| plan.faults.corrupt_disk = 0),
    ("no-crash-at-snapshot", |plan| plan.faults.crash_at_snapshot = 0),
    ("full-sizes", Plan::keep_full_sizes),
    ("two-clients", |plan| plan.load.clients = 2),
    ("one-client", |plan| plan.load.clients = 1),
];

/// The parameters of a run that are fixed before it starts.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The initial number of members.
    pub members: usize,
    /// The faults or actions of the run.
    pub kind: RunKind,
    /// Whether to print every step as it happens.
    pub print: bool,
    /// A bug to plant.
    pub sabotage: Option<Sabotage>,
    /// Disables the direct durability checks, to show that the remaining checks detect a durability
    /// bug by its consequences.
    pub only_consequences: bool,
    /// Names of the simplifications applied to the drawn plan. See [`Plan::simplify`].
    pub simpler: Vec<&'static str>,
    /// Varies the random choices made during the run, such as timing and message loss, without
    /// changing the plan.
    pub variant: u64,
    /// Sequence numbers of the faults to inject, or `None` to inject all of them.
    pub kept_faults: Option<BTreeSet<u64>>,
    /// Whether each [`quoin_vfs::Threshold`] has its small value, and a page is one sector. A crash
    /// can then cut a write at each page.
    pub(crate) is_scaled_down: bool,
    /// Length of the fault injection phase, in microseconds.
    pub(crate) duration: Time,
    pub(crate) load: WorkloadPlan,
    pub(crate) limits: SharedSettings,
    /// The local settings of each member.
    pub(crate) settings: Vec<LocalSettings>,
    pub(crate) network: NetworkPlan,
    pub(crate) disk: DiskPlan,
    pub(crate) faults: FaultPlan,
    /// The size of the disks, or `None` if they are unlimited.
    pub(crate) space: Option<SpacePlan>,
}

/// Parameters of the client workload.
#[derive(Clone, Debug)]
pub(crate) struct WorkloadPlan {
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    /// Mean think time between a client's requests.
    pub(crate) think_time: Time,
    /// The client's request timeout.
    pub(crate) request_timeout: Time,
    /// Whether clients activate and deactivate alarms.
    pub(crate) alarms: bool,
    /// Probability, in thousandths, that a value may span several sectors, and is compressible.
    pub(crate) long_values: u64,
    /// Probability, in thousandths, that a value is large and incompressible.
    pub(crate) large_values: u64,
    /// The keys that fill a finite disk, or 0.
    pub(crate) bulk_keys: u64,
}

/// The settings shared by all members.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SharedSettings {
    pub(crate) election_ticks: u32,
    pub(crate) request_timeout_ticks: u64,
    pub(crate) read_retry_ticks: u64,
    pub(crate) lease_checkpoint_ticks: u64,
    pub(crate) catchup_entries: u64,
    pub(crate) pre_vote: bool,
    /// Maximum deviation of a member's tick length, in thousandths.
    pub(crate) drift: u64,
}

/// The settings that may differ between members. None may affect the result of applying an entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalSettings {
    pub(crate) lease_checkpoints: bool,
    pub(crate) snapshot_count: u64,
    pub(crate) memory_budget: usize,
    pub(crate) segment_bytes: u64,
    pub(crate) fill_bytes: u64,
}

/// Network behavior. Probabilities are in thousandths.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NetworkPlan {
    pub(crate) delay: Time,
    pub(crate) lost: u64,
    /// Probability that a connection breaks, usually between a delivery and its response.
    pub(crate) broken: u64,
    pub(crate) late: u64,
    pub(crate) lateness: Time,
    /// Whether messages on one link may be reordered.
    pub(crate) reorders: bool,
    pub(crate) snapshot_delay: Time,
    pub(crate) snapshot_truncated: u64,
}

/// Disk behavior. Probabilities are in thousandths.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskPlan {
    pub(crate) sync: Time,
    /// Probability that WAL data is written out well before its sync, so that a crash can tear it.
    pub(crate) written_early: u64,
    pub(crate) checkpoint: Time,
    /// Probability that writing a checkpoint or a received snapshot fails, which a member must
    /// survive.
    pub(crate) file_fails: u64,
    /// Probability that a request to preallocate a WAL segment is carried out.
    pub(crate) spare: u64,
}

/// A finite disk. All sizes are the server's, scaled down with the size of a store segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpacePlan {
    pub(crate) quota_bytes: u64,
    /// The size of a volume, which a neighbor shares.
    pub(crate) volume_bytes: u64,
    /// Whether the members keep `member/snap/db`.
    pub(crate) has_database: bool,
}

impl SpacePlan {
    /// The size of a store segment, which is 32 MiB in the server.
    pub(crate) const SEGMENT_BYTES: u64 = 32 << 10;
    /// The mean size of a bulk value, which corresponds to a request of 1 MiB.
    pub(crate) const VALUE_BYTES: u64 = Self::SEGMENT_BYTES / 32;

    /// Returns the disk size of `docs/guides/disk.md`: 5 times the quota, plus 512 MiB.
    pub(crate) fn documented_bytes(self) -> u64 {
        5 * self.quota_bytes + 16 * Self::SEGMENT_BYTES
    }
}

/// Fault rates. Each optional field is the mean time between faults of that kind, or `None` if the
/// kind is disabled.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FaultPlan {
    pub(crate) crash: Option<Time>,
    pub(crate) crash_all: Option<Time>,
    pub(crate) crash_in_write: Option<Time>,
    pub(crate) partition: Option<Time>,
    pub(crate) long_isolation: Option<Time>,
    pub(crate) flapping: Option<Time>,
    pub(crate) pause: Option<Time>,
    pub(crate) slow_disk: Option<Time>,
    /// Mean time between disk hangs, each lasting many election timeouts.
    pub(crate) hung_disk: Option<Time>,
    /// Mean time between wall clock jumps.
    pub(crate) clock_jump: Option<Time>,
    pub(crate) transfer: Option<Time>,
    /// Mean time between forged snapshots of a different history, from a past term.
    pub(crate) stale_snapshot: Option<Time>,
    /// Mean time between messages from a non-member.
    pub(crate) unknown_sender: Option<Time>,
    /// Mean time between forwarded malformed proposals.
    pub(crate) bad_proposal: Option<Time>,
    /// Mean time between forwarded additions of a learner that never starts.
    pub(crate) learner: Option<Time>,
    /// Mean time between requests to add, promote or remove a member.
    pub(crate) change_members: Option<Time>,
    /// Mean time between faults of the witness, or `None` if the run has no witness.
    pub(crate) witness: Option<Time>,
    /// Mean time between arrivals of a neighbor that fills a finite disk.
    pub(crate) neighbor: Option<Time>,
    /// Mean time between long periods in which all checkpoints of a member fail.
    pub(crate) broken_checkpoints: Option<Time>,
    /// Mean time between edits of the files of a running member.
    pub(crate) edit_files: Option<Time>,
    /// Probability, in thousandths, that a start is first attempted without the WAL, which must
    /// fail.
    pub(crate) lost_log: u64,
    /// Probability, in thousandths, that a start finds the disk corrupt, provided the cluster can
    /// spare the member.
    pub(crate) corrupt_disk: u64,
    /// Probability, in thousandths, that a new leader is crashed, paused or isolated soon after its
    /// election.
    pub(crate) new_leader_fault: u64,
    /// Probability, in thousandths, that a member crashes right after storing a leader's snapshot.
    pub(crate) crash_at_snapshot: u64,
}

impl Plan {
    /// Generates the plan for `seed`.
    #[must_use]
    pub fn draw(seed: u64, members: usize) -> Self {
        let mut rng = Rng::new(seed ^ ((members as u64) << 56));
        Self {
            members,
            kind: RunKind::Faults,
            print: false,
            sabotage: None,
            only_consequences: false,
            simpler: Vec::new(),
            variant: 0,
            kept_faults: None,
            is_scaled_down: false,
            duration: rng.between(15, 30) * SECOND,
            load: WorkloadPlan::draw(&mut rng),
            limits: SharedSettings::draw(&mut rng),
            settings: (0..members).map(|_| LocalSettings::draw(&mut rng)).collect(),
            network: NetworkPlan::draw(&mut rng),
            disk: DiskPlan::draw(&mut rng),
            faults: FaultPlan::draw(&mut rng),
            space: None,
        }
    }

    /// Applies the named simplification. Returns false if the name is unknown.
    #[must_use]
    pub fn simplify(&mut self, name: &str) -> bool {
        let Some((name, simplify)) = SIMPLER.iter().find(|(known, _)| *known == name) else {
            return false;
        };
        simplify(self);
        self.simpler.push(name);
        true
    }

    /// Scales the thresholds down. One such run in four also has enough compressible values in a
    /// segment to train a dictionary.
    pub(crate) fn scaled_down(mut self) -> Self {
        self.is_scaled_down = true;
        if Rng::new(self.duration ^ self.load.request_timeout).chance(250) {
            self.load.long_values = 800;
        }
        self
    }

    /// Undoes [`Self::scaled_down`].
    fn keep_full_sizes(&mut self) {
        self.is_scaled_down = false;
        self.load.long_values = LONG_VALUES;
    }

    /// Lets other processes edit the files of running members.
    pub(crate) fn with_file_edits(mut self) -> Self {
        self.faults.edit_files = Some(self.duration / 30);
        self
    }

    /// Replaces all faults with links that stay broken. Clients move on quickly.
    pub(crate) fn with_broken_links(mut self) -> Self {
        self.kind = RunKind::Links;
        self.duration = 35 * SECOND;
        self.faults = FaultPlan::default();
        self.limits.pre_vote = true;
        self.network = NetworkPlan { lost: 0, broken: 0, late: 0, ..self.network };
        self.disk.file_fails = 0;

        self.load.clients = 4;
        self.load.think_time = 100 * MS;
        self.load.request_timeout = self.load.request_timeout.min(SECOND);
        self
    }

    /// Gives the cluster a witness.
    pub(crate) fn with_witness(mut self) -> Self {
        self.faults.witness = Some(self.duration / 20);
        self
    }

    /// Returns whether the cluster has a witness.
    #[must_use]
    pub fn has_witness(&self) -> bool {
        self.faults.witness.is_some()
    }

    /// Gives each member a finite disk, a neighbor, and enough data to fill the quota.
    pub(crate) fn with_finite_disk(mut self) -> Self {
        const SEGMENT: u64 = SpacePlan::SEGMENT_BYTES;
        if self.has_finite_disk() {
            return self;
        }
        let mut rng = Rng::new(self.duration ^ self.load.request_timeout ^ self.network.delay);

        self.set_quota(rng.between(3, 7) * SEGMENT, rng.between(1, 3));
        self.load.think_time = self.load.think_time.min(20 * MS);
        self.load.large_values = 0;
        self.load.alarms = false;
        // As in the server, a short outage needs no snapshot, which a full disk could not take.
        self.limits.catchup_entries += 30;
        for settings in &mut self.settings {
            settings.segment_bytes = 2 * SEGMENT;
            settings.fill_bytes = SEGMENT / 32;
            settings.memory_budget = usize::try_from(rng.between(0, 2) * SEGMENT / 2).unwrap_or(0);
            settings.snapshot_count = *rng.pick(&[settings.snapshot_count, 100_000]);
        }

        // Most faults slow the clients so much that they never fill the quota.
        if rng.chance(600) {
            let FaultPlan { crash, crash_in_write, corrupt_disk, .. } = self.faults;
            self.faults = FaultPlan { crash, crash_in_write, corrupt_disk, ..FaultPlan::default() };
            self.network.delay = self.network.delay.min(5 * MS);
            self.network.lost = 0;
            self.network.late = 0;
            self.duration /= 2;
        }
        self.faults.neighbor = rng.chance(900).then(|| rng.between(4, 14) * SECOND);
        self.faults.broken_checkpoints = rng.chance(300).then(|| rng.between(5, 20) * SECOND);
        self
    }

    /// Sets the quota, the keys that fill it, and a volume of `multiple` times the documented size.
    pub(crate) fn set_quota(&mut self, quota_bytes: u64, multiple: u64) {
        let mut space = SpacePlan { quota_bytes, volume_bytes: 0, has_database: true };
        space.volume_bytes = multiple * space.documented_bytes();
        self.space = Some(space);
        self.load.bulk_keys = quota_bytes / SpacePlan::VALUE_BYTES * 3 / 4;
    }

    /// Returns whether the disks are finite.
    #[must_use]
    pub fn has_finite_disk(&self) -> bool {
        self.space.is_some()
    }

    /// Plants a bug and adjusts the plan so that the bug can be triggered.
    #[must_use]
    pub fn sabotaged(mut self, sabotage: Sabotage) -> Self {
        self.sabotage = Some(sabotage);
        // Other bugs are planted by path, which would count as a write to a replaced directory.
        self.faults.edit_files = None;
        self.keep_full_sizes();
        sabotage.provoke(&mut self);
        self
    }
}

impl WorkloadPlan {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            clients: rng.below(5) + 2,
            keys: rng.below(5) + 2,
            think_time: *rng.pick(&[5, 5, 20, 50, 100]) * MS,
            request_timeout: rng.between(500, 4000) * MS,
            alarms: rng.chance(300),
            long_values: LONG_VALUES,
            // Large values make a run slower, so few runs have them.
            large_values: sometimes(&mut Rng::new(!rng.clone().seed()), 120, 300, 900),
            bulk_keys: 0,
        }
    }
}

impl SharedSettings {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            election_ticks: u32::try_from(rng.between(5, 15)).expect("the value is small"),
            request_timeout_ticks: rng.between(10, 60),
            read_retry_ticks: rng.between(2, 6),
            lease_checkpoint_ticks: rng.between(5, 60),
            catchup_entries: rng.between(5, 50),
            pre_vote: rng.chance(800),
            drift: if rng.chance(500) { rng.between(10, 100) } else { 0 },
        }
    }
}

impl LocalSettings {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            lease_checkpoints: rng.chance(800),
            snapshot_count: rng.between(5, 100),
            memory_budget: usize::try_from(rng.between(0, 2) * 4096).expect("the value is small"),
            segment_bytes: rng.between(4, 64) * 1024,
            fill_bytes: rng.between(1, 16) * 1024,
        }
    }
}

impl NetworkPlan {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            delay: rng.between(1, 30) * MS,
            lost: sometimes(rng, 400, 1, 150),
            broken: sometimes(rng, 400, 1, 150),
            late: sometimes(rng, 400, 1, 80),
            lateness: rng.between(200, 2000) * MS,
            reorders: rng.chance(600),
            snapshot_delay: rng.between(5, 800) * MS,
            snapshot_truncated: sometimes(rng, 600, 50, 500),
        }
    }
}

impl DiskPlan {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            sync: rng.between(1, 15) * MS,
            written_early: rng.between(0, 1000),
            checkpoint: rng.between(1, 500) * MS,
            file_fails: sometimes(rng, 300, 50, 500),
            spare: *rng.pick(&[0, 500, 1000]),
        }
    }
}

impl FaultPlan {
    fn draw(rng: &mut Rng) -> Self {
        let new_leader_fault = sometimes(rng, 300, 200, 800);
        let crash_at_snapshot = sometimes(rng, 500, 100, 500);
        let corrupt_disk = sometimes(rng, 500, 100, 600);

        let mut every =
            |chance, low, high| rng.chance(chance).then(|| rng.between(low, high) * SECOND);
        Self {
            crash: every(600, 3, 12),
            crash_all: every(200, 6, 16),
            crash_in_write: every(500, 3, 12),
            partition: every(500, 3, 12),
            long_isolation: every(500, 4, 10),
            flapping: every(250, 3, 12),
            pause: every(400, 3, 12),
            slow_disk: every(300, 3, 12),
            transfer: every(300, 1, 8),
            stale_snapshot: every(400, 2, 8),
            unknown_sender: every(400, 1, 6),
            bad_proposal: every(400, 1, 6),
            learner: every(400, 2, 8),
            lost_log: 200,
            corrupt_disk,
            hung_disk: every(500, 3, 12),
            change_members: every(400, 1, 6),
            clock_jump: every(400, 2, 8),
            witness: None,
            neighbor: None,
            broken_checkpoints: None,
            edit_files: None,
            new_leader_fault,
            crash_at_snapshot,
        }
    }
}

/// Returns a value in `low..=high` with a probability of `runs` thousandths, and 0 otherwise.
fn sometimes(rng: &mut Rng, runs: u64, low: u64, high: u64) -> u64 {
    if rng.chance(runs) { rng.between(low, high) } else { 0 }
}
