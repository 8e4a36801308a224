//! Acts on the comparison of the members' states.
//!
//! A member that differs from a majority of the voters withdraws, and the others keep serving. If
//! it shares their history, it is rebuilt from them, at most once
//! ([`rebuild`](crate::integrity::rebuild)), and keeps its old files. If no majority can agree, the
//! leader raises the alarm for the whole cluster.

use quoin_api::history::HistoryId;
use quoin_datadir::kept_directories;
use quoin_log as log;
use quoin_node::agreement::{Agreement, StateReport, StateVerdict};
use quoin_raft::NodeId;
use quoin_runtime::{FindingKind, Input};
use quoin_store::MemberChange;

use super::report::NodeReport;
use super::{StateMonitor, StateRound};
use crate::integrity::corruption::{has_alarm, raise_alarm};

/// A member stops rebuilding for its v2 store once it has kept this many directories, three per
/// rebuild. A rebuild causes an election, which another member with a stale store may win.
const KEPT_DIRECTORIES_MAX: usize = 15;

impl StateMonitor {
    /// On the leader, proposes a history ID for members that have none, such as after a migration
    /// from etcd, once all states are equal. Returns whether every report of `round` had one.
    pub(super) async fn adopt_history(&self, round: &StateRound) -> bool {
        let others: Vec<StateReport> = round.others.iter().map(NodeReport::state).collect();
        if self.member.is_leader()
            && let Some(change) = round.agreement.adoption(&round.own, &others, self.process)
            && self.member.change_as_leader(&MemberChange::History(change)).await.is_ok()
        {
            log::info!("all members have the same state, and have recorded their history",
                "history" => self.member.peek().history_id().to_string());
        }
        others.iter().chain([&round.own]).all(|report| report.history != HistoryId::UNKNOWN)
    }

    /// Withdraws the member, raises alarms and requests rebuilds after a comparison of the members'
    /// state hashes. `is_new` is false if the last verdict was the same.
    ///
    /// Member ID 0 means the whole cluster. An `unproved` member differs from the majority,
    /// but is not known to share its history.
    pub(super) async fn remedy(&self, agreement: &Agreement, is_new: bool) {
        let member = &self.member;
        if let Some(has_diverged) = agreement.has_diverged(member.id) {
            // The next round repeats an input that does not fit into the queue.
            member.input(Input::Diverged(has_diverged)).ok();
        }

        let index = agreement.index;
        match &agreement.verdict {
            StateVerdict::Undecided if is_new => {
                log::warn!("members have different states; waiting for an unresponsive voter to \
                    decide the majority", "applied-index" => index);
            }
            StateVerdict::Split if member.is_leader() && !has_alarm(member, 0) => {
                log::error!("members have different states, and no majority agrees",
                    "applied-index" => index);
                raise_alarm(member, 0).await;
            }
            StateVerdict::UnevenLeases { groups } if is_new => {
                let groups: Vec<String> = groups.iter().map(|ids| hexadecimal(ids)).collect();
                log::warn!("members have different leases, but the same keys",
                    "member-groups" => groups, "applied-index" => index);
            }
            StateVerdict::Same
            | StateVerdict::Undecided
            | StateVerdict::Split
            | StateVerdict::UnevenLeases { .. } => {}
            StateVerdict::Minority { corrupt, unproved } => {
                for id in corrupt.iter().chain(unproved).filter(|_| is_new) {
                    log::error!("found a member whose state differs from the majority",
                        "local-member-id" => format!("{:x}", member.id),
                        "differing-member-id" => format!("{id:x}"), "applied-index" => index);
                }
                if corrupt.contains(&member.id) {
                    self.rebuild_diverged(index, is_new);
                } else if unproved.contains(&member.id) && is_new {
                    log::error!("this member may have another history, so it is not rebuilt; \
                        replace it or recover from it", "applied-index" => index);
                }
            }
            StateVerdict::StaleV2 { current, stale } => {
                if stale.contains(&member.id) && is_new {
                    log::error!("this member's v2 store is stale, because etcd does not maintain \
                        it; rejecting v2 requests", "applied-index" => index);
                }
                // An etcd member could become the leader, and send another snapshot without v2.
                if stale.contains(&member.id) && agreement.is_complete {
                    self.refresh_v2(current, stale, is_new);
                }
            }
        }
    }

    /// Reports this member as corrupt, which leads to its rebuild from its peers, unless it was
    /// rebuilt before. `is_new` is false if the previous round had the same verdict.
    fn rebuild_diverged(&self, index: u64, is_new: bool) {
        let corruption = &self.member.corruption;
        if !corruption.was_rebuilt() {
            let reason = format!(
                "the state after entry {index} differs from that of the majority of members"
            );
            corruption.report(FindingKind::Diverged, reason);
        } else if is_new {
            // The cause of the divergence persists, so rebuilds would loop.
            log::error!("this member diverged again after a rebuild; compare its settings \
                with those of the other members",
                "local-member-id" => format!("{:x}", self.member.id));
        }
    }

    /// Replaces this member's stale v2 store by requesting a rebuild, one `stale` member at a time.
    ///
    /// The snapshot must come from one of the `current` members, which have the right v2 store, so
    /// a stale leader first transfers leadership. Each rebuild keeps the old directories, and their
    /// number bounds the attempts.
    fn refresh_v2(&self, current: &[u64], stale: &[u64], is_new: bool) {
        let member = &self.member;
        if member.is_leader() {
            let voters = member.view().conf().voters;
            if let Some(id) = current.iter().find(|id| voters.contains(id)) {
                // The next round repeats the request.
                member.input(Input::TransferLeader(NodeId(*id))).ok();
            }
        } else if current.contains(&member.leader()) && stale.first() == Some(&member.id) {
            if kept_directories(self.fs.as_ref(), &self.dir).len() < KEPT_DIRECTORIES_MAX {
                member.corruption.report(FindingKind::Diverged, "the v2 store is stale".to_owned());
            } else if is_new {
                log::error!(
                    "this member is not rebuilt for its v2 store until its kept files are \
                    deleted"
                );
            }
        }
    }
}

fn hexadecimal(ids: &[u64]) -> String {
    let ids: Vec<String> = ids.iter().map(|id| format!("{id:x}")).collect();
    ids.join(",")
}
