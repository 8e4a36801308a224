//! `POST /console/diagnose`: runs the checks of `etcdctl diagnose` on what the page has read.
//!
//! The request has the `members` and `alarms` of a `MemberStates` response and the `evidence` of an
//! `Assess` response, in the gateway's JSON, with two readings of the polled member's metrics. For
//! etcd, the page builds the same shape from `Status` and `MemberList`.
//!
//! Invariant: a member that the page could not query counts as down only if the polled member has
//! no connection to it.

use quoin_client::api::quoinpb::{AssessResponse, MemberState, MemberStatesResponse};
use quoin_diagnose::{CtlTarget, Diagnosis, Observed, ObservedMember, ScrapedMetrics};
use quoin_gocompat::{JsonLimits, JsonReader};
use quoin_json_gateway::{GatewayMethod, read_response};
use serde::Deserialize;

use crate::worker::BoundedWorker;

/// Maximum size of a request. A page of metrics has about 100 kB.
const REQUEST_BYTES_MAX: usize = 2 << 20;
/// Maximum number of members, and of alarms. Some checks are quadratic in the members.
const MEMBERS_MAX: usize = 256;
/// Enough for the largest cluster. Decoding takes about 300 bytes for each `{}`.
const REQUEST_LIMITS: JsonLimits = JsonLimits { depth: 16, values: 64 * MEMBERS_MAX };
/// Maximum length of a member's name or URL, which many findings can repeat.
const NAME_CHARS_MAX: usize = 512;
/// Maximum length of the connection settings, which every suggested command repeats.
const COMMAND_BYTES_MAX: usize = 4096;

/// Responds with a JSON array of findings, in the order in which they should be fixed.
pub(crate) static DIAGNOSER: BoundedWorker = BoundedWorker::new(REQUEST_BYTES_MAX, diagnose);

/// The fields of the request that are not from a response.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PageReadings {
    target: CtlTarget,
    /// The polled member's clock, in Unix seconds.
    time: f64,
    /// The decimal ID of the member that `metrics` and `earlier_metrics` belong to.
    polled_member: Option<String>,
    metrics: String,
    earlier_metrics: String,
}

fn diagnose(body: &[u8]) -> Result<String, String> {
    JsonReader::new(body, REQUEST_LIMITS)?;
    let page: PageReadings = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    let states: MemberStatesResponse = decode("/v3/quoin/member-states", body)?;
    let assessed: AssessResponse = decode("/v3/quoin/assess", body)?;

    if states.members.len().max(states.alarms.len()).max(assessed.evidence.len()) > MEMBERS_MAX {
        return Err(format!("more than {MEMBERS_MAX} members or alarms; use etcdctl diagnose"));
    }
    if page.target.command("").len() > COMMAND_BYTES_MAX {
        return Err("the connection settings are too long".to_owned());
    }

    let diagnosis = Diagnosis::new(observe(page, states, assessed)?);
    serde_json::to_string(diagnosis.findings()).map_err(|error| error.to_string())
}

/// Reads the fields of `body` that belong to a response of `route`.
fn decode<T: prost::Message + Default>(route: &str, body: &[u8]) -> Result<T, String> {
    let method = GatewayMethod::at(route.as_bytes()).expect("the gateway has the route");
    T::decode(&*read_response(method, body)?).map_err(|error| error.to_string())
}

fn observe(
    page: PageReadings,
    mut states: MemberStatesResponse,
    mut assessed: AssessResponse,
) -> Result<Observed, String> {
    let polled_id = page.polled_member.map(|id| id.parse::<u64>()).transpose();
    let polled_id = polled_id.map_err(|error| format!("polled_member: {error}"))?;
    let metrics = ScrapedMetrics::read(&page.metrics);
    let keys = metrics.value("etcd_debugging_mvcc_keys_total").map(|keys| keys as u64);

    let members = states.members.iter_mut().map(|state| listed(state, &metrics)).collect();
    let mut observed =
        Observed { target: page.target, time: page.time, members, keys, ..Observed::default() };
    for evidence in &mut assessed.evidence {
        evidence.unreachable.truncate(MEMBERS_MAX);
    }
    assessed.states = Some(states);
    observed.add_relayed(&assessed);

    if let Some(polled) = observed.members.iter_mut().find(|it| Some(it.id) == polled_id) {
        polled.before = ScrapedMetrics::read(&page.earlier_metrics);
        polled.metrics = metrics;
    }
    Ok(observed)
}

/// Returns the member of `state`. Gives `state` an error if the member was not queried, and has no
/// connection to the polled one.
fn listed(state: &mut MemberState, metrics: &ScrapedMetrics) -> ObservedMember {
    let mut member = state.member.as_ref().map(ObservedMember::from).unwrap_or_default();
    member.name = member.name.chars().take(NAME_CHARS_MAX).collect();
    member.endpoint = member.endpoint.chars().take(NAME_CHARS_MAX).collect();

    let is_queried = state.raft_term != 0 || !state.version.is_empty() || !state.error.is_empty();
    if !is_queried && metrics.is_connected_to(member.id) != Some(true) {
        state.error = "no peer connection".to_owned();
    }
    member
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the kinds of the findings that are more than advice, for three members of which the
    /// first is polled. `peers` holds the other two members' fields.
    fn problems(leader: &str, peers: &Value, is_connected: bool) -> Vec<String> {
        let mut members =
            [json!({"raft_term": "2", "leader": leader}), peers.clone(), peers.clone()];
        for (state, id) in members.iter_mut().zip(["1", "2", "3"]) {
            state["member"] = json!({"ID": id, "name": format!("m{id}")});
        }
        let active = u8::from(is_connected);
        let metrics =
            [2, 3].map(|id| format!("etcd_network_active_peers{{Remote=\"{id}\"}} {active}"));
        let request =
            json!({"polled_member": "1", "members": members, "metrics": metrics.join("\n")});
        let response = diagnose(request.to_string().as_bytes()).expect("the request is valid");
        let findings: Vec<Value> = serde_json::from_str(&response).expect("the response is JSON");
        let urgent = findings.iter().filter(|finding| finding["severity"] != "advice");
        urgent.filter_map(|finding| finding["kind"].as_str().map(str::to_owned)).collect()
    }

    #[test]
    fn unqueried_members_are_down_only_without_a_peer_connection() {
        assert!(problems("1", &json!({}), true).is_empty());
        assert!(problems("1", &json!({"version": "3.5.0"}), true).is_empty());
        assert_eq!(problems("0", &json!({}), false), ["member-down", "member-down", "quorum-lost"]);
    }

    #[test]
    fn hung_members_are_down_despite_their_peer_connections() {
        let found = problems("0", &json!({"error": "no response in 1s"}), true);
        assert_eq!(found, ["member-down", "member-down", "quorum-lost"]);
    }

    #[test]
    fn malformed_and_oversized_requests_are_rejected() {
        let many = json!({"members": vec![json!({}); MEMBERS_MAX + 1]}).to_string();
        for body in ["", r#"{"polled_member":"-1"}"#, &many] {
            assert!(diagnose(body.as_bytes()).is_err(), "{body}");
        }
    }
}
