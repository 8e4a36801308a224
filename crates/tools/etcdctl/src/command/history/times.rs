//! Converts between times and revisions, by asking the members.
//!
//! Each member has its own times, with gaps for its downtime. So all endpoints are asked at once,
//! and the most exact response is used.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quoin_api::quoinpb::{RevisionAtRequest, RevisionAtResponse, RevisionTime};
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::moment::{Moment, PastState, format_ms, format_seconds};
use quoin_cli::output;
use quoin_client::{Client, Code, Error};
use quoin_gocompat::GoDuration;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::command::scan::{is_compacted, newest};
use crate::command::throttle::retry;
use crate::errors::rpc_error;
use crate::target;

/// The flag that selects a time instead of `--rev`.
pub(in crate::command) const AT: Flag =
    Flag::text("at", "state to use: 10m (ago), 2026-03-01T14:30:00Z, a revision or latest");

/// A revision may lack the writes of this long before the requested time, or of
/// `1 / GAP_AGE_DIVISOR` of that time's age if that is longer.
const GAP_MAX_MS: u64 = 5000;
const GAP_AGE_DIVISOR: u64 = 500;
/// A healthy member confirms its revision every second, so its gaps are shorter than this.
const GAP_NORMAL_MS: u64 = 2000;
/// After a usable response, each further endpoint gets this long to send a more exact one.
const GRACE: Duration = Duration::from_millis(500);
/// A member subtracts a relative time when the request arrives, so a slower request is repeated.
const DELAY_MAX: Duration = Duration::from_millis(250);
/// The time of a change is shown as exact if its bounds are at most this far apart.
const WIDTH_EXACT_MS: u64 = 3000;

const UNSUPPORTED: &str = "the server keeps no times of revisions (it is etcd or \
    a proxy)";

/// The members that are asked for times.
#[derive(Debug)]
pub(in crate::command) struct MemberClocks {
    client: Client,
    endpoints: Vec<String>,
}

impl MemberClocks {
    pub(in crate::command) fn new(client: &Client, endpoints: &[String]) -> Self {
        Self { client: client.without_observer(), endpoints: endpoints.to_vec() }
    }

    /// Returns the revision of `state`, or 0 for the latest. See [`Self::revision_at`].
    pub(in crate::command) async fn revision_of(
        &self,
        state: PastState,
        key: &Bytes,
        flags: [&str; 2],
    ) -> Result<i64, Exit> {
        match state {
            PastState::Latest => Ok(0),
            PastState::Revision(revision) => Ok(revision),
            PastState::Time(moment) => self.revision_at(moment, key, flags).await,
        }
    }

    /// Returns the revision that was current at `moment`, and prints it as the equivalent of the
    /// flags `[time, revision]`. Reads `key` to check that the revision is not compacted.
    async fn revision_at(
        &self,
        moment: Moment,
        key: &Bytes,
        flags: [&str; 2],
    ) -> Result<i64, Exit> {
        let [time_flag, revision_flag] = flags;
        let (responses, errors) = self.ask_all(moment).await?;

        let next_step = format!(
            "use `--{revision_flag}`; `{}` shows revisions",
            target::command_on_either("history KEY")
        );
        if responses.is_empty() {
            return Err(explain(errors, &next_step));
        }

        let clusters = responses.iter().map(|it| it.header.unwrap_or_default().cluster_id);
        if clusters.collect::<BTreeSet<u64>>().len() > 1 {
            return Err(Exit::failure("the endpoints belong to different clusters"));
        }

        let chosen = choose(responses, moment.age_ms())
            .map_err(|reason| Exit::failure(format!("{reason}, or {next_step}")))?;
        let revision = chosen.revision;
        let time = format_ms(chosen.unix_ms);

        match retry(|| newest(&self.client, key.clone(), revision)).await {
            Ok(_) => {}
            Err(error) if is_compacted(&error) => {
                return Err(Exit::failure(format!(
                    "the state at {time} (revision {revision}) is compacted; get it from a backup \
                     with `{}`",
                    target::command_on_either(&format!("restore --prefix=PREFIX --at={time}"))
                )));
            }
            Err(error) => return Err(rpc_error(error)),
        }

        output::eprint(&format!(
            "--{time_flag} is --{revision_flag}={revision}, the state at {time}{}\n",
            gap_warning(&chosen).unwrap_or_default()
        ));
        Ok(revision)
    }

