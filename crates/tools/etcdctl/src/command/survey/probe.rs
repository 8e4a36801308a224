//! Asks one member on its client port for its state, its witness and its metrics.
//!
//! A response counts only if its header has the expected IDs, because an address can pass to a
//! replacement or to another cluster.

use std::time::{SystemTime, UNIX_EPOCH};

use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb::{AlarmMember, AlarmType, ResponseHeader, StatusResponse};
use quoin_api::quoinpb::{AssessResponse, MemberState, MemberStatesRequest, MemberStatesResponse};
use quoin_client::{Client, Code, Error};
use quoin_diagnose::{Alarm, ClockOffset, ObservedMember, ScrapedMetrics};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;
use tokio::time::timeout_at;

use super::contact::{Contact, query_deadline};
use super::failure::QueryFailure;
use crate::command::metric;
use crate::globals::Globals;
use crate::target::without_user;

/// The maximum number of addresses to try per member.
const ADDRESSES_MAX: usize = 3;

/// A connection to one member.
pub(in crate::command) struct MemberLink {
    pub(in crate::command) client: Client,
    pub(in crate::command) endpoint: String,
    pub(super) member_id: u64,
    cluster_id: u64,
}

/// Queries `member` at the first address that works, and records the outcome in it. Returns the
/// connection and the alarms that the member knows.
pub(super) async fn probe(
    globals: &Globals,
    member: &mut ObservedMember,
    contacts: &[Contact],
    relay: &Contact,
) -> Option<(MemberLink, Vec<Alarm>)> {
    let given: Vec<&Contact> =
        contacts.iter().filter(|it| it.header.member_id == member.id).collect();
    member.given_endpoints = given.iter().map(|it| it.endpoint.clone()).collect();
    // The advertised URLs come last, because they may belong to another network.
    let addresses = [member.given_endpoints.clone(), member.client_urls.clone()].concat();
    // Using an existing login saves a password check, and a learner issues no tokens.
    let login = given.first().unwrap_or(&relay);

    let deadline = query_deadline(globals);
    QueryFailure::Absent("it has not started yet".to_owned()).record(member);
    for endpoint in addresses.iter().take(ADDRESSES_MAX) {
        member.endpoint = without_user(endpoint);
        match timeout_at(deadline, query(globals, member, login, endpoint)).await {
            Ok(Ok(probed)) => return Some(probed),
            Ok(Err(failure)) => failure.record(member),
            // The previous address has used up the time, so its failure is reported.
            Err(_) => break,
        }
        // Another address leads to the same process.
        if member.takes_connections && member.rejected_step.is_none() {
            break;
        }
    }
    if member.metrics.is_empty() && member.rejected_step.is_some() {
        drop(timeout_at(deadline, explain(globals, member)).await);
    }
    None
}

async fn query(
    globals: &Globals,
    member: &mut ObservedMember,
    login: &Contact,
    endpoint: &str,
) -> Result<(MemberLink, Vec<Alarm>), QueryFailure> {
    let client = match login.endpoint == endpoint {
        true => login.client.clone(),
        false => login.client.for_status_of(endpoint)?,
    };
    client.connected().await?;
    QueryFailure::Silent.record(member);

    let endpoint = endpoint.to_owned();
    let link =
        MemberLink { client, endpoint, member_id: member.id, cluster_id: login.header.cluster_id };
    let alarms = link.read(globals, member).await?;
    member.failure.clear();
    Ok((link, alarms))
}

/// Reads the metrics of a member that did not respond. One that waits to start serves nothing else.
pub(super) async fn explain(globals: &Globals, member: &mut ObservedMember) {
    if member.takes_connections {
        member.metrics = scrape(globals, &member.endpoint).await.0;
    }
}

impl MemberLink {
    /// Updates `member` with its current reports. Returns the alarms that it knows.
    pub(in crate::command) async fn read(
        &self,
        globals: &Globals,
        member: &mut ObservedMember,
    ) -> Result<Vec<Alarm>, QueryFailure> {
        let (response, witness, (metrics, clock)) = tokio::join!(
            self.own_state(),
            self.client.witness_status(),
            scrape(globals, &self.endpoint)
        );
        if let Ok(response) = &response {
            self.check_identity(response)?;
        }
        if !metrics.is_empty() {
            member.metrics = metrics;
            member.metrics_time = seconds(SystemTime::now());
            member.clock = member.clock.into_iter().chain(clock).reduce(ClockOffset::and);
        }

        let AssessResponse { states, evidence, .. } = response?;
        let MemberStatesResponse { members, alarms, .. } = states.unwrap_or_default();
        let no_state = || QueryFailure::Absent("it reports no state".to_owned());
        let mut state = members.into_iter().next().ok_or_else(no_state)?;
        complete(&mut state, &member.metrics);
        member.add_state(&state, &evidence);
        member.witness = witness.unwrap_or_default();
        Ok(alarms.iter().map(Alarm::from).collect())
    }

