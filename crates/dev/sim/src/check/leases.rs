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

use super::{CheckResult, ensure};
use crate::coverage::{Coverage, Mark};
use crate::queue::{SECOND, Time};
use crate::workload::{LoggedRequest, SHORT_S};

/// The lifetimes of all leases in a run.
#[derive(Debug, Default)]
pub(crate) struct LeaseChecker {
    /// Maximum clock drift, in thousandths.
    drift: u64,
    lifetimes: BTreeMap<i64, LeaseLifetime>,
}

/// The lifetime of one lease.
#[derive(Clone, Copy, Debug)]
struct LeaseLifetime {
    ttl_s: i64,
    granted: Time,
    /// The earliest time at which the lease may expire.
    until: Time,
    revoked: Option<Revocation>,
}

#[derive(Clone, Copy, Debug)]
struct Revocation {
    at: Time,
    /// Whether the leader expired the lease, as opposed to a client revoking it.
    expired: bool,
}

impl LeaseChecker {
    pub(crate) fn new(drift: u64) -> Self {
        Self { drift, lifetimes: BTreeMap::new() }
    }

    /// Returns the simulated time that passes while the fastest clock counts `seconds`.
    fn min_elapsed(&self, seconds: i64) -> Time {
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
    ) -> CheckResult {
        if kind != EntryKind::Normal || data.is_empty() {
            return Ok(());
        }
        let LoggedRequest::V3(request) = LoggedRequest::read(data)? else { return Ok(()) };
        let expired = request.header.as_ref().is_none_or(|header| header.id == 0);
        if let Some(LeaseGrantRequest { id, ttl }) = request.lease_grant {
            let until = now + self.min_elapsed(ttl);
            let lifetime = LeaseLifetime { ttl_s: ttl, granted: now, until, revoked: None };
            self.lifetimes.entry(id).or_insert(lifetime);
        } else if let Some(revoke) = request.lease_revoke {
            self.revoked(revoke.id, Revocation { at: now, expired })?;
            coverage.hit(if expired { Mark::LeaseExpired } else { Mark::LeaseRevoked });
        } else if let Some(checkpoint) = request.lease_checkpoint {
            let cleared = checkpoint.checkpoints.iter().any(|lease| lease.remaining_ttl == 0);
            coverage.hit(if cleared { Mark::LeaseCleared } else { Mark::LeaseCheckpointed });
        }
        Ok(())
    }

    fn revoked(&mut self, id: i64, end: Revocation) -> CheckResult {
        let Some(lifetime) = self.lifetimes.get_mut(&id) else { return Ok(()) };
        let early = end.expired && end.at < lifetime.until;
        let early = early && lifetime.revoked.is_none();
        ensure(!early, || format!("lease {id} expires early, at {}: {lifetime:?}", end.at))?;
        let twice = end.expired && lifetime.revoked.is_some_and(|revoked| revoked.expired);
        ensure(!twice, || format!("lease {id} expires twice: {lifetime:?}"))?;
        lifetime.revoked = lifetime.revoked.or(Some(end));
        Ok(())
    }

    /// Checks the response to a renewal or time-to-live request that reached its member at
    /// `requested_at`.
    pub(crate) fn check_response(
        &mut self,
        call: LeaseCall,
        response: Option<LeaseTime>,
        requested_at: Time,
        now: Time,
    ) -> CheckResult {
        let (LeaseCall::Renew(id) | LeaseCall::Time(id)) = call;
        let ttl_s = self.lifetimes.get(&id).map_or(1, |lifetime| lifetime.ttl_s);
        let promised = requested_at + self.min_elapsed(ttl_s);

        let Some(lifetime) = self.lifetimes.get_mut(&id) else {
            return ensure(response.is_none(), || format!("lease {id} was never granted"));
        };
        let Some(time) = response else {
            let is_alive = lifetime.granted < requested_at && lifetime.revoked.is_none();
            return ensure(!is_alive, || {
                format!("lease {id} is reported missing but is alive: {lifetime:?}")
            });
        };

        let revoked = lifetime.revoked;
        ensure(revoked.is_none_or(|end| end.at >= requested_at), || {
            format!("lease {id} is reported alive at {requested_at} but is gone: {lifetime:?}")
        })?;
        ensure(time.remaining_s <= time.granted_s.max(lifetime.ttl_s), || {
            format!("lease {id} is reported with {time:?}, but was granted for {ttl_s} s")
        })?;

        // Allow for the reported TTL being rounded down, and for a slow clock.
        let reported_until =
            (time.remaining_s + 2).unsigned_abs() * SECOND * (1000 + self.drift) / 1000;
        ensure(now + reported_until >= lifetime.until, || {
            format!(
                "lease {id} is reported with {time:?} at {now}, less than promised: {lifetime:?}"
            )
        })?;

        if matches!(call, LeaseCall::Renew(_)) {
            ensure(revoked.is_none_or(|end| !end.expired || end.at >= promised), || {
                format!("lease {id} was renewed at {requested_at} but expired early: {lifetime:?}")
            })?;
            lifetime.until = lifetime.until.max(promised);
        }
        Ok(())
    }

    /// Returns the live leases that would have expired by `now` had they not been renewed.
    pub(crate) fn past_original_deadline(&self, now: Time) -> Vec<i64> {
        let is_past = |lifetime: &LeaseLifetime| {
            lifetime.revoked.is_none() && lifetime.granted + self.min_elapsed(lifetime.ttl_s) < now
        };
        self.lifetimes.iter().filter(|(_, lifetime)| is_past(lifetime)).map(|(id, _)| *id).collect()
    }

    /// Returns a short-lived lease that has not expired yet, if any.
    pub(crate) fn due(&self) -> Option<i64> {
        let short =
            |lifetime: &LeaseLifetime| lifetime.ttl_s <= SHORT_S && lifetime.revoked.is_none();
        self.lifetimes.iter().find(|(_, lifetime)| short(lifetime)).map(|(id, _)| *id)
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

    fn granted(ttl: i64) -> LeaseChecker {
        let mut leases = LeaseChecker::new(0);
        let lease_grant = Some(LeaseGrantRequest { id: 1, ttl });
        let entry = entry(9, InternalRaftRequest { lease_grant, ..Default::default() });
        leases.committed(EntryKind::Normal, &entry, 0, &mut Coverage::default()).unwrap();
        leases
    }

    /// Commits the revocation of lease 1. A request `id` of zero means expiry by the leader.
    fn end(leases: &mut LeaseChecker, id: u64, at: Time) -> CheckResult {
        let lease_revoke = Some(LeaseRevokeRequest { id: 1 });
        let entry = entry(id, InternalRaftRequest { lease_revoke, ..Default::default() });
        leases.committed(EntryKind::Normal, &entry, at, &mut Coverage::default())
    }

    fn renewed(leases: &mut LeaseChecker, is_alive: bool, requested_at: Time) -> CheckResult {
        let time = LeaseTime { granted_s: 2, remaining_s: 2 };
        leases.check_response(
            LeaseCall::Renew(1),
            is_alive.then_some(time),
            requested_at,
            requested_at,
        )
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
        let reported_until = |now| granted(60).check_response(LeaseCall::Time(1), time, now, now);
        assert!(reported_until(SECOND).is_err());
        assert!(reported_until(19 * SECOND).is_ok());
    }
}
