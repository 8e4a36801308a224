//! Periodically probes a peer for health, round-trip time and clock drift.
//!
//! The results feed log messages, a metric and the evidence of health. Reachability is determined
//! by actual traffic.

use std::sync::Arc;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::{Method, StatusCode};
use quoin_log::{LogValue, record};
use serde::Deserialize;
use time::OffsetDateTime;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use super::dial::{self, PeerConnection, PeerRequestError, ReadTimeout};
use super::link::PeerLink;
use super::urls::PeerUrl;
use super::{id_text, limits};

/// Clock drift above which a warning is logged.
const HIGH_DRIFT: time::Duration = time::Duration::SECOND;
/// Minimum number of probes between clock drift warnings.
const DRIFT_LOG_PROBES: u32 = 8;
/// Weight of the previous average in the smoothed round-trip time, in eighths.
const PAST_EIGHTHS: u32 = 7;
/// Value of the `round-tripper-name` log field.
const ROUND_TRIPPER: &str = "ROUND_TRIPPER_RAFT_MESSAGE";

/// The JSON body of a probe response.
#[derive(Deserialize)]
struct ProbeResponse {
    #[serde(rename = "OK")]
    ok: bool,
    #[serde(rename = "Now")]
    now: String,
}

/// The measurements of a successful probe.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProbeSample {
    round_trip: Duration,
    /// The peer's wall-clock time when it responded.
    peer_clock: OffsetDateTime,
}

/// Probes one peer periodically. Never returns.
pub(super) async fn run(link: Arc<PeerLink>) {
    let mut ticks = interval_at(Instant::now() + limits::PROBE_INTERVAL, limits::PROBE_INTERVAL);
    // After a suspend, probe once instead of once per missed tick.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut smoothed: Option<Duration> = None;
    let mut probes_until_drift_warning = 0_u32;

    loop {
        ticks.tick().await;
        probes_until_drift_warning = probes_until_drift_warning.saturating_sub(1);

        let sample = match probe_any_url(&link).await {
            Ok(sample) => sample,
            Err(error) => {
                // Record the failure, because streams can stay open while no new connection
                // succeeds, for example after a faulty CA change.
                link.record_probe(limits::FAILED_PROBE);
                log_unhealthy(&link, smoothed.unwrap_or_default(), error);
                continue;
            }
        };
        link.record_probe(sample.round_trip);

        // Smooth out single slow responses. A new sample has weight 1/8, as in TCP.
        let average = match smoothed {
            Some(past) => (past * PAST_EIGHTHS + sample.round_trip) / 8,
            None => sample.round_trip,
        };
        smoothed = Some(average);
        link.shared.inbound.round_trip(link.id, average);

        // The peer read its clock half a round trip ago.
        let drift = OffsetDateTime::now_utc() - sample.peer_clock - average / 2;
        if drift.abs() > HIGH_DRIFT && probes_until_drift_warning == 0 {
            probes_until_drift_warning = DRIFT_LOG_PROBES;
            log_drift(&link, average, drift);
        }
    }
}

fn log_unhealthy(link: &PeerLink, round_trip: Duration, error: String) {
    link.shared.log(&record!(
        Warn, "prober detected unhealthy status",
        "round-tripper-name" => ROUND_TRIPPER,
        "remote-peer-id" => id_text(link.id),
        "rtt" => round_trip,
        "error" => error,
    ));
}

fn log_drift(link: &PeerLink, round_trip: Duration, drift: time::Duration) {
    link.shared.log(&record!(
        Warn, "prober found high clock drift",
        "round-tripper-name" => ROUND_TRIPPER,
        "remote-peer-id" => id_text(link.id),
        "clock-drift" => nanos(drift),
        "rtt" => round_trip,
    ));
}

/// Converts a signed duration to a log field value.
fn nanos(span: time::Duration) -> LogValue {
    LogValue::Nanos(i64::try_from(span.whole_nanoseconds()).unwrap_or(i64::MAX))
}

/// Probes the peer's URLs in turn until one works, which the link then selects. Open streams may
/// use another URL than the selected one, and would never correct the selection.
pub(super) async fn probe_any_url(link: &PeerLink) -> Result<ProbeSample, String> {
    let mut failure = String::new();
    for _ in 0..link.url_count() {
        let url = link.pick();
        failure = match timeout(limits::IO_DEADLINE, probe(link, &url)).await {
            Ok(Ok(sample)) => return Ok(sample),
            Ok(Err(error)) => error,
            Err(_) => "i/o timeout".to_owned(),
        };
        link.url_failed(&url);
    }
    Err(failure)
}

/// Sends one probe on a new connection.
async fn probe(link: &PeerLink, url: &PeerUrl) -> Result<ProbeSample, String> {
    let shared = &*link.shared;
    let connection = dial::connect(shared, url, ReadTimeout::Disabled).await;
    let PeerConnection { mut sender, mut driver } =
        connection.map_err(|error| error.to_string())?;
    let empty = dial::fixed(Bytes::new());
    let request = dial::request(shared, url, Method::GET, "/raft/probing", empty);

    let start = Instant::now();
    let exchange = async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        // Measure before reading the body, so that the result does not depend on its size.
        let round_trip = start.elapsed();
        let body = dial::read_body(response).await?;
        Ok::<_, PeerRequestError>((status, round_trip, body))
    };
    let result = dial::drive(&mut driver, exchange).await;
    let (status, round_trip, body) = result.map_err(|error| error.to_string())?;
    if status != StatusCode::OK {
        return Err(format!("got unexpected HTTP status code {status} from {}", url.authority));
    }

    let health: ProbeResponse = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
    // etcd always reports OK, but a proxy in front of the peer might not.
    if !health.ok {
        return Err("the peer reports that it is unhealthy".to_owned());
    }
    let peer_clock = quoin_gocompat::parse_rfc3339(&health.now)?;
    Ok(ProbeSample { round_trip, peer_clock })
}
