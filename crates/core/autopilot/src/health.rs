//! The leader's record of how long each member has been healthy or silent.
//!
//! A new leader starts with an empty record, so it waits before it acts on either.

use std::collections::{BTreeMap, BTreeSet};

use crate::report::{MemberState, Probe, Profile, Seat, SeatRole, reports};

/// A member's condition in one round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// It follows this leader, is intact, and has applied what the leader had a round ago.
    Healthy,
    /// It runs, but is not healthy.
    Unhealthy,
    /// It neither responds to probes nor has a connection to the leader.
    Silent,
}

/// A member as the leader sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Standing<'a> {
    pub(crate) seat: &'a Seat,
    /// The member's settings, if it responded.
    pub(crate) profile: Option<&'a Profile>,
    pub(crate) condition: Condition,
    /// For how long the member has been in this condition.
    pub(crate) for_ms: u64,
}

/// The conditions observed during one term of leadership.
#[derive(Debug, Default)]
pub(crate) struct Health {
    term: u64,
    /// The leader's applied index in the previous round.
    applied: u64,
    since_ms: BTreeMap<u64, (Condition, u64)>,
}

impl Health {
    /// Records a round of the leader `own`, and returns the standing of every member.
    pub(crate) fn observe<'a>(
        &mut self,
        own: &'a Profile,
        state: &'a MemberState,
        probes: &'a [Probe],
        connected: &BTreeSet<u64>,
        now_ms: u64,
    ) -> Vec<Standing<'a>> {
        if self.term != state.term {
            *self = Self { term: state.term, applied: state.applied, ..Self::default() };
        }
        let applied = std::mem::replace(&mut self.applied, state.applied);
        self.since_ms.retain(|id, _| state.seat(*id).is_some());
        let standing = |seat: &'a Seat| {
            let found = reports(probes).filter(|report| report.profile.id == seat.id);
            let mut found =
                found.filter_map(|it| Some((&it.profile, it.member_of(state.cluster)?)));
            let found = if seat.id == own.id { Some((own, state)) } else { found.next() };
            let condition = match found {
                // Its promotion would stop all writes. A voter that lacks space still votes.
                Some((_, it)) if it.lacks_space && seat.role == SeatRole::Learner => {
                    Condition::Unhealthy
                }
                Some((_, it)) if it.leader == own.id && it.is_intact && it.applied >= applied => {
                    Condition::Healthy
                }
                None if !connected.contains(&seat.id) => Condition::Silent,
                Some(_) | None => Condition::Unhealthy,
            };
            let since = self.since_ms.entry(seat.id).or_insert((condition, now_ms));
            if since.0 != condition {
                *since = (condition, now_ms);
            }
            let for_ms = now_ms.saturating_sub(since.1);
            Standing { seat, profile: found.map(|(profile, _)| profile), condition, for_ms }
        };
        state.seats.iter().map(standing).collect()
    }
}

impl Standing<'_> {
    /// Returns true if the member has been in `condition` for at least `duration_ms`.
    pub(crate) fn has_been(&self, condition: Condition, duration_ms: u64) -> bool {
        self.condition == condition && self.for_ms >= duration_ms
    }

    pub(crate) fn priority(&self) -> u32 {
        self.profile.map_or(0, |profile| profile.priority)
    }
}
