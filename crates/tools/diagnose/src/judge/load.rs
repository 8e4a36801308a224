//! What slows a cluster down, and what it does to requests.

use crate::metrics::{Slow, label};
use crate::shell::word;
use crate::{Finding, Kind, Member, Metrics, Observed};

const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds";
const PEER_ROUND_TRIPS: &str = "etcd_network_peer_round_trip_time_seconds";

/// A sync may take so long, unless it is one of few: an election begins after a second, and
/// followers sync before they answer.
const SYNC_S: f64 = 0.064;
const SYNC_SHARE: f64 = 0.5;
const LONG_SYNC_S: f64 = 0.256;
const LONG_SYNC_SHARE: f64 = 0.1;
/// Syncs that say something of the disk: as many of these seconds, or of all since the start.
const RECENT_SYNCS_MIN: f64 = 4.0;
const ALL_SYNCS_MIN: f64 = 20.0;

/// A message to another member and back may take so long: heartbeats are sent each 100 ms.
const PEER_ROUND_TRIP_S: f64 = 0.1;
const PEER_SHARE: f64 = 0.25;
const PEER_ROUND_TRIPS_MIN: f64 = 4.0;
/// A request that waits so long, among others that do not, was sent twice.
const REPEATED_MS: f64 = 190.0;
const REPEATED_REQUESTS_MIN: f64 = 2.0;
/// A member counts a request that takes this long as a slow apply, even a read.
const SLOW_APPLY_MS: f64 = 100.0;
/// How long the reads of one member may be stalled in all: less than two timeouts of TCP.
const STALLED_MS_MAX: f64 = 380.0;
/// A member whose every answer takes this long, and so many times as long as another's, is far.
const FAR_MS: f64 = 50.0;
const FAR_TIMES: f64 = 10.0;

/// The share of a limit from which on it is near.
const LIMIT_SHARE: f64 = 0.8;
/// Writes a second, and the share of all of them, that make a place hot.
const HOT_WRITES: f64 = 100.0;
const HOT_SHARE: f64 = 0.5;
/// What every read of a member may take that needs a majority.
const READ_MS: f64 = 500.0;
/// Applied entries and reads that a member itself called slow meanwhile.
const SLOW_REQUESTS: f64 = 3.0;
/// Requests that failed meanwhile, and their share of all.
const FAILED_REQUESTS: f64 = 5.0;
const FAILED_SHARE: f64 = 0.05;

/// Disks that take long to make the log durable.
pub(super) fn disks(observed: &Observed) -> Vec<Finding> {
    let why = observed.answering().filter_map(|(member, status)| {
        // Without a leader, writes wait for that.
        let hung = if status.leader == 0 { None } else { hung_disk(member) };
        hung.or_else(|| slow_disk(member))
    });
    let why: Vec<String> = why.collect();
    if why.is_empty() {
        return Vec::new();
    }
    vec![
        Finding::new(Kind::SlowDisk, "a disk is slow to make writes durable", why)
            .mend("iostat -x 1 5", "on its machine: who else uses the disk?")
            .mend("", "give --data-dir (or --wal-dir) a local SSD that nothing else writes to"),
    ]
}

/// Says that no sync returns. Only those that have returned are measured.
fn hung_disk(member: &Member) -> Option<String> {
    const WAITING: &str = "etcd_server_proposals_pending";
    let waiting = member.metrics.value(WAITING)?.min(member.before.value(WAITING)?);
    let syncs = |metrics: &Metrics| metrics.slow(SYNCS, "", SYNC_S).all;
    let is_hung = waiting > 0.0 && syncs(&member.metrics) == syncs(&member.before);
    is_hung.then(|| format!("{}: no sync has ended while {waiting} writes wait", member.title()))
}

