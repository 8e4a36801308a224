//! Whether the cluster can do without this member, whose files are damaged.
//!
//! That must be known before its data are given up: a member that is refilled gives no vote until
//! that is done, and if the others needed it, nobody could ever lead again. So a majority of the
//! voters must be whole without it: they serve linearizable reads, and neither are they refilled
//! nor about to be. Two members that want to be rebuilt at once do not count on each other.
//!
//! Not here: what is given up, and how it comes back (`quoin_node::recover::rebuild`).

use std::sync::Arc;
use std::time::Duration;

use quoin_log as log;
use quoin_node::raft::NodeId;
use quoin_node::recover::rebuild::forget_alarm;
use quoin_node::wal::Metadata;
use quoin_peer::{CLUSTER_ID, Dialer};
use quoin_runtime::{Input, begin_again};
use quoin_store::Member as Described;
use tokio::time::{Instant, sleep};

use crate::corruption::{clear_alarm, has_alarm};
use crate::join::{Existing, describe_by};
use crate::{Peers, ask, downgrade};

/// How long the others may take. Members that lost power together start together, and one of them
/// may have to be rebuilt first.
const PATIENCE: Duration = Duration::from_secs(300);
/// The pause between two rounds of questions.
const PAUSE: Duration = Duration::from_secs(1);
/// Members wait for different times after they were in each other's way: up to so many pauses.
const TURNS: u64 = 7;

/// The longest time between two leadership transfers of a corrupted member. The time doubles up to
/// this, so that two corrupted members do not keep the cluster busy with transfers.
const TRANSFER_PAUSE_MAX: Duration = Duration::from_secs(64);

/// Returns once the others are known to do without this member. `urls` are peer URLs of them.
///
/// # Errors
/// Returns a text for the operator if they do not, or if this member was removed.
pub async fn others_go_on(dialer: &Dialer, urls: &[String], own: &Metadata) -> Result<(), String> {
    let deadline = Instant::now() + PATIENCE;
    let mut has_told = false;
    loop {
        for url in urls {
            let Ok(existing) = describe_by(dialer, url).await else { continue };
            if let Err(reason) = check_listed(&existing, own) {
                // A member that is being refilled itself knows nobody yet.
                if is_whole(dialer, url, existing.id).await {
                    return Err(reason);
                }
                continue;
            }
            let voters: Vec<&Described> = voters(&existing.members).collect();
            let others = voters.iter().filter(|voter| voter.id != own.node.0).count();
            if others <= voters.len() / 2 {
                return Err(format!(
                    "the other {others} of {} voters are no majority",
                    voters.len()
                ));
            }
            let whole = whole_others(dialer, &voters, own).await;
            if whole.len() > voters.len() / 2 {
                return Ok(());
            }
            // One answer is enough: it names all members.
            break;
        }
        if !has_told {
            has_told = true;
            log::warn!("the other members cannot do without this one yet",
                "local-member-id" => format!("{:x}", own.node.0));
        }
        if Instant::now() >= deadline {
            return Err("the other members cannot do without this one".to_owned());
        }
        sleep(PAUSE).await;
    }
}

/// Waits for damage that is found while the member runs. A leader hands over first. A member that
/// the others can do without starts again to be rebuilt, if it `can_rebuild`; otherwise it serves
/// what is intact. Never returns.
pub async fn watch(peers: Arc<Peers>, dialer: Dialer, can_rebuild: bool) {
    let Peers { member, fs, dir, .. } = &*peers;
    let own = Metadata { node: NodeId(member.id), cluster: member.cluster_id };
    let (mut has_told, mut transfers) = (false, Transfers::default());
    // Once: what is raised after that has another reason.
    let mut may_have_alarm = true;
    loop {
        sleep(PAUSE).await;
        if may_have_alarm && member.damage.was_rebuilt() {
            may_have_alarm = !is_alarm_over(&peers).await;
        }
        let Some(reason) = member.damage.found() else { continue };
        let view = member.view();
        let voters: Vec<&Described> = voters(view.membership().members()).collect();
        let mut whole = whole_others(&dialer, &voters, &own).await;
        if can_rebuild && whole.len() > voters.len() / 2 {
            // One of them may ask the same at the same time, and must not count on this member from
            // here on. Not earlier: a member that is needed would keep another damaged one, which
            // is down, from coming back.
            member.damage.set_leaving(true);
            whole = whole_others(&dialer, &voters, &own).await;
        }
        match whole.first() {
            // A corrupted leader cannot send a snapshot, so no other member could be rebuilt. A
            // transfer can fail, and this member can win a later election.
            Some(_) if member.is_leader() && transfers.is_due(Instant::now()) => {
                let target = transfers.next_target(&whole, Instant::now());
                member.input(Input::TransferLeader(NodeId(target))).ok();
            }
            Some(_) if can_rebuild && whole.len() > voters.len() / 2 => {
                begin_again(fs.as_ref(), dir, &reason);
            }
            Some(_) | None if has_told => {}
            Some(_) | None if !can_rebuild => {
                has_told = true;
                log::error!("found corruption; replace this member", "error" => reason);
            }
            Some(_) | None => {
                has_told = true;
                log::error!("found damage; what it concerns is not served, and the other members \
                             cannot do without this one", "error" => reason);
            }
        }
        member.damage.set_leaving(false);
        sleep(PAUSE * u32::try_from(member.id % TURNS).unwrap_or(0)).await;
    }
}

