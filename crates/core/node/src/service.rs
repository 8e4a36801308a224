//! Derives whether a member serves, votes and leads.
//!
//! | cause | serves | votes | leads | lasts until |
//! |---|---|---|---|---|
//! | a sole voter waits to be dialed | locally | no | no | the first round is over |
//! | it is being rebuilt | yes | no | no | the leader has refilled its log |
//! | its disk is full or stalled | no | yes | no | the disk works, and it has caught up |
//! | its state differs from a majority's | no | yes | no | it agrees, or is rebuilt |
//! | it concedes to another side | with a leader | no | no | that side is gone |
//!
//! The causes come from `withdrawal`, [`agreement`](crate::agreement) and
//! [`standing`](crate::standing). None is stored, so none outlasts its evidence.
//!
//! Invariants:
//! - A member that does not vote does not lead.
//! - A fault of its disk or its state costs the cluster no vote, because its log is sound.

pub use quoin_health::{Obstacle, Service};

use crate::standing::Standing;

/// Everything that decides a member's [`Service`].
#[derive(Clone, Copy, Debug, Default)]
pub struct ServiceFacts {
    /// Its claim to the cluster.
    pub standing: Standing,
    /// The fault of its disk for which it has withdrawn, if any.
    pub disk: Option<Obstacle>,
    /// Whether its state differs from that of a majority.
    pub has_diverged: bool,
    /// Whether the leader has yet to refill its lost log.
    pub is_refilling: bool,
    /// Whether it is the only voter.
    pub is_sole_voter: bool,
    /// Whether it knows a leader.
    pub has_leader: bool,
}

impl ServiceFacts {
    /// Returns the service of a member with these facts.
    #[must_use]
    pub fn service(self) -> Service {
        let concession = self.standing.concession();
        let is_pending = self.standing == Standing::Pending && self.is_sole_voter;
        let fault = self.has_diverged.then_some(Obstacle::Diverged).or(self.disk);

        let to_voting = if self.is_refilling {
            Some(Obstacle::Rebuilding)
        } else {
            concession.or(is_pending.then_some(Obstacle::Starting))
        };
        // A leader that the others have elected, such as an etcd, keeps this member current.
        let to_serving = concession.filter(|_| !self.has_leader).or(fault);
        Service { to_serving, to_voting, to_leading: to_voting.or(fault) }
    }
}

#[cfg(test)]
mod tests {
    use super::Obstacle::{DiskFull, Diverged, Outsider, Rebuilding, Starting};
    use super::*;

    fn obstacles(facts: ServiceFacts) -> [Option<Obstacle>; 3] {
        let Service { to_serving, to_voting, to_leading } = facts.service();
        [to_serving, to_voting, to_leading]
    }

    #[test]
    fn each_cause_costs_only_its_duties() {
        let healthy = ServiceFacts::default();
        let pending = ServiceFacts { standing: Standing::Pending, ..healthy };
        let outsider = ServiceFacts { standing: Standing::Outsider, ..healthy };
        let without_vote = |obstacle| [None, Some(obstacle), Some(obstacle)];
        let with_vote = |obstacle| [Some(obstacle), None, Some(obstacle)];

        for (facts, expected) in [
            (healthy, [None; 3]),
            (pending, [None; 3]),
            (ServiceFacts { is_sole_voter: true, ..pending }, without_vote(Starting)),
            (ServiceFacts { is_refilling: true, ..healthy }, without_vote(Rebuilding)),
            (ServiceFacts { disk: Some(DiskFull), ..healthy }, with_vote(DiskFull)),
            (ServiceFacts { has_diverged: true, ..healthy }, with_vote(Diverged)),
            (outsider, [Some(Outsider); 3]),
            (ServiceFacts { has_leader: true, ..outsider }, without_vote(Outsider)),
        ] {
            assert_eq!(obstacles(facts), expected, "{facts:?}");
        }
    }
}
