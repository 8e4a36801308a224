//! The probes by which a cluster shows that it is well.

use std::collections::BTreeMap;

use crate::queue::Time;

/// The state of the end.
#[derive(Debug)]
pub(crate) struct Ending {
    pub(super) since: Time,
    pub(super) probes: BTreeMap<usize, Probe>,
}

/// What a member has shown.
#[derive(Debug, Default)]
pub(super) struct Probe {
    pub(super) waits_for: Option<(u64, Time)>,
    /// A write, then a read.
    pub(super) succeeded: usize,
}
