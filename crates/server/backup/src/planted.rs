//! Injected bugs that the simulation in `shipper::tests` must detect. Each disables one safety
//! check.
//!
//! They can be enabled only in test builds.

/// A bug that the simulation can inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InjectedBackupBug {
    /// If the newest object is corrupt, a restore silently falls back to an older timeline.
    FallBackOnCorruption,
    /// A restore picks the latest timeline by wall-clock time and ignores ancestry.
    LatestByTime,
    /// A restore combines objects by log index and ignores checksums and forks.
    JoinByIndex,
    /// Pruning counts a clock jump as elapsed time.
    PruneByClock,
    /// Pruning deletes another timeline without proof that it has the same history.
    PruneWithoutAncestry,
    /// Pruning deletes snapshot parts if a single listing lacks their manifest.
    TrustListing,
    /// Pruning deletes older snapshots even if the snapshot that replaces them is corrupt.
    TrustBaseSnapshot,
}

#[cfg(test)]
thread_local! {
    pub(crate) static PLANTED: std::cell::Cell<Option<InjectedBackupBug>> =
        const { std::cell::Cell::new(None) };
}

impl InjectedBackupBug {
    #[cfg(test)]
    pub(crate) fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }

    #[cfg(not(test))]
    pub(crate) const fn is_planted(self) -> bool {
        false
    }
}
