//! Raises NOSPACE while the disk budget is short of space, and disarms it when space returns.
//!
//! `quoin_datadir::budget` decides. This task supplies the clock, the proposals and the logging.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quoin_api::etcdserverpb::alarm_request::AlarmAction;
use quoin_datadir::budget::{
    AlarmFacts, AlarmStep, Budget, LogBacklog, Pressure, Writer, awaits_marker,
};
use quoin_datadir::{DataDir, Marker};
use quoin_log as log;
use quoin_runtime::{NodeHandle, next_period};
use quoin_vfs::FileSystem;
use tokio::task::spawn_blocking;

/// How often the free space is measured while the member writes little.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

type MarkerUpdate = fn(Marker, &dyn FileSystem, &DataDir) -> io::Result<()>;

struct DiskAlarm {
    member: Arc<NodeHandle>,
    budget: Arc<Budget>,
    /// Whether [`Marker::NoSpace`] should exist.
    is_marked: bool,
    /// Whether it should, but could not be written.
    is_marker_missing: bool,
}

/// Maintains the budget's reserve and this member's alarm. Never returns.
pub(crate) async fn run(member: Arc<NodeHandle>, budget: Arc<Budget>) {
    let mut alarm = DiskAlarm { member, budget, is_marked: false, is_marker_missing: false };
    let is_marked = |budget: &Arc<Budget>| {
        Marker::NoSpace.is_set(budget.fs(Writer::Store).as_ref(), budget.dir()).unwrap_or(false)
    };
    alarm.is_marked = alarm.on_disk(is_marked).await;
    // If this fails, the marker is created when it is needed, and that reports any error.
    alarm.update_marker(Marker::preallocate).await;

    loop {
        let pressure = alarm.on_disk(|budget| budget.poll()).await;
        if alarm.is_marker_missing {
            alarm.is_marker_missing = alarm.update_marker(Marker::set).await.is_some();
        }
        if alarm.next_step(pressure).is_some() {
            // A step can wait for a leader until it times out, and the reserve must not.
            let budget = Arc::clone(&alarm.budget);
            tokio::select! {
                () = alarm.confirm_and_take() => {}
                () = hold_reserve(budget) => {}
            }
        }
        tokio::select! {
            () = next_period(POLL_INTERVAL) => {}
            () = alarm.member.space_changed.notified() => {}
        }
    }
}

/// Polls the budget. Never returns.
async fn hold_reserve(budget: Arc<Budget>) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let budget = Arc::clone(&budget);
        spawn_blocking(move || budget.poll()).await.ok();
    }
}

impl DiskAlarm {
    /// Takes the next step, if there is one on a current view.
    async fn confirm_and_take(&mut self) {
        // A member that lags would act on a stale alarm, and its shortage may be only the snapshot
        // that it is receiving.
        if self.member.linearize().await.is_err() {
            return;
        }
        let pressure = self.on_disk(|budget| budget.sample()).await;
        if let Some(step) = self.next_step(pressure) {
            self.take(step).await;
        }
    }

    fn next_step(&self, pressure: Pressure) -> Option<AlarmStep> {
        AlarmFacts::of(&self.member.view(), self.member.id, pressure, self.is_marked).next_step()
    }

    async fn take(&mut self, step: AlarmStep) {
        let id = self.member.id;
        match step {
            AlarmStep::Raise => {
                let backlog = self.member.space.demand().log;
                let error = self.update_marker(Marker::set).await;
                if error.as_ref().is_some_and(|error| awaits_marker(error, backlog)) {
                    return;
                }
                self.set_marked(true, error);
                match self.member.set_no_space(id, AlarmAction::Activate).await {
                    Ok(()) if backlog == LogBacklog::Stuck => {
                        log::error!("raised the NOSPACE alarm; checkpoints keep failing");
                    }
                    Ok(()) => log::error!("raised the NOSPACE alarm; the disk is nearly full"),
                    Err(error) => log::warn!("failed to raise the alarm", "alarm" => "NOSPACE",
                        "error" => error.message().to_owned()),
                }
            }
            AlarmStep::Mark => {
                let error = self.update_marker(Marker::set).await;
                self.set_marked(true, error);
            }
            AlarmStep::Disarm => {
                if self.disarm(id).await {
                    log::info!("disarmed the NOSPACE alarm; the disk has free space again");
                    let error = self.update_marker(Marker::clear).await;
                    self.set_marked(false, error);
                }
            }
            AlarmStep::DisarmRemoved(removed) => {
                if self.disarm(removed).await {
                    log::info!("disarmed the NOSPACE alarm of a removed member",
                        "alarm-member-id" => format!("{removed:x}"));
                }
            }
        }
    }

    /// Returns whether the alarm of member `id` was disarmed.
    async fn disarm(&self, id: u64) -> bool {
        let disarmed = self.member.set_no_space(id, AlarmAction::Deactivate).await;
        if let Err(error) = &disarmed {
            log::warn!("failed to clear an alarm", "error" => error.to_string());
        }
        disarmed.is_ok()
    }

    /// Sets, clears or preallocates the marker. Returns the error, if any.
    async fn update_marker(&self, update: MarkerUpdate) -> Option<io::Error> {
        let update = move |budget: &Arc<Budget>| {
            update(Marker::NoSpace, budget.fs(Writer::Store).as_ref(), budget.dir()).err()
        };
        self.on_disk(update).await
    }

    /// Records the marker's new state, and the `error` of writing it.
    fn set_marked(&mut self, is_marked: bool, error: Option<io::Error>) {
        self.is_marked = is_marked;
        self.is_marker_missing = is_marked && error.is_some();
        if let Some(error) = error {
            log::warn!("failed to update member/nospace", "error" => error.to_string());
        }
    }

    /// Runs `work` on a thread that may block. Returns the default during shutdown.
    async fn on_disk<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<Budget>) -> T + Send + 'static,
    ) -> T {
        let budget = Arc::clone(&self.budget);
        spawn_blocking(move || work(&budget)).await.unwrap_or_default()
    }
}
