//! Decides whether `--force-new-cluster` takes effect if the last start had it too.
//!
//! The flag may then be the next order of a failover manager, or may have been left in the
//! configuration. Both look the same, so the state of the cluster decides. The first start with the
//! flag is the operator's order, and always takes effect.
//!
//! Invariants:
//! - A member is never forced again while a quorum responds, unless it runs on a copy.
//! - A member that a peer has removed is not forced again.
//! - Unless it has every write, it first gives the other voters time to boot.

use std::collections::BTreeMap;
use std::time::Duration;

use quoin_raft::majority;
use quoin_vfs::FileSystem;
use quoin_wal::WalMetadata;

use crate::inventory::Overview;
use crate::rebuild::SurvivingState;

/// The wait for a quorum, if other voters may have writes that this member lacks.
pub const BOOT_WAIT: Duration = Duration::from_secs(30);

/// The effect of `--force-new-cluster` on a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForceEffect {
    /// The member keeps its cluster.
    Ignored,
    /// The member is the only voter. It is forced only if no other start accepts its files.
    IfCorrupt,
    /// The member removes the others.
    Forces,
}

/// A member that starts with the flag again, as its files and settings describe it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepeatedForce {
    /// The member and cluster IDs.
    pub metadata: WalMetadata,
    /// Whether the member is a voter.
    pub is_voter: bool,
    /// The peer URLs of each other voter, by its ID.
    pub other_voters: BTreeMap<u64, Vec<String>>,
    /// Its own peer URLs in the membership. Empty if a copy would need no forced start.
    pub listed_urls: Vec<String>,
    /// Whether it advertises none of those.
    pub has_moved: bool,
    /// Whether it has a witness, whose record decides which voter may continue.
    pub has_witness: bool,
}

/// The responses to a member that starts with the flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForceSurvey {
    /// The number of other voters that could form a quorum with it.
    pub ready: usize,
    /// The number of other voters that are starting.
    pub starting: usize,
    /// Whether one of them has removed it.
    pub is_superseded: bool,
    /// The process at its listed URLs.
    pub address: OwnAddress,
}

/// The process that responds at a member's peer URLs in the membership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OwnAddress {
    /// The one that asks.
    ThisProcess,
    /// A running member.
    AnotherProcess,
    /// None.
    #[default]
    Silent,
}

impl RepeatedForce {
    /// Reads the membership from the intact parts of the files.
    #[must_use]
    pub fn read(
        fs: &dyn FileSystem,
        overview: &Overview,
        advertised_urls: &[String],
        has_witness: bool,
    ) -> Self {
        // The files of a rebuild are incomplete, and the plan never forces them.
        if overview.rebuild().is_some() {
            return Self::default();
        }

        let SurvivingState { metadata, mut members, learners, .. } =
            SurvivingState::read(fs, &overview.dir);
        let metadata = metadata.unwrap_or_default();
        let own_urls = members.remove(&metadata.node.0).unwrap_or_default();
        let listed_urls = if members.is_empty() { Vec::new() } else { own_urls };
        members.retain(|id, _| !learners.contains(id));

        let is_advertised = listed_urls.iter().any(|url| advertised_urls.contains(url));
        Self {
            metadata,
            is_voter: !learners.contains(&metadata.node.0),
            other_voters: members,
            has_moved: !listed_urls.is_empty() && !is_advertised,
            listed_urls,
            has_witness,
        }
    }

    /// Returns the effect of the flag, or `None` if the member must ask again. `waited` is the time
    /// since it first asked.
    #[must_use]
    pub fn effect(&self, survey: &ForceSurvey, waited: Duration) -> Option<ForceEffect> {
        let is_copy = match survey.address {
            OwnAddress::ThisProcess => false,
            OwnAddress::AnotherProcess => true,
            OwnAddress::Silent => self.has_moved,
        };
        let voters = self.other_voters.len() + 1;
        let responding = survey.ready + 1;
        // Every write of two voters is on both.
        let has_every_write = voters == 2 && survey.starting == 0;

        if is_copy {
            Some(ForceEffect::Forces)
        } else if survey.is_superseded {
            Some(ForceEffect::Ignored)
        } else if self.is_voter && voters == 1 {
            Some(ForceEffect::IfCorrupt)
        } else if !self.is_voter || self.has_witness || responding >= majority(voters) {
            Some(ForceEffect::Ignored)
        } else {
            (has_every_write || waited >= BOOT_WAIT).then_some(ForceEffect::Forces)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ForceEffect::{Forces, IfCorrupt, Ignored};
    use super::*;

    const NONE_READY: ForceSurvey = ForceSurvey {
        ready: 0,
        starting: 0,
        is_superseded: false,
        address: OwnAddress::ThisProcess,
    };

    fn voter_of(voters: usize) -> RepeatedForce {
        let other_voters = (2..=voters as u64).map(|id| (id, Vec::new())).collect();
        RepeatedForce { is_voter: true, other_voters, ..RepeatedForce::default() }
    }

    /// Returns the effects at once and after the wait.
    fn effects(force: &RepeatedForce, survey: ForceSurvey) -> [Option<ForceEffect>; 2] {
        [Duration::ZERO, BOOT_WAIT].map(|waited| force.effect(&survey, waited))
    }

    #[test]
    fn member_is_never_forced_while_a_quorum_responds() {
        assert_eq!(effects(&voter_of(1), NONE_READY), [Some(IfCorrupt); 2]);
        for (voters, ready) in [(2, 1), (3, 1), (4, 2), (5, 2)] {
            let survey = ForceSurvey { ready, ..NONE_READY };
            assert_eq!(effects(&voter_of(voters), survey), [Some(Ignored); 2]);
        }
    }

    #[test]
    fn only_the_survivor_of_two_voters_does_not_wait() {
        assert_eq!(effects(&voter_of(2), NONE_READY), [Some(Forces); 2]);
        for (voters, ready, starting) in [(2, 0, 1), (3, 0, 0), (3, 0, 2), (4, 1, 0), (5, 1, 0)] {
            let survey = ForceSurvey { ready, starting, ..NONE_READY };
            assert_eq!(effects(&voter_of(voters), survey), [None, Some(Forces)]);
        }
    }

    #[test]
    fn learner_and_member_with_a_witness_keep_their_cluster() {
        let learner = RepeatedForce { is_voter: false, ..voter_of(2) };
        let witnessed = RepeatedForce { has_witness: true, ..voter_of(2) };
        for force in [learner, witnessed, RepeatedForce::default()] {
            assert_eq!(effects(&force, NONE_READY), [Some(Ignored); 2]);
        }
    }

    #[test]
    fn member_that_a_peer_has_removed_is_not_forced_again() {
        for force in [voter_of(2), voter_of(3)] {
            let survey = ForceSurvey { is_superseded: true, ..NONE_READY };
            assert_eq!(effects(&force, survey), [Some(Ignored); 2]);
        }
    }

    #[test]
    fn copy_is_forced_although_the_original_cluster_responds() {
        let effect = |has_moved, address| {
            let survey = ForceSurvey { ready: 2, starting: 0, is_superseded: false, address };
            RepeatedForce { has_moved, ..voter_of(3) }.effect(&survey, Duration::ZERO)
        };
        assert_eq!(effect(false, OwnAddress::AnotherProcess), Some(Forces));
        assert_eq!(effect(true, OwnAddress::Silent), Some(Forces));
        assert_eq!(effect(true, OwnAddress::ThisProcess), Some(Ignored));
        assert_eq!(effect(false, OwnAddress::Silent), Some(Ignored));
    }
}
