//! Checks that leases never expire early and do expire eventually.
//!
//! After a grant or an acknowledged renewal, a lease must live for its TTL, even across leader
//! changes. A request sent after expiry must not find the lease, and a request for a live lease
//! must not report it missing. Revocations by clients may happen at any time.
//!
//! A request's time is when it reaches a member, and an entry's time is when the first member
//! learns that it is committed. A member with a fast clock may expire a lease early by the amount
//! of its drift.

use std::collections::BTreeMap;

use bytes::Bytes;
use quoin_api::etcdserverpb::LeaseGrantRequest;
use quoin_node::{LeaseCall, LeaseTime};
use quoin_raft::EntryKind;

use super::{Checked, ensure};
use crate::coverage::{Coverage, Mark};
use crate::queue::{SECOND, Time};
use crate::workload::Call;

/// Leases with at most this TTL must expire before a run finishes.
pub(crate) const SHORT_S: i64 = 5;

/// The lifetimes of all leases in a run.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// Maximum clock drift, in thousandths.
    drift: u64,
    tenures: BTreeMap<i64, Tenure>,
}

/// The lifetime of one lease.
#[derive(Clone, Copy, Debug)]
struct Tenure {
    ttl_s: i64,
    granted: Time,
    /// The earliest time at which the lease may expire.
    until: Time,
    ended: Option<End>,
}

#[derive(Clone, Copy, Debug)]
struct End {
    at: Time,
    /// Whether the leader expired the lease, as opposed to a client revoking it.
    expired: bool,
}

impl Leases {
    pub(crate) fn new(drift: u64) -> Self {
        Self { drift, tenures: BTreeMap::new() }
    }

    /// Returns the simulated time that passes while the fastest clock counts `seconds`.
    fn at_least(&self, seconds: i64) -> Time {
        let seconds = Time::try_from(seconds).expect("the workload grants positive TTLs");
        seconds * SECOND * (1000 - self.drift) / 1000
    }

    /// Tracks the lease grant, revocation or checkpoint in a committed entry, if any.
    pub(crate) fn committed(
        &mut self,
        kind: EntryKind,
        data: &Bytes,
        now: Time,
        coverage: &mut Coverage,
    ) -> Checked {
        if kind != EntryKind::Normal || data.is_empty() {
            return Ok(());
        }
        let Call::V3(request) = Call::read(data)? else { return Ok(()) };
        let expired = request.header.as_ref().is_none_or(|header| header.id == 0);
        if let Some(LeaseGrantRequest { id, ttl }) = request.lease_grant {
            let until = now + self.at_least(ttl);
            let tenure = Tenure { ttl_s: ttl, granted: now, until, ended: None };
            self.tenures.entry(id).or_insert(tenure);
        } else if let Some(revoke) = request.lease_revoke {
            self.ended(revoke.id, End { at: now, expired })?;
            coverage.hit(if expired { Mark::LeaseExpired } else { Mark::LeaseRevoked });
        } else if let Some(checkpoint) = request.lease_checkpoint {
            let cleared = checkpoint.checkpoints.iter().any(|lease| lease.remaining_ttl == 0);
            coverage.hit(if cleared { Mark::LeaseCleared } else { Mark::LeaseCheckpointed });
        }
        Ok(())
    }

    fn ended(&mut self, id: i64, end: End) -> Checked {
        let Some(tenure) = self.tenures.get_mut(&id) else { return Ok(()) };
        let early = end.expired && end.at < tenure.until;
        let early = early && tenure.ended.is_none();
        ensure(!early, || format!("lease {id} expires early, at {}: {tenure:?}", end.at))?;
        let twice = end.expired && tenure.ended.is_some_and(|ended| ended.expired);
        ensure(!twice, || format!("lease {id} expires twice: {tenure:?}"))?;
        tenure.ended = tenure.ended.or(Some(end));
        Ok(())
    }

    /// Checks the response to a renewal or time-to-live request that reached its member at `asked`.
    pub(crate) fn answered(
        &mut self,
        call: LeaseCall,
        answer: Option<LeaseTime>,
        asked: Time,
        now: Time,
    ) -> Checked {
        let (LeaseCall::Renew(id) | LeaseCall::Time(id)) = call;
        let ttl_s = self.tenures.get(&id).map_or(1, |tenure| tenure.ttl_s);
        let promised = asked + self.at_least(ttl_s);
        let Some(tenure) = self.tenures.get_mut(&id) else {
            return ensure(answer.is_none(), || format!("lease {id} was never granted"));
        };
        let Some(time) = answer else {
            let lives = tenure.granted < asked && tenure.ended.is_none();
            return ensure(!lives, || {
                format!("lease {id} is reported missing but is alive: {tenure:?}")
            });
        };
        let ended = tenure.ended;
        ensure(ended.is_none_or(|end| end.at >= asked), || {
            format!("lease {id} is reported alive at {asked} but is gone: {tenure:?}")
        })?;
        ensure(time.remaining_s <= time.granted_s.max(tenure.ttl_s), || {
            format!("lease {id} is reported with {time:?}, but was granted for {ttl_s} s")
        })?;
        // Allow for the reported TTL being rounded down, and for a slow clock.
        let told = (time.remaining_s + 2).unsigned_abs() * SECOND * (1000 + self.drift) / 1000;
        ensure(now + told >= tenure.until, || {
            format!("lease {id} is reported with {time:?} at {now}, less than promised: {tenure:?}")
        })?;
        if matches!(call, LeaseCall::Renew(_)) {
            ensure(ended.is_none_or(|end| !end.expired || end.at >= promised), || {
                format!("lease {id} was renewed at {asked} but expired early: {tenure:?}")
            })?;
            tenure.until = tenure.until.max(promised);
        }
        Ok(())
    }

