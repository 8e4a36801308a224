//! The kinds of runs that have a [`Plan`], and the cluster sizes that their seeds use.

use crate::plan::Plan;

/// One in this many seeds of the default kind edits the files of running members. The number is
/// odd, so that those seeds have all cluster sizes.
const FILE_EDITS_PERIOD: u64 = 9;
/// Of every `SCALING_PERIOD` seeds, `SCALED_SEEDS` are scaled down. The period is coprime to those
/// of the other choices.
const SCALING_PERIOD: u64 = 7;
const SCALED_SEEDS: u64 = 3;

/// The faults or actions of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RunKind {
    /// Network and disk faults.
    #[default]
    Faults,
    /// Those faults, in a cluster with a witness.
    Witness,
    /// Those faults, on disks that fill up.
    FiniteDisk,
    /// No fault but links that stay broken or keep flapping.
    Links,
    /// Operator actions, after each of which all members have one history.
    Operator,
    /// Operator actions that leave several histories side by side. It always has three members.
    Forks,
}

impl RunKind {
    /// The flags of `quoin-sim` that select a kind other than the default.
    pub const FLAGS: &[(&str, Self)] = &[
        ("--witness", Self::Witness),
        ("--finite-disk", Self::FiniteDisk),
        ("--links", Self::Links),
        ("--operator", Self::Operator),
        ("--forks", Self::Forks),
    ];

    /// Generates the plan for `seed`, which also selects the cluster size unless `members` is set.
    #[must_use]
    pub fn plan(self, seed: u64, members: Option<usize>) -> Plan {
        let plan = Plan { kind: self, ..Plan::draw(seed, members.unwrap_or(self.members(seed))) };
        let plan = if seed % SCALING_PERIOD < SCALED_SEEDS { plan.scaled_down() } else { plan };
        match self {
            Self::Witness => plan.with_witness(),
            Self::FiniteDisk => plan.with_finite_disk(),
            Self::Links => plan.with_broken_links(),
            Self::Faults if seed % FILE_EDITS_PERIOD == 1 => plan.with_file_edits(),
            Self::Faults | Self::Operator | Self::Forks => plan,
        }
    }

    /// Returns whether the run injects operator actions instead of network and disk faults.
    pub(crate) fn has_operator(self) -> bool {
        matches!(self, Self::Operator | Self::Forks)
    }

    /// Returns the initial cluster size of a seed.
    pub(crate) fn members(self, seed: u64) -> usize {
        let sizes: &[usize] = match self {
            Self::Faults | Self::Forks => &[3],
            Self::Witness => &[2, 2, 2, 4, 2, 3, 2, 4],
            Self::FiniteDisk => &[3, 1, 3, 2, 3, 1, 3, 5],
            Self::Links => &[3, 5, 5],
            Self::Operator => &[1, 3, 1, 3, 1, 3, 1, 3, 1, 3, 1, 3, 1, 3, 2, 5],
        };
        sizes[usize::try_from(seed % sizes.len() as u64).expect("the remainder is small")]
    }
}
