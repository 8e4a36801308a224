//! Finds all members from any endpoint, and collects their states without needing a quorum.
//!
//! The first endpoints that respond provide the member list. One of them relays the states of its
//! peers, if it runs quoin. Meanwhile each member is also probed on its client URLs, which covers
//! etcd members and those that are cut off from the relaying member.
//!
//! A response counts only if its header has the expected IDs, because an address can pass to a
//! replacement or to another cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb::{Member, ResponseHeader};
use quoin_api::quoinpb::{MemberState, MemberStatesRequest, WitnessStatusResponse};
use quoin_cli::exit::Exit;
use quoin_client::{Client, Error};
use quoin_health::HealthEvidence;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::probe::{self, MemberProbe};
use crate::command::diagnose::{
    IS_PROXY, failure_reason, is_of_proxy, learner_client, without_user,
};
use crate::command::history_survey::{HistoryRequests, SurveyedHistories};
use crate::command::member_states::read_states;
use crate::globals::Globals;

/// The timeout of each request, unless `--command-timeout` is set.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the other endpoints may take after the first one has responded.
const STRAGGLER_WAIT: Duration = Duration::from_millis(300);
/// The maximum number of endpoints to query and of members to probe directly.
const PROBES_MAX: usize = 64;

/// The state of a cluster, as far as this host can see it.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    pub(crate) cluster_id: u64,
    /// The members, sorted by name.
    pub(crate) members: Vec<SurveyedMember>,
    /// The member ID and type of each active alarm.
    pub(crate) alarms: BTreeSet<(u64, String)>,
    pub(crate) witness: WitnessStatusResponse,
    /// The given endpoints that belong to another cluster.
    pub(crate) foreign_endpoints: Vec<String>,
    pub(crate) histories: SurveyedHistories,
}

/// A member and its reported state.
#[derive(Clone, Debug, Default)]
pub(crate) struct SurveyedMember {
    pub(crate) listed: Member,
    /// `error` is set if the member did not respond.
    pub(crate) state: MemberState,
    pub(crate) evidence: Option<HealthEvidence>,
    /// The given endpoints that lead to this member.
    pub(crate) endpoints: Vec<String>,
}

impl SurveyedMember {
    pub(crate) fn responds(&self) -> bool {
        self.state.error.is_empty()
    }

    /// Returns whether the member reported more than its version.
    pub(crate) fn has_raft_state(&self) -> bool {
        self.responds() && (self.state.raft_term > 0 || self.state.revision > 0)
    }
}

/// An endpoint that returned a member list.
struct Contact {
    endpoint: String,
    client: Client,
    header: ResponseHeader,
    members: Vec<Member>,
}

/// Surveys the cluster. Fails only if no endpoint returns a member list.
pub(crate) async fn survey(globals: &Globals) -> Result<Survey, Exit> {
    let is_set = globals.flags.is_set("command-timeout");
    let limit = globals.command_timeout().filter(|_| is_set).unwrap_or(REQUEST_TIMEOUT);
    let mut requests = HistoryRequests::default();
    for endpoint in globals.endpoints.iter().take(PROBES_MAX) {
        requests.ask(globals, endpoint, limit);
    }

    let mut survey = survey_members(globals, limit).await?;
    // Only a healthy verdict must hold for every endpoint, so an outage is reported without delay.
    let wait = if survey.is_healthy() { limit } else { STRAGGLER_WAIT };
    survey.histories = requests.finish(survey.cluster_id, wait).await;
    Ok(survey)
}

