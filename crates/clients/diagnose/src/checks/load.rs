//! Checks for slow disks, slow networks, overload, and slow or failing requests.

use super::histories::has_conflict;
use super::links::is_broken;
use crate::metrics::{LatencyCounts, label};
use crate::shell::shell_quote;
use crate::{Finding, FindingKind, Observed, ObservedMember, ObservedStatus, ScrapedMetrics};

const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds";
const PEER_ROUND_TRIPS: &str = "etcd_network_peer_round_trip_time_seconds";

/// A disk is slow if at least the `_SHARE` fraction of its WAL syncs exceed the matching `_S`
/// duration. Followers sync before they respond, and an election starts after one second.
const SYNC_S: f64 = 0.064;
const SYNC_SHARE: f64 = 0.5;
const LONG_SYNC_S: f64 = 0.256;
const LONG_SYNC_SHARE: f64 = 0.1;
/// Minimum number of syncs needed to judge a disk: during the observation, or since the member
/// started.
const RECENT_SYNCS_MIN: f64 = 4.0;
const ALL_SYNCS_MIN: f64 = 20.0;

/// Threshold for a slow peer round trip. It equals the default heartbeat interval of 100 ms.
const PEER_ROUND_TRIP_S: f64 = 0.1;
const PEER_SHARE: f64 = 0.25;
const PEER_ROUND_TRIPS_MIN: f64 = 4.0;
/// A request delayed by this much, among otherwise fast requests, suggests a TCP retransmission.
const RETRANSMIT_MS: f64 = 190.0;
const RETRANSMITS_MIN: f64 = 2.0;
/// A member counts any request that takes this long as a slow apply, even a read.
const SLOW_APPLY_MS: f64 = 100.0;
/// Maximum total stall time for one member's reads: just under two TCP retransmission timeouts.
const STALLED_MS_MAX: f64 = 380.0;
/// A member has high latency if its fastest response takes at least `HIGH_LATENCY_MS`, and at least
/// `HIGH_LATENCY_FACTOR` as long as another member's.
const HIGH_LATENCY_MS: f64 = 50.0;
const HIGH_LATENCY_FACTOR: f64 = 10.0;

/// The fraction of a limit at which usage is reported as near the limit.
pub(super) const LIMIT_SHARE: f64 = 0.8;
/// A prefix is hot if it gets at least this many writes per second and this fraction of all writes.
const HOT_WRITES: f64 = 100.0;
const HOT_SHARE: f64 = 0.5;
/// A member is slow if all its linearizable reads take at least this long.
const READ_MS: f64 = 500.0;
/// The number of slow applies or slow read index requests during the observation that triggers a
/// finding.
const SLOW_REQUESTS: f64 = 3.0;
/// The number of failed requests during the observation, and their fraction of all requests, that
/// together trigger a finding.
const FAILED_REQUESTS: f64 = 5.0;
const FAILED_SHARE: f64 = 0.05;

/// Reports members whose WAL syncs are slow or hung.
pub(super) fn disks(observed: &Observed) -> Vec<Finding> {
    let why = observed.responding().filter_map(|(member, status)| {
        // Without a leader, pending proposals wait for an election, not for the disk.
        let hung = if status.leader == 0 { None } else { hung_disk(member) };
        hung.or_else(|| slow_disk(member))
    });
    let why: Vec<String> = why.collect();
    if why.is_empty() {
        return Vec::new();
    }
    vec![
        Finding::new(FindingKind::SlowDisk, "a disk is slow to sync writes", why)
            .fix("iostat -x 1 5", "on the member's host: is another process using the disk?")
            .fix("", "put --data-dir (or --wal-dir) on a dedicated local SSD"),
    ]
}

/// Returns evidence of a hung disk: proposals stayed pending while no sync completed. The sync
/// histogram alone misses this, because it records only completed syncs.
fn hung_disk(member: &ObservedMember) -> Option<String> {
    const WAITING: &str = "etcd_server_proposals_pending";
    // Proposals also wait for a broken link, or for the other members' disks.
    if member.evidence.as_ref().is_some_and(|evidence| !evidence.is_disk_stalled) {
        return None;
    }

    let waiting = member.metrics.value(WAITING)?.min(member.before.value(WAITING)?);
    let syncs = |metrics: &ScrapedMetrics| metrics.slow(SYNCS, "", SYNC_S).all;
    let is_hung = waiting > 0.0 && syncs(&member.metrics) == syncs(&member.before);
    is_hung.then(|| {
        format!("{}: no sync has completed while {waiting} writes are pending", member.title())
    })
}

