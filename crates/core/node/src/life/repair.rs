//! Decides when a member with corrupt or differing data hands over the leadership, and when it is
//! rebuilt.
//!
//! A member that is being rebuilt cannot vote. If the others needed its vote, no leader could ever
//! be elected again, so the other healthy voters must be a quorum. Two members may check that at
//! the same time. Each therefore announces its rebuild, and checks again in the next round.
//!
//! Invariant: the leadership goes only to a voter that is willing to lead, so it never circles.

use std::time::Duration;

use super::{LifeAction, OwnSide, RebuildCause};
use crate::survey::{PeerSurvey, Question};

/// A member stops rebuilding for its v2 store once it has kept this many directories, three per
/// rebuild. A rebuild causes an election, which another member with a stale store may win.
const KEPT_DIRECTORIES_MAX: usize = 15;

/// The shortest pause between two attempts at a rebuild. Each process adds up to as much again, so
/// that two members do not keep blocking each other.
const RETRY_MS: u64 = 1000;

/// The reason why a rebuild does not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RebuildBlock {
    /// The member cannot set its files aside.
    Immovable,
    /// Its disk lacks this many bytes for a second copy.
    NoRoom(u64),
    /// It has kept too many directories.
    TooManyKept,
    /// The other members have no quorum without it.
    NoQuorum,
}

/// The repair that a member's data needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum RepairNeed {
    #[default]
    None,
    /// It keeps its data, but one of these members must lead.
    Successor(Vec<u64>),
    Rebuild(RebuildCause),
}

/// The progress of a repair.
#[derive(Debug, Default)]
pub(super) struct RepairState {
    is_leaving: bool,
    is_blocked: bool,
    transfers: usize,
}

impl RepairNeed {
    /// Returns the questions that [`RepairState::step`] needs.
    pub(super) fn questions(&self, own: &OwnSide<'_>) -> Vec<Question> {
        let rebuilds = matches!(self, Self::Rebuild(_)) && own.start.can_rebuild;
        let hands_over = *self != Self::None && own.is_leader();

        let mut questions = Vec::new();
        if rebuilds || hands_over {
            questions.extend(own.cluster().fitness_questions(own.id()));
        }
        if rebuilds {
            questions.push(Question::OwnDisk);
        }
        questions
    }
}

impl RepairState {
    pub(super) fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    /// Returns the pause before the next round, if the repair determines it.
    pub(super) fn pause(&self, own: &OwnSide<'_>) -> Option<Duration> {
        if self.is_leaving {
            return Some(Duration::ZERO);
        }
        let retry_ms = RETRY_MS + own.state.process % RETRY_MS;
        self.is_blocked.then_some(Duration::from_millis(retry_ms))
    }

    /// Returns the next action at the end of a round. Sets `blocked` if a rebuild cannot start.
    pub(super) fn step(
        &mut self,
        own: &OwnSide<'_>,
        survey: &PeerSurvey,
        need: &RepairNeed,
        blocked: &mut Option<(RebuildCause, RebuildBlock)>,
    ) -> Option<LifeAction> {
        let was_announced = std::mem::take(&mut self.is_leaving);
        self.is_blocked = false;

        // This comes first, because such a leader cannot refill any other member.
        if let Some(successor) = self.successor(own, survey, need) {
            return Some(LifeAction::TransferLeader(successor));
        }
        let RepairNeed::Rebuild(cause) = *need else { return None };

        if let Some(block) = rebuild_block(own, survey, cause) {
            self.is_blocked = block == RebuildBlock::NoQuorum;
            *blocked = Some((cause, block));
            return None;
        }
        self.is_leaving = true;
        was_announced.then_some(LifeAction::Rebuild(cause))
    }

    /// Returns the voter to which a leader with this `need` transfers the leadership. The
    /// candidates take turns, because a transfer can fail.
    fn successor(
        &mut self,
        own: &OwnSide<'_>,
        survey: &PeerSurvey,
        need: &RepairNeed,
    ) -> Option<u64> {
        if !own.is_leader() {
            return None;
        }

        let cluster = own.cluster();
        let is_wanted = |id: u64| match need {
            RepairNeed::None => false,
            RepairNeed::Successor(ids) => ids.contains(&id),
            RepairNeed::Rebuild(_) => true,
        };
        let is_willing = |id: u64| {
            let report = own.membership.member(id).and_then(|it| survey.health(&cluster, it));
            report.is_some_and(|it| it.evidence.service.to_leading.is_none())
        };
        let assessment = survey.assessment(&cluster);
        let candidates: Vec<u64> =
            assessment.fit_voters().filter(|id| is_wanted(*id) && is_willing(*id)).collect();

        let successor = candidates[self.transfers.checked_rem(candidates.len())?];
        self.transfers = self.transfers.wrapping_add(1);
        Some(successor)
    }
}

fn rebuild_block(
    own: &OwnSide<'_>,
    survey: &PeerSurvey,
    cause: RebuildCause,
) -> Option<RebuildBlock> {
    if !own.start.can_rebuild {
        return Some(RebuildBlock::Immovable);
    }

    let room = survey.room().expect("a round that may end in a rebuild asks for the room");
    if room.missing_bytes > 0 {
        Some(RebuildBlock::NoRoom(room.missing_bytes))
    } else if cause == RebuildCause::StaleV2 && room.kept_directories >= KEPT_DIRECTORIES_MAX {
        Some(RebuildBlock::TooManyKept)
    } else if !survey.assessment(&own.cluster()).can_spare(own.id()) {
        Some(RebuildBlock::NoQuorum)
    } else {
        None
    }
}
