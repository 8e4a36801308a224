//! Cuts the power while some disks ignore flushes, so that their logs lose the newest entries.
//!
//! One intact voter may be silent afterward. It either starts while the others wait, or is lost. A
//! lost voter may still respond, as one with a hung disk does.
//!
//! Invariants:
//! - Every committed entry survives, unless no remaining member has it.
//! - The remaining members commit writes if they are a majority.

use std::collections::BTreeMap;
use std::time::Duration;

use quoin_api::history::HistoryId;
use quoin_datadir::OtherMembers;
use quoin_datadir::short_log::ShortLog;
use quoin_node::life::Life;
use quoin_node::startup::{StartCase, StartStep};
use quoin_node::survey::{ExistingCluster, PeerAnswer, PeerSurvey};
use quoin_raft::{Index, NodeId};

use super::OperatorRun;
use super::files::{DirectoryImage, is_wal_segment};
use crate::check::{CheckResult, Violation};
use crate::coverage::Mark;
use crate::sabotage::Sabotage;
use crate::simulation::data_dir;

/// Number of writes before the power cut.
const WRITES: u64 = 6;
/// Maximum number of elections until the members commit a write.
const ELECTIONS_MAX: usize = 20;

/// The members check their turn to start at this interval, up to `WAITS_MAX` times.
const WAIT: Duration = Duration::from_secs(30);
const WAITS_MAX: u32 = 7;

/// The members whose logs lack their newest entries.
type ShortLogs = BTreeMap<NodeId, ShortLog>;

impl OperatorRun {
    /// Cuts the power, and starts the members as the server would.
    pub(super) fn lose_log_ends(&mut self) -> CheckResult {
        self.settle()?;

        // A learner may be ahead of every voter that remains, which no start can repair.
        if !self.histories.latest().conf().learners.is_empty() {
            return Ok(());
        }

        let mut short = ShortLogs::new();
        for (id, earlier) in self.write_and_cut_power()? {
            short.extend(self.shorten_log(id, &earlier).map(|log| (id, log)));
        }

        let mut intact = self.ids();
        intact.retain(|id| !short.contains_key(id));
        let has_silent = !intact.is_empty() && self.rng.chance(800);
        let silent = has_silent.then(|| *self.rng.pick(&intact));
        let lost = silent.filter(|_| self.machines.len() > 2 && self.rng.chance(500));
        let stuck = lost.filter(|_| self.rng.chance(300));
        self.note(&format!("silent: {silent:?}, lost: {lost:?}, stuck: {stuck:?}"));
        self.drop_lost_entries(lost)?;

        intact.iter().filter(|id| Some(**id) != silent).try_for_each(|id| self.start(*id))?;
        let mut waiting = short.keys().map(|id| (*id, Life::default())).collect();
        self.start_needed(&short, &mut waiting, stuck, Duration::ZERO)?;
        self.await_leader()?;
        silent.filter(|_| lost.is_none()).map_or(Ok(()), |id| self.start(id))?;
        for waits in 1..=WAITS_MAX {
            if self.running().len() <= self.machines.len() / 2 {
                self.start_needed(&short, &mut waiting, stuck, WAIT * waits)?;
            }
        }
        self.commit_write()?;

        self.start_spared(&short, lost)?;
        self.settle()
    }

    /// Commits writes that one follower may miss, and stops all members. Returns the files that
    /// some of them had before the last writes.
    fn write_and_cut_power(&mut self) -> Result<BTreeMap<NodeId, DirectoryImage>, Violation> {
        let ids = self.ids();
        let leader = self.leader().ok_or("a settled cluster has no leader".to_owned())?;
        self.isolated = Some(*self.rng.pick(&ids)).filter(|id| *id != leader && ids.len() > 2);

        let mut earlier = BTreeMap::new();
        for _ in 0..WRITES {
            for id in &ids {
                if self.rng.chance(100) {
                    earlier.insert(*id, self.machines[id].capture().files);
                }
            }
            let put = self.workload.plain_put();
            self.request(leader, &put)?;
        }

        ids.into_iter().for_each(|id| self.stop(id));
        self.isolated = None;
        Ok(earlier)
    }

