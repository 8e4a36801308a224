//! Breaks some links for most of a run, and checks what the cluster makes of the others.
//!
//! The run has no other fault. At its end:
//! - The leadership has settled.
//! - If a majority of voters all reach each other, entries commit.
//! - If one voter also reaches all the others, every member has a leader.

pub(super) mod state;

use quoin_raft::majority;

use self::state::BrokenLinks;
use super::faults::pairs;
use super::{SimEvent, Simulation};
use crate::check::{CheckResult, ensure};
use crate::coverage::Mark;
use crate::network::Cut;
use crate::queue::{MS, SECOND};

impl Simulation {
    pub(super) fn break_links(&mut self) {
        let members = self.members.len();
        let leader = self.leader().unwrap_or(0);
        let follower = (leader + 1 + self.faults.below(members - 1)) % members;
        let victim = *self.faults.pick(&[leader, follower]);
        let between = |one, other| move |link: &_| [(one, other), (other, one)].contains(link);

        let shape = self.faults.between(0, 7);
        let mut cut: Cut = pairs(members).collect();
        match shape {
            0 | 1 => cut.retain(between(leader, follower)),
            2 | 3 => cut.retain(|&(from, to)| from == victim || to == victim),
            4 => cut.retain(|&(_, to)| to == victim),
            5 => cut.retain(|_| self.faults.chance(250)),
            _ => {
                cut.retain(|&(from, to)| from < to && self.faults.chance(350));
                cut = cut.iter().flat_map(|&(from, to)| [(from, to), (to, from)]).collect();
            }
        }

        let is_flapping = matches!(shape, 1 | 3);
        if is_flapping {
            for other in (0..members).filter(|other| *other != victim || shape == 1) {
                let end = if shape == 1 { leader } else { victim };
                self.keep_flapping(&cut.iter().copied().filter(between(end, other)).collect());
            }
        } else {
            self.cut(&cut);
        }

        let earlier_elections = self.coverage.count(Mark::LeaderElected);
        self.links = BrokenLinks { cut, is_flapping, earlier_elections, settled: None };
    }

    /// Cuts and restores `link` until the run heals, for a tick or for several election timeouts.
    fn keep_flapping(&mut self, link: &Cut) {
        let mut at = self.now;
        while at < self.plan.duration && !link.is_empty() {
            self.queue.push(at, SimEvent::Cut(link.clone()));
            at += self.faults.between(100 * MS, 4 * SECOND);
            self.queue.push(at, SimEvent::Reconnect(link.clone()));
            at += self.faults.between(100 * MS, 3 * SECOND);
        }
    }

    pub(super) fn start_settled_time(&mut self) {
        let elections = self.coverage.count(Mark::LeaderElected);
        self.links.settled = Some((elections, self.agreement.last()));
    }

    /// Checks the settled time. Call this before the links heal.
    pub(super) fn check_links(&mut self) -> CheckResult {
        let Some((settled_elections, commit)) = self.links.settled else { return Ok(()) };
        let BrokenLinks { cut, is_flapping, earlier_elections, .. } = &self.links;
        let members = self.members.len();
        let elections = self.coverage.count(Mark::LeaderElected);

        // Each voter hands over at most once between two rests, which last at least 15 s.
        let has_settled = if *is_flapping {
            elections - earlier_elections <= 2 * members as u64
        } else {
            elections == settled_elections
        };
        ensure(has_settled, || format!("the leadership does not settle without {cut:?}"))?;

        let has_quorum = (0..1_u32 << members).any(|set| {
            let is_inside = |member: usize| set & (1 << member) != 0;
            let is_connected = !cut.iter().any(|&(from, to)| is_inside(from) && is_inside(to));
            is_connected && set.count_ones() as usize >= majority(members)
        });
        ensure(!has_quorum || self.agreement.last() > commit, || {
            format!("a connected quorum commits nothing without {cut:?}: {}", self.diagnosis())
        })?;

        let has_hub =
            (0..members).any(|hub| cut.iter().all(|&(from, to)| from != hub && to != hub));
        if !has_quorum || !has_hub || *is_flapping || self.has_old_members() {
            return Ok(());
        }
        let mut processes = self.members.iter().filter_map(|member| member.process.as_ref());
        ensure(processes.all(|process| !process.node.raft().leader().is_none()), || {
            format!("a member is stranded without {cut:?}: {}", self.diagnosis())
        })
    }
}
