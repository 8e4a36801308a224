//! The leader's record of how long each member has been healthy, silent or unstable.
//!
//! A new leader starts with an empty record, so it waits before it acts on any of these.

use std::collections::{BTreeMap, BTreeSet};

use quoin_health::{Assessment, Impairment, VoterReport, assess};

use crate::report::{MemberState, Probe, Profile, Seat, SeatRole, reports};

/// A member's condition in one round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// It stores this leader's entries, is intact, and has applied what the leader had a round ago.
    Healthy,
    /// It is a voter that stores entries, but does not respond to probes. It may be etcd.
    Unprobed,
    /// It runs, but is not healthy.
    Unhealthy,
    /// It neither responds to probes nor has a connection to the leader.
    Silent,
}

/// A member as the leader sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObservedSeat<'a> {
    pub(crate) seat: &'a Seat,
    /// The member's settings, if it responded.
    pub(crate) profile: Option<&'a Profile>,
    pub(crate) condition: Condition,
    /// The number of voters that the member cannot reach, if it responded.
    pub(crate) missed_voters: usize,
    /// For how long the member has been in this condition.
    pub(crate) for_ms: u64,
    /// The time since the member was last stable. A restart does not reset it.
    pub(crate) unstable_ms: u64,
}

/// The conditions observed during one term of leadership.
#[derive(Debug, Default)]
pub(crate) struct Health {
    term: u64,
    /// The leader's applied index in the previous round.
    applied: u64,
    timelines: BTreeMap<u64, ConditionTimeline>,
}

#[derive(Clone, Copy, Debug)]
struct ConditionTimeline {
    condition: Condition,
    since_ms: u64,
    unstable_since_ms: Option<u64>,
    working_since_ms: Option<u64>,
}

impl Health {
    /// Records a round of the leader `own`, and returns its view of every member. A member is
    /// stable once it has been healthy for `stable_ms`.
    pub(crate) fn observe<'a>(
        &mut self,
        own: &'a Profile,
        state: &'a MemberState,
        probes: &'a [Probe],
        connected: &BTreeSet<u64>,
        stable_ms: u64,
        now_ms: u64,
    ) -> Vec<ObservedSeat<'a>> {
        if self.term != state.term {
            *self = Self { term: state.term, applied: state.applied, ..Self::default() };
        }
        let applied = std::mem::replace(&mut self.applied, state.applied);
        self.timelines.retain(|id, _| state.seat(*id).is_some());

        let response_of = |id: u64| {
            let found = reports(probes).filter(|report| report.profile.id == id);
            let mut found =
                found.filter_map(|it| Some((&it.profile, it.member_of(state.cluster)?)));
            if id == own.id { Some((own, state)) } else { found.next() }
        };
        let assessment = assess_as_voters(state, |id| Some(response_of(id)?.1));

        let observe_seat = |seat: &'a Seat| {
            let found = response_of(seat.id);
            let is_of_use = |it: Impairment| it.stores_entries() && it != Impairment::Diverged;
            let stores = assessment.impairment(seat.id).is_none_or(is_of_use);
            let condition = match found {
                // It would be an impaired voter. The assessment covers the disks of the voters.
                Some((_, it)) if it.lacks_space && seat.role == SeatRole::Learner => {
                    Condition::Unhealthy
                }
                Some((_, it))
                    if stores && it.leader == own.id && it.is_intact && it.applied >= applied =>
                {
                    Condition::Healthy
                }
                None if !connected.contains(&seat.id) => Condition::Silent,
                None if seat.role == SeatRole::Voter
                    && !state.evidence.lagging.contains(&seat.id) =>
                {
                    Condition::Unprobed
                }
                Some(_) | None => Condition::Unhealthy,
            };

            let new = ConditionTimeline {
                condition,
                since_ms: now_ms,
                unstable_since_ms: None,
                working_since_ms: None,
            };
            let timeline = self.timelines.entry(seat.id).or_insert(new);
            timeline.record(condition, stable_ms, now_ms);
            ObservedSeat {
                seat,
                profile: found.map(|(profile, _)| profile),
                condition,
                missed_voters: found.map_or(0, |(_, it)| it.evidence.unreachable.len()),
                for_ms: now_ms.saturating_sub(timeline.since_ms),
                unstable_ms: timeline.unstable_since_ms.map_or(0, |at| now_ms.saturating_sub(at)),
            }
        };
        state.seats.iter().map(observe_seat).collect()
    }
}

/// Applies the health model to all members, because a spare must be fit to vote.
fn assess_as_voters<'a>(
    leader: &MemberState,
    state_of: impl Fn(u64) -> Option<&'a MemberState>,
) -> Assessment {
    let report = |&Seat { id, .. }: &Seat| match state_of(id) {
        Some(MemberState { leader, term, evidence, .. }) => VoterReport {
            id,
            is_up: true,
            leader: Some(*leader),
            term: *term,
            evidence: evidence.clone(),
        },
        None => VoterReport { id, ..VoterReport::default() },
    };
    assess(&leader.seats.iter().map(report).collect::<Vec<_>>())
}

impl Condition {
    /// Returns true if the condition counts toward the grace period.
    pub(crate) fn is_failing(self) -> bool {
        match self {
            Self::Healthy | Self::Unprobed => false,
            Self::Unhealthy | Self::Silent => true,
        }
    }
}

impl ConditionTimeline {
    fn record(&mut self, condition: Condition, stable_ms: u64, now_ms: u64) {
        if self.condition != condition {
            self.condition = condition;
            self.since_ms = now_ms;
        }

        if condition.is_failing() {
            self.working_since_ms = None;
            self.unstable_since_ms.get_or_insert(now_ms);
        } else if now_ms.saturating_sub(*self.working_since_ms.get_or_insert(now_ms)) >= stable_ms {
            self.unstable_since_ms = None;
        }
    }
}

impl ObservedSeat<'_> {
    /// Returns true if the member has been in `condition` for at least `duration_ms`.
    pub(crate) fn has_been(&self, condition: Condition, duration_ms: u64) -> bool {
        self.condition == condition && self.for_ms >= duration_ms
    }

    pub(crate) fn is_retiring(&self) -> bool {
        self.profile.is_some_and(|profile| profile.is_retiring)
    }

    pub(crate) fn priority(&self) -> u32 {
        self.profile.map_or(0, |profile| profile.priority)
    }
}
