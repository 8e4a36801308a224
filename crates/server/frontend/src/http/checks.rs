//! The `/livez` and `/readyz` probes.
//!
//! A member is live if it can serve a serializable read. It is ready if it also has a quorum, has
//! no corruption alarm, and is a voter that could take over. Each check is also available under
//! its own subpath.
//!
//! See the parent module for the older `/health` endpoint.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Method, Response, StatusCode, Uri};
use http_body_util::Full;
use quoin_api::etcdserverpb::{AlarmType, RangeRequest};
use quoin_log as log;
use quoin_runtime::{NodeHandle, Obstacle};

use super::responses::{failure, method_not_allowed, text};
use crate::exporter::Exporter;

const WRITE_STALL: &str = "etcdserver: request timed out; no write has completed on this member";

/// One health check of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeCheck {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
    Failover,
}

/// A health endpoint, which runs a list of checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HealthProbe {
    Livez,
    Readyz,
}

impl HealthProbe {
    /// All probes.
    pub(crate) const ALL: [Self; 2] = [Self::Livez, Self::Readyz];

    /// Returns the probe's name in URL paths and metric labels.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Livez => "livez",
            Self::Readyz => "readyz",
        }
    }

    /// Returns the probe's checks, in the order in which they are reported.
    pub(crate) fn checks(self) -> &'static [ProbeCheck] {
        match self {
            Self::Livez => &[ProbeCheck::SerializableRead],
            Self::Readyz => &[
                ProbeCheck::DataCorruption,
                ProbeCheck::SerializableRead,
                ProbeCheck::LinearizableRead,
                ProbeCheck::NonLearner,
                ProbeCheck::Failover,
            ],
        }
    }
}

impl ProbeCheck {
    /// Returns the check's name in URL paths, responses and metric labels.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
            Self::Failover => "failover",
        }
    }

    /// Runs the check, and returns the reason if it fails.
    async fn run(self, exporter: &Exporter) -> Result<(), String> {
        let member = &exporter.member;
        match self {
            Self::DataCorruption => {
                let is_corrupt = !member.view().alarms(AlarmType::Corrupt).is_empty();
                if is_corrupt { Err("alarm activated: CORRUPT".to_owned()) } else { Ok(()) }
            }
            Self::SerializableRead => serializable_read(member),
            Self::LinearizableRead => linearizable_read(member).await,
            // A read replica is a learner too, but it serves clients, so it passes.
            Self::NonLearner if member.is_restricted() => {
                Err("not supported for learner".to_owned())
            }
            Self::NonLearner => Ok(()),
            Self::Failover => {
                exporter.health.readiness().await.map_err(|reason| format!("this member {reason}"))
            }
        }
    }
}

/// Confirms that the member could serve a linearizable read, and that its writes complete.
///
/// etcd's reads wait for its disk, so monitors take this check for proof of both.
pub(super) async fn linearizable_read(member: &NodeHandle) -> Result<(), String> {
    if member.is_write_stalled() && !member.is_stuck() {
        return Err(WRITE_STALL.to_owned());
    }

    let read = member.linearize().await;
    read.map_err(|error| {
        member.service().to_serving.map_or(error.message(), Obstacle::message).to_owned()
    })
}

/// Performs a serializable read of at most one key.
pub(super) fn serializable_read(member: &NodeHandle) -> Result<(), String> {
    let key = Bytes::from_static(b"\0");
    let range = RangeRequest {
        range_end: key.clone(),
        key,
        limit: 1,
        keys_only: true,
        ..Default::default()
    };
    member.view().range(&range).map(drop).map_err(|error| error.to_string())
}

/// Serves a probe or one of its checks. Returns `None` for any other path.
pub(super) fn handle<'a>(
    exporter: &'a Exporter,
    method: &'a Method,
    target: &'a Uri,
) -> BoxFuture<'a, Option<Response<Full<Bytes>>>> {
    Box::pin(async move {
        let path = target.path();
        let (name, check) = match path.strip_prefix('/')?.split_once('/') {
            Some((name, check)) => (name, Some(check)),
            None => (path.strip_prefix('/')?, None),
        };
        let probe = HealthProbe::ALL.into_iter().find(|probe| probe.name() == name)?;

        let mut checks = probe.checks().to_vec();
        if let Some(wanted) = check {
            checks.retain(|check| check.name() == wanted);
            if checks.is_empty() {
                return None;
            }
        }

        if method != Method::GET {
            log::warn!("Health request error", "path" => path.to_owned(), "status-code" => 405);
            return Some(method_not_allowed());
        }

        let query = target.query().unwrap_or_default();
        if check.is_none() {
            exclude_checks(&mut checks, parameters(query, "exclude"));
        }
        Some(run_probe(exporter, probe, &checks, path, query).await)
    })
}

/// Removes the checks named in `excluded`. An unknown name only logs a warning, because it may
/// belong to another release.
fn exclude_checks(checks: &mut Vec<ProbeCheck>, mut excluded: Vec<String>) {
    checks.retain(|check| !excluded.iter().any(|name| name == check.name()));
    let names = HealthProbe::Readyz.checks().iter().map(|check| check.name());
    let known: Vec<&str> = names.collect();
    excluded.retain(|name| !name.is_empty() && !known.contains(&name.as_str()));
    if !excluded.is_empty() {
        let missing = excluded.iter().map(|name| format!("{name:?}")).collect::<Vec<_>>().join(",");
        log::warn!("some health checks cannot be excluded", "missing-health-checks" => missing);
    }
}

/// Runs the `checks` of `/livez` or `/readyz`, and responds in etcd's format. `Failover` exists
/// only in quoin, so it is listed only if it fails or runs alone.
async fn run_probe(
    exporter: &Exporter,
    probe: HealthProbe,
    checks: &[ProbeCheck],
    path: &str,
    query: &str,
) -> Response<Full<Bytes>> {
    let mut reason = String::new();
    let mut is_healthy = true;
    for check in checks {
        let run = check.run(exporter).await;
        exporter.member.metrics.http.checked(probe.name(), check.name(), run.is_ok());
        match run {
            // A healthy member lists the same checks as etcd.
            Ok(()) if *check == ProbeCheck::Failover && checks.len() > 1 => {}
            Ok(()) => reason.push_str(&format!("[+]{} ok\n", check.name())),
            Err(error) => {
                is_healthy = false;
                reason.push_str(&format!("[-]{} failed: {error}\n", check.name()));
            }
        }
    }

    if !is_healthy {
        log::error!("Health check error",
            "path" => path.to_owned(), "reason" => reason.clone(), "status-code" => 503);
        return failure(StatusCode::SERVICE_UNAVAILABLE, &format!("{reason}\n"));
    }

    let is_verbose = query.split('&').any(|pair| pair == "verbose" || pair.starts_with("verbose="));
    let body = if is_verbose { reason + "ok\n" } else { "ok\n".into() };
    let mut response = text(StatusCode::OK, &body);
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Returns all values of the query parameter `name`.
pub(super) fn parameters(query: &str, name: &str) -> Vec<String> {
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs.filter(|(key, _)| *key == name).map(|(_, value)| value.to_owned()).collect()
}
