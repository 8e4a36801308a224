//! What one member shows of itself within some seconds.

use std::time::{Duration, SystemTime};

use quoin_api::etcdserverpb::{RangeRequest, StatusResponse};
use quoin_client::{Client, Code, Error, certificate_of};
use quoin_diagnose::{Clock, Member, Metrics, Status};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;
use tokio::time::{Instant, sleep, timeout};

use super::{CALL, WHOLE, WINDOW, certificate, seconds, without_user};
use crate::command::metric;
use crate::globals::Globals;

/// How long opening a connection may take. A first packet that is lost is repeated after 1 s.
const DIAL: Duration = Duration::from_millis(1500);
/// The pause between small requests. It takes many of them to see that some packets are lost.
const PROBE_PAUSE: Duration = Duration::from_millis(10);
/// Addresses of a member that are tried.
const PLACES_MAX: usize = 3;

/// A member that is to be looked at.
pub(super) struct Target {
    /// What the member list says of it.
    pub(super) member: Member,
    /// Where it may be reached, the best address first.
    pub(super) endpoints: Vec<String>,
    /// Where other members reach it.
    pub(super) peer_urls: Vec<String>,
}

/// Looks at a member.
pub(super) async fn observe(globals: &Globals, target: Target) -> Member {
    let mut member = target.member.clone();
    // What was seen before the time was over is kept.
    let is_over = timeout(WHOLE, look(globals, &target, &mut member)).await.is_err();
    if is_over && member.status.is_none() {
        member.failure = "no answer in time".to_owned();
    }
    member
}

