//! A lease workload: clients keep leases alive during faults, and occasionally abandon one.
//!
//! No lease may expire before its TTL has elapsed, counted from when the client sent its last
//! acknowledged renewal. An abandoned lease must expire, and all its keys must be deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::request_op::Request as Op;
use quoin_api::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest,
};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::background::{Background, Running, runtime};
use crate::blocking::{prefix_request, put_request, txn_of};
use crate::rng::Rng;
use crate::rpc;

/// Prefix of all keys attached to the leases.
pub const PREFIX: &str = "lease/";
const CLIENTS: usize = 10;
const LEASES_OF_EACH: usize = 10;
/// Long enough to elect a leader after all members were killed.
const TIME_TO_LIVE: Duration = Duration::from_secs(15);
const RENEWAL_PAUSE: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Probability that a client abandons a lease in a given round.
const ABANDON_PERCENT: u64 = 20;
/// How long an abandoned lease may linger. A new leader resets every lease's TTL.
const END_TIMEOUT: Duration = Duration::from_secs(40);

/// Statistics of the lease workload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Leases that were kept alive until the end.
    pub kept: usize,
    /// Leases that were abandoned and expired.
    pub abandoned: usize,
    /// Leases that expired because the cluster was unavailable for longer than their TTL.
    pub out_of_reach: usize,
    /// Acknowledged renewals.
    pub renewals: usize,
}

/// Handle to the lease workload, which runs on its own thread.
#[derive(Debug)]
pub struct Tenants {
    url: String,
    clients: Background<Result<Vec<Tenant>, String>>,
}

impl Tenants {
    /// Starts the clients.
    pub fn start(endpoints: &[String], rng: &mut Rng) -> Self {
        let new = |number| Tenant {
            number,
            rng: rng.fork(),
            endpoints: endpoints.to_vec(),
            leases: BTreeMap::new(),
            granted: 0,
            summary: Summary::default(),
        };
        let tenants: Vec<Tenant> = (0..CLIENTS).map(new).collect();
        let clients = Background::spawn_async(async |running| {
            let runs = tenants.into_iter().map(|tenant| tenant.run(running.clone()));
            JoinSet::from_iter(runs).join_all().await.into_iter().collect()
        });
        Self { url: endpoints[0].clone(), clients }
    }

    /// Stops the workload and checks the result. All members must be healthy.
    ///
    /// Renews the remaining leases until the abandoned ones have expired, then revokes them, so
    /// that the store no longer changes on its own.
    ///
    /// # Errors
    /// If a lease expired early or never, or its keys outlived it.
    ///
    /// # Panics
    /// If a client panicked.
    pub fn judge(self) -> Result<Summary, String> {
        let tenants = self.clients.stop()?;
        runtime().block_on(settle(&self.url, tenants))
    }

    /// Like [`Self::judge`], with the member at `url` in place of the first endpoint.
    ///
    /// # Errors
    /// See [`Self::judge`].
    pub fn judge_at(self, url: &str) -> Result<Summary, String> {
        Self { url: url.to_owned(), ..self }.judge()
    }
}

async fn settle(url: &str, mut tenants: Vec<Tenant>) -> Result<Summary, String> {
    let calm_since = Instant::now();
    let kept = loop {
        let mut refusals = Vec::new();
        for tenant in &mut tenants {
            refusals.extend(tenant.one_round(url).await?.err());
        }
        let kept: BTreeSet<i64> = tenants.iter().flat_map(|it| it.leases.keys().copied()).collect();
        let listed = listed(url).await;
        if refusals.is_empty() && listed.as_ref().is_ok_and(|listed| *listed == kept) {
            break kept;
        }
        if calm_since.elapsed() > END_TIMEOUT {
            return Err(format!("leases are {listed:?}, not {kept:?}; {refusals:?}"));
        }
        tokio::time::sleep(RENEWAL_PAUSE / 4).await;
    };
    end(url, &kept).await?;
    let mut summary = Summary { kept: kept.len(), ..Summary::default() };
    for tenant in &tenants {
        summary.abandoned += tenant.summary.abandoned;
        summary.out_of_reach += tenant.summary.out_of_reach;
        summary.renewals += tenant.summary.renewals;
    }
    Ok(summary)
}

/// Checks that exactly the keys of the `kept` leases exist, then revokes those leases and checks
/// that the keys are deleted.
async fn end(url: &str, kept: &BTreeSet<i64>) -> Result<(), String> {
    let expected: Vec<String> = kept.iter().flat_map(|id| keys(*id)).collect();
    let found = found_keys(url).await.map_err(|status| format!("the keys: {status}"))?;
    if found != expected {
        return Err(format!("found the keys {found:?}, expected {expected:?}"));
    }
    let mut lease = rpc::lease(rpc::channel(url, END_TIMEOUT));
    for id in kept {
        match lease.lease_revoke(LeaseRevokeRequest { id: *id }).await {
            Ok(_) => {}
            // Renewals have stopped, so on a busy machine a lease may already have expired.
            Err(status) if status.code() == Code::NotFound => {}
            Err(status) => return Err(format!("lease {id} cannot be revoked: {status}")),
        }
    }
    let found = found_keys(url).await.map_err(|status| format!("the keys: {status}"))?;
    if found.is_empty() { Ok(()) } else { Err(format!("{found:?} outlive their leases")) }
}