fn slow_disk(member: &Member) -> Option<String> {
    let look = |limit_s: f64, share: f64| {
        let all = member.metrics.slow(SYNCS, "", limit_s);
        let recent = all.since(member.before.slow(SYNCS, "", limit_s));
        let (syncs, when) = match recent.all >= RECENT_SYNCS_MIN {
            true => (recent, "just now"),
            false => (all, "since its start"),
        };
        let least = if syncs == all { ALL_SYNCS_MIN } else { RECENT_SYNCS_MIN };
        (syncs.share(least) >= share).then(|| {
            let (Slow { long, all }, limit_ms) = (syncs, limit_s * 1000.0);
            format!("{}: {long} of {all} syncs took over {limit_ms} ms {when}", member.title())
        })
    };
    look(LONG_SYNC_S, LONG_SYNC_SHARE).or_else(|| look(SYNC_S, SYNC_SHARE))
}

/// Members that messages reach late.
pub(super) fn networks(observed: &Observed) -> Vec<Finding> {
    let mut why = Vec::new();
    let members: Vec<&Member> = observed.answering().map(|(member, _)| member).collect();
    for member in &members {
        for peer in &members {
            let wanted = format!("To=\"{:x}\"", peer.id);
            let slow = member.metrics.slow(PEER_ROUND_TRIPS, &wanted, PEER_ROUND_TRIP_S);
            if slow.share(PEER_ROUND_TRIPS_MIN) >= PEER_SHARE {
                let (from, to, Slow { long, all }) = (member.title(), peer.title(), slow);
                why.push(format!("{from} to {to} and back: {long} of {all} took over 100 ms"));
            }
        }
        // What is true of all members is a matter of this machine's own network.
        let others = members.iter().filter(|other| other.id != member.id);
        if let Some(seen) = others.filter_map(|other| slower_than(member, other)).next() {
            why.push(seen);
        }
        why.extend(cut_off(member, &members).or_else(|| stalled_reads(member, &members)));
    }
    if why.is_empty() {
        return Vec::new();
    }
    vec![
        Finding::new(Kind::SlowNetwork, "the network to a member is slow, or loses packets", why)
            .mend("ping -c 20 HOST", "from one machine to the other; `ip -s link` shows losses")
            .mend("", "members far from each other need --heartbeat-interval, --election-timeout"),
    ]
}

/// Says that packets between members are lost. Their own probes are too rare to show that within
/// seconds, but each linearizable read crosses the same connections.
fn stalled_reads(member: &Member, members: &[&Member]) -> Option<String> {
    // Of all members, because each read of this one may have stalled.
    let all_reads = members.iter().flat_map(|member| &member.reads_ms);
    let fastest = all_reads.copied().reduce(f64::min)?;
    let stalled_ms = |times: &[f64]| -> f64 {
        times.iter().map(|time| time - fastest).filter(|extra| *extra >= REPEATED_MS).sum()
    };
    let reads_ms = stalled_ms(&member.reads_ms);
    // Reads also wait for a paused process or a slow sync on any member.
    let was_held_up = |member: &&Member| {
        let long_syncs = |metrics: &Metrics| metrics.slow(SYNCS, "", SYNC_S).long;
        let has_long_syncs = long_syncs(&member.metrics) > long_syncs(&member.before);
        let sync_s = member.growth(&format!("{SYNCS}_sum")).filter(|_| has_long_syncs);
        let held_ms = stalled_ms(&member.round_trips_ms) + sync_s.unwrap_or(0.0) * 1000.0;
        held_ms >= reads_ms / 2.0 || slow_disk(member).is_some()
    };
    // And for an election or an expensive entry, which all members notice.
    let was_busy = |member: &&Member| {
        let own = member.reads_ms.iter().filter(|time| **time >= SLOW_APPLY_MS).count() as f64;
        let slow_applies = member.growth("etcd_server_slow_apply_total").unwrap_or(0.0);
        slow_applies > own || has_lost_leader(member)
    };
    let is_explained = members.iter().any(was_held_up) || members.iter().all(was_busy);
    (members.len() > 1 && reads_ms > STALLED_MS_MAX && !is_explained).then(|| {
        let title = member.title();
        format!("{title}: reads waited {reads_ms:.0} ms for other members, as for lost packets")
    })
}

