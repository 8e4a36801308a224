//! Reports a cluster version that quoin holds after a migration from etcd 3.4 or 3.5.

use std::fmt;

use crate::metrics::label;
use crate::{Finding, FindingKind, Observed, ObservedMember};

/// A cluster version that stays until the operator raises it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldVersion {
    minor: u64,
}

impl HeldVersion {
    /// The arguments of the `etcdctl` command that cancels the hold.
    pub const COMMAND: &str = "downgrade cancel";
}

impl fmt::Display for HeldVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "3.{}", self.minor)
    }
}

impl Observed {
    /// Returns the cluster version if every responding member is more than one minor version above
    /// it. A quoin leader does not take such a step on its own.
    pub fn held_version(&self) -> Option<HeldVersion> {
        // A lagging member may not have applied the end of the hold.
        let minor = self.members.iter().filter_map(cluster_minor).max()?;
        let lowest = self.responding().filter_map(|(_, it)| minor_of(&it.version)).min()?;

        // Version 3.0 is the placeholder of a new cluster.
        let is_held = minor > 0 && lowest.saturating_sub(minor) > 1;
        let has_quoin = self.members.iter().any(ObservedMember::is_quoin);
        (is_held && has_quoin).then_some(HeldVersion { minor })
    }
}

pub(super) fn held(observed: &Observed) -> Vec<Finding> {
    let Some(version) = observed.held_version() else { return Vec::new() };

    let why = vec![
        format!("any member can return to etcd {version} by swapping its binary"),
        "still off: the newer snapshot format".to_owned(),
    ];
    let what = format!("the cluster version is held at {version}");
    let note = format!("cancels the hold; etcd {version} then needs an export of all members");
    vec![Finding::new(FindingKind::VersionHeld, what, why).ctl(HeldVersion::COMMAND, note)]
}

fn cluster_minor(member: &ObservedMember) -> Option<u64> {
    // etcd keeps the series of earlier versions, with the value zero.
    let mut series = member.metrics.labeled("etcd_cluster_version");
    let (labels, _) = series.find(|(_, value)| *value > 0.0)?;
    minor_of(label(labels, "cluster_version")?)
}

fn minor_of(version: &str) -> Option<u64> {
    version.strip_prefix("3.")?.split('.').next()?.parse().ok()
}
