//! Asks the user's endpoints for the member list. Each response also identifies its member.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb::{Member, ResponseHeader};
use quoin_api::quoinpb::MemberStatesRequest;
use quoin_client::{Client, Error, Options};
use quoin_diagnose::ObservedMember;
use tokio::time::{Instant, timeout_at};

use super::failure::QueryFailure;
use crate::globals::Globals;
use crate::target::without_user;

/// How long the other endpoints may take after the first one has responded.
const STRAGGLER_WAIT: Duration = Duration::from_secs(1);

/// An endpoint that returned a member list.
pub(super) struct Contact {
    pub(super) endpoint: String,
    pub(super) client: Client,
    pub(super) header: ResponseHeader,
    pub(super) members: Vec<Member>,
}

/// The outcomes at all endpoints, in their order.
#[derive(Default)]
pub(super) struct EndpointReplies {
    pub(super) contacts: Vec<Contact>,
    /// The other endpoints, each as a member without an ID.
    pub(super) failed: Vec<ObservedMember>,
    pub(super) has_proxy: bool,
}

pub(super) async fn contact_all(globals: &Globals) -> EndpointReplies {
    let endpoints = globals.endpoints.iter().enumerate();
    let mut asked: FuturesUnordered<_> =
        endpoints.map(async |(at, endpoint)| (at, contact(globals, endpoint).await)).collect();

    let mut outcomes = Vec::from_iter(globals.endpoints.iter().map(|_| Err(QueryFailure::Silent)));
    let mut deadline = query_deadline(globals);
    while let Ok(Some((at, outcome))) = timeout_at(deadline, asked.next()).await {
        if outcome.is_ok() {
            deadline = deadline.min(Instant::now() + STRAGGLER_WAIT);
        }
        outcomes[at] = outcome;
    }

    let mut replies = EndpointReplies::default();
    for (endpoint, outcome) in globals.endpoints.iter().zip(outcomes) {
        match outcome {
            Ok(contact) => replies.contacts.push(contact),
            Err(failure) => {
                let endpoint = without_user(endpoint);
                let mut member = ObservedMember {
                    name: endpoint.clone(),
                    endpoint,
                    ..ObservedMember::default()
                };
                failure.record(&mut member);
                replies.failed.push(member);
                replies.has_proxy |= matches!(failure, QueryFailure::Proxy);
            }
        }
    }
    replies
}

/// Returns the deadline for a connection or a login that starts now, and for one request after it.
pub(super) fn query_deadline(globals: &Globals) -> Instant {
    Instant::now() + globals.options.dial_timeout + globals.command_timeout().unwrap_or_default()
}

/// Connects to `endpoint`, without logging in.
pub(super) async fn connect(options: &Options, endpoint: &str) -> Result<Client, QueryFailure> {
    let endpoints = vec![endpoint.to_owned()];
    let client = Client::connect_for_status(Options { endpoints, ..options.clone() })?;
    client.connected().await?;
    Ok(client)
}

async fn contact(globals: &Globals, endpoint: &str) -> Result<Contact, QueryFailure> {
    let client = connect(&globals.options, endpoint).await?;
    let listed = match client.authenticate_for_status().await {
        Ok(()) => client.member_list(false).await,
        Err(error) => Err(error),
    };

    let (header, members) = match listed {
        Ok(list) => (list.header.ok_or(QueryFailure::Proxy)?, list.members),
        // A learner issues no tokens and no list. This request carries the password instead.
        Err(refusal @ Error::Server(EtcdError::NotSupportedForLearner)) => {
            let states = client.member_states(endpoint, MemberStatesRequest::default()).await;
            let states = states.map_err(|_| refusal)?;
            let members = states.members.into_iter().filter_map(|it| it.member);
            (states.header.unwrap_or_default(), members.collect())
        }
        Err(error) => return Err(error.into()),
    };
    Ok(Contact { endpoint: endpoint.to_owned(), client, header, members })
}
