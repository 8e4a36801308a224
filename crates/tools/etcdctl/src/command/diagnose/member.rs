//! Probes one member for a few seconds: status, metrics, certificates, clock and latency.

use std::time::{Duration, SystemTime};

use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb::{RangeRequest, ResponseHeader, StatusResponse};
use quoin_api::quoinpb::{MemberState, MemberStatesRequest};
use quoin_client::{Client, Code, Error, certificate_of};
use quoin_diagnose::{ClockOffset, ObservedMember, ObservedStatus, RejectedStep, ScrapedMetrics};
use quoin_health::HealthEvidence;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;
use tokio::time::{Instant, sleep, timeout};

use super::{
    PROBE_TIMEOUT, RPC_TIMEOUT, SAMPLE_WINDOW, certificate, failure_reason, learner_client,
    seconds, without_user,
};
use crate::command::member_states::read_states;
use crate::command::metric;
use crate::globals::Globals;

/// The dial timeout. It allows for one lost SYN, which is retransmitted after 1 s.
const DIAL_TIMEOUT: Duration = Duration::from_millis(1500);
/// The interval between latency probes. Detecting packet loss takes many samples.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum number of addresses to try per member.
const ADDRESSES_MAX: usize = 3;

/// A member to probe.
pub(super) struct ProbeTarget {
    /// The member's identity from the member list.
    pub(super) member: ObservedMember,
    /// The client addresses to try, most preferred first.
    pub(super) endpoints: Vec<String>,
    /// The member's peer URLs.
    pub(super) peer_urls: Vec<String>,
}

/// Probes a member and returns the observations.
pub(super) async fn observe(globals: &Globals, target: ProbeTarget) -> ObservedMember {
    let mut member = target.member.clone();
    // Keep the partial observations on a timeout.
    let timed_out = timeout(PROBE_TIMEOUT, probe(globals, &target, &mut member)).await.is_err();
    if timed_out && member.status.is_none() {
        member.failure = "timed out".to_owned();
    }
    member
}

async fn probe(globals: &Globals, target: &ProbeTarget, member: &mut ObservedMember) {
    let tls = globals.tls();
    "no address is known".clone_into(&mut member.failure);
    let mut reached = None;
    for endpoint in target.endpoints.iter().take(ADDRESSES_MAX) {
        member.endpoint = without_user(endpoint);
        match certificate_of(endpoint, tls.as_ref(), DIAL_TIMEOUT).await {
            Ok(shown) => {
                let holder = format!("{} for clients", member.endpoint);
                member.certificates.extend(shown.map(|validity| certificate(holder, validity)));
                reached = Some(endpoint);
                break;
            }
            Err(error) => member.failure = error,
        }
    }
    let Some(endpoint) = reached else { return };
    member.takes_connections = true;
    let (client, status) = match connect(globals, endpoint).await {
        Ok(connected) => connected,
        Err(error) => {
            let is_unconnected = matches!(error, Error::Deadline { unreachable: Some(_) });
            member.rejected_step = is_unconnected.then_some(RejectedStep::Handshake);
            member.failure = failure_reason(error);
            // A member that waits to start serves nothing else.
            (member.metrics, _) = metrics(globals, endpoint).await;
            return;
        }
    };
    member.failure.clear();
    member.status = Some(status_of(&status, &MemberState::default(), &member.metrics));
    let (state, evidence) = local_state(&client, endpoint).await.unwrap_or_default();
    member.evidence = evidence;
    member.status = Some(status_of(&status, &state, &member.metrics));

    (member.before, member.clock) = metrics(globals, endpoint).await;
    let started = Instant::now();
    let is_voter = !status.is_learner;
    let peers = async {
        let mut found = Vec::new();
        for url in target.peer_urls.iter().filter(|url| url.starts_with("https://")).take(1) {
            let shown = certificate_of(url, tls.as_ref(), DIAL_TIMEOUT).await.ok().flatten();
            let holder = format!("{} for members", without_user(url));
            found.extend(shown.map(|validity| certificate(holder, validity)));
        }
        found
    };
    // Without a quorum, each request may need a password check, which would look like latency.
    let checks_passwords = status.leader == 0 || client.is_login_deferred();
    let round_trips_end = if checks_passwords { started } else { started + SAMPLE_WINDOW };
    let (round_trips_ms, reads, certificates) = tokio::join!(
        round_trips(&client, endpoint, round_trips_end),
        reads(&client, is_voter, started + SAMPLE_WINDOW),
        peers
    );
    member.round_trips_ms = round_trips_ms;
    (member.reads_ms, member.read_failure) = reads;
    member.certificates.extend(certificates);

    let clock;
    (member.metrics, clock) = metrics(globals, endpoint).await;
    member.clock = member.clock.into_iter().chain(clock).reduce(ClockOffset::and);
    let status = client.status(endpoint).await.unwrap_or(status);
    member.status = Some(status_of(&status, &state, &member.metrics));
}

/// Returns a client of the member at `endpoint`, and the member's status.
async fn connect(globals: &Globals, endpoint: &str) -> Result<(Client, StatusResponse), Error> {
    let client = match globals.status_client(endpoint, Some(RPC_TIMEOUT), None).await {
        Err(Error::Server(EtcdError::NotSupportedForLearner)) => {
            // The rejected login shows that the learner runs, even if it reports no state.
            let client = learner_client(globals, endpoint, RPC_TIMEOUT)?;
            let (state, _) = local_state(&client, endpoint).await.unwrap_or_default();
            return Ok((client, learner_status(state)));
        }
        client => client?,
    };
    let status = client.status(endpoint).await?;
    Ok((client, status))
}