fn slow_disk(member: &ObservedMember) -> Option<String> {
    let check = |limit_s: f64, share: f64| {
        let all = member.metrics.slow(SYNCS, "", limit_s);
        let recent = all.since(member.before.slow(SYNCS, "", limit_s));
        let (syncs, when) = match recent.all >= RECENT_SYNCS_MIN {
            true => (recent, "during the check"),
            false => (all, "since it started"),
        };
        let least = if syncs == all { ALL_SYNCS_MIN } else { RECENT_SYNCS_MIN };
        (syncs.share(least) >= share).then(|| {
            let (LatencyCounts { long, all }, limit_ms) = (syncs, limit_s * 1000.0);
            format!("{}: {long} of {all} syncs took over {limit_ms} ms {when}", member.title())
        })
    };
    check(LONG_SYNC_S, LONG_SYNC_SHARE).or_else(|| check(SYNC_S, SYNC_SHARE))
}

/// Reports high latency or packet loss on the network to a member.
pub(super) fn networks(observed: &Observed) -> Vec<Finding> {
    let mut why = Vec::new();
    let members: Vec<&ObservedMember> = observed.responding().map(|(member, _)| member).collect();

    for member in &members {
        // Probes and reads that fail on a broken link are no sign of a slow one.
        for peer in members.iter().filter(|peer| !is_broken(member, peer)) {
            let wanted = format!("To=\"{:x}\"", peer.id);
            let slow = member.metrics.slow(PEER_ROUND_TRIPS, &wanted, PEER_ROUND_TRIP_S);
            if slow.share(PEER_ROUND_TRIPS_MIN) >= PEER_SHARE {
                let (from, to, LatencyCounts { long, all }) = (member.title(), peer.title(), slow);
                why.push(format!("{from} to {to}: {long} of {all} round trips took over 100 ms"));
            }
        }

        // Compare members with each other: latency common to all of them comes from this client's
        // own network.
        let others = members.iter().filter(|other| other.id != member.id);
        if let Some(seen) = others.filter_map(|other| slower_than(member, other)).next() {
            why.push(seen);
        }

        if !has_conflict(observed) && !members.iter().any(|peer| is_broken(member, peer)) {
            why.extend(partitioned(member, &members).or_else(|| stalled_reads(member, &members)));
        }
    }

    if why.is_empty() {
        return Vec::new();
    }

    vec![
        Finding::new(
            FindingKind::SlowNetwork,
            "the network to a member is slow or is losing packets",
            why,
        )
        .fix("ping -c 20 HOST", "between the members' hosts; `ip -s link` shows dropped packets")
        .fix("", "for distant members, raise --heartbeat-interval and --election-timeout"),
    ]
}

/// Returns evidence of packet loss between members, inferred from stalled linearizable reads. Peer
/// probes are too infrequent to show loss within seconds, but every linearizable read uses the peer
/// connections.
fn stalled_reads(member: &ObservedMember, members: &[&ObservedMember]) -> Option<String> {
    // Take the baseline from all members, because every read on this member may have stalled.
    let all_reads = members.iter().flat_map(|member| &member.reads_ms);
    let fastest = all_reads.copied().reduce(f64::min)?;
    let stalled_ms = |times: &[f64]| -> f64 {
        times.iter().map(|time| time - fastest).filter(|extra| *extra >= RETRANSMIT_MS).sum()
    };
    let reads_ms = stalled_ms(&member.reads_ms);

    // A paused process or a slow sync on any member also delays reads.
    let was_held_up = |member: &&ObservedMember| {
        let long_syncs = |metrics: &ScrapedMetrics| metrics.slow(SYNCS, "", SYNC_S).long;
        let has_long_syncs = long_syncs(&member.metrics) > long_syncs(&member.before);
        let sync_s = member.growth(&format!("{SYNCS}_sum")).filter(|_| has_long_syncs);
        let held_ms = stalled_ms(&member.round_trips_ms) + sync_s.unwrap_or(0.0) * 1000.0;
        held_ms >= reads_ms / 2.0 || slow_disk(member).is_some()
    };

    // An election or an expensive entry also delays reads, and affects all members.
    let was_busy = |member: &&ObservedMember| {
        let own = member.reads_ms.iter().filter(|time| **time >= SLOW_APPLY_MS).count() as f64;
        let slow_applies = member.growth("etcd_server_slow_apply_total").unwrap_or(0.0);
        slow_applies > own || has_lost_leader(member)
    };

    let is_explained = members.iter().any(was_held_up) || members.iter().all(was_busy);
    (members.len() > 1 && reads_ms > STALLED_MS_MAX && !is_explained).then(|| {
        let title = member.title();
        format!("{title}: reads stalled for {reads_ms:.0} ms on peers, which suggests packet loss")
    })
}

/// Returns evidence of severe packet loss: `member` lost the leader while another voter kept it.
fn partitioned(member: &ObservedMember, members: &[&ObservedMember]) -> Option<String> {
    let reads = |member: &ObservedMember| member.read_failure.is_empty();
    let other = members.iter().find(|it| !it.is_learner && reads(it) && !has_lost_leader(it))?;
    (!reads(member) && has_lost_leader(member)).then(|| {
        format!(
            "{}: reads fail; it lost contact with the leader, while {} did not",
            member.title(),
            other.title()
        )
    })
}

