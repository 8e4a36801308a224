//! Which members answer, and whether each is what it should be.

use crate::metrics::label;
use crate::shell::word;
use crate::words::{count, list};
use crate::{Finding, Kind, Member, Observed};

/// Entries that a member may lack. Where much is written, some hundred are always under way.
const LAG_ENTRIES: u64 = 10_000;
/// Entries that a learner may lack to get a vote.
const LEARNER_LAG_ENTRIES: u64 = 1_000;

/// How a client sees that it and the server do not speak the same, or do not trust each other.
const DISTRUST: [&str; 4] = ["handshake", "x509:", "tls:", "server preface"];

/// Endpoints of another cluster.
pub(super) fn foreign(observed: &Observed) -> Vec<Finding> {
    let endpoints = &observed.foreign_endpoints;
    if endpoints.is_empty() {
        return Vec::new();
    }
    let why = format!("{} has another cluster ID than the other endpoints", list(endpoints));
    let what = "the endpoints belong to different clusters";
    vec![Finding::new(Kind::ForeignEndpoint, what, vec![why]).mend(
        "etcdctl endpoint status -w json",
        "shows the cluster ID of each; leave the wrong ones out of --endpoints",
    )]
}

/// Members that do not answer.
pub(super) fn silent(observed: &Observed) -> Vec<Finding> {
    let silent = observed.members.iter().filter(|member| member.status.is_none());
    silent.map(|member| why_silent(observed, member)).collect()
}

fn why_silent(observed: &Observed, member: &Member) -> Finding {
    let title = member.title();
    if member.id != 0 && member.name.is_empty() {
        let why = vec!["it is in the member list, but has told nobody its name".to_owned()];
        return Finding::new(Kind::MemberNotStarted, format!("{title} was never started"), why)
            .mend("", "start it with what `etcdctl member add` has shown")
            .mend(format!("etcdctl member remove {:x}", member.id), "if it will never come");
    }
    let mut why = vec![format!("{}: {}", member.endpoint, member.failure)];
    if is_distrusted(member) {
        return Finding::new(Kind::MemberUnreachable, format!("{title} cannot be asked"), why)
            .mend(
                "",
                "name the certificates by --cacert, --cert and --key, as for other commands",
            );
    }
    let (linked, unlinked) = connected(observed, member.id);
    if is_linked(observed, member) {
        why.push(format!("but connected with it: {}", list(&linked)));
        let what = format!("{title} lives, but cannot be reached from here");
        return Finding::new(Kind::MemberUnreachable, what, why)
            .mend("", "name an address in --endpoints that leads to it from this machine")
            .mend("etcdctl member list", "shows the addresses that it tells to clients");
    }
    if !unlinked.is_empty() {
        why.push(format!("not connected with it either: {}", list(&unlinked)));
    }
    let (what, remedy) = match member.takes_connections {
        true => (format!("{title} does not answer"), "systemctl restart etcd"),
        false => (format!("{title} is down"), "systemctl start etcd"),
    };
    let finding = Finding::new(Kind::MemberDown, what, why)
        .mend("journalctl -u etcd -n 50; df -h", "on its machine: why it ended; is the disk full?")
        .mend(remedy, "on its machine");
    if member.id == 0 {
        return finding;
    }
    let remove = format!("etcdctl member remove {:x}", member.id);
    finding.mend(remove, "only if its data is lost; then `etcdctl member add` for a new one")
}

/// Whether a member is there as far as the others are concerned, answer here or not.
pub(super) fn is_alive(observed: &Observed, member: &Member) -> bool {
    member.status.is_some() || is_distrusted(member) || is_linked(observed, member)
}

/// Whether a member lives, but it and this client do not understand or trust each other.
fn is_distrusted(member: &Member) -> bool {
    member.takes_connections && DISTRUST.iter().any(|text| member.failure.contains(text))
}

/// Whether nothing but the way from here to a member is missing. Connections with one that hangs
/// stay for a while, but then it takes ours, too.
fn is_linked(observed: &Observed, member: &Member) -> bool {
    let (linked, unlinked) = connected(observed, member.id);
    !member.takes_connections && !linked.is_empty() && unlinked.is_empty()
}

/// The members that say they are connected with a member, and those that say they are not.
fn connected(observed: &Observed, id: u64) -> (Vec<String>, Vec<String>) {
    let id = format!("{id:x}");
    let (mut linked, mut unlinked) = (Vec::new(), Vec::new());
    for (member, _) in observed.answering() {
        let peers = member.metrics.labelled("etcd_network_active_peers");
        for (_, active) in peers.filter(|(labels, _)| label(labels, "Remote") == Some(&id)) {
            if active > 0.0 { &mut linked } else { &mut unlinked }.push(member.title());
        }
    }
    (linked, unlinked)
}

/// Members that are far from the newest state.
pub(super) fn lagging(observed: &Observed) -> Vec<Finding> {
    let lags = lags(observed).filter(|(_, lag)| *lag >= LAG_ENTRIES);
    let why: Vec<String> = lags
        .map(|(member, lag)| format!("{} has to apply {lag} entries more", member.title()))
        .collect();
    if why.is_empty() {
        return Vec::new();
    }
    let finding = Finding::new(Kind::MemberLagging, "a member is far behind the others", why);
    vec![finding.mend("", "look at its processor, disk and network; it catches up by itself")]
}

/// How many entries each member has not applied that another has.
fn lags(observed: &Observed) -> impl Iterator<Item = (&Member, u64)> {
    let newest = observed.answering().map(|(_, status)| status.applied_index).max().unwrap_or(0);
    observed.answering().map(move |(member, status)| (member, newest - status.applied_index))
}

/// Members of different versions.
pub(super) fn versions(observed: &Observed) -> Vec<Finding> {
    let minor = |version: &str| version.split('.').take(2).collect::<Vec<_>>().join(".");
    let told = observed.answering().filter(|(_, status)| !status.version.is_empty());
    let told: Vec<_> = told.collect();
    let mut versions: Vec<String> = told.iter().map(|(_, it)| minor(&it.version)).collect();
    versions.sort();
    versions.dedup();
    if versions.len() < 2 {
        return Vec::new();
    }
    let why = told.iter().map(|(member, it)| format!("{} runs {}", member.title(), it.version));
    let finding =
        Finding::new(Kind::VersionsDiffer, "members run different versions", why.collect());
    vec![finding.mend("", "finish the upgrade: new features wait until all members have it")]
}

/// Learners that could vote.
pub(super) fn learners(observed: &Observed) -> Vec<Finding> {
    let ready = lags(observed).filter(|(it, lag)| it.is_learner && *lag < LEARNER_LAG_ENTRIES);
    let ready = ready.map(|(member, lag)| {
        let why = vec![format!("it lacks {}", count(lag, "entry", "entries"))];
        let what = format!("{} is a learner that has caught up", member.title());
        let promote = format!("etcdctl member promote {:x}", member.id);
        Finding::new(Kind::LearnerReady, what, why).mend(promote, "gives it a vote")
    });
    ready.collect()
}

/// The endpoints of those that answer, for a command that asks each of them.
pub(super) fn endpoints(observed: &Observed) -> String {
    let endpoints: Vec<&str> = observed.answering().map(|(it, _)| it.endpoint.as_str()).collect();
    word(endpoints.join(",").as_bytes())
}
