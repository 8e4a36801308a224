//! Whether the cluster can decide anything, and how many members it can spare.

use super::members::is_alive;
use crate::words::count;
use crate::{Finding, Kind, Observed};

/// Changes of the leader in a quarter of an hour that are too many, as for etcd's alert.
const LEADER_CHANGES: f64 = 4.0;
const QUARTER_OF_AN_HOUR_S: f64 = 900.0;

/// How many voters live, and how many must.
struct Votes {
    voters: u64,
    alive: u64,
    needed: u64,
}

impl Votes {
    /// None if nobody has told who votes.
    fn count(observed: &Observed) -> Option<Self> {
        let voters = observed.members.iter().filter(|member| member.id != 0 && !member.is_learner);
        let alive = voters.clone().filter(|voter| is_alive(observed, voter)).count() as u64;
        let voters = voters.count() as u64;
        (voters > 0).then_some(Self { voters, alive, needed: voters / 2 + 1 })
    }
}

/// Too few voters, or just enough.
pub(super) fn voters(observed: &Observed) -> Vec<Finding> {
    let Some(Votes { voters, alive, needed }) = Votes::count(observed) else {
        return Vec::new();
    };
    let live = count(alive, "lives", "live");
    let why = vec![format!("of {voters} voting members {live}; {needed} are needed")];
    if alive < needed {
        let what = "the cluster has lost its quorum, and takes no writes";
        let note = "only if the others are lost for good: on one member that has its data";
        return vec![
            Finding::new(Kind::QuorumLost, what, why)
                .mend("", format!("start {} again", count(needed - alive, "member", "members")))
                .mend("etcd --force-new-cluster ...", note),
        ];
    }
    if alive == needed && alive < voters {
        let finding = Finding::new(Kind::NoRedundancy, "no further member may fail", why);
        return vec![finding.mend("", "bring back the members that are missing")];
    }
    if voters == 2 {
        let why = vec!["both are needed for every write".to_owned()];
        let what = "a cluster of two members stops when one of them does";
        let finding = Finding::new(Kind::TwoMembers, what, why);
        return vec![finding.mend("etcdctl member add NAME --peer-urls=URL", "adds a third one")];
    }
    Vec::new()
}

/// Members without a leader, although there are enough for one.
pub(super) fn leader(observed: &Observed) -> Vec<Finding> {
    let is_possible = Votes::count(observed).is_none_or(|votes| votes.alive >= votes.needed);
    let lost = observed.answering().filter(|(_, status)| is_possible && status.leader == 0);
    let why: Vec<String> =
        lost.map(|(member, _)| format!("{} knows no leader", member.title())).collect();
    if why.is_empty() {
        return Vec::new();
    }
    let finding = Finding::new(Kind::NoLeader, "there is no leader for some members", why);
    vec![
        finding
            .mend(
                "",
                "look at the network between the members: do they reach each other's peer URLs?",
            )
            .mend("journalctl -u etcd -n 50", "on their machines: what became of the elections"),
    ]
}

/// Leaders that do not last.
pub(super) fn leader_changes(observed: &Observed) -> Vec<Finding> {
    const CHANGES: &str = "etcd_server_leader_changes_seen_total";
    let mut why = Vec::new();
    for (member, _) in observed.answering() {
        if let Some(changes) = member.growth(CHANGES).filter(|changes| *changes > 0.0) {
            why.push(format!("{} has just seen {changes} new leaders", member.title()));
            continue;
        }
        let begun = member.metrics.value("process_start_time_seconds");
        let (Some(changes), Some(begun)) = (member.metrics.value(CHANGES), begun) else { continue };
        let quarters = ((observed.time - begun) / QUARTER_OF_AN_HOUR_S).max(1.0);
        if changes / quarters >= LEADER_CHANGES {
            let hours = (observed.time - begun) / 3600.0;
            why.push(format!("{} has seen {changes} leaders in {hours:.1} h", member.title()));
        }
    }
    if why.is_empty() {
        return Vec::new();
    }
    let note = "give members that are far from each other more time: --heartbeat-interval, \
                --election-timeout";
    vec![Finding::new(Kind::LeaderChanges, "the leader changes often", why).mend("", note)]
}