    /// Asks every endpoint for the revision at `moment`. Once a response is exact enough, each
    /// further one has [`GRACE`] to arrive.
    async fn ask_all(&self, moment: Moment) -> Result<(Vec<RevisionAtResponse>, Vec<Error>), Exit> {
        let mut asked = JoinSet::new();
        for endpoint in &self.endpoints {
            asked.spawn(ask_revision(self.client.clone(), endpoint.clone(), moment));
        }

        let mut responses = Vec::new();
        let mut errors = Vec::new();
        let mut wait = Duration::MAX;
        while let Ok(Some(joined)) = timeout(wait, asked.join_next()).await {
            match joined.map_err(Exit::failure)? {
                Ok(response) => responses.push(response),
                Err(error) => errors.push(error),
            }
            if responses.last().and_then(gap_ms).is_some_and(|gap| gap <= GAP_MAX_MS) {
                wait = GRACE;
            }
        }
        Ok((responses, errors))
    }

    /// Returns the most exact time of each revision. Endpoints that fail are not asked again.
    pub(super) async fn times_of(&mut self, revisions: &[i64]) -> Result<Vec<RevisionTime>, Exit> {
        let mut asked = JoinSet::new();
        for endpoint in self.endpoints.clone() {
            let client = self.client.clone();
            let revisions = revisions.to_vec();
            asked.spawn(async move {
                let response = client.revision_times(&endpoint, revisions).await;
                (endpoint, response)
            });
        }

        let mut best = vec![RevisionTime::default(); revisions.len()];
        let mut errors = Vec::new();
        while let Some(joined) = asked.join_next().await {
            match joined.map_err(Exit::failure)? {
                (_, Ok(response)) => {
                    for (best, time) in best.iter_mut().zip(response.times) {
                        *best = std::cmp::min_by_key(*best, time, width_ms);
                    }
                }
                (endpoint, Err(error)) => {
                    self.endpoints.retain(|it| *it != endpoint);
                    errors.push(error);
                }
            }

            if best.iter().all(|time| width_ms(time) <= WIDTH_EXACT_MS) {
                break;
            }
        }

        if self.endpoints.is_empty() {
            return Err(explain(errors, "omit `--times`"));
        }
        Ok(best)
    }
}

async fn ask_revision(
    client: Client,
    endpoint: String,
    moment: Moment,
) -> Result<RevisionAtResponse, Error> {
    let request = || match moment {
        Moment::Ago { .. } => RevisionAtRequest { unix_ms: 0, ago_ms: moment.age_ms() },
        Moment::UnixMs(unix_ms) => RevisionAtRequest { unix_ms, ago_ms: 0 },
    };
    let started = Instant::now();
    let response = client.revision_at(&endpoint, request()).await?;
    if started.elapsed() <= DELAY_MAX {
        return Ok(response);
    }
    client.revision_at(&endpoint, request()).await
}

/// Returns the failure to report when no endpoint responded.
fn explain(errors: Vec<Error>, next_step: &str) -> Exit {
    let other = errors.into_iter().find(|error| error.code() != Some(Code::Unimplemented));
    other.map_or_else(|| Exit::failure(format!("{UNSUPPORTED}: {next_step}")), rpc_error)
}

/// Returns a clause that names the writes that `response` may lack, if its gap is unusually long.
fn gap_warning(response: &RevisionAtResponse) -> Option<String> {
    gap_ms(response).filter(|gap| *gap > GAP_NORMAL_MS)?;
    let complete = format_ms(response.complete_unix_ms);
    Some(format!(", but it may lack writes since {complete}; other --endpoints may be more exact"))
}

/// Returns the length of the period before the requested time whose writes may be missing.
fn gap_ms(response: &RevisionAtResponse) -> Option<u64> {
    let is_known = response.revision > 0 && response.complete_unix_ms > 0;
    is_known.then(|| response.unix_ms.saturating_sub(response.complete_unix_ms))
}

