//! Decides how the cluster version changes.
//!
//! The cluster version follows the lowest version that any member runs, so that no member receives
//! an entry that it cannot apply. An etcd older than the cluster version refuses to start, and a
//! downgrade goes back by only one minor version. A longer step is therefore *held* until the
//! operator asks for it. The hold needs no stored state, because it follows from the versions.

use super::ClusterVersion;

/// The change of the cluster version that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionStep {
    /// The version stays.
    Keep,
    /// The leader sets this version.
    Set(ClusterVersion),
    /// All members support this version, but only the operator may set it.
    Held(ClusterVersion),
}

impl ClusterVersion {
    /// The version of a new cluster until all members have reported theirs, as in etcd.
    pub const UNDECIDED: Self = Self { major: 3, minor: 0, patch: 0 };
    /// The newest version whose data and entries this release supports.
    pub const NEWEST: Self = Self { major: 3, minor: 7, patch: 0 };

    /// Returns whether this release supports a cluster of this version.
    #[must_use]
    pub fn is_supported(self) -> bool {
        Self { patch: 0, ..self } <= Self::NEWEST
    }

    /// Returns whether a member may run etcd 3.4 or older, which lacks several entry types and
    /// database rows. [`Self::UNDECIDED`] does not count.
    #[must_use]
    pub fn allows_etcd_3_4(self) -> bool {
        self.major == 3 && (1..=4).contains(&self.minor)
    }

    /// Returns whether a cluster of this version keeps it when all members run this release.
    #[must_use]
    pub fn is_held(self) -> bool {
        matches!(VersionStep::due(Some(self), Some(Self::NEWEST), None), VersionStep::Held(_))
    }

    /// Returns whether this is exactly one minor version below `newer`.
    #[must_use]
    pub fn is_one_below(self, newer: Self) -> bool {
        // The numbers come from a client or a peer, so `self.minor + 1` could overflow.
        self.major == newer.major && newer.minor.checked_sub(1) == Some(self.minor)
    }
}

impl VersionStep {
    /// Returns the step from the `current` version. `lowest` is the lowest version among all
    /// members, if all responded. `target` is the target of a downgrade in progress.
    #[must_use]
    pub fn due(
        current: Option<ClusterVersion>,
        lowest: Option<ClusterVersion>,
        target: Option<ClusterVersion>,
    ) -> Self {
        let Some(current) = current else {
            return Self::Set(lowest.unwrap_or(ClusterVersion::UNDECIDED));
        };
        let Some(lowest) = lowest else { return Self::Keep };

        match target {
            Some(target) if target.is_one_below(current) && target.is_one_below(lowest) => {
                Self::Set(target)
            }
            // If a member already runs the older version, the cluster version was lowered before it
            // joined.
            Some(_) => Self::Keep,
            None if lowest <= current => Self::Keep,
            None if current == ClusterVersion::UNDECIDED || current.is_one_below(lowest) => {
                Self::Set(lowest)
            }
            None => Self::Held(lowest),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::VersionStep::{Held, Keep, Set};
    use super::*;

    const fn version(minor: u64) -> ClusterVersion {
        ClusterVersion { major: 3, minor, patch: 0 }
    }

    fn due(current: Option<u64>, lowest: Option<u64>, target: Option<u64>) -> VersionStep {
        VersionStep::due(current.map(version), lowest.map(version), target.map(version))
    }

    #[test]
    fn cluster_version_follows_members_and_downgrade() {
        assert_eq!(due(None, Some(7), None), Set(version(7)));
        assert_eq!(due(None, None, None), Set(version(0)));
        assert_eq!(due(Some(0), Some(7), None), Set(version(7)));
        assert_eq!(due(Some(6), Some(7), None), Set(version(7)));
        assert_eq!(due(Some(7), Some(6), None), Keep);
        assert_eq!(due(Some(6), None, None), Keep);
        assert_eq!(due(Some(7), Some(7), Some(6)), Set(version(6)));
        assert_eq!(due(Some(6), Some(7), Some(6)), Keep);
        assert_eq!(due(Some(7), None, Some(6)), Keep);
    }

    #[test]
    fn step_of_more_than_one_minor_version_is_held() {
        assert_eq!(due(Some(4), Some(7), None), Held(version(7)));
        assert_eq!(due(Some(5), Some(7), None), Held(version(7)));
        assert_eq!(due(Some(4), Some(6), None), Held(version(6)));
        // An upgrade of the remaining etcd members continues as it would without quoin.
        assert_eq!(due(Some(4), Some(5), None), Set(version(5)));
        assert_eq!(due(Some(5), Some(6), None), Set(version(6)));
        assert_eq!(due(Some(5), Some(5), None), Keep);
        assert_eq!(due(Some(5), Some(7), Some(5)), Keep);
    }

    #[test]
    fn largest_minor_version_does_not_overflow() {
        assert!(version(6).is_one_below(version(7)));
        assert!(!version(7).is_one_below(version(7)));
        assert!(!version(5).is_one_below(version(7)));
        // An overflow on this version would crash each successive leader.
        assert!(!version(u64::MAX).is_one_below(version(7)));
        assert!(!version(u64::MAX).is_one_below(version(0)));
    }
}
