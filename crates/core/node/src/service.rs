//! Derives whether a member serves, votes and leads.
//!
//! | cause | serves | votes | leads | lasts until |
//! |---|---|---|---|---|
//! | a sole voter waits to be dialed | locally | no | no | the first round is over |
//! | it is being rebuilt | yes | no | no | the leader has refilled its log |
//! | its disk is full or stalled | no | yes | no | that is over, and it is current or leaderless |
//! | its state differs from a majority's | no | yes | no | it agrees, or is rebuilt |
//! | it has lost data to corruption | yes | yes | no | it is rebuilt, or the data is compacted |
//! | it concedes to another side | with a leader | no | no | it catches up, or exits |
//!
//! The causes come from `withdrawal` and [`life`](crate::life). None is stored, so a restart
//! clears them all.
//!
//! Invariants:
//! - A member that does not vote does not lead.
//! - A fault of its disk or its state costs the cluster no vote, because its log is sound.

pub use quoin_health::{Obstacle, Service};

use crate::life::SurveyFacts;
use crate::standing::Standing;

/// Everything that decides a member's [`Service`].
#[derive(Clone, Copy, Debug, Default)]
pub struct ServiceFacts {
    /// The facts from the survey of its peers.
    pub survey: SurveyFacts,
    /// The fault of its disk for which it has withdrawn, if any.
    pub disk: Option<Obstacle>,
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
        let SurveyFacts { standing, has_diverged, is_corrupt } = self.survey;
        let concession = (standing == Standing::Outsider).then_some(Obstacle::Outsider);
        let is_pending = standing == Standing::Pending && self.is_sole_voter;
        let fault = has_diverged.then_some(Obstacle::Diverged).or(self.disk);

        let to_voting = if self.is_refilling {
            Some(Obstacle::Rebuilding)
        } else {
            concession.or(is_pending.then_some(Obstacle::Starting))
        };
        // A leader that the others have elected, such as an etcd, keeps this member current.
        let to_serving = concession.filter(|_| !self.has_leader).or(fault);
        let to_leading = to_voting.or(fault).or(is_corrupt.then_some(Obstacle::Corrupt));
        Service { to_serving, to_voting, to_leading }
    }
}

#[cfg(test)]
mod tests {
    use super::Obstacle::{Corrupt, DiskFull, Diverged, Outsider, Rebuilding, Starting};
    use super::*;

    fn obstacles(facts: ServiceFacts) -> [Option<Obstacle>; 3] {
        let Service { to_serving, to_voting, to_leading } = facts.service();
        [to_serving, to_voting, to_leading]
    }

    #[test]
    fn each_cause_costs_only_its_duties() {
        let healthy = ServiceFacts::default();
        let with = |survey| ServiceFacts { survey, ..healthy };
        let none = SurveyFacts::default();
        let pending = with(SurveyFacts::PENDING);
        let outsider = with(SurveyFacts { standing: Standing::Outsider, ..none });
        let without_vote = |obstacle| [None, Some(obstacle), Some(obstacle)];
        let with_vote = |obstacle| [Some(obstacle), None, Some(obstacle)];

        for (facts, expected) in [
            (healthy, [None; 3]),
            (pending, [None; 3]),
            (ServiceFacts { is_sole_voter: true, ..pending }, without_vote(Starting)),
            (ServiceFacts { is_refilling: true, ..healthy }, without_vote(Rebuilding)),
            (ServiceFacts { disk: Some(DiskFull), ..healthy }, with_vote(DiskFull)),
            (with(SurveyFacts { has_diverged: true, ..none }), with_vote(Diverged)),
            (with(SurveyFacts { is_corrupt: true, ..none }), [None, None, Some(Corrupt)]),
            (outsider, [Some(Outsider); 3]),
            (ServiceFacts { has_leader: true, ..outsider }, without_vote(Outsider)),
        ] {
            assert_eq!(obstacles(facts), expected, "{facts:?}");
        }
    }
}