/// Returns the response with the smallest gap, or the reason why none is exact enough.
fn choose(responses: Vec<RevisionAtResponse>, age_ms: u64) -> Result<RevisionAtResponse, String> {
    let rank = |it: &RevisionAtResponse| (gap_ms(it).unwrap_or(u64::MAX), it.revision <= 0);
    let best = responses.into_iter().min_by_key(rank).unwrap_or_default();
    let (time, revision) = (format_ms(best.unix_ms), best.revision);
    let more = "list more members in --endpoints";
    match gap_ms(&best) {
        Some(gap) if gap <= GAP_MAX_MS.max(age_ms / GAP_AGE_DIVISOR) => Ok(best),
        Some(_) => Err(format!(
            "the revision at {time} is unknown, because the members were down or had no quorum; \
             the last known state is revision {revision} at {}: {more}",
            format_ms(best.complete_unix_ms)
        )),
        None if revision > 0 => {
            Err(format!("the revision at {time} is unknown, but at least {revision}: {more}"))
        }
        None => Err(format!(
            "the members have no times as far back as {time}: {more}, get the keys from a backup \
             with the `restore` command"
        )),
    }
}

/// Returns the distance between the bounds. An unknown bound ranks after every known one.
fn width_ms(time: &RevisionTime) -> u64 {
    match (time.earliest_unix_ms, time.latest_unix_ms) {
        (0, 0) => u64::MAX,
        (0, _) | (_, 0) => u64::MAX - 1,
        (earliest, latest) => latest.saturating_sub(earliest),
    }
}

/// Formats the time of a change. It shows the lower bound, so that `undo --at` with the shown time
/// reverts the change.
pub(super) fn format_time(time: RevisionTime) -> String {
    match (time.earliest_unix_ms, time.latest_unix_ms) {
        (0, 0) => "unknown time".to_owned(),
        (0, latest) => format!("before {}", format_seconds(latest.saturating_add(999))),
        (earliest, 0) => format!("after {}", format_seconds(earliest)),
        (earliest, latest) => {
            let width_ms = latest.saturating_sub(earliest - earliest % 1000);
            if width_ms <= WIDTH_EXACT_MS {
                return format_seconds(earliest);
            }
            let seconds = width_ms.div_ceil(1000).min(u32::MAX.into()).cast_signed();
            format!("{} (+{})", format_seconds(earliest), GoDuration::from_secs(seconds))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME_MS: u64 = 1_700_000_000_000;

    fn response(revision: i64, gap_ms: u64) -> RevisionAtResponse {
        let complete_unix_ms = TIME_MS - gap_ms;
        RevisionAtResponse { header: None, unix_ms: TIME_MS, revision, complete_unix_ms }
    }

    #[test]
    fn most_exact_member_is_chosen() {
        let responses =
            vec![response(0, 0), response(5, 4000), response(9, 50), response(3, TIME_MS)];
        assert_eq!(choose(responses, 0).unwrap().revision, 9);
    }

    #[test]
    fn allowed_gap_grows_with_age() {
        assert_eq!(gap_warning(&response(5, 2000)), None);
        assert!(gap_warning(&response(5, 2001)).unwrap().contains("may lack writes since"));
        assert!(choose(vec![response(5, 5000)], 0).is_ok());
        let error = choose(vec![response(5, 5001)], 60_000).unwrap_err();
        assert!(error.contains("revision 5 at 2023-11-14T22:13:14.999Z"), "{error}");
        assert!(choose(vec![response(5, 7200)], 3_600_000).is_ok());
        assert!(choose(vec![response(5, 7201)], 3_600_000).is_err());
        assert!(choose(vec![response(5, TIME_MS)], TIME_MS).unwrap_err().contains("at least 5"));
        assert!(choose(vec![response(0, 0)], 0).unwrap_err().contains("no times as far back"));
    }

    #[test]
    fn inexact_times_are_marked() {
        for (earliest_unix_ms, latest_unix_ms, expected) in [
            (TIME_MS + 900, TIME_MS + 1000, "2023-11-14T22:13:20Z"),
            (TIME_MS + 900, TIME_MS + 89_100, "2023-11-14T22:13:20Z (+1m30s)"),
            (0, TIME_MS + 1, "before 2023-11-14T22:13:21Z"),
            (TIME_MS + 1, 0, "after 2023-11-14T22:13:20Z"),
            (0, 0, "unknown time"),
        ] {
            assert_eq!(format_time(RevisionTime { earliest_unix_ms, latest_unix_ms }), expected);
        }
    }
}