/// Returns whether the member has no leader, or saw a leader change during the observation.
fn has_lost_leader(member: &ObservedMember) -> bool {
    member.status.as_ref().is_some_and(ObservedStatus::is_leaderless)
        || member.growth("etcd_server_leader_changes_seen_total").is_some_and(|more| more > 0.0)
}

/// Returns evidence that this client has higher latency or more packet loss to `member` than to
/// `other`.
fn slower_than(member: &ObservedMember, other: &ObservedMember) -> Option<String> {
    let fastest = |member: &ObservedMember| member.round_trips_ms.iter().copied().reduce(f64::min);
    let retransmits = |member: &ObservedMember| {
        let long = member.round_trips_ms.iter().filter(|time| **time >= RETRANSMIT_MS).count();
        LatencyCounts { long: long as f64, all: member.round_trips_ms.len() as f64 }
    };

    let (own, others) = (fastest(member)?, fastest(other)?);
    let title = member.title();
    if own >= HIGH_LATENCY_MS && own >= others * HIGH_LATENCY_FACTOR {
        let other = other.title();
        return Some(format!(
            "round trips from this host to {title} take at least {own:.0} ms, but \
             {others:.1} ms to {other}"
        ));
    }

    let LatencyCounts { long, all } = retransmits(member);
    let is_lossy = own < RETRANSMIT_MS / 2.0 && long >= RETRANSMITS_MIN;
    (is_lossy && retransmits(other).long == 0.0).then(|| {
        format!(
            "{title}: {long} of {all} requests from this host were delayed, which suggests \
            packet loss"
        )
    })
}

/// A resource limit: the names of the metrics for its usage and its maximum, and the report texts.
struct ResourceLimit {
    used: &'static str,
    max: &'static str,
    what: &'static str,
    note: &'static str,
}

const LIMITS: [ResourceLimit; 4] = [
    ResourceLimit {
        used: "process_open_fds",
        max: "process_max_fds",
        what: "file descriptors are open",
        note: "raise LimitNOFILE= in the service unit, or close idle connections",
    },
    ResourceLimit {
        used: "quoin_client_connections",
        max: "quoin_client_connections_max",
        what: "client connections are open",
        note: "raise LimitNOFILE= and --max-client-connections; reuse one client per application",
    },
    ResourceLimit {
        used: "quoin_client_calls",
        max: "quoin_client_calls_max",
        what: "client RPCs are in flight",
        note: "raise --max-client-rpcs, share watches, or spread clients across members",
    },
    ResourceLimit {
        used: "quoin_requests_waiting",
        max: "quoin_requests_waiting_max",
        what: "requests are queued",
        note: "reduce the request rate; `etcdctl top` shows what is being written",
    },
];

/// Reports members that are close to a resource limit.
pub(super) fn limits(observed: &Observed) -> Vec<Finding> {
    let mut findings = Vec::new();
    for ResourceLimit { used, max, what, note } in LIMITS {
        let near = observed.responding().filter_map(|(member, _)| {
            let (used, max) = (member.metrics.value(used)?, member.metrics.value(max)?);
            let is_near = max > 0.0 && used >= max * LIMIT_SHARE;
            is_near.then(|| format!("{}: {used} of {max} {what}", member.title()))
        });
        let why: Vec<String> = near.collect();
        if !why.is_empty() {
            let finding = Finding::new(FindingKind::LimitNear, "a member is close to a limit", why);
            findings.push(finding.fix("", note));
        }
    }
    findings
}

/// Reports a key prefix that receives most of the writes.
pub(super) fn hot_prefix(observed: &Observed) -> Vec<Finding> {
    let Some(writes) = observed.writes.as_ref() else { return Vec::new() };
    let Some(hot) = writes.hot.as_ref() else { return Vec::new() };
    let rate = hot.count as f64 / writes.seconds.max(0.001);
    let share = hot.count as f64 / writes.count.max(1) as f64;
    if rate < HOT_WRITES || share < HOT_SHARE {
        return Vec::new();
    }
    let by = match hot.writer.as_str() {
        "" => String::new(),
        writer => format!(", mostly by {writer}"),
    };
    let (prefix, percent) = (shell_quote(&hot.prefix), share * 100.0);
    let mut why = vec![format!("{rate:.0} writes per second, {percent:.0}% of all writes{by}")];
    if !hot.client.is_empty() {
        why.push(format!("the busiest writer is {}", hot.client));
    }
    vec![
        Finding::new(FindingKind::HotPrefix, format!("most writes go to {prefix}"), why)
            .ctl(format!("watch --prefix -- {prefix}"), "shows the writes to this prefix")
            .fix("", "change the application to write less often, or only when a value changes"),
    ]
}

