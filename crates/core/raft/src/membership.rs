//! The group's membership. Changes affect one node at a time and take effect when applied.
//!
//! Invariant: once the group has a voter, it always has at least one.

use crate::types::{ConfChange, ConfChangeKind, ConfState};

/// The membership currently in effect.
#[derive(Clone, Debug)]
pub(crate) struct ActiveConf {
    conf: ConfState,
    /// While a snapshot is being installed, the older membership as of the last applied entry.
    superseded: Option<ConfState>,
}

impl ActiveConf {
    /// Creates the membership from its state at the applied index.
    pub(crate) fn new(mut conf: ConfState) -> Self {
        conf.normalize();
        Self { conf, superseded: None }
    }

    /// Returns the membership currently in effect.
    pub(crate) fn conf(&self) -> &ConfState {
        &self.conf
    }

    /// Returns true while a snapshot is being installed and the state machine may still apply older
    /// entries.
    pub(crate) fn is_superseded(&self) -> bool {
        self.superseded.is_some()
    }

    /// Applies a change and returns the membership as of that change's entry.
    ///
    /// While a snapshot is being installed, the entry predates it, so only the superseded
    /// membership changes.
    pub(crate) fn apply(&mut self, change: ConfChange) -> &ConfState {
        let conf = self.superseded.as_mut().unwrap_or(&mut self.conf);
        *conf = changed(conf, change);
        conf
    }

    /// Adopts the membership of a snapshot that is about to be installed.
    pub(crate) fn install(&mut self, conf: ConfState) {
        debug_assert!(!self.is_superseded(), "one snapshot is installed at a time");

        // The snapshot's membership takes effect immediately, because the leader already uses it.
        // Entries delivered earlier are still applied, so keep the old membership for them.
        self.superseded = Some(std::mem::replace(&mut self.conf, conf));
    }

    /// Completes the snapshot installation. No older entries are applied after this.
    pub(crate) fn installed(&mut self) {
        self.superseded = None;
    }
}

/// Returns the membership that results from applying `change` to `conf`.
fn changed(conf: &ConfState, change: ConfChange) -> ConfState {
    let ConfChange { kind, node } = change;
    let mut after = conf.clone();
    if node.is_none() || kind == ConfChangeKind::Update {
        return after;
    }

    // Remove the node from both lists first, so that promotion and demotion work like an addition.
    after.voters.retain(|&voter| voter != node);
    after.learners.retain(|&learner| learner != node);
    match kind {
        ConfChangeKind::AddVoter => after.voters.push(node),
        ConfChangeKind::AddLearner => after.learners.push(node),
        ConfChangeKind::Remove | ConfChangeKind::Update => {}
    }
    after.normalize();

    // Ignore a change that removes the last voter: the group could never commit again, not even a
    // change that undoes it.
    if after.voters.is_empty() && !conf.voters.is_empty() { conf.clone() } else { after }
}

#[cfg(test)]
mod tests {
    use super::ActiveConf;
    use crate::types::{ConfChange, ConfChangeKind, ConfState, NodeId};

    fn conf(voters: &[u64], learners: &[u64]) -> ConfState {
        let nodes = |ids: &[u64]| ids.iter().map(|&id| NodeId(id)).collect();
        ConfState { voters: nodes(voters), learners: nodes(learners) }
    }

    fn check(kind: ConfChangeKind, node: u64, expected: &ConfState) {
        let mut membership = ActiveConf::new(conf(&[1, 2], &[3]));
        assert_eq!(membership.apply(ConfChange { kind, node: NodeId(node) }), expected);
        assert_eq!(membership.conf(), expected);
    }

    #[test]
    fn change_affects_one_node() {
        check(ConfChangeKind::AddVoter, 4, &conf(&[1, 2, 4], &[3]));
        check(ConfChangeKind::AddVoter, 3, &conf(&[1, 2, 3], &[]));
        check(ConfChangeKind::AddLearner, 2, &conf(&[1], &[2, 3]));
        check(ConfChangeKind::Remove, 3, &conf(&[1, 2], &[]));
        check(ConfChangeKind::Update, 3, &conf(&[1, 2], &[3]));
        check(ConfChangeKind::Remove, 0, &conf(&[1, 2], &[3]));
    }

    #[test]
    fn last_voter_is_never_removed() {
        let mut membership = ActiveConf::new(conf(&[1], &[2]));
        let change = |kind| ConfChange { kind, node: NodeId(1) };
        assert_eq!(membership.apply(change(ConfChangeKind::Remove)), &conf(&[1], &[2]));
        assert_eq!(membership.apply(change(ConfChangeKind::AddLearner)), &conf(&[1], &[2]));
    }

    #[test]
    fn changes_older_than_snapshot_do_not_affect_its_membership() {
        let mut membership = ActiveConf::new(conf(&[1, 2], &[]));
        membership.install(conf(&[1, 2, 3, 4], &[]));
        let change = ConfChange { kind: ConfChangeKind::AddVoter, node: NodeId(3) };
        assert_eq!(membership.apply(change), &conf(&[1, 2, 3], &[]));
        assert_eq!(membership.conf(), &conf(&[1, 2, 3, 4], &[]));
        membership.installed();
        assert_eq!(membership.apply(change), &conf(&[1, 2, 3, 4], &[]));
    }
}
