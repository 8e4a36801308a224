//! Reports nodes that have one cluster ID but not the same data.

use std::collections::{BTreeMap, BTreeSet};

use quoin_health::Obstacle;

use super::members::replace_command;
use crate::english::list;
use crate::metrics::label;
use crate::{Finding, FindingKind, Observed, ObservedMember};

/// Reports nodes with different histories, or with the same member ID.
pub(super) fn conflict(observed: &Observed) -> Vec<Finding> {
    let mut nodes = BTreeMap::new();
    for member in observed.members.iter().filter(|it| it.is_set("quoin_history_conflicts")) {
        let counts: BTreeMap<&str, f64> = member.metrics.labeled("quoin_history_keys").collect();
        for (labels, revision) in member.metrics.labeled("quoin_history_revision") {
            let node =
                ["history", "name", "peer_url"].map(|it| label(labels, it).unwrap_or_default());
            nodes.insert(node, (revision, counts.get(labels).copied().unwrap_or(0.0)));
        }
    }
    for node in &observed.conflicts {
        let labels = [&node.history, &node.name, &node.peer_url].map(String::as_str);
        nodes.insert(labels, (node.revision as f64, node.keys as f64));
    }

    let histories: BTreeSet<&str> = nodes.keys().map(|[history, ..]| *history).collect();
    let why = nodes.iter().map(|([history, name, url], (revision, keys))| {
        format!("{name} at {url}: history {history}, revision {revision}, keys: {keys}")
    });
    let why = why.chain(observed.most_data());
    let why = why.chain(observed.members.iter().filter_map(|it| concession_text(observed, it)));

    let kind = FindingKind::HistoryConflict;
    match histories.len() {
        0 => observed.members.iter().filter_map(|it| without_conflict(observed, it)).collect(),
        1 if !observed.conflicts.is_empty() && !has_twins(observed) => {
            vec![Finding::new(kind, "a member serves alone beside its cluster", why.collect()).fix(
                "",
                "its disk may have been reverted; stop it, and replace it on the other side",
            )]
        }
        1 => vec![
            Finding::new(kind, "two nodes run on copies of one member's files", why.collect())
                .ctl("member list", "shows the member's address; stop the other node"),
        ],
        count => vec![
            Finding::new(
                kind,
                format!("the nodes have {count} different histories"),
                why.collect(),
            )
            .fix(
                "etcdutl cluster keep --data-dir DIR --discard HISTORY",
                "on a running member of the history to keep; the others keep their files",
            ),
        ],
    }
}

impl Observed {
    /// Names the nodes in conflict that have the highest revision, unless all have the same.
    pub fn most_data(&self) -> Option<String> {
        let highest = self.conflicts.iter().map(|node| node.revision).max()?;
        let ahead = self.conflicts.iter().filter(|node| node.revision == highest);
        let names: Vec<String> = ahead.map(|node| node.name.clone()).collect();

        let verb = if names.len() == 1 { "has" } else { "have" };
        let text = format!("{} {verb} the most data, at revision {highest}", list(&names));
        (names.len() < self.conflicts.len()).then_some(text)
    }
}

fn has_twins(observed: &Observed) -> bool {
    let ids: BTreeSet<u64> = observed.conflicts.iter().map(|node| node.member_id).collect();
    ids.len() < observed.conflicts.len()
}

/// Reports a member that concedes, although no node with another history responds.
fn without_conflict(observed: &Observed, member: &ObservedMember) -> Option<Finding> {
    let why = vec![concession_text(observed, member)?];
    let what = "does not have the data of its cluster, as after a reverted disk";
    let finding =
        Finding::new(FindingKind::HistoryConflict, format!("{} {what}", member.title()), why);
    Some(finding.ctl(replace_command(observed, member), "then stop it, and move its data away"))
}

/// Returns whether a conflict, rather than the network, keeps members apart.
pub(super) fn has_conflict(observed: &Observed) -> bool {
    let reports_one =
        |it: &ObservedMember| has_conceded(observed, it) || it.is_set("quoin_history_conflicts");
    !observed.conflicts.is_empty() || observed.members.iter().any(reports_one)
}

/// Returns the next step for members that do not work together.
pub(super) fn link_advice(observed: &Observed) -> &'static str {
    match has_conflict(observed) {
        true => "resolve the conflict first: nodes in conflict reject each other",
        false => "check the network: can the members reach each other's peer URLs quickly?",
    }
}

/// Returns whether `member` leaves the service to another side. It may still follow a leader.
fn has_conceded(observed: &Observed, member: &ObservedMember) -> bool {
    observed.withdrawal(member) == Some(Obstacle::Outsider)
        || member.evidence.as_ref().is_some_and(|it| it.service.has_conceded())
}

fn concession_text(observed: &Observed, member: &ObservedMember) -> Option<String> {
    has_conceded(observed, member)
        .then(|| format!("{} leaves the service to the other side", member.title()))
}

/// Reports members that lack v2 keys because their state has passed through etcd.
pub(super) fn stale_v2(observed: &Observed) -> Vec<Finding> {
    let stale = observed.members.iter().filter(|it| it.rejects_v2());
    let names: Vec<String> = stale.map(ObservedMember::title).collect();
    if names.is_empty() {
        return Vec::new();
    }
    let what = format!("v2 requests are rejected on {}", list(&names));
    let why =
        vec!["etcd does not maintain v2 keys, and another member has different ones".to_owned()];
    let note = if names.len() == observed.members.len() {
        "compare the members' v2 keys, and run `etcdutl recover` on the one to keep"
    } else {
        "run quoin on all members; with three voters or more, they then repair this"
    };
    vec![Finding::new(FindingKind::StaleV2, what, why).fix("", note)]
}
