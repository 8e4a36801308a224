//! Collects the state of a cluster for `status`, `diagnose` and `member replace`. Needs no quorum.
//!
//! The first endpoints that respond provide the member list (`contact`). One of them relays the
//! states of its peers, if it runs quoin. Meanwhile each member is asked on its client port
//! (`probe`), which covers etcd and the members that are cut off from the relaying one.
//!
//! This module draws no conclusions. The `quoin-diagnose` crate does.

mod contact;
mod failure;
mod histories;
mod probe;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use quoin_api::quoinpb::MemberStatesRequest;
use quoin_cli::exit::Exit;
use quoin_diagnose::{Observed, ObservedMember};
use quoin_gocompat::one_line;

use self::contact::{Contact, contact_all};
pub(super) use self::failure::QueryFailure;
pub(super) use self::probe::{MemberLink, seconds};
use crate::globals::Globals;
use crate::target::without_user;

/// The default timeout of each request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a connection, a login or a metrics page. It allows for one lost SYN. A login
/// hangs while nothing commits, and the requests then carry the password.
pub(super) const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of endpoints to query and of members to probe.
const PROBES_MAX: usize = 64;

/// The state of a cluster, as far as this host can see it.
pub(super) struct Survey {
    /// Its members are sorted by name. If no endpoint returned a list, they are the endpoints.
    pub(super) observed: Observed,
    /// The connections to the members that responded to this host, by ID.
    pub(super) links: BTreeMap<u64, MemberLink>,
    /// Whether a member lists only itself, although another one lists it too.
    is_split: bool,
}

/// Surveys the cluster, with `--command-timeout` for each request if the user has set it. Fails if
/// no endpoint returns a member list.
pub(super) async fn survey_listed(globals: &Globals) -> Result<Survey, Exit> {
    let is_set = globals.flags.is_set("command-timeout");
    let limit = globals.command_timeout().filter(|_| is_set).unwrap_or(REQUEST_TIMEOUT);
    let survey = survey(globals, limit).await?;
    let members = &survey.observed.members;
    if members.iter().all(|member| member.id == 0) {
        return Err(no_status(members));
    }
    Ok(survey)
}

/// Surveys the cluster in at most twice `DIAL_TIMEOUT + limit`, where `limit` is the timeout of
/// each request. Fails if only gRPC proxies respond.
pub(super) async fn survey(globals: &Globals, limit: Duration) -> Result<Survey, Exit> {
    let mut globals = globals.clone();
    globals.options.dial_timeout = DIAL_TIMEOUT;
    globals.options.command_timeout = Some(limit);
    globals.endpoints.truncate(PROBES_MAX);

    let (survey, histories) = tokio::join!(survey_members(&globals), histories::fetch(&globals));
    let mut survey = survey?;
    histories::add(&mut survey.observed, histories, survey.is_split);
    Ok(survey)
}

async fn survey_members(globals: &Globals) -> Result<Survey, Exit> {
    let time = seconds(SystemTime::now());
    let mut observed = Observed { target: globals.target.ctl.clone(), time, ..Observed::default() };

    let replies = contact_all(globals).await;
    let cluster_id = replies.contacts.first().map_or(0, |first| first.header.cluster_id);
    let (own, foreign): (Vec<Contact>, Vec<Contact>) =
        replies.contacts.into_iter().partition(|it| it.header.cluster_id == cluster_id);
    // A partitioned member may have a stale list.
    let Some(relay) = own.iter().max_by_key(|it| (it.header.raft_term, it.header.revision)) else {
        observed.members = replies.failed;
        if replies.has_proxy {
            return Err(no_status(&observed.members));
        }
        join_all(observed.members.iter_mut().map(|it| probe::explain(globals, it))).await;
        return Ok(Survey { observed, links: BTreeMap::new(), is_split: false });
    };

    observed.cluster_id = cluster_id;
    observed.foreign_endpoints = foreign.iter().map(|it| without_user(&it.endpoint)).collect();
    observed.members = relay.members.iter().map(ObservedMember::from).collect();
    observed.members.sort_by_cached_key(|it| (it.name.clone(), it.id));

    let members = observed.members.iter_mut().take(PROBES_MAX);
    let (probed, relayed) = tokio::join!(
        join_all(members.map(|member| probe::probe(globals, member, &own, relay))),
        relay.client.assess(&relay.endpoint, MemberStatesRequest::default()),
    );
    let mut links = BTreeMap::new();
    for (link, alarms) in probed.into_iter().flatten() {
        links.insert(link.member_id, link);
        observed.alarms.extend(alarms);
    }
    // The relayed states come last, because they are from one moment and so show the lag best.
    observed.add_relayed(&relayed.unwrap_or_default());

    let is_split = own.iter().any(|one| own.iter().any(|other| serves_beside(one, other)));
    Ok(Survey { observed, links, is_split })
}

/// Returns whether `alone` lists only itself, and `other` is another member that lists it.
fn serves_beside(alone: &Contact, other: &Contact) -> bool {
    let lists = |contact: &Contact, id| contact.members.iter().any(|member| member.id == id);
    let id = alone.header.member_id;
    let other_id = other.header.member_id;
    let is_alone = alone.members.len() == 1 && lists(alone, id);
    is_alone && other_id != id && lists(other, id) && lists(other, other_id)
}

fn no_status(endpoints: &[ObservedMember]) -> Exit {
    let line = |it: &ObservedMember| {
        let reason = it.wait_reason().unwrap_or(&it.failure);
        format!("\n  {}: {}", it.endpoint, one_line(reason.as_bytes()))
    };
    let lines: String = endpoints.iter().map(line).collect();
    Exit::bad_connection(format!("no endpoint returned a status{lines}"))
}
