//! Simulates `server::disk_alarm`, the task that raises and disarms a member's NOSPACE alarm.

use std::sync::Arc;

use quoin_api::etcdserverpb::alarm_request::AlarmAction;
use quoin_api::etcdserverpb::{AlarmRequest, AlarmType};
use quoin_datadir::Marker;
use quoin_datadir::budget::{
    AlarmFacts, AlarmStep, Budget, LogBacklog, Pressure, Writer, awaits_marker,
};

use super::{Simulation, TraceEvent};
use crate::coverage::Mark;
use crate::member::{AlarmTask, SimInput, SimProcess};
use crate::sabotage::Sabotage;
use crate::workload::ClientRequest;

/// Ticks between adjustments of the reserve.
const POLL_TICKS: u64 = 10;

impl AlarmTask {
    pub(super) fn load(budget: &Arc<Budget>, has_finite_disk: bool) -> Self {
        let fs = budget.fs(Writer::Store);
        let is_marked = Marker::NoSpace.is_set(fs.as_ref(), budget.dir());
        if has_finite_disk {
            Marker::NoSpace.preallocate(fs.as_ref(), budget.dir()).ok();
        }
        Self { is_marked: is_marked.unwrap_or(false), ..Self::default() }
    }
}

impl Simulation {
    /// Passes the node's demand to the budget and the budget's verdict to the node, and wakes the
    /// task if it is due. Call this on each tick.
    pub(super) fn measure_space(&mut self, member: usize) {
        if !self.plan.has_finite_disk() {
            return;
        }
        let ignores_failures = self.has_bug(Sabotage::FailingCheckpointsIgnored)
            || self.has_bug(Sabotage::LogBytesUncounted);
        let process = self.process(member);
        let mut demand = process.node.disk_demand();
        if ignores_failures {
            demand.log = LogBacklog::Bounded;
        }
        process.budget.gauge().set_demand(demand);

        let is_short = process.budget.gauge().pressure() == Pressure::Short;
        let has_changed = std::mem::replace(&mut process.alarm.is_short, is_short) != is_short;
        if has_changed {
            process.inbox.push_back(SimInput::ShortOfSpace(is_short));
        }

        let is_due = has_changed || process.ticks.is_multiple_of(POLL_TICKS);
        if !is_due {
            return;
        }
        let pressure = process.budget.poll();
        if process.alarm.request.is_none() && next_step(process, pressure).is_some() {
            let read = self.send_request(member, ClientRequest::Members, None);
            self.process(member).alarm.request = Some((read, None));
        }
    }

    /// Continues the task if it was waiting for request `number`.
    pub(super) fn continue_alarm_task(&mut self, member: usize, number: u64, has_succeeded: bool) {
        let Some(process) = &mut self.members[member].process else { return };
        let request = process.alarm.request.take_if(|(awaited, _)| *awaited == number);
        match request {
            Some((_, None)) if has_succeeded => {
                let pressure = process.budget.sample();
                if let Some(step) = next_step(process, pressure) {
                    self.take_alarm_step(member, step);
                }
            }
            Some((_, Some(AlarmStep::Disarm))) if has_succeeded => {
                let budget = &process.budget;
                Marker::NoSpace.clear(budget.fs(Writer::Store).as_ref(), budget.dir()).ok();
                process.alarm.is_marked = false;
                self.coverage.hit(Mark::DiskAlarmDisarmed);
            }
            Some(_) | None => {}
        }
    }

    fn take_alarm_step(&mut self, member: usize, step: AlarmStep) {
        let process = self.process(member);
        let budget = Arc::clone(&process.budget);
        let set_marker = || Marker::NoSpace.set(budget.fs(Writer::Store).as_ref(), budget.dir());
        let own_id = process.id().0;
        let (id, action) = match step {
            AlarmStep::Raise => {
                let backlog = budget.gauge().demand().log;
                if set_marker().is_err_and(|error| awaits_marker(&error, backlog)) {
                    return;
                }
                // A stopped disk simulates a crash in this write, so no proposal follows it.
                if self.members[member].disk.stopped() {
                    return;
                }
                self.process(member).alarm.is_marked = true;
                let is_stuck = backlog == LogBacklog::Stuck;
                self.coverage.hit(if is_stuck {
                    Mark::LogAlarmRaised
                } else {
                    Mark::DiskAlarmRaised
                });
                (own_id, AlarmAction::Activate)
            }
            AlarmStep::Mark => {
                set_marker().ok();
                process.alarm.is_marked = true;
                return;
            }
            AlarmStep::Disarm => (own_id, AlarmAction::Deactivate),
            AlarmStep::DisarmRemoved(id) => (id, AlarmAction::Deactivate),
        };

        self.note(TraceEvent::Alarm { member, step: action.as_str_name() });
        let proposal = self.send_request(member, alarm_request(id, action), None);
        self.process(member).alarm.request = Some((proposal, Some(step)));
    }
}

fn next_step(process: &SimProcess, pressure: Pressure) -> Option<AlarmStep> {
    AlarmFacts::of(&process.view, process.id().0, pressure, process.alarm.is_marked).next_step()
}

fn alarm_request(member_id: u64, action: AlarmAction) -> ClientRequest {
    AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Nospace.into() }.into()
}
