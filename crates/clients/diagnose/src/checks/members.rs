//! Checks of individual members: reachability, lag, version and learner status.

use crate::english::{count, list};
use crate::shell::shell_quote;
use crate::{Finding, FindingKind, Observed, ObservedMember, RejectedStep, Severity};

/// A member is lagging if it is this many entries behind. Under heavy write load, a few hundred are
/// always in flight.
const LAG_ENTRIES: u64 = 10_000;
/// A learner is ready for promotion if it is fewer than this many entries behind.
const LEARNER_LAG_ENTRIES: u64 = 1_000;

/// Reports endpoints that belong to a different cluster.
pub(super) fn foreign(observed: &Observed) -> Vec<Finding> {
    let endpoints = &observed.foreign_endpoints;
    if endpoints.is_empty() {
        return Vec::new();
    }
    let why =
        format!("the cluster ID of {} differs from that of the other endpoints", list(endpoints));
    let what = "the endpoints belong to different clusters";
    vec![Finding::new(FindingKind::ForeignEndpoint, what, vec![why]).ctl(
        "endpoint status -w json",
        "shows each cluster ID; remove the wrong endpoints from --endpoints",
    )]
}

/// Reports members that do not serve, or that this client cannot query.
pub(super) fn unresponsive(observed: &Observed) -> Vec<Finding> {
    let unresponsive = observed.members.iter().filter(|it| !it.serves() || !it.failure.is_empty());
    // Other checks report why a member has withdrawn.
    let unresponsive = unresponsive.filter(|it| observed.withdrawal(it).is_none());
    unresponsive.map(|member| diagnose_unresponsive(observed, member)).collect()
}

fn diagnose_unresponsive(observed: &Observed, member: &ObservedMember) -> Finding {
    let title = member.title();
    if let Some(reason) = member.wait_reason() {
        let what = format!("{title} waits for other members before it starts");
        return Finding::new(FindingKind::MemberDown, what, vec![reason.to_owned()])
            .fix("journalctl -u etcd -n 50", "on its host; it continues once they respond");
    }
    if member.id != 0 && member.name.is_empty() {
        let why = vec!["it is in the member list but has not published its name".to_owned()];
        return Finding::new(
            FindingKind::MemberNotStarted,
            format!("{title} was never started"),
            why,
        )
        .fix("", "start it with the settings printed by `member add`")
        .ctl(format!("member remove {:x}", member.id), "if it will never be started");
    }

    let mut why = Vec::new();
    match (member.endpoint.as_str(), member.failure.as_str()) {
        (_, "") => {}
        ("", failure) => why.push(failure.to_owned()),
        (endpoint, failure) => why.push(format!("{endpoint}: {failure}")),
    }
    if observed.is_up(member) && (member.rejected_step.is_some() || !member.takes_connections) {
        return unreachable(observed, member, why);
    }

    let unlinked = titles(observed.peers_of(member, false));
    if !unlinked.is_empty() {
        why.push(format!("these members are not connected to it either: {}", list(&unlinked)));
    } else if !member.peer_failure.is_empty() {
        why.push(format!("a peer reports: {}", member.peer_failure));
    }
    let state = if member.takes_connections { "is not responding" } else { "is down" };
    let what = format!("{title} {state}");
    // Only a failed connection from this client shows that no hung process is left.
    let is_gone = !member.takes_connections && !member.failure.is_empty();
    let remedy = if is_gone { "systemctl start etcd" } else { "systemctl restart etcd" };
    let finding = Finding::new(FindingKind::MemberDown, what, why)
        .fix(
            "journalctl -u etcd -n 50; df -h",
            "on its host: shows why it has stopped, has withdrawn or waits to start",
        )
        .fix(remedy, "on its host");
    if member.id == 0 {
        return finding;
    }
    if has_autopilot(observed) {
        let note = "if its data is lost, start it with an empty data directory: autopilot adds it";
        return finding.fix("", note);
    }
    finding.ctl(replace_command(observed, member), "only if its data or its host is lost")
}

/// Reports a running member that this client cannot query. That is only advice if a peer has
/// relayed its state, because the cluster's health is then known.
fn unreachable(observed: &Observed, member: &ObservedMember, mut why: Vec<String>) -> Finding {
    let title = member.title();
    let kind = FindingKind::MemberUnreachable;
    let linked = titles(observed.peers_of(member, true));
    if !linked.is_empty() {
        why.push(format!("but these members are connected to it: {}", list(&linked)));
    }

    let mut finding = match member.rejected_step {
        Some(step) => Finding::new(kind, format!("{title} cannot be queried"), why).fix(
            "",
            match step {
                RejectedStep::Handshake => {
                    "pass the correct certificates with --cacert, --cert and --key"
                }
                RejectedStep::Request => "check --user, and include a voter in --endpoints",
            },
        ),
        None => {
            Finding::new(kind, format!("{title} is running but is unreachable from this host"), why)
                .fix("", "set --endpoints to an address at which this host can reach the member")
                .ctl("member list", "shows the member's advertised client URLs")
        }
    };
    if member.serves() {
        finding.severity = Severity::Advice;
    }
    finding
}

