//! Decides how a start gets its member and cluster IDs.

use crate::Marker;
use crate::inventory::Overview;

/// The settings that decide how a node without a log starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FoundingFlags {
    /// Whether `--initial-cluster-state` is `new`.
    pub is_new: bool,
    /// `--found-once`.
    pub found_once: bool,
    /// Whether `--autopilot-size` is set.
    pub has_autopilot: bool,
}

/// The source of a starting node's IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartKind {
    /// Its log.
    Restart,
    /// Autopilot, which gives every blank node a new ID.
    Autopilot,
    /// Its flags or discovery service, and the responses of its peers.
    Blank(BlankRule),
}

/// The operator's intent for a blank node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlankRule {
    /// Found a cluster, unless a peer shows that it exists.
    New,
    /// Join the cluster that has added this node.
    Existing,
    /// Found a cluster if all initial members are blank and have this permission.
    Permitted,
    /// Never found a cluster, and wait until one lists this node.
    Forbidden,
}

impl FoundingFlags {
    /// Returns how the node in the directory of `overview` starts.
    #[must_use]
    pub fn kind(self, overview: &Overview) -> StartKind {
        if overview.has_run() {
            StartKind::Restart
        } else if self.has_autopilot {
            StartKind::Autopilot
        } else {
            StartKind::Blank(self.rule(overview))
        }
    }

    /// Returns whether the settings and the operator allow a blank node to found a cluster.
    #[must_use]
    pub fn may_found(self, overview: &Overview) -> bool {
        matches!(self.rule(overview), BlankRule::New | BlankRule::Permitted)
    }

    fn rule(self, overview: &Overview) -> BlankRule {
        let needs_permission = self.found_once || overview.has(Marker::Discarded);
        match (needs_permission, self.is_new) {
            (false, true) => BlankRule::New,
            (false, false) => BlankRule::Existing,
            (true, true) if overview.has(Marker::Founding) => BlankRule::Permitted,
            (true, true | false) => BlankRule::Forbidden,
        }
    }
}
