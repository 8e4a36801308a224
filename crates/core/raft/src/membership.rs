//! Who counts: membership changes of one node, active when they are applied.
//!
//! Invariant: there is always a voter, once there was one.

use crate::types::{ConfChange, ConfChangeKind, ConfState};

/// The members that count now.
#[derive(Clone, Debug)]
pub(crate) struct Membership {
    conf: ConfState,
    /// While a snapshot waits to be installed: the members as of the entries applied so far.
    overtaken: Option<ConfState>,
}

impl Membership {
    /// Starts with the members as of the applied index.
    pub(crate) fn new(mut conf: ConfState) -> Self {
        conf.normalize();
        Self { conf, overtaken: None }
    }

    /// Returns the members that count.
    pub(crate) fn conf(&self) -> &ConfState {
        &self.conf
    }

    /// Returns true while the state machine still applies what a snapshot has overtaken.
    pub(crate) fn is_overtaken(&self) -> bool {
        self.overtaken.is_some()
    }

    /// Applies a change and returns the members as of its entry.
    pub(crate) fn apply(&mut self, change: ConfChange) -> &ConfState {
        let conf = self.overtaken.as_mut().unwrap_or(&mut self.conf);
        *conf = changed(conf, change);
        conf
    }

    /// Takes over the members of a snapshot that is to be installed.
    pub(crate) fn install(&mut self, conf: ConfState) {
        // The members of the snapshot count at once: the leader counts them already. But entries
        // that were handed out before are still applied, to the members of their own time.
        self.overtaken = Some(std::mem::replace(&mut self.conf, conf));
    }

    /// Ends the installation: nothing older than the snapshot is applied any more.
    pub(crate) fn installed(&mut self) {
        self.overtaken = None;
    }
}

/// Returns the members after a change, or the same members if it changes nothing.
fn changed(conf: &ConfState, change: ConfChange) -> ConfState {
    let ConfChange { kind, node } = change;
    let mut after = conf.clone();
    if node.is_none() || kind == ConfChangeKind::Update {
        return after;
    }
    // Whatever it was before: that makes promotion and demotion the same as addition.
    after.voters.retain(|&voter| voter != node);
    after.learners.retain(|&learner| learner != node);
    match kind {
        ConfChangeKind::AddVoter => after.voters.push(node),
        ConfChangeKind::AddLearner => after.learners.push(node),
        ConfChangeKind::Remove | ConfChangeKind::Update => {}
    }
    after.normalize();
    // Without voters nothing could ever be committed again, not even the way back.
    if after.voters.is_empty() && !conf.voters.is_empty() { conf.clone() } else { after }
}

#[cfg(test)]
mod tests {
    use super::Membership;
    use crate::types::{ConfChange, ConfChangeKind, ConfState, NodeId};

    fn conf(voters: &[u64], learners: &[u64]) -> ConfState {
        let nodes = |ids: &[u64]| ids.iter().map(|&id| NodeId(id)).collect();
        ConfState { voters: nodes(voters), learners: nodes(learners) }
    }

    fn check(kind: ConfChangeKind, node: u64, expected: &ConfState) {
        let mut membership = Membership::new(conf(&[1, 2], &[3]));
        assert_eq!(membership.apply(ConfChange { kind, node: NodeId(node) }), expected);
        assert_eq!(membership.conf(), expected);
    }

    #[test]
    fn a_change_moves_one_node() {
        check(ConfChangeKind::AddVoter, 4, &conf(&[1, 2, 4], &[3]));
        check(ConfChangeKind::AddVoter, 3, &conf(&[1, 2, 3], &[]));
        check(ConfChangeKind::AddLearner, 2, &conf(&[1], &[2, 3]));
        check(ConfChangeKind::Remove, 3, &conf(&[1, 2], &[]));
        check(ConfChangeKind::Update, 3, &conf(&[1, 2], &[3]));
        check(ConfChangeKind::Remove, 0, &conf(&[1, 2], &[3]));
    }

    #[test]
    fn the_last_voter_stays() {
        let mut membership = Membership::new(conf(&[1], &[2]));
        let change = |kind| ConfChange { kind, node: NodeId(1) };
        assert_eq!(membership.apply(change(ConfChangeKind::Remove)), &conf(&[1], &[2]));
        assert_eq!(membership.apply(change(ConfChangeKind::AddLearner)), &conf(&[1], &[2]));
    }

    #[test]
    fn changes_that_a_snapshot_has_overtaken_do_not_touch_its_members() {
        let mut membership = Membership::new(conf(&[1, 2], &[]));
        membership.install(conf(&[1, 2, 3, 4], &[]));
        let change = ConfChange { kind: ConfChangeKind::AddVoter, node: NodeId(3) };
        assert_eq!(membership.apply(change), &conf(&[1, 2, 3], &[]));
        assert_eq!(membership.conf(), &conf(&[1, 2, 3, 4], &[]));
        membership.installed();
        assert_eq!(membership.apply(change), &conf(&[1, 2, 3, 4], &[]));
    }
}
