//! The log lines about a new finding of the comparison.

use quoin_log::{self as log, record};
use quoin_node::agreement::{Agreement, Relation, StateReport, StateVerdict};
use quoin_runtime::NodeHandle;

/// Logs a node that is in conflict with this member.
pub(super) fn conflict(relation: Relation, local: &StateReport, remote: &StateReport) {
    let record = if relation == Relation::Twin {
        record!(Error, "two nodes have the same member ID; stop the copy")
    } else if relation == Relation::Reverted {
        record!(Error, "a member serves alone beside its cluster, as after a reverted disk")
    } else {
        record!(Error, "another node has another history; both keep their data")
    };

    log::write(
        &record
            .with("local-history", local.history.to_string())
            .with("local-revision", local.revision)
            .with("local-keys", local.keys)
            .with("remote-name", &remote.name)
            .with("remote-peer-url", &remote.peer_url)
            .with("remote-history", remote.history.to_string())
            .with("remote-revision", remote.revision)
            .with("remote-keys", remote.keys),
    );
}

/// Logs a difference between the states. The leader logs one without a majority with its alarm.
pub(super) fn verdict(member: &NodeHandle, Agreement { index, verdict, .. }: &Agreement) {
    let index = *index;
    match verdict {
        StateVerdict::Undecided => {
            log::warn!("members have different states; waiting for an unresponsive voter to decide \
                the majority", "applied-index" => index);
        }
        StateVerdict::UnevenLeases { groups } => {
            let groups: Vec<String> = groups.iter().map(|ids| hexadecimal(ids)).collect();
            log::warn!("members have different leases, but the same keys",
                "member-groups" => groups, "applied-index" => index);
        }
        StateVerdict::Minority { corrupt, unproved } => {
            for id in corrupt.iter().chain(unproved) {
                log::error!("found a member whose state differs from the majority",
                    "local-member-id" => format!("{:x}", member.id),
                    "differing-member-id" => format!("{id:x}"), "applied-index" => index);
            }

            if unproved.contains(&member.id) {
                log::error!("this member may have another history, so it is not rebuilt; replace \
                    it or recover from it", "applied-index" => index);
            } else if corrupt.contains(&member.id) && member.corruption.was_rebuilt() {
                log::error!("this member diverged again after a rebuild; compare its settings with \
                    those of the other members", "local-member-id" => format!("{:x}", member.id));
            }
        }
        StateVerdict::StaleV2 { stale, .. } if stale.contains(&member.id) => {
            log::error!("this member's v2 store is stale, because etcd does not maintain it; \
                rejecting v2 requests", "applied-index" => index);
        }
        StateVerdict::Same | StateVerdict::Split | StateVerdict::StaleV2 { .. } => {}
    }
}

fn hexadecimal(ids: &[u64]) -> String {
    let ids: Vec<String> = ids.iter().map(|id| format!("{id:x}")).collect();
    ids.join(",")
}
