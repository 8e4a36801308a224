//! Decides when a member raises NOSPACE for its disk, and when it disarms the alarm.
//!
//! Invariant: a member sets its marker before it proposes the alarm, and clears it only after it
//! has seen the alarm and disarmed it. A proposal that timed out can still be committed later.

use std::io;

use quoin_api::etcdserverpb::AlarmType;
use quoin_store::View;

use super::{LogBacklog, Pressure};

/// The facts about the NOSPACE alarms, as one member sees them.
#[derive(Clone, Copy, Debug)]
pub struct AlarmFacts {
    /// The highest pressure on any of its volumes.
    pub pressure: Pressure,
    /// Whether the member votes. The cluster does not need a learner, so its disk stops no write.
    pub is_voter: bool,
    /// Whether its alarm is active.
    pub is_raised: bool,
    /// Whether the member raised it for its disk; see [`Marker::NoSpace`](crate::Marker::NoSpace).
    /// The alarm of the quota, or of an operator, is not the budget's to disarm.
    pub is_marked: bool,
    /// A removed member whose alarm is active.
    pub removed_member: Option<u64>,
}

/// The next step for a NOSPACE alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmStep {
    /// Set the marker, and then propose this member's alarm.
    Raise,
    /// Set the marker for the active alarm, which was raised without one.
    Mark,
    /// Propose to disarm it, and then clear the marker.
    Disarm,
    /// Propose to disarm the alarm of this removed member, whose disk no longer matters. If the
    /// alarm was that of the quota, the next write raises another.
    DisarmRemoved(u64),
}

/// Returns whether a member must postpone its alarm because setting the marker failed with `error`.
///
/// After a restart, only an operator could disarm an alarm without a marker. A disk that cannot
/// even take the marker bounds the WAL by itself, unless it merely lacks inodes. No other error
/// postpones the alarm, because the WAL would use up the reserve that compaction needs.
///
/// The marker is a file that records that the member raised NOSPACE itself and may disarm it.
#[must_use]
pub fn awaits_marker(error: &io::Error, log: LogBacklog) -> bool {
    quoin_vfs::is_full(error) && log != LogBacklog::Stuck
}

impl AlarmFacts {
    /// Collects the NOSPACE state of member `id` from `view`. `is_marked` is whether its marker
    /// file records that it raised the alarm for its own disk.
    #[must_use]
    pub fn of(view: &View, id: u64, pressure: Pressure, is_marked: bool) -> Self {
        let membership = view.membership();
        let alarms = view.alarms(AlarmType::Nospace);
        let raised_by = || alarms.iter().map(|alarm| alarm.member_id);
        Self {
            pressure,
            is_voter: membership.member(id).is_some_and(|member| !member.is_learner),
            is_raised: raised_by().any(|member| member == id),
            is_marked,
            removed_member: raised_by().find(|member| membership.is_removed(*member)),
        }
    }

    /// Returns the next step, if any. The facts must be current, as after a linearizable read.
    ///
    /// A member disarms its NOSPACE alarm only if its marker file attributes the alarm to its disk.
    /// `Low` changes nothing, so that the alarm does not flap.
    #[must_use]
    pub fn next_step(self) -> Option<AlarmStep> {
        match self.pressure {
            Pressure::Short if self.is_voter && !self.is_raised => Some(AlarmStep::Raise),
            Pressure::Short if self.is_raised && !self.is_marked => Some(AlarmStep::Mark),
            Pressure::Ample if self.is_raised && self.is_marked => Some(AlarmStep::Disarm),
            Pressure::Ample if self.is_voter => self.removed_member.map(AlarmStep::DisarmRemoved),
            Pressure::Ample | Pressure::Low | Pressure::Short => None,
        }
    }
}