async fn survey_members(globals: &Globals, limit: Duration) -> Result<Survey, Exit> {
    let (contacts, failures) = contact_all(globals, limit).await;
    let cluster_id = contacts.first().map_or(0, |first| first.header.cluster_id);
    let (own, foreign): (Vec<Contact>, Vec<Contact>) =
        contacts.into_iter().partition(|it| it.header.cluster_id == cluster_id);
    // A partitioned member may have a stale list.
    let Some(relay) = own.iter().max_by_key(|it| (it.header.raft_term, it.header.revision)) else {
        return Err(Exit::bad_connection(format!(
            "no endpoint returned a status\n{}",
            failures.join("\n")
        )));
    };
    let members = relay.members.iter().map(|listed| {
        let given = own.iter().filter(|it| it.header.member_id == listed.id);
        let endpoints = given.map(|it| it.endpoint.clone()).collect();
        let state = MemberState { error: "no response".to_owned(), ..MemberState::default() };
        SurveyedMember { listed: listed.clone(), state, evidence: None, endpoints }
    });
    let mut survey = Survey {
        cluster_id,
        members: members.collect(),
        foreign_endpoints: foreign.iter().map(|it| without_user(&it.endpoint)).collect(),
        ..Survey::default()
    };
    survey.members.sort_by_cached_key(|it| (it.listed.name.clone(), it.listed.id));
    let mut probes = JoinSet::new();
    for (index, member) in survey.members.iter().enumerate().take(PROBES_MAX) {
        let client = own.iter().find(|it| it.header.member_id == member.listed.id).unwrap_or(relay);
        let probe = MemberProbe { client: client.client.clone(), tls: globals.tls(), cluster_id };
        let member = member.clone();
        probes.spawn(async move { (index, probe.run(&member).await) });
    }
    // A learner knows nothing of the witness's state.
    let is_voter =
        |it: &&Contact| survey.voters().any(|voter| voter.listed.id == it.header.member_id);
    let voter = std::iter::once(relay).chain(&own).find(is_voter).unwrap_or(relay);
    add_relayed(&mut survey, relay, voter).await;

    // An older release relays the states of newer ones without their evidence.
    let is_known = |member: &SurveyedMember| member.has_raft_state() && member.evidence.is_some();
    while !survey.members.iter().all(is_known)
        && let Some(joined) = probes.join_next().await
    {
        let (index, probed) = joined.map_err(Exit::failure)?;
        let member = &mut survey.members[index];
        match probed {
            Ok(probed) if !is_known(member) => {
                member.state = probed.state;
                member.evidence = probed.evidence;
                survey.alarms.extend(probed.alarms);
            }
            Err(error) if !member.responds() => member.state.error = error,
            Ok(_) | Err(_) => {}
        }
    }
    Ok(survey)
}

/// Adds the states and alarms from `relay`, and the witness from `voter`. etcd reports none.
async fn add_relayed(survey: &mut Survey, relay: &Contact, voter: &Contact) {
    let (states, witness) = tokio::join!(
        read_states(&relay.client, &relay.endpoint, MemberStatesRequest::default()),
        voter.client.witness_status(),
    );
    survey.witness = witness.unwrap_or_default();
    let (states, mut evidence) = states.unwrap_or_default();
    survey.alarms.extend(probe::alarms_of(&states));
    for state in states.members {
        let id = state.member.as_ref().map(|member| member.id);
        if let Some(member) = survey.members.iter_mut().find(|it| Some(it.listed.id) == id) {
            member.state = state;
            member.evidence = evidence.remove(&member.listed.id);
        }
    }
}

/// Asks all endpoints for the member list. Returns the responses in the order of the endpoints, and
/// a line for each failure.
async fn contact_all(globals: &Globals, limit: Duration) -> (Vec<Contact>, Vec<String>) {
    let mut asked = JoinSet::new();
    for endpoint in globals.endpoints.iter().take(PROBES_MAX) {
        let (globals, endpoint) = (globals.clone(), endpoint.clone());
        asked.spawn(async move {
            let contact = contact(&globals, &endpoint, limit).await;
            contact.map_err(|error| format!("  {}: {error}", without_user(&endpoint)))
        });
    }
    let (mut contacts, mut failures, mut deadline) = (Vec::new(), Vec::new(), None);
    // Each task has its own timeouts.
    while let Some(Ok(result)) = match deadline {
        Some(deadline) => timeout_at(deadline, asked.join_next()).await.ok().flatten(),
        None => asked.join_next().await,
    } {
        match result {
            Ok(contact) => {
                contacts.push(contact);
                deadline.get_or_insert_with(|| Instant::now() + STRAGGLER_WAIT);
            }
            Err(failure) => failures.push(failure),
        }
    }
    contacts.sort_by_key(|it| globals.endpoints.iter().position(|given| *given == it.endpoint));
    failures.sort();
    (contacts, failures)
}

async fn contact(globals: &Globals, endpoint: &str, limit: Duration) -> Result<Contact, String> {
    probe::check_connection(endpoint, globals.tls().as_ref()).await?;
    let client = match globals.status_client(endpoint, Some(limit), None).await {
        Err(Error::Server(EtcdError::NotSupportedForLearner)) => {
            learner_client(globals, endpoint, limit)
        }
        client => client,
    };
    let client = client.map_err(failure_reason)?;
    let (header, members) = match client.member_list(false).await {
        Ok(list) if is_of_proxy(&list) => return Err(IS_PROXY.to_owned()),
        Ok(list) => (list.header, list.members),
        Err(refusal @ Error::Server(EtcdError::NotSupportedForLearner)) => {
            let states = client.member_states(endpoint, MemberStatesRequest::default()).await;
            let states = states.map_err(|_| failure_reason(refusal))?;
            (states.header, states.members.into_iter().filter_map(|it| it.member).collect())
        }
        Err(error) => return Err(failure_reason(error)),
    };
    let header = header.unwrap_or_default();
    Ok(Contact { endpoint: endpoint.to_owned(), client, header, members })
}