    async fn own_state(&self) -> Result<AssessResponse, Error> {
        let request = MemberStatesRequest { local_only: true };
        match self.client.assess(&self.endpoint, request).await {
            Err(error) if is_unknown_method(&error) => {
                let states = Some(states_of(self.client.status(&self.endpoint).await?));
                Ok(AssessResponse { states, ..AssessResponse::default() })
            }
            response => response,
        }
    }

    fn check_identity(&self, response: &AssessResponse) -> Result<(), QueryFailure> {
        let header = response.states.as_ref().and_then(|states| states.header);
        let ResponseHeader { cluster_id, member_id, .. } = header.unwrap_or_default();
        if cluster_id == self.cluster_id && member_id == self.member_id {
            return Ok(());
        }
        let reason =
            format!("its address belongs to member {member_id:x} of cluster {cluster_id:x}");
        Err(QueryFailure::Absent(reason))
    }
}

/// An etcd learner rejects an unknown method as it does most known ones.
fn is_unknown_method(error: &Error) -> bool {
    error.code() == Some(Code::Unimplemented)
        || *error == Error::Server(EtcdError::NotSupportedForLearner)
}

/// Converts the status of a member that has only etcd's RPCs.
fn states_of(status: StatusResponse) -> MemberStatesResponse {
    let state = MemberState {
        version: status.version,
        leader: status.leader,
        raft_term: status.raft_term,
        commit_index: status.raft_index,
        applied_index: status.raft_applied_index,
        revision: status.header.map_or(0, |header| header.revision),
        db_size: status.db_size,
        db_size_in_use: status.db_size_in_use,
        db_size_quota: status.db_size_quota,
        ..MemberState::default()
    };
    let alarms = status.errors.iter().filter_map(|text| parse_alarm(text)).collect();
    MemberStatesResponse { header: status.header, members: vec![state], alarms }
}

/// Parses an alarm among the errors of a status, such as `memberID:7 alarm:NOSPACE`.
fn parse_alarm(text: &str) -> Option<AlarmMember> {
    let field = |name| text.split_whitespace().find_map(|word| word.strip_prefix(name));
    let member_id = field("memberID:").and_then(|id| id.parse().ok()).unwrap_or(0);
    let alarm = AlarmType::from_str_name(field("alarm:")?).unwrap_or_default();
    Some(AlarmMember { member_id, alarm: alarm.into() })
}

/// Adds to a converted status the facts that only the metrics have.
fn complete(state: &mut MemberState, metrics: &ScrapedMetrics) {
    if !state.quoin_version.is_empty() {
        return;
    }
    let quota = metrics.value("etcd_server_quota_backend_bytes").unwrap_or(0.0);
    let shipped_s = metrics.value("quoin_backup_last_shipped_timestamp_seconds");
    state.quoin_version = metrics.quoin_version().unwrap_or_default().to_owned();
    state.db_size_quota = state.db_size_quota.max(quota as i64);
    state.has_backup = shipped_s.is_some();
    state.backup_unix_ms = (shipped_s.unwrap_or(0.0) * 1000.0) as u64;
}

/// Returns the metrics at `endpoint`, which are empty if the request fails, and its clock offset.
async fn scrape(globals: &Globals, endpoint: &str) -> (ScrapedMetrics, Option<ClockOffset>) {
    let sent_at = seconds(SystemTime::now());
    let page = metric::page(endpoint, globals.tls(), globals.options.dial_timeout).await;
    let page = page.unwrap_or_default();
    let clock = clock(&page.date, sent_at, seconds(SystemTime::now()));
    (ScrapedMetrics::read(&String::from_utf8_lossy(&page.body)), clock)
}

/// Bounds a server's clock offset from its HTTP `Date` header, given the local times at which the
/// request was sent and the response arrived.
fn clock(date: &str, sent_at: f64, received_at: f64) -> Option<ClockOffset> {
    let date = OffsetDateTime::parse(date, &Rfc2822).ok()?.unix_timestamp() as f64;
    // The header is truncated to whole seconds.
    Some(ClockOffset { low_s: date - received_at, high_s: date + 1.0 - sent_at })
}

/// Converts a time to seconds since the Unix epoch.
pub(in crate::command) fn seconds(time: SystemTime) -> f64 {
    time.duration_since(UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_found_among_status_errors() {
        let alarm =
            |member_id, kind: AlarmType| Some(AlarmMember { member_id, alarm: kind.into() });
        assert_eq!(parse_alarm("memberID:17 alarm:NOSPACE "), alarm(17, AlarmType::Nospace));
        assert_eq!(parse_alarm("alarm:CORRUPT "), alarm(0, AlarmType::Corrupt));
        assert_eq!(parse_alarm("etcdserver: no leader"), None);
    }

    #[test]
    fn clock_offset_is_bounded_by_date_resolution() {
        let date = "Thu, 01 Jan 1970 00:01:40 GMT";
        assert_eq!(clock(date, 97.5, 98.0), Some(ClockOffset { low_s: 2.0, high_s: 3.5 }));
        assert_eq!(clock("", 97.5, 98.0), None);
    }
}