/// The leadership transfers of a corrupted member.
#[derive(Default)]
struct Transfers {
    count: u32,
    not_before: Option<Instant>,
}

impl Transfers {
    fn is_due(&self, now: Instant) -> bool {
        self.not_before.is_none_or(|at| now >= at)
    }

    /// Takes the candidates in turn, since one of them may be corrupted too.
    fn next_target(&mut self, candidates: &[u64], now: Instant) -> u64 {
        let target = candidates[self.count as usize % candidates.len()];
        self.count = self.count.saturating_add(1);
        let pause = PAUSE.saturating_mul(2_u32.saturating_pow(self.count));
        self.not_before = Some(now + pause.min(TRANSFER_PAUSE_MAX));
        target
    }
}

/// Clears the alarm that was raised for this member before it was rebuilt: all that it has came
/// from the others, so it has what they have. Returns false if that must be tried again.
async fn is_alarm_over(peers: &Peers) -> bool {
    let Peers { member, fs, dir, .. } = peers;
    // The entry that raised it may not be applied here yet.
    if member.linearize().await.is_err() {
        return false;
    }
    if has_alarm(member, member.id) && !clear_alarm(member, member.id).await {
        return false;
    }
    if let Err(error) = forget_alarm(fs.as_ref(), dir) {
        log::warn!("failed to remove the mark of a rebuild", "error" => error.to_string());
    }
    true
}

fn voters<'a>(
    members: impl IntoIterator<Item = &'a Described>,
) -> impl Iterator<Item = &'a Described> {
    members.into_iter().filter(|member| !member.is_learner)
}

/// Returns the IDs of the other voters that are whole and have a leader.
async fn whole_others(dialer: &Dialer, voters: &[&Described], own: &Metadata) -> Vec<u64> {
    let mut whole = Vec::new();
    for voter in voters.iter().filter(|voter| voter.id != own.node.0) {
        for url in &voter.peer_urls {
            if is_whole(dialer, url, own.cluster).await {
                whole.push(voter.id);
                break;
            }
        }
    }
    whole
}

/// Whether the member behind a peer URL is of this cluster and has its data, its vote and a leader.
async fn is_whole(dialer: &Dialer, url: &str, cluster: u64) -> bool {
    match ask::try_get(dialer, url, downgrade::PATH).await {
        Ok(answer) => answer.names(&CLUSTER_ID, cluster),
        // An etcd 3.4 cannot be asked that. It answers, so it serves.
        Err(reason) if reason.contains(ask::UNKNOWN_PATH) => {
            describe_by(dialer, url).await.is_ok_and(|existing| existing.id == cluster)
        }
        Err(_) => false,
    }
}

fn check_listed(existing: &Existing, own: &Metadata) -> Result<(), String> {
    if existing.id != own.cluster {
        return Err(format!("the others are the cluster {:x}, not {:x}", existing.id, own.cluster));
    }
    let is_listed = existing.members.iter().any(|member| member.id == own.node.0);
    if is_listed { Ok(()) } else { Err("this member was removed from the cluster".to_owned()) }
}

#[cfg(test)]
mod tests {
    use http::{Response, StatusCode};

    use super::*;
    use crate::ask::tests::serve;

    /// A member counted on one of another cluster that had come to the address of a member, and
    /// would have given up the last copy of its data.
    #[tokio::test]
    async fn only_members_of_the_same_cluster_count() {
        for (status, body) in [(StatusCode::OK, "false"), (StatusCode::NOT_FOUND, "")] {
            let response = Response::builder().status(status).header(CLUSTER_ID, "1f");
            let url = serve(&response.body(body.to_owned()).unwrap(), 9).await;
            let is_whole = async |cluster| is_whole(&Dialer::default(), &url, cluster).await;
            assert_eq!((is_whole(0x1f).await, is_whole(7).await), (status.is_success(), false));
        }
    }

    /// A corrupted leader transferred leadership once per process. When it was elected again, a
    /// member that needed a snapshot waited forever.
    #[test]
    fn leadership_is_transferred_again_and_to_each_candidate() {
        let (mut transfers, mut now) = (Transfers::default(), Instant::now());
        for round in 0..100 {
            assert!(transfers.is_due(now));
            assert_eq!(transfers.next_target(&[0, 1], now), round % 2);
            assert!(!transfers.is_due(now + PAUSE));
            now += TRANSFER_PAUSE_MAX;
        }
    }

    #[test]
    fn only_a_member_of_the_same_cluster_is_rebuilt() {
        let members = vec![Described { id: 3, ..Described::default() }];
        let existing = Existing { id: 7, members };
        let own = |node, cluster| Metadata { node: NodeId(node), cluster };
        assert_eq!(check_listed(&existing, &own(3, 7)), Ok(()));
        assert!(check_listed(&existing, &own(3, 8)).is_err());
        assert!(check_listed(&existing, &own(4, 7)).is_err());
    }
}