async fn look(globals: &Globals, target: &Target, member: &mut Member) {
    let tls = globals.tls();
    "no address is known".clone_into(&mut member.failure);
    let mut reached = None;
    for endpoint in target.endpoints.iter().take(PLACES_MAX) {
        member.endpoint = without_user(endpoint);
        match certificate_of(endpoint, tls.as_ref(), DIAL).await {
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
    let client = globals.status_client(endpoint, Some(CALL), None).await;
    let answer = match &client {
        Ok(client) => client.status(endpoint).await,
        Err(error) => Err(error.clone()),
    };
    let (client, status) = match (client, answer) {
        (Ok(client), Ok(status)) => (client, status),
        (_, Err(error)) | (Err(error), _) => {
            member.failure = reason(error);
            return;
        }
    };
    member.failure.clear();
    member.status = Some(status_of(&status, &Metrics::default()));

    (member.before, member.clock) = metrics(globals, endpoint).await;
    let begun = Instant::now();
    let has_vote = !status.is_learner;
    let peers = async {
        let mut found = Vec::new();
        for url in target.peer_urls.iter().filter(|url| url.starts_with("https://")).take(1) {
            let shown = certificate_of(url, tls.as_ref(), DIAL).await.ok().flatten();
            let holder = format!("{} for members", without_user(url));
            found.extend(shown.map(|validity| certificate(holder, validity)));
        }
        found
    };
    let (round_trips_ms, reads, certificates) = tokio::join!(
        // Without a leader each request may cost a password check, which is no network delay.
        round_trips(&client, endpoint, if status.leader == 0 { begun } else { begun + WINDOW }),
        reads(&client, has_vote, begun + WINDOW),
        peers
    );
    member.round_trips_ms = round_trips_ms;
    (member.reads_ms, member.read_failure) = reads;
    member.certificates.extend(certificates);

    let clock;
    (member.metrics, clock) = metrics(globals, endpoint).await;
    member.clock = member.clock.into_iter().chain(clock).reduce(Clock::and);
    let status = client.status(endpoint).await.unwrap_or(status);
    member.status = Some(status_of(&status, &member.metrics));
}

/// Why a call failed, as plain as it is known.
fn reason(error: Error) -> String {
    match error {
        Error::Deadline { unreachable: Some(reason) } => {
            let plain =
                reason.split_once("desc = \"").map(|(_, plain)| plain.trim_end_matches('"'));
            plain.unwrap_or(&reason).to_owned()
        }
        Error::Deadline { unreachable: None } => format!("no answer in {} s", CALL.as_secs()),
        other => other.to_string(),
    }
}

/// What a member says of itself; older ones say some of it only among their metrics.
fn status_of(status: &StatusResponse, metrics: &Metrics) -> Status {
    let size = |bytes: i64| u64::try_from(bytes).unwrap_or(0);
    let header = status.header.unwrap_or_default();
    let quota = metrics.value("etcd_server_quota_backend_bytes").unwrap_or(0.0);
    Status {
        version: status.version.clone(),
        member_id: header.member_id,
        leader: status.leader,
        revision: size(header.revision),
        applied_index: status.raft_applied_index,
        db_bytes: size(status.db_size),
        db_used_bytes: size(status.db_size_in_use),
        // Without a quota the metric is below zero.
        quota_bytes: if status.db_size_quota > 0 {
            size(status.db_size_quota)
        } else {
            quota as u64
        },
    }
}

/// Fetches what a member counts, and sees what its clock says meanwhile.
async fn metrics(globals: &Globals, endpoint: &str) -> (Metrics, Option<Clock>) {
    let asked = seconds(SystemTime::now());
    let Some(page) = metric::page(endpoint, globals.tls(), CALL).await else {
        return (Metrics::default(), None);
    };
    let answered = seconds(SystemTime::now());
    let clock = clock(&page.date, asked, answered);
    (Metrics::read(&String::from_utf8_lossy(&page.body)), clock)
}

/// Compares a date of HTTP with the times between which it was written.
fn clock(date: &str, asked: f64, answered: f64) -> Option<Clock> {
    let date = OffsetDateTime::parse(date, &Rfc2822).ok()?.unix_timestamp() as f64;
    // It is cut off to whole seconds.
    Some(Clock { low_s: date - answered, high_s: date + 1.0 - asked })
}

/// Measures in milliseconds how long a member takes to answer from memory.
async fn round_trips(client: &Client, endpoint: &str, end: Instant) -> Vec<f64> {
    let mut times = Vec::new();
    while Instant::now() < end {
        sleep(PROBE_PAUSE).await;
        let asked = Instant::now();
        if client.status(endpoint).await.is_err() {
            break;
        }
        times.push(asked.elapsed().as_secs_f64() * 1000.0);
    }
    times
}

/// Measures in milliseconds how long reads take that need a majority, and says why one failed.
async fn reads(client: &Client, has_vote: bool, end: Instant) -> (Vec<f64>, String) {
    let mut times = Vec::new();
    // A learner refuses them.
    while has_vote && Instant::now() < end {
        sleep(PROBE_PAUSE).await;
        let asked = Instant::now();
        let request = RangeRequest { key: "health".into(), ..RangeRequest::default() };
        if let Err(error) = client.range(request).await {
            let is_fault = matches!(error, Error::Deadline { .. })
                || matches!(error.code(), Some(Code::Unavailable | Code::DeadlineExceeded));
            // Who may not read the key has been answered, too, but not by a majority.
            return (times, if is_fault { reason(error) } else { String::new() });
        }
        times.push(asked.elapsed().as_secs_f64() * 1000.0);
    }
    (times, String::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_is_as_exact_as_its_date() {
        let date = "Thu, 01 Jan 1970 00:01:40 GMT";
        assert_eq!(clock(date, 97.5, 98.0), Some(Clock { low_s: 2.0, high_s: 3.5 }));
        assert_eq!(clock("", 97.5, 98.0), None);
    }

    #[test]
    fn the_reason_is_plain() {
        let refused = "latest balancer error: connection error: desc = \"transport: tls: bad\"";
        let error = |reason: &str| Error::Deadline { unreachable: Some(reason.to_owned()) };
        assert_eq!(reason(error(refused)), "transport: tls: bad");
        assert_eq!(reason(error("late")), "late");
    }
}
