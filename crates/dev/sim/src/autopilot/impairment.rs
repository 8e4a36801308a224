//! Breaks a follower without silencing it: its disk hangs, or it crashes soon after each start.
//!
//! The cluster must survive as many further failures as the health model promises, and a spare
//! must replace the follower.

use bytes::Bytes;
use quoin_autopilot::SeatRole;
use quoin_health::{HealthEvidence, VoterReport, assess};

use super::{AutopilotBug, ELECTION_MS, GRACE_MS, TICK_MS, World};
use crate::check::{CheckResult, ensure};

/// The time within which the leader must notice a hung disk. A crashing follower is also up for
/// this long, and then down.
const NOTICE_MS: u64 = 3 * ELECTION_MS;

impl World {
    pub(super) fn impair_voter(&mut self) -> CheckResult {
        let leader = self.leader().expect("the cluster has settled");
        let voters = self.with_role(leader, SeatRole::Voter);
        let has_spare = !self.with_role(leader, SeatRole::Learner).is_empty();
        let Some(&victim) = voters.iter().find(|at| **at != leader) else { return Ok(()) };

        if has_spare && voters.len() > 2 && self.rng.chance(500) {
            self.check_replacement(leader, victim)?;
        } else {
            self.machines[victim].is_hung = true;
            self.write_for(NOTICE_MS)?;
            self.check_tolerance(voters, victim)?;
        }

        self.restart(victim);
        self.heal();
        self.settle()
    }

    fn check_replacement(&mut self, leader: usize, victim: usize) -> CheckResult {
        let hangs = self.rng.chance(500);
        for _ in 0..GRACE_MS / NOTICE_MS {
            if hangs {
                self.machines[victim].is_hung = true;
            } else {
                self.crash(victim);
                self.write_for(NOTICE_MS)?;
                self.restart(victim);
            }
            self.write_for(if hangs { 2 * NOTICE_MS } else { NOTICE_MS })?;

            if !self.with_role(leader, SeatRole::Voter).contains(&victim) {
                return Ok(());
            }
        }
        Err("an impaired voter is not replaced".to_owned().into())
    }

    fn check_tolerance(&mut self, mut voters: Vec<usize>, victim: usize) -> CheckResult {
        let reports: Vec<VoterReport> = voters.iter().map(|at| self.report_of(*at)).collect();
        let Some(tolerance) = assess(&reports).tolerance() else { return Ok(()) };

        voters.retain(|at| *at != victim);
        for _ in 0..tolerance {
            let at = voters.swap_remove(self.rng.below(voters.len()));
            self.crash(at);
        }
        self.write_for(NOTICE_MS)?;

        let before = self.committed.len();
        for _ in 0..10 {
            self.write_for(NOTICE_MS)?;
            if self.committed.len() > before {
                break;
            }
        }
        ensure(self.committed.len() > before, || {
            format!("writes stop within the promised tolerance of {tolerance}")
        })
    }

    fn report_of(&self, at: usize) -> VoterReport {
        let machine = &self.machines[at];
        let state = machine.state();
        let is_planted = self.bug == Some(AutopilotBug::ResponseIsHealth);
        VoterReport {
            id: machine.id,
            is_up: machine.is_running(),
            leader: Some(state.leader),
            term: state.term,
            evidence: if is_planted { HealthEvidence::default() } else { state.evidence },
        }
    }

    /// Proposes an entry, and lets `duration_ms` pass.
    fn write_for(&mut self, duration_ms: u64) -> CheckResult {
        if let Some(raft) = self.leader().and_then(|at| self.machines[at].raft_mut()) {
            raft.propose(vec![Bytes::new()]).ok();
        }
        (0..duration_ms / TICK_MS).try_for_each(|_| self.tick())
    }

    /// Returns the machines that have `role` according to the machine at `asked`.
    fn with_role(&self, asked: usize, role: SeatRole) -> Vec<usize> {
        let seats = self.machines[asked].seats().iter().filter(|seat| seat.role == role);
        seats.filter_map(|seat| self.machines.iter().position(|it| it.id == seat.id)).collect()
    }
}