async fn listed(url: &str) -> Result<BTreeSet<i64>, Status> {
    let mut lease = rpc::lease(rpc::channel(url, CALL_TIMEOUT));
    let listed = lease.lease_leases(LeaseLeasesRequest {}).await?.into_inner();
    Ok(listed.leases.iter().map(|lease| lease.id).collect())
}

async fn found_keys(url: &str) -> Result<Vec<String>, Status> {
    let all = RangeRequest { keys_only: true, ..prefix_request(PREFIX) };
    let found = rpc::kv(rpc::channel(url, END_TIMEOUT)).range(all).await?.into_inner();
    Ok(found.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect())
}

/// Returns the two keys attached to lease `id`.
fn keys(id: i64) -> [String; 2] {
    ["a", "b"].map(|name| format!("{PREFIX}{id:08}/{name}"))
}

#[derive(Debug)]
struct Tenant {
    number: usize,
    rng: Rng,
    endpoints: Vec<String>,
    /// The earliest time at which each lease may expire.
    leases: BTreeMap<i64, Instant>,
    granted: usize,
    summary: Summary,
}

impl Tenant {
    async fn run(mut self, running: Running) -> Result<Self, String> {
        let mut attempt = self.number;
        while running.is_on() {
            let url = self.endpoints[attempt % self.endpoints.len()].clone();
            attempt += 1;
            let pause = match self.one_round(&url).await? {
                Ok(()) => RENEWAL_PAUSE,
                // Retry soon on the next member.
                Err(_) => RENEWAL_PAUSE / 20,
            };
            let ids: Vec<i64> = self.leases.keys().copied().collect();
            if !ids.is_empty() && self.rng.chance(ABANDON_PERCENT) {
                self.leases.remove(self.rng.pick(&ids));
                self.summary.abandoned += 1;
            }
            tokio::time::sleep(pause).await;
        }
        Ok(self)
    }

    /// Renews all leases and grants replacements for missing ones. The outer error reports a lease
    /// that expired early; the inner one is an RPC failure.
    async fn one_round(&mut self, url: &str) -> Result<Result<(), Status>, String> {
        match self.renew(url).await {
            Ok(gone) => {
                for (id, missing) in gone {
                    if !missing.is_zero() {
                        return Err(format!("lease {id} expired {missing:?} early"));
                    }
                    self.summary.out_of_reach += 1;
                }
            }
            Err(status) => return Ok(Err(status)),
        }
        while self.leases.len() < LEASES_OF_EACH {
            if let Err(status) = self.grant(url).await {
                return Ok(Err(status));
            }
        }
        Ok(Ok(()))
    }

    /// Renews all leases. Returns the expired ones, each with the time it should have had left.
    async fn renew(&mut self, url: &str) -> Result<Vec<(i64, Duration)>, Status> {
        let ids: Vec<i64> = self.leases.keys().copied().collect();
        let requests: Vec<_> = ids.iter().map(|id| LeaseKeepAliveRequest { id: *id }).collect();
        let asked_at = Instant::now();
        let mut lease = rpc::lease(rpc::channel(url, CALL_TIMEOUT));
        let answers = lease.lease_keep_alive(tokio_stream::iter(requests)).await?;
        let (mut answers, mut gone) = (answers.into_inner(), Vec::new());
        for id in ids {
            let next = tokio::time::timeout(CALL_TIMEOUT, answers.message()).await;
            let next = next.map_err(|_| Status::deadline_exceeded("no renewal"))??;
            let Some(answer) = next else { break };
            if answer.ttl > 0 {
                self.leases.insert(id, asked_at + TIME_TO_LIVE);
                self.summary.renewals += 1;
            } else if let Some(until) = self.leases.remove(&id) {
                gone.push((id, until.saturating_duration_since(Instant::now())));
            }
        }
        Ok(gone)
    }

    /// Grants a lease and attaches two keys. A retry after a failure reuses the same lease ID.
    async fn grant(&mut self, url: &str) -> Result<(), Status> {
        let id = i64::try_from(1 + self.granted * CLIENTS + self.number).expect("few leases");
        let asked_at = Instant::now();
        let ttl = i64::try_from(TIME_TO_LIVE.as_secs()).expect("seconds");
        let request = LeaseGrantRequest { ttl, id };
        let channel = rpc::channel(url, CALL_TIMEOUT);
        let is_new = match rpc::lease(channel.clone()).lease_grant(request).await {
            Ok(_) => true,
            Err(status) if status.message().contains("lease already exists") => false,
            Err(status) => return Err(status),
        };
        let txn = txn_of(
            keys(id).map(|key| Op::RequestPut(PutRequest { lease: id, ..put_request(key, "") })),
        );
        match rpc::kv(channel).txn(txn).await {
            Ok(_) => {
                // If an earlier attempt granted the lease, its remaining TTL is unknown.
                let until = if is_new { asked_at + TIME_TO_LIVE } else { asked_at };
                self.leases.insert(id, until);
                self.granted += 1;
                Ok(())
            }
            // The lease expired between attempts; move on to the next ID.
            Err(status) if status.code() == Code::NotFound => {
                self.granted += 1;
                Ok(())
            }
            Err(status) => Err(status),
        }
    }
}