    /// Replaces a member's WAL segments with `earlier` ones, if that leaves a short log.
    fn shorten_log(&mut self, id: NodeId, earlier: &DirectoryImage) -> Option<ShortLog> {
        let stopped = &mut self.machine(id).stopped;
        let mut files = stopped.files.filter(|path| !is_wal_segment(path));
        files.unpack(earlier.filter(is_wal_segment));
        let log = ShortLog::read(&files.mount(), &data_dir())?;

        stopped.files = files;
        stopped.promises.forget_after(log.last.index);
        self.note(&format!("the log of {id} ends at {}", log.last.index));
        Some(log)
    }

    /// Truncates the current history to the longest log of the members other than `lost`.
    fn drop_lost_entries(&mut self, lost: Option<NodeId>) -> CheckResult {
        let remaining = self.machines.iter().filter(|(id, _)| Some(**id) != lost);
        let longest = remaining.map(|(_, it)| it.stopped.promises.last_index()).max();
        self.histories.fork(self.histories.current_number(), longest.unwrap_or(Index::ZERO))
    }

    /// Starts the short logs whose turn has come after `waited`.
    fn start_needed(
        &mut self,
        short: &ShortLogs,
        waiting: &mut BTreeMap<NodeId, Life>,
        stuck: Option<NodeId>,
        waited: Duration,
    ) -> CheckResult {
        // A member whose disk hangs responds, but is of no use to a quorum.
        let hung = |id: NodeId| {
            let cluster = self.machines[&id].stopped.promises.metadata.cluster;
            let history = HistoryId::UNKNOWN;
            PeerAnswer::Member(ExistingCluster { id: cluster, history, members: Vec::new() })
        };
        let answer = |id| if Some(id) == stuck { hung(id) } else { self.answer(id) };
        let has_no_clock = self.has_bug(Sabotage::ShortLogWaitsForever);
        let survey = PeerSurvey {
            started_at: if has_no_clock { Duration::ZERO } else { waited },
            short_logs: short.iter().map(|(id, log)| (*id, log.last)).collect(),
            ..PeerSurvey::default()
        };

        let mut steps = Vec::new();
        for (id, life) in waiting.iter_mut().filter(|(id, _)| self.node(**id).is_none()) {
            let case = StartCase::ShortLog(short[id].clone());
            steps.push((id, self.start_step(life, &case, survey.clone(), answer, |_| None)));
        }
        for (id, step) in steps {
            let is_due = matches!(step, StartStep::Open(_));
            if is_due || self.has_bug(Sabotage::ShortLogVotesAtOnce) {
                self.coverage.hit(Mark::ShortLogNeeded);
                if stuck.is_some() {
                    self.coverage.hit(Mark::ShortLogBesideHungDisk);
                }
                self.start_on_short_log(*id)?;
            }
        }
        Ok(())
    }

    /// Starts the members that are still stopped. Some have no space for a rebuild.
    fn start_spared(&mut self, short: &ShortLogs, lost: Option<NodeId>) -> CheckResult {
        let running = self.running();
        for id in self.ids().into_iter().filter(|id| !running.contains(id)) {
            if short.contains_key(&id) && self.rng.chance(500) {
                self.coverage.hit(Mark::ShortLogSpared);
                self.start_on_short_log(id)?;
            } else {
                assert!(short.contains_key(&id) || lost == Some(id), "the others are running");
                self.quarantine(id)?;
                self.start(id)?;
            }
        }
        Ok(())
    }

    fn start_on_short_log(&mut self, id: NodeId) -> CheckResult {
        let started = self.recover_as(id, OtherMembers::MayBeAhead);
        let started = started.map_err(|error| format!("member {id} does not start: {error}"))?;
        self.admit(id, started)
    }

    /// Waits until the running members have committed a new entry.
    fn commit_write(&mut self) -> CheckResult {
        for _ in 0..ELECTIONS_MAX {
            self.await_leader()?;
            let Some(leader) = self.leader() else { continue };

            let before = self.histories.last_index();
            let put = self.workload.plain_put();
            self.request(leader, &put)?;
            if self.histories.last_index() > before {
                return Ok(());
            }
        }
        Err(format!("the members commit nothing: {:?}", self.describe_members()).into())
    }
}