/// Says that so many packets are lost that a member no longer hears a leader that others follow.
fn cut_off(member: &Member, members: &[&Member]) -> Option<String> {
    let reads = |member: &Member| member.read_failure.is_empty();
    let other = members.iter().find(|it| !it.is_learner && reads(it) && !has_lost_leader(it))?;
    (!reads(member) && has_lost_leader(member)).then(|| {
        format!("{}: reads fail; it lost the leader that {} kept", member.title(), other.title())
    })
}

/// Whether a member was without a leader at some time while it was looked at.
fn has_lost_leader(member: &Member) -> bool {
    member.status.as_ref().is_some_and(|status| status.leader == 0)
        || member.growth("etcd_server_leader_changes_seen_total").is_some_and(|more| more > 0.0)
}

/// Says by what a member is harder to reach from here than another.
fn slower_than(member: &Member, other: &Member) -> Option<String> {
    let fastest = |member: &Member| member.round_trips_ms.iter().copied().reduce(f64::min);
    let repeated = |member: &Member| {
        let long = member.round_trips_ms.iter().filter(|time| **time >= REPEATED_MS).count();
        Slow { long: long as f64, all: member.round_trips_ms.len() as f64 }
    };
    let (own, others) = (fastest(member)?, fastest(other)?);
    let title = member.title();
    if own >= FAR_MS && own >= others * FAR_TIMES {
        let other = other.title();
        return Some(format!(
            "from here to {title} and back takes at least {own:.0} ms, to {other} {others:.1} ms"
        ));
    }
    let Slow { long, all } = repeated(member);
    let is_lossy = own < REPEATED_MS / 2.0 && long >= REPEATED_REQUESTS_MIN;
    (is_lossy && repeated(other).long == 0.0).then(|| {
        format!("from here to {title} {long} of {all} requests had to wait, as for lost packets")
    })
}

/// A number that a member may not exceed, by the names of its metrics.
struct Limit {
    used: &'static str,
    most: &'static str,
    what: &'static str,
    note: &'static str,
}

const LIMITS: [Limit; 4] = [
    Limit {
        used: "process_open_fds",
        most: "process_max_fds",
        what: "files and connections are open",
        note: "raise LimitNOFILE= of its service, or close connections that nobody uses",
    },
    Limit {
        used: "quoin_client_connections",
        most: "quoin_client_connections_max",
        what: "connections of clients are open",
        note: "raise LimitNOFILE= of its service; let programs share one client",
    },
    Limit {
        used: "quoin_client_calls",
        most: "quoin_client_calls_max",
        what: "calls of clients are under way",
        note: "let clients share watches, or send them to several members",
    },
    Limit {
        used: "quoin_requests_waiting",
        most: "quoin_requests_waiting_max",
        what: "requests wait to be processed",
        note: "let clients send less; `etcdctl top` shows what is written",
    },
];

/// Members that have nearly all that they may have of something.
pub(super) fn limits(observed: &Observed) -> Vec<Finding> {
    let mut findings = Vec::new();
    for Limit { used, most, what, note } in LIMITS {
        let near = observed.answering().filter_map(|(member, _)| {
            let (used, most) = (member.metrics.value(used)?, member.metrics.value(most)?);
            let is_near = most > 0.0 && used >= most * LIMIT_SHARE;
            is_near.then(|| format!("{}: {used} of {most} {what}", member.title()))
        });
        let why: Vec<String> = near.collect();
        if !why.is_empty() {
            let finding = Finding::new(Kind::LimitNear, "a member is close to a limit", why);
            findings.push(finding.mend("", note));
        }
    }
    findings
}

/// A place that most writes go to.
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
        writer => format!(", most by {writer}"),
    };
    let (prefix, percent) = (word(&hot.prefix), share * 100.0);
    let why = vec![format!("{rate:.0} writes a second, {percent:.0} % of all{by}")];
    vec![
        Finding::new(Kind::HotPrefix, format!("most writes go to {prefix}"), why)
            .mend(format!("etcdctl watch --prefix -- {prefix}"), "shows what is written there")
            .mend("", "let the program that writes it write less often, or only what has changed"),
    ]
}

