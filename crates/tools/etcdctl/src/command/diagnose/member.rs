//! Samples one member for a few seconds: latency, the growth of its counters, and its certificates.

use std::time::Duration;

use quoin_api::etcdserverpb::RangeRequest;
use quoin_client::{Client, Code, Validity, certificate_of};
use quoin_diagnose::{CertificateValidity, ObservedMember};
use tokio::time::{Instant, sleep};

use super::SAMPLE_WINDOW;
use crate::command::survey::{DIAL_TIMEOUT, MemberLink, QueryFailure, seconds};
use crate::globals::Globals;
use crate::target::without_user;

/// The interval between latency probes. Detecting packet loss takes many samples.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// Adds the samples to `member`. Without a `link`, only its certificates can be read.
pub(super) async fn sample(
    globals: &Globals,
    member: &mut ObservedMember,
    link: Option<&MemberLink>,
) {
    if member.takes_connections {
        member.certificates = certificates(globals, member).await;
    }
    let Some(link) = link else { return };

    // Without a quorum, each request may need a password check, which would look like latency.
    let is_leaderless = member.status.as_ref().is_some_and(|status| status.leader == 0);
    let checks_passwords = is_leaderless || link.client.is_login_deferred();
    let started = Instant::now();
    let round_trips_end = if checks_passwords { started } else { started + SAMPLE_WINDOW };
    let (round_trips_ms, (reads_ms, read_failure), ()) = tokio::join!(
        round_trips(&link.client, &link.endpoint, round_trips_end),
        reads(&link.client, !member.is_learner, started + SAMPLE_WINDOW),
        sleep(SAMPLE_WINDOW),
    );
    member.round_trips_ms = round_trips_ms;
    member.reads_ms = reads_ms;
    member.read_failure = read_failure;

    // If the second reading fails, the first is kept, and no counter is compared.
    let before = member.metrics.clone();
    let before_time = member.metrics_time;
    drop(link.read(globals, member).await);
    if member.metrics != before {
        member.before = before;
        member.before_time = before_time;
    }
}

/// Returns the certificates that the member presents to clients and to its peers.
async fn certificates(globals: &Globals, member: &ObservedMember) -> Vec<CertificateValidity> {
    let tls = globals.tls();
    let read = async |url: Option<&String>, audience: &str| {
        let validity = certificate_of(url?, tls.as_ref(), DIAL_TIMEOUT).await.ok()??;
        Some(certificate(format!("{} for {audience}", without_user(url?)), validity))
    };

    let peer_url = member.peer_urls.iter().find(|url| url.starts_with("https://"));
    let (of_clients, of_peers) =
        tokio::join!(read(Some(&member.endpoint), "clients"), read(peer_url, "members"));
    of_clients.into_iter().chain(of_peers).collect()
}

pub(super) fn certificate(holder: String, validity: Validity) -> CertificateValidity {
    let begins = seconds(validity.begins) as u64;
    let ends = seconds(validity.ends) as u64;
    CertificateValidity { holder, begins, ends }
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
            let is_fault = matches!(error.code(), Some(Code::Unavailable | Code::DeadlineExceeded));
            // Other errors, such as permission denied, reveal nothing about the quorum and are not
            // faults.
            return (
                times,
                if is_fault { QueryFailure::from(error).to_string() } else { String::new() },
            );
        }
        times.push(sent_at.elapsed().as_secs_f64() * 1000.0);
    }
    (times, String::new())
}