/// Reports watchers that stay behind the current revision.
pub(super) fn watchers(observed: &Observed) -> Vec<Finding> {
    const SLOW: &str = "etcd_debugging_mvcc_slow_watcher_total";
    const WAITING: &str = "etcd_debugging_mvcc_pending_events_total";

    let behind = observed.responding().filter_map(|(member, _)| {
        // Use the lower of both samples, because every new watcher lags briefly.
        let slow = member.metrics.value(SLOW)?.min(member.before.value(SLOW)?);
        let waiting = member.metrics.value(WAITING).unwrap_or(0.0);
        let title = member.title();
        (slow > 0.0).then(|| format!("{title}: {slow} slow watchers, {waiting} pending events"))
    });
    let why: Vec<String> = behind.collect();
    if why.is_empty() {
        return Vec::new();
    }

    let what = "watchers are not keeping up with writes";
    let finding = Finding::new(FindingKind::WatchersBehind, what, why);
    let finding = match observed.clients {
        Some(_) => finding.ctl("clients --sort-by=unsent", "lists the slowest readers first"),
        None => finding.fix(
            "ss -tn state established '( sport = :2379 )'",
            "on the member's host: clients with bytes in Send-Q are not reading",
        ),
    };
    vec![finding.fix("", "restart those clients, or narrow their watches")]
}

/// Reports slow and failing requests.
pub(super) fn requests(observed: &Observed) -> Vec<Finding> {
    let mut slow = Vec::new();
    let mut failing = Vec::new();
    for (member, _) in observed.responding() {
        slow.extend(slow_requests(member));
        if !member.read_failure.is_empty() {
            failing.push(format!("{}: a read failed: {}", member.title(), member.read_failure));
        }
        failing.extend(failed_calls(member));
    }

    let mut findings = Vec::new();
    if !slow.is_empty() {
        let finding = Finding::new(FindingKind::SlowRequests, "requests are slow", slow);
        findings.push(finding.ctl("top", "shows what is being written, and by whom"));
    }
    if !failing.is_empty() {
        let finding = Finding::new(FindingKind::FailingRequests, "requests are failing", failing);
        findings.push(
            finding.fix("journalctl -u etcd -n 50", "on the member's host: shows the errors"),
        );
    }
    findings
}

/// Describes each sign that `member` serves requests slowly.
fn slow_requests(member: &ObservedMember) -> Vec<String> {
    let title = member.title();
    let mut slow = Vec::new();

    let fastest = member.reads_ms.iter().copied().reduce(f64::min);
    if let Some(fastest) = fastest.filter(|fastest| *fastest >= READ_MS) {
        slow.push(format!("{title}: every read took at least {fastest:.0} ms"));
    }

    for (counter, what) in [
        ("etcd_server_slow_apply_total", "requests took over 100 ms to apply"),
        (
            "etcd_server_slow_read_indexes_total",
            "reads were slow to get a read index from the leader",
        ),
    ] {
        if let Some(more) = member.growth(counter).filter(|more| *more >= SLOW_REQUESTS) {
            slow.push(format!("{title}: {more} {what} during the check"));
        }
    }
    slow
}

/// Returns evidence if a significant share of a member's unary RPCs failed during the observation.
fn failed_calls(member: &ObservedMember) -> Option<String> {
    const CALLS: &str = "grpc_server_handled_total";
    const FAULTS: [&str; 5] =
        ["Unavailable", "ResourceExhausted", "DeadlineExceeded", "Internal", "DataLoss"];

    let count = |is_meant: &dyn Fn(&str) -> bool| {
        let sum = |metrics: &ScrapedMetrics| -> f64 {
            let calls = metrics.labeled(CALLS).filter(|(labels, _)| is_meant(labels));
            calls.map(|(_, calls)| calls).sum()
        };
        sum(&member.metrics) - sum(&member.before)
    };

    // Without the first sample, the failures cannot be attributed to the observation period.
    if member.before.is_empty() {
        return None;
    }

    let is_unary = |labels: &str| label(labels, "grpc_type") == Some("unary");
    let is_fault =
        |labels: &str| label(labels, "grpc_code").is_some_and(|code| FAULTS.contains(&code));
    let failed = count(&|labels| is_unary(labels) && is_fault(labels));

    // Exclude the diagnosis's own requests, which would lower the failure rate.
    let own = member.round_trips_ms.len() + member.reads_ms.len();
    let all = (count(&is_unary) - own as f64).max(failed);

    let is_much = failed >= FAILED_REQUESTS && failed >= all * FAILED_SHARE;
    is_much
        .then(|| format!("{}: {failed} of {all} requests failed during the check", member.title()))
}