/// Watchers that have not got what happened.
pub(super) fn watchers(observed: &Observed) -> Vec<Finding> {
    const SLOW: &str = "etcd_debugging_mvcc_slow_watcher_total";
    const WAITING: &str = "etcd_debugging_mvcc_pending_events_total";
    let behind = observed.answering().filter_map(|(member, _)| {
        // Every watcher is behind for a moment when it begins.
        let slow = member.metrics.value(SLOW)?.min(member.before.value(SLOW)?);
        let waiting = member.metrics.value(WAITING).unwrap_or(0.0);
        let title = member.title();
        (slow > 0.0).then(|| format!("{title}: {slow} are behind; {waiting} events wait for them"))
    });
    let why: Vec<String> = behind.collect();
    if why.is_empty() {
        return Vec::new();
    }
    vec![
        Finding::new(Kind::WatchersBehind, "watchers do not keep up with what is written", why)
            .mend(
                "ss -tn state established '( sport = :2379 )'",
                "on its machine: clients with bytes in Send-Q do not read",
            )
            .mend("", "restart those clients, or let them watch less"),
    ]
}

/// Requests that take long, or fail.
pub(super) fn requests(observed: &Observed) -> Vec<Finding> {
    let (mut slow, mut failing) = (Vec::new(), Vec::new());
    for (member, _) in observed.answering() {
        let title = member.title();
        let fastest = member.reads_ms.iter().copied().reduce(f64::min);
        if let Some(fastest) = fastest.filter(|fastest| *fastest >= READ_MS) {
            slow.push(format!("{title}: every read took at least {fastest:.0} ms"));
        }
        for (counter, what) in [
            ("etcd_server_slow_apply_total", "requests took over 100 ms to apply"),
            ("etcd_server_slow_read_indexes_total", "reads waited long for the leader"),
        ] {
            if let Some(more) = member.growth(counter).filter(|more| *more >= SLOW_REQUESTS) {
                slow.push(format!("{title}: {more} {what} just now"));
            }
        }
        if !member.read_failure.is_empty() {
            failing.push(format!("{title}: a read failed: {}", member.read_failure));
        }
        failing.extend(failed_calls(member));
    }
    let mut findings = Vec::new();
    if !slow.is_empty() {
        let finding = Finding::new(Kind::SlowRequests, "requests take long", slow);
        findings.push(finding.mend("etcdctl top", "shows what is written, and by whom"));
    }
    if !failing.is_empty() {
        let finding = Finding::new(Kind::FailingRequests, "requests fail", failing);
        findings.push(finding.mend("journalctl -u etcd -n 50", "on its machine: says why"));
    }
    findings
}

/// Says how many calls of clients failed at a member meanwhile, if they are many.
fn failed_calls(member: &Member) -> Option<String> {
    const CALLS: &str = "grpc_server_handled_total";
    const FAULTS: [&str; 5] =
        ["Unavailable", "ResourceExhausted", "DeadlineExceeded", "Internal", "DataLoss"];
    let count = |is_meant: &dyn Fn(&str) -> bool| {
        let sum = |metrics: &Metrics| -> f64 {
            let calls = metrics.labelled(CALLS).filter(|(labels, _)| is_meant(labels));
            calls.map(|(_, calls)| calls).sum()
        };
        sum(&member.metrics) - sum(&member.before)
    };
    // Without a first look nobody knows when they failed.
    if member.before.is_empty() {
        return None;
    }
    let is_unary = |labels: &str| label(labels, "grpc_type") == Some("unary");
    let is_fault =
        |labels: &str| label(labels, "grpc_code").is_some_and(|code| FAULTS.contains(&code));
    let failed = count(&|labels| is_unary(labels) && is_fault(labels));
    // The calls of the diagnosis itself would make the failures look rare.
    let own = member.round_trips_ms.len() + member.reads_ms.len();
    let all = (count(&is_unary) - own as f64).max(failed);
    let is_much = failed >= FAILED_REQUESTS && failed >= all * FAILED_SHARE;
    is_much.then(|| format!("{}: {failed} of {all} requests failed just now", member.title()))
}
