//! Collects cluster-wide observations: the member list, alarms, leases, keys and writes.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use quoin_api::etcdserverpb::{
    AlarmType, MemberListResponse, RangeRequest, ResponseHeader, WatchCreateRequest,
};
use quoin_api::quoinpb::NodeHistory;
use quoin_api::replica::is_replica_id;
use quoin_cli::exit::Exit;
use quoin_client::{Client, certificate_of_file};
use quoin_diagnose::{
    Alarm, Gap, Observed, ObservedHistory, ObservedMember, ValueStats, WriteStats,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::member::{self, ProbeTarget};
use super::{
    IS_PROXY, PROBE_TIMEOUT, RPC_TIMEOUT, SAMPLE_WINDOW, certificate, is_of_proxy, seconds,
    without_user,
};
use crate::command::du::next_page_keys;
use crate::command::history_survey::HistoryRequests;
use crate::command::key::ZERO;
use crate::command::list::PathSplitter;
use crate::command::scan::Scan;
use crate::command::top::WriteSample;
use crate::globals::Globals;

/// The timeout for one endpoint's member list.
const MEMBER_LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of endpoints to query and of members to probe.
const MEMBERS_MAX: usize = 32;
/// The time and byte budgets of the scan for large values.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
const SEARCH_BYTES: u64 = 64 << 20;
const FIRST_PAGE_KEYS: i64 = 16;

/// A configured endpoint and the member list that it returned, if any.
struct EndpointMemberList {
    endpoint: String,
    list: Option<MemberListResponse>,
}

impl EndpointMemberList {
    fn header(&self) -> ResponseHeader {
        self.list.as_ref().and_then(|list| list.header).unwrap_or_default()
    }
}

/// Probes all members and the cluster's data, and returns the observations. Fails if only gRPC
/// proxies respond.
pub(super) async fn observe(globals: &Globals) -> Result<Observed, Exit> {
    let mut observed = Observed {
        target: globals.target.ctl.clone(),
        time: seconds(SystemTime::now()),
        ..Observed::default()
    };
    let own = globals.flags.text("cert");
    let certificates = certificate_of_file(&own).ok();
    observed.certificates =
        certificates.map(|validity| certificate(own, validity)).into_iter().collect();

    let mut histories = HistoryRequests::default();
    for endpoint in globals.endpoints.iter().take(MEMBERS_MAX) {
        histories.ask(globals, endpoint, MEMBER_LIST_TIMEOUT);
    }

    let mut replies = fetch_member_lists(globals).await;
    let proxy = replies.extract_if(.., |it| it.list.as_ref().is_some_and(is_of_proxy)).last();
    if let Some(proxy) = proxy
        && replies.iter().all(|reply| reply.list.is_none())
    {
        return Err(Exit::bad_connection(format!("{}: {IS_PROXY}", without_user(&proxy.endpoint))));
    }

    // A partitioned member may have a stale list, so use the one with the highest term.
    let newest = replies.iter().filter(|reply| reply.list.is_some());
    let newest = newest.max_by_key(|reply| reply.header().raft_term);
    let cluster_id = newest.map_or(0, |reply| reply.header().cluster_id);
    let (of_cluster, others): (Vec<&EndpointMemberList>, Vec<&EndpointMemberList>) =
        replies.iter().partition(|it| it.list.is_none() || it.header().cluster_id == cluster_id);
    observed.foreign_endpoints = others.iter().map(|it| without_user(&it.endpoint)).collect();

    let mut probes = JoinSet::new();
    for (index, target) in targets(newest, &of_cluster).into_iter().enumerate() {
        let globals = globals.clone();
        probes.spawn(async move { (index, member::observe(&globals, target).await) });
    }
    let members = async {
        let mut members: Vec<(usize, ObservedMember)> = Vec::new();
        while let Some(member) = probes.join_next().await {
            members.extend(member.ok());
        }
        members.sort_by_key(|(index, _)| *index);
        members.into_iter().map(|(_, member)| member).collect()
    };
    let responsive = of_cluster.iter().filter(|reply| reply.list.is_some());
    let responsive: Vec<String> = responsive.map(|reply| reply.endpoint.clone()).collect();
    let contents = async {
        if !responsive.is_empty()
            && timeout(PROBE_TIMEOUT, inspect_data(globals, responsive, &mut observed))
                .await
                .is_err()
        {
            observed.gaps.push(gap("keys, alarms and leases", "timed out"));
        }
    };
    let (members, histories, ()) =
        tokio::join!(members, histories.finish(cluster_id, RPC_TIMEOUT), contents);
    observed.members = members;
    observed.conflicts = histories.conflicts().map(observed_history).collect();
    Ok(observed)
}

fn observed_history(node: &NodeHistory) -> ObservedHistory {
    let NodeHistory { history, member_id, name, peer_url, revision, keys, .. } = node.clone();
    ObservedHistory { history, member_id, name, peer_url, revision, keys }
}

/// Requests the member list from all endpoints concurrently. Each response header also identifies
/// the member behind the endpoint.
async fn fetch_member_lists(globals: &Globals) -> Vec<EndpointMemberList> {
    // A login hangs while nothing commits. After it times out, the list is requested by password.
    let mut globals = globals.clone();
    globals.options.dial_timeout = MEMBER_LIST_TIMEOUT;
    let requests = if globals.options.credentials.is_some() { 2 } else { 1 };
    let limit = requests * MEMBER_LIST_TIMEOUT;

    let mut asked = JoinSet::new();
    for (index, endpoint) in globals.endpoints.iter().take(MEMBERS_MAX).enumerate() {
        let (globals, endpoint) = (globals.clone(), endpoint.clone());
        asked.spawn(async move {
            let ask = async {
                let client =
                    globals.status_client(&endpoint, Some(MEMBER_LIST_TIMEOUT), None).await;
                client.ok()?.member_list(false).await.ok()
            };
            let list = timeout(limit, ask).await.ok().flatten();
            (index, EndpointMemberList { endpoint, list })
        });
    }
    let mut replies: Vec<(usize, EndpointMemberList)> = Vec::new();
    while let Some(reply) = asked.join_next().await {
        replies.extend(reply.ok());
    }
    replies.sort_by_key(|(index, _)| *index);
    replies.into_iter().map(|(_, reply)| reply).collect()
}

/// Returns the members to probe: those in the newest member list, or the endpoints themselves if
/// there is no list.
fn targets(
    newest: Option<&EndpointMemberList>,
    replies: &[&EndpointMemberList],
) -> Vec<ProbeTarget> {
    let Some(list) = newest.and_then(|reply| reply.list.as_ref()) else {
        let endpoints = replies.iter().map(|reply| {
            let name = without_user(&reply.endpoint);
            let member = ObservedMember { name, ..ObservedMember::default() };
            ProbeTarget { member, endpoints: vec![reply.endpoint.clone()], peer_urls: Vec::new() }
        });
        return endpoints.collect();
    };
    let members = list.members.iter().take(MEMBERS_MAX).map(|listed| {
        // Prefer a configured endpoint that reached the member over its advertised client URLs,
        // which may belong to another network.
        let given = replies.iter().filter(|reply| reply.header().member_id == listed.id);
        let given = given.map(|reply| reply.endpoint.clone());
        ProbeTarget {
            member: ObservedMember {
                id: listed.id,
                name: listed.name.clone(),
                is_learner: listed.is_learner,
                is_read_replica: listed.is_learner && is_replica_id(listed.id),
                ..ObservedMember::default()
            },
            endpoints: given.chain(listed.client_ur_ls.iter().cloned()).collect(),
            peer_urls: listed.peer_ur_ls.clone(),
        }
    });
    members.collect()
}

/// Inspects the cluster's alarms, leases, key count and value sizes, and samples its writes.
async fn inspect_data(globals: &Globals, endpoints: Vec<String>, observed: &mut Observed) {
    let client = match globals.silent_client_of(endpoints, Some(RPC_TIMEOUT)).await {
        Ok(client) => client,
        Err(error) => {
            observed.gaps.push(gap("keys, alarms and leases", &error.to_string()));
            return;
        }
    };
    let (key, range_end) = (Bytes::from_static(ZERO), Bytes::from_static(ZERO));
    let count = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let mut values = ValueStats::default();
    let (alarms, leases, keys, writes, searched) = tokio::join!(
        client.alarm_list(),
        client.lease_list(),
        client.range(count),
        writes(&client),
        timeout(SEARCH_TIMEOUT, search(&client, &mut values)),
    );
    let gaps = &mut observed.gaps;
    match alarms {
        Ok(response) => {
            let name = |kind: i32| match AlarmType::try_from(kind) {
                Ok(kind) => kind.as_str_name().to_owned(),
                Err(_) => format!("{kind}"),
            };
            let alarms = response.alarms.iter();
            let alarms = alarms.map(|it| Alarm { member_id: it.member_id, name: name(it.alarm) });
            observed.alarms = alarms.collect();
        }
        Err(error) => gaps.push(gap("alarms", &error.to_string())),
    }
    match leases {
        Ok(response) => observed.leases = Some(response.leases.len() as u64),
        Err(error) => gaps.push(gap("leases", &error.to_string())),
    }
    match keys {
        Ok(response) => observed.keys = u64::try_from(response.count).ok(),
        Err(error) => gaps.push(gap("the number of keys", &error.to_string())),
    }
    match writes {
        Ok(writes) => observed.writes = Some(writes),
        Err(exit) => gaps.push(gap("writes", exit.text())),
    }
    match searched {
        Ok(Ok(true)) => {}
        Ok(Ok(false)) | Err(_) => {
            let what = format!("values beyond the first {} keys", values.count);
            gaps.push(gap(&what, "too much data to read in a few seconds"));
        }
        Ok(Err(exit)) => gaps.push(gap("values", exit.text())),
    }
    observed.values = Some(values);
}

fn gap(what: &str, why: &str) -> Gap {
    let why = why.trim().trim_start_matches("Error: ");
    Gap { what: what.to_owned(), why: why.to_owned() }
}

/// Samples write activity by watching all keys for `SAMPLE_WINDOW`.
async fn writes(client: &Client) -> Result<WriteStats, Exit> {
    let (key, range_end) = (Bytes::from_static(ZERO), Bytes::from_static(ZERO));
    let request = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
    let mut watch = client.watcher().watch(request).await;
    // Count each key separately; `WriteStats::new` finds the common prefixes.
    let paths = PathSplitter { prefix_len: 0, separator: b"/".to_vec(), depth: usize::MAX };
    let mut sample = WriteSample::new(&paths, 0);
    let started = Instant::now();
    sample.take(&mut watch, started + SAMPLE_WINDOW).await?;
    let activities = sample.activities.iter();
    let keys = activities.map(|(key, (_, activity))| (key.to_vec(), activity.writes)).collect();
    let mut writes = WriteStats::new(&keys, started.elapsed().as_secs_f64());
    if let Some(hot) = writes.hot.as_mut() {
        let mut writers: BTreeMap<&String, u64> = BTreeMap::new();
        let inside = sample.activities.iter().filter(|(key, _)| key.starts_with(&hot.prefix));
        for (writer, count) in inside.flat_map(|(_, (_, activity))| &activity.writers) {
            *writers.entry(writer).or_default() += count;
        }
        let most = writers.into_iter().max_by_key(|(_, count)| *count);
        hot.writer = most.map(|(writer, _)| writer.clone()).unwrap_or_default();
    }
    Ok(writes)
}

/// Scans value sizes up to the byte budget. Returns whether the scan covered all keys.
async fn search(client: &Client, values: &mut ValueStats) -> Result<bool, Exit> {
    let mut scan = Scan::of_prefix(client, &[], 0);
    scan.page_keys = FIRST_PAGE_KEYS;
    let mut read = 0;
    while read < SEARCH_BYTES {
        let page = scan.page(false).await?;
        if page.is_empty() {
            return Ok(true);
        }
        page.iter().for_each(|pair| values.add(&pair.key, pair.value.len()));
        let bytes = page.iter().map(|pair| (pair.key.len() + pair.value.len()) as u64).sum();
        read += bytes;
        scan.page_keys = next_page_keys(page.len() as u64, bytes);
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_add_up_to_the_documented_limit() {
        // The member list is requested twice at most, and then all probes run concurrently.
        assert!(2 * MEMBER_LIST_TIMEOUT + PROBE_TIMEOUT < Duration::from_secs(11));
    }
}