    /// Returns the live leases that would have expired by `now` had they not been renewed.
    pub(crate) fn past_first_end(&self, now: Time) -> Vec<i64> {
        let is_past = |tenure: &Tenure| {
            tenure.ended.is_none() && tenure.granted + self.at_least(tenure.ttl_s) < now
        };
        self.tenures.iter().filter(|(_, tenure)| is_past(tenure)).map(|(id, _)| *id).collect()
    }

    /// Returns a short-lived lease that has not expired yet, if any.
    pub(crate) fn due(&self) -> Option<i64> {
        let short = |tenure: &Tenure| tenure.ttl_s <= SHORT_S && tenure.ended.is_none();
        self.tenures.iter().find(|(_, tenure)| short(tenure)).map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;
    use quoin_api::etcdserverpb::{InternalRaftRequest, LeaseRevokeRequest, RequestHeader};

    fn entry(id: u64, request: InternalRaftRequest) -> Bytes {
        let header = Some(RequestHeader { id, ..RequestHeader::default() });
        Bytes::from(InternalRaftRequest { header, ..request }.encode_to_vec())
    }

    fn granted(ttl: i64) -> Leases {
        let mut leases = Leases::new(0);
        let lease_grant = Some(LeaseGrantRequest { id: 1, ttl });
        let entry = entry(9, InternalRaftRequest { lease_grant, ..Default::default() });
        leases.committed(EntryKind::Normal, &entry, 0, &mut Coverage::default()).unwrap();
        leases
    }

    /// Commits the revocation of lease 1. A request `id` of zero means expiry by the leader.
    fn end(leases: &mut Leases, id: u64, at: Time) -> Checked {
        let lease_revoke = Some(LeaseRevokeRequest { id: 1 });
        let entry = entry(id, InternalRaftRequest { lease_revoke, ..Default::default() });
        leases.committed(EntryKind::Normal, &entry, at, &mut Coverage::default())
    }

    fn renewed(leases: &mut Leases, lives: bool, asked: Time) -> Checked {
        let time = LeaseTime { granted_s: 2, remaining_s: 2 };
        leases.answered(LeaseCall::Renew(1), lives.then_some(time), asked, asked)
    }

    #[test]
    fn lease_expires_once_and_not_early() {
        assert!(end(&mut granted(2), 0, 2 * SECOND - 1).is_err());
        let mut leases = granted(2);
        assert_eq!(leases.due(), Some(1));
        assert!(end(&mut leases, 0, 2 * SECOND).is_ok());
        assert_eq!(leases.due(), None);
        assert!(end(&mut leases, 0, 3 * SECOND).is_err());
        // A client may revoke the lease at any time.
        assert!(end(&mut granted(2), 7, 1).is_ok());
    }

    #[test]
    fn acknowledged_renewal_extends_the_lease() {
        let mut leases = granted(2);
        assert!(renewed(&mut leases, true, SECOND).is_ok());
        assert!(end(&mut leases, 0, 3 * SECOND - 1).is_err());
        // The violation is also caught if the renewal's response arrives after the expiry.
        let mut leases = granted(2);
        assert!(end(&mut leases, 0, 2 * SECOND).is_ok());
        assert!(renewed(&mut leases, true, SECOND).is_err());
    }

    #[test]
    fn responses_must_match_lease_liveness() {
        let mut leases = granted(2);
        assert!(renewed(&mut leases, false, SECOND).is_err());
        assert!(end(&mut leases, 0, 2 * SECOND).is_ok());
        assert!(renewed(&mut leases, false, SECOND).is_ok());
        assert!(renewed(&mut leases, true, 3 * SECOND).is_err());
    }

    #[test]
    fn reported_ttl_must_not_be_too_short() {
        let time = Some(LeaseTime { granted_s: 60, remaining_s: 40 });
        let told = |now| granted(60).answered(LeaseCall::Time(1), time, now, now);
        assert!(told(SECOND).is_err());
        assert!(told(19 * SECOND).is_ok());
    }
}