fn titles<'a>(members: impl Iterator<Item = &'a ObservedMember>) -> Vec<String> {
    members.map(ObservedMember::title).collect()
}

/// Returns the command that replaces `member` with an empty one of the same role.
pub(super) fn replace_command(observed: &Observed, member: &ObservedMember) -> String {
    let role = match (member.is_read_replica, member.is_learner) {
        (true, _) => " --read-replica",
        (false, true) => " --learner",
        (false, false) => "",
    };
    let command = format!("member replace {}{role}", argument(observed, member));
    let needs_force = member.status.is_some() || (member.is_learner && !member.is_read_replica);
    if needs_force { format!("{command} --force-id={:x}", member.id) } else { command }
}

/// Returns the command-line argument that selects `member`: its name if that is unambiguous, and
/// otherwise its ID.
fn argument(observed: &Observed, member: &ObservedMember) -> String {
    let name = &member.name;
    let as_id = u64::from_str_radix(name, 16).ok();
    let matching = observed.members.iter().filter(|it| it.name == *name || Some(it.id) == as_id);
    if name.is_empty() || name.starts_with('-') || matching.count() > 1 {
        return format!("{:x}", member.id);
    }
    shell_quote(name.as_bytes())
}

fn has_autopilot(observed: &Observed) -> bool {
    observed.members.iter().any(|it| it.is_set("quoin_autopilot_size"))
}

/// Reports members whose applied index is far behind.
pub(super) fn lagging(observed: &Observed) -> Vec<Finding> {
    let lags = lags(observed).filter(|(_, lag)| *lag >= LAG_ENTRIES);
    let why: Vec<String> =
        lags.map(|(member, lag)| format!("{} is {lag} entries behind", member.title())).collect();
    if why.is_empty() {
        return Vec::new();
    }
    let finding =
        Finding::new(FindingKind::MemberLagging, "a member is far behind the others", why);
    vec![finding.fix("", "check its CPU, disk and network; it catches up automatically")]
}

/// Returns how far each member is behind. A member that this client cannot query is left out,
/// because its state is seconds older than the others'.
fn lags(observed: &Observed) -> impl Iterator<Item = (&ObservedMember, u64)> {
    let current = observed.members.iter().filter(|member| member.failure.is_empty());
    current.filter_map(|member| Some((member, observed.lag(member)?)))
}

/// Reports members that run different minor versions.
pub(super) fn versions(observed: &Observed) -> Vec<Finding> {
    let minor = |version: &str| version.split('.').take(2).collect::<Vec<_>>().join(".");
    let reported = observed.responding().filter(|(_, status)| !status.version.is_empty());
    let reported: Vec<_> = reported.collect();
    let mut versions: Vec<String> = reported.iter().map(|(_, it)| minor(&it.version)).collect();
    versions.sort();
    versions.dedup();
    if versions.len() < 2 {
        return Vec::new();
    }
    let why = reported.iter().map(|(member, it)| format!("{} runs {}", member.title(), it.version));
    let finding =
        Finding::new(FindingKind::VersionsDiffer, "members run different versions", why.collect());
    vec![
        finding.fix(
            "",
            "finish the upgrade: new features are disabled until all members are upgraded",
        ),
    ]
}

/// Reports learners that are ready for promotion.
pub(super) fn learners(observed: &Observed) -> Vec<Finding> {
    // Replicas and the spares of autopilot are meant to stay learners.
    let stays = |member: &ObservedMember| {
        has_autopilot(observed) || member.is_read_replica || member.is_set("quoin_is_read_replica")
    };
    let learners = lags(observed).filter(|(member, _)| member.is_learner && !stays(member));
    let ready = learners.filter(|(member, lag)| {
        *lag < LEARNER_LAG_ENTRIES && observed.impairment(member).is_none()
    });
    let ready = ready.map(|(member, lag)| {
        let why = vec![format!("it is {} behind", count(lag, "entry", "entries"))];
        let what = format!("{} is a learner that has caught up", member.title());
        let promote = format!("member promote {}", argument(observed, member));
        Finding::new(FindingKind::LearnerReady, what, why).ctl(promote, "makes it a voting member")
    });
    ready.collect()
}

/// Returns the endpoints of the responding members as a value of `--endpoints`.
pub(super) fn endpoints(observed: &Observed) -> String {
    let endpoints: Vec<&str> = observed.responding().map(|(it, _)| it.endpoint.as_str()).collect();
    endpoints.join(",")
}
