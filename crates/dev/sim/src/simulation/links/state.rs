//! The times and the state of a run with broken links.

use quoin_raft::Index;

use crate::network::Cut;
use crate::queue::{SECOND, Time};

/// The time at which the links break.
pub(in crate::simulation) const BREAK_AT: Time = 5 * SECOND;
/// The checks cover this much of the end of a run.
pub(in crate::simulation) const SETTLED: Time = 12 * SECOND;

/// The broken links of a run, and the cluster's state around them.
#[derive(Debug, Default)]
pub(in crate::simulation) struct BrokenLinks {
    pub(super) cut: Cut,
    pub(super) is_flapping: bool,
    /// The number of elections before the links broke.
    pub(super) earlier_elections: u64,
    /// The number of elections and the commit index at the start of the settled time.
    pub(super) settled: Option<(u64, Index)>,
}
