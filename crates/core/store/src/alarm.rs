//! Cluster-wide alarms (`NOSPACE`, `CORRUPT`), each raised for one member.
//!
//! Alarms are replicated state: a raised alarm changes which requests apply accepts, on every
//! member and starting at the same log entry.

use std::collections::BTreeSet;

use quoin_api::etcdserverpb::{AlarmMember, AlarmType};

/// The set of active alarms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Alarms {
    /// Pairs of (alarm type, member ID).
    raised: BTreeSet<(i32, u64)>,
}

impl Alarms {
    pub(crate) fn raise(&mut self, alarm: AlarmMember) {
        // Must be idempotent: a member that is over its quota proposes the alarm again for every
        // write that it rejects.
        self.raised.insert((alarm.alarm, alarm.member_id));
    }

    /// Clears an alarm. Returns whether the alarm was active.
    pub(crate) fn clear(&mut self, alarm: AlarmMember) -> bool {
        self.raised.remove(&(alarm.alarm, alarm.member_id))
    }

    /// Returns the active alarms of one type, or all alarms if `kind` is `AlarmType::None`.
    pub(crate) fn of_kind(&self, kind: i32) -> Vec<AlarmMember> {
        let wanted = |raised: &&(i32, u64)| kind == AlarmType::None as i32 || raised.0 == kind;
        // The set is ordered, so all members list the alarms in the same order.
        let matching = self.raised.iter().filter(wanted);
        matching.map(|&(alarm, member_id)| AlarmMember { member_id, alarm }).collect()
    }

    /// Returns whether a `NOSPACE` alarm is active for any member.
    pub(crate) fn no_space(&self) -> bool {
        self.has(AlarmType::Nospace)
    }

    /// Returns whether a `CORRUPT` alarm is active for any member.
    pub(crate) fn corrupt(&self) -> bool {
        self.has(AlarmType::Corrupt)
    }

    fn has(&self, kind: AlarmType) -> bool {
        // An alarm for one member affects the whole cluster, because that member would have to
        // apply every write that the others accept.
        self.raised.iter().any(|&(raised, _)| raised == kind as i32)
    }
}
