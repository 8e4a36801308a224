//! Asks one member for its state on its client port, with fallbacks for etcd and older quoin.

use std::time::Duration;

use quoin_api::etcdserverpb::{ResponseHeader, StatusResponse};
use quoin_api::quoinpb::{MemberState, MemberStatesRequest, MemberStatesResponse};
use quoin_client::{Client, Code, Tls, certificate_of};
use quoin_diagnose::ScrapedMetrics;
use quoin_health::HealthEvidence;

use super::survey::SurveyedMember;
use crate::command::diagnose::failure_reason;
use crate::command::member_states::read_states;
use crate::command::metric;

/// The timeout for a connection or a metrics page. It allows for one lost SYN.
const DIAL_TIMEOUT: Duration = Duration::from_millis(1500);
/// The maximum number of addresses to try per member.
const ADDRESSES_MAX: usize = 3;

/// The means to query the members of one cluster.
pub(super) struct MemberProbe {
    /// A client that has logged in elsewhere, because a learner issues no tokens.
    pub(super) client: Client,
    pub(super) tls: Option<Tls>,
    pub(super) cluster_id: u64,
}

/// A member's own report.
pub(super) struct ProbedState {
    pub(super) state: MemberState,
    pub(super) evidence: Option<HealthEvidence>,
    pub(super) alarms: Vec<(u64, String)>,
}

impl MemberProbe {
    /// Returns the state from the first address that works, or the error of the last one.
    pub(super) async fn run(&self, member: &SurveyedMember) -> Result<ProbedState, String> {
        let mut failure = "it has not started yet".to_owned();
        let addresses = member.endpoints.iter().chain(&member.listed.client_ur_ls);
        for endpoint in addresses.take(ADDRESSES_MAX) {
            match self.ask(endpoint, member.listed.id).await {
                Ok(probed) => return Ok(probed),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn ask(&self, endpoint: &str, id: u64) -> Result<ProbedState, String> {
        check_connection(endpoint, self.tls.as_ref()).await?;
        match read_states(&self.client, endpoint, MemberStatesRequest { local_only: true }).await {
            Ok((response, mut evidence)) => {
                self.check_identity(response.header, id)?;
                let alarms = alarms_of(&response);
                let state = response.members.into_iter().next().ok_or("it reports no state")?;
                Ok(ProbedState { state, evidence: evidence.remove(&id), alarms })
            }
            Err(error) if error.code() == Some(Code::Unimplemented) => {
                let (status, metrics) =
                    tokio::join!(self.client.status(endpoint), scrape(endpoint, self.tls.clone()));
                let status = status.map_err(failure_reason)?;
                self.check_identity(status.header, id)?;
                let alarms = status.errors.iter().filter_map(|text| parse_alarm(text)).collect();
                Ok(ProbedState { state: state_of(status, &metrics), evidence: None, alarms })
            }
            Err(error) => Err(failure_reason(error)),
        }
    }

    fn check_identity(&self, header: Option<ResponseHeader>, id: u64) -> Result<(), String> {
        let ResponseHeader { cluster_id, member_id, .. } = header.unwrap_or_default();
        if (cluster_id, member_id) == (self.cluster_id, id) {
            return Ok(());
        }
        Err(format!("its address belongs to member {member_id:x} of cluster {cluster_id:x}"))
    }
}

/// Fails at once if nothing listens at `endpoint`. An RPC would redial until its timeout.
pub(super) async fn check_connection(endpoint: &str, tls: Option<&Tls>) -> Result<(), String> {
    certificate_of(endpoint, tls, DIAL_TIMEOUT).await.map(drop)
}

/// Returns the metrics at `endpoint`, which are empty if the request fails.
pub(crate) async fn scrape(endpoint: &str, tls: Option<Tls>) -> ScrapedMetrics {
    let page = metric::page(endpoint, tls, DIAL_TIMEOUT).await;
    page.map(|it| ScrapedMetrics::read(&String::from_utf8_lossy(&it.body))).unwrap_or_default()
}

/// Returns the member ID and type of each alarm in `response`.
pub(super) fn alarms_of(response: &MemberStatesResponse) -> Vec<(u64, String)> {
    response.alarms.iter().map(|it| (it.member_id, it.alarm().as_str_name().to_owned())).collect()
}

/// Parses an alarm among the errors of a status, such as `memberID:7 alarm:NOSPACE`.
fn parse_alarm(text: &str) -> Option<(u64, String)> {
    let field = |name| text.split_whitespace().find_map(|word| word.strip_prefix(name));
    let id = field("memberID:").and_then(|id| id.parse().ok()).unwrap_or(0);
    Some((id, field("alarm:")?.to_owned()))
}

fn state_of(status: StatusResponse, metrics: &ScrapedMetrics) -> MemberState {
    let shipped_s = metrics.value("quoin_backup_last_shipped_timestamp_seconds");
    let quota = metrics.value("etcd_server_quota_backend_bytes").unwrap_or(0.0);
    MemberState {
        version: status.version,
        quoin_version: metrics.quoin_version().unwrap_or_default().to_owned(),
        leader: status.leader,
        raft_term: status.raft_term,
        commit_index: status.raft_index,
        applied_index: status.raft_applied_index,
        revision: status.header.map_or(0, |header| header.revision),
        db_size: status.db_size,
        db_size_in_use: status.db_size_in_use,
        db_size_quota: status.db_size_quota.max(quota as i64),
        has_backup: shipped_s.is_some(),
        backup_unix_ms: (shipped_s.unwrap_or(0.0) * 1000.0) as u64,
        ..MemberState::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_found_among_status_errors() {
        assert_eq!(parse_alarm("memberID:17 alarm:NOSPACE "), Some((17, "NOSPACE".to_owned())));
        assert_eq!(parse_alarm("alarm:CORRUPT "), Some((0, "CORRUPT".to_owned())));
        assert_eq!(parse_alarm("etcdserver: no leader"), None);
    }
}
