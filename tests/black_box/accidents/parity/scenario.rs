//! Draws a layout, a workload and accidents from a seed.

use quoin_tests::rng::Rng;

use super::accidents::Accident;

/// How an installer has built the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Installer {
    /// All members start together, and keep the state `new`.
    Static,
    /// As kubeadm: learners join the first member, whose flags list only itself for good.
    Grown,
    /// As Kubespray: voters join, and then all flags list everyone with the state `existing`.
    Joined,
}

#[derive(Clone, Debug)]
pub(super) struct Layout {
    pub(super) size: usize,
    pub(super) installer: Installer,
    pub(super) has_peer_tls: bool,
    /// Whether peer URLs have host names instead of addresses.
    pub(super) has_names: bool,
    pub(super) runs_as_root: bool,
    pub(super) has_memory_limit: bool,
}

/// An accident, and the roles in it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Incident {
    pub(super) accident: Accident,
    pub(super) victim: usize,
    /// The member that leads when the accident happens.
    pub(super) leader: usize,
    /// Selects one of the accident's variants.
    pub(super) variant: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) layout: Layout,
    /// Whether a client writes all the time.
    pub(super) is_busy: bool,
    /// Whether the members run under `Restart=always` instead of `Restart=on-failure`.
    pub(super) restarts_always: bool,
    /// Whether each side is cut off after a recovery, instead of rebooting.
    pub(super) partitions_sides: bool,
    pub(super) first: Incident,
    /// Happens before the repair of `first` if that [lasts](Accident::lasts), and otherwise after.
    pub(super) second: Option<Incident>,
}

/// Far more layouts than it takes to draw one that suits two compatible accidents.
const LAYOUT_ATTEMPTS: usize = 500;

impl Scenario {
    pub(super) fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        // Consecutive seeds start with different accidents, so that a short range covers them all.
        let first = Accident::ALL[seed as usize % Accident::ALL.len()];
        let is_routine = rng.chance(60) && first.lasts();
        let second = *rng.pick(if is_routine { Accident::ROUTINE } else { Accident::ALL });

        let layouts: Vec<Layout> = (0..LAYOUT_ATTEMPTS).map(|_| Layout::draw(&mut rng)).collect();
        let mut suitable = layouts.iter().filter(|layout| first.suits(layout));
        let for_both = suitable.clone().find(|layout| second.suits(layout));
        let for_both = for_both.filter(|_| second.may_follow(first));
        let layout = for_both.or(suitable.next()).expect("every accident suits a layout").clone();

        let first = Incident::draw(first, &layout, &mut rng);
        let mut second = Incident::draw(second, &layout, &mut rng);
        if rng.chance(50) {
            second.victim = first.victim;
        }
        // A writer would make the snapshots of an uneven restore differ in their keys too.
        let is_busy = rng.chance(60) && first.accident != Accident::ImageSwapAfterUnevenRestore;
        let restarts_always = rng.chance(50);
        let partitions_sides = rng.chance(50);
        Self {
            layout,
            is_busy,
            restarts_always,
            partitions_sides,
            first,
            second: for_both.map(|_| second),
        }
    }

    pub(super) fn incidents(&self) -> impl Iterator<Item = Incident> {
        std::iter::once(self.first).chain(self.second)
    }

    pub(super) fn has(&self, accident: Accident) -> bool {
        self.incidents().any(|incident| incident.accident == accident)
    }
}

impl Layout {
    fn draw(rng: &mut Rng) -> Self {
        let size = *rng.pick(&[1, 1, 2, 3, 3, 3, 3, 3]);
        Self {
            size,
            installer: *rng.pick(&[Installer::Static, Installer::Grown, Installer::Joined]),
            has_peer_tls: rng.chance(25),
            has_names: rng.chance(30),
            runs_as_root: rng.chance(70),
            has_memory_limit: rng.chance(30),
        }
    }
}

impl Incident {
    fn draw(accident: Accident, layout: &Layout, rng: &mut Rng) -> Self {
        let size = layout.size as u64;
        let victim = rng.below(size) as usize;
        let leader = rng.below(size) as usize;
        let variant = rng.below(6) as usize;

        // Only the first member of a grown cluster has flags that list no other.
        let is_first = accident == Accident::LostVolume && layout.installer == Installer::Grown;
        Self { accident, victim: if is_first { 0 } else { victim }, leader, variant }
    }
}
