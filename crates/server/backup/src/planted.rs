//! Bugs that the simulation in `shipper::tests` must find. Each one disables one safety check.
//!
//! Only test builds can plant them.

/// A bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// If the newest object is corrupt, a restore takes a timeline that ends earlier.
    FallBackOnCorruption,
    /// The latest state is that of the timeline with the latest time, whatever its history.
    LatestByTime,
    /// Objects are joined by their indexes alone.
    JoinByIndex,
    /// A jump of the clock counts as elapsed time.
    PruneByClock,
    /// A timeline is deleted without proof that it has the same history.
    PruneWithoutLineage,
    /// One listing without a manifest proves that its parts are garbage.
    TrustListing,
    /// Older snapshots are deleted without reading the one that replaces them.
    TrustBaseSnapshot,
}

#[cfg(test)]
thread_local! {
    pub(crate) static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

impl Bug {
    #[cfg(test)]
    pub(crate) fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }

    #[cfg(not(test))]
    pub(crate) const fn is_planted(self) -> bool {
        false
    }
}