fn learner_status(state: MemberState) -> StatusResponse {
    let member_id = state.member.map_or(0, |member| member.id);
    let revision = state.revision;
    StatusResponse {
        header: Some(ResponseHeader { member_id, revision, ..ResponseHeader::default() }),
        version: state.version,
        leader: state.leader,
        raft_index: state.commit_index,
        raft_applied_index: state.applied_index,
        db_size: state.db_size,
        db_size_in_use: state.db_size_in_use,
        db_size_quota: state.db_size_quota,
        is_learner: true,
        ..StatusResponse::default()
    }
}

/// Returns the member's own state, which includes the end of its log. etcd does not report it.
async fn local_state(
    client: &Client,
    endpoint: &str,
) -> Option<(MemberState, Option<HealthEvidence>)> {
    let request = MemberStatesRequest { local_only: true };
    let (states, evidence) = read_states(client, endpoint, request).await.ok()?;
    Some((states.members.into_iter().next()?, evidence.into_values().next()))
}

/// Converts a status response. Older servers report the quota only as a metric.
fn status_of(
    status: &StatusResponse,
    state: &MemberState,
    metrics: &ScrapedMetrics,
) -> ObservedStatus {
    let size = |bytes: i64| u64::try_from(bytes).unwrap_or(0);
    let header = status.header.unwrap_or_default();
    let quota = metrics.value("etcd_server_quota_backend_bytes").unwrap_or(0.0);
    ObservedStatus {
        version: status.version.clone(),
        member_id: header.member_id,
        leader: status.leader,
        term: status.raft_term,
        revision: size(header.revision),
        applied_index: status.raft_applied_index,
        commit_index: status.raft_index,
        last_log_term: state.last_log_term,
        last_log_index: state.last_log_index,
        quoin_version: state.quoin_version.clone(),
        has_backup: state.has_backup,
        backup_unix_ms: state.backup_unix_ms,
        db_bytes: size(status.db_size),
        db_used_bytes: size(status.db_size_in_use),
        // The metric is negative if the quota is disabled; the cast saturates to 0.
        quota_bytes: if status.db_size_quota > 0 {
            size(status.db_size_quota)
        } else {
            quota as u64
        },
    }
}

/// Fetches a member's metrics, and estimates its clock offset from the `Date` header.
async fn metrics(globals: &Globals, endpoint: &str) -> (ScrapedMetrics, Option<ClockOffset>) {
    let sent_at = seconds(SystemTime::now());
    let Some(page) = metric::page(endpoint, globals.tls(), RPC_TIMEOUT).await else {
        return (ScrapedMetrics::default(), None);
    };
    let received_at = seconds(SystemTime::now());
    let clock = clock(&page.date, sent_at, received_at);
    (ScrapedMetrics::read(&String::from_utf8_lossy(&page.body)), clock)
}

/// Bounds a server's clock offset from its HTTP `Date` header, given the local times at which the
/// request was sent and the response arrived.
fn clock(date: &str, sent_at: f64, received_at: f64) -> Option<ClockOffset> {
    let date = OffsetDateTime::parse(date, &Rfc2822).ok()?.unix_timestamp() as f64;
    // The header is truncated to whole seconds.
    Some(ClockOffset { low_s: date - received_at, high_s: date + 1.0 - sent_at })
}

/// Measures round-trip times in milliseconds until `end`, using `Status` RPCs, which the
/// member serves from memory.
async fn round_trips(client: &Client, endpoint: &str, end: Instant) -> Vec<f64> {
    let mut times = Vec::new();
    while Instant::now() < end {
        sleep(PROBE_INTERVAL).await;
        let sent_at = Instant::now();
        if client.status(endpoint).await.is_err() {
            break;
        }
        times.push(sent_at.elapsed().as_secs_f64() * 1000.0);
    }
    times
}

/// Measures linearizable read latencies in milliseconds until `end`. Also returns the reason if a
/// read timed out or was unavailable.
async fn reads(client: &Client, is_voter: bool, end: Instant) -> (Vec<f64>, String) {
    let mut times = Vec::new();
    // Learners reject linearizable reads.
    while is_voter && Instant::now() < end {
        sleep(PROBE_INTERVAL).await;
        let sent_at = Instant::now();
        let request = RangeRequest { key: "health".into(), ..RangeRequest::default() };
        if let Err(error) = client.range(request).await {
            let is_fault = matches!(error, Error::Deadline { .. })
                || matches!(error.code(), Some(Code::Unavailable | Code::DeadlineExceeded));
            // Other errors, such as permission denied, reveal nothing about the quorum and are not
            // faults.
            return (times, if is_fault { failure_reason(error) } else { String::new() });
        }
        times.push(sent_at.elapsed().as_secs_f64() * 1000.0);
    }
    (times, String::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_offset_is_bounded_by_date_resolution() {
        let date = "Thu, 01 Jan 1970 00:01:40 GMT";
        assert_eq!(clock(date, 97.5, 98.0), Some(ClockOffset { low_s: 2.0, high_s: 3.5 }));
        assert_eq!(clock("", 97.5, 98.0), None);
    }
}
