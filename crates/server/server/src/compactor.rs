//! Schedules automatic compactions.
//!
//! Every member samples its own revision, but only the leader proposes a compaction. A
//! [`CompactionSchedule`] has no clock; the caller passes in the elapsed time.
//!
//! - *periodic* keeps the history that is newer than the retention period. Its interval is the
//!   retention or one hour, whichever is shorter. It samples the revision ten times per interval
//!   and compacts to the oldest sample: first after one full retention, then once per interval.
//! - *revision* keeps a fixed number of revisions, and checks every five minutes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::{CompactionRequest, InternalRaftRequest};
use quoin_config::AutoCompaction;
use quoin_log::{self as log, LogRecord, record};
use quoin_runtime::NodeHandle;
use tokio::time::Instant;

#[cfg(test)]
mod tests;

/// The maximum interval between periodic compactions.
const PERIODIC_MAX: Duration = Duration::from_hours(1);
/// The number of revision samples per compaction interval.
const SAMPLES_PER_INTERVAL: u32 = 10;
/// The interval between checks in revision mode.
const REVISION_INTERVAL: Duration = Duration::from_mins(5);

/// Proposes compactions according to `mode` whenever this member is the leader. Never returns.
pub(crate) async fn run(member: Arc<NodeHandle>, mode: AutoCompaction) {
    let Some(mut schedule) = CompactionSchedule::new(mode) else {
        return std::future::pending().await;
    };

    let begin = Instant::now();
    loop {
        schedule.sample(member.view().revision());
        tokio::time::sleep(schedule.check_interval()).await;

        if !member.is_leader() {
            continue;
        }
        let Some(revision) = schedule.due(begin.elapsed(), member.view().revision()) else {
            continue;
        };

        let CompactionMessages { starting, completed, failed } = schedule.messages();
        log::write(&schedule.with_retention(record!(Info, starting, "revision" => revision)));
        match compact(&member, revision).await {
            Ok(()) | Err(Error::Compacted) => {
                schedule.compacted(begin.elapsed(), revision);
                let completed = record!(Info, completed, "revision" => revision);
                log::write(&schedule.with_retention(completed));
            }
            Err(error) => {
                let failed = schedule.with_retention(record!(Warn, failed, "revision" => revision));
                log::write(&failed.with("error", error.to_string()));
            }
        }
    }
}

async fn compact(member: &NodeHandle, revision: i64) -> Result<(), Error> {
    let compaction = Some(CompactionRequest { revision, physical: false });
    let request = InternalRaftRequest { compaction, ..InternalRaftRequest::default() };
    member.propose(request).await?.result.map(drop)
}

/// Decides when to compact, and to which revision.
#[derive(Debug)]
enum CompactionSchedule {
    Periodic(Periodic),
    Revision { keep: i64, last: i64 },
}

#[derive(Debug)]
struct Periodic {
    retention: Duration,
    /// Revisions sampled every [`Periodic::check_interval`], oldest first. Once the window is full,
    /// the first sample is one retention period old.
    samples: VecDeque<i64>,
    /// The revision and the time of the last compaction.
    last: i64,
    last_at: Duration,
    /// Whether the first retention period has elapsed.
    is_warmed_up: bool,
}

/// The log messages of one compaction mode.
struct CompactionMessages {
    starting: &'static str,
    completed: &'static str,
    failed: &'static str,
}

impl CompactionSchedule {
    fn new(mode: AutoCompaction) -> Option<Self> {
        match mode {
            AutoCompaction::Off => None,
            AutoCompaction::Revisions(keep) => Some(Self::Revision { keep, last: 0 }),
            AutoCompaction::Periodic(retention) => Some(Self::Periodic(Periodic {
                retention,
                samples: VecDeque::new(),
                last: 0,
                last_at: Duration::ZERO,
                is_warmed_up: false,
            })),
        }
    }

    fn messages(&self) -> CompactionMessages {
        match self {
            Self::Periodic(_) => CompactionMessages {
                starting: "starting auto periodic compaction",
                completed: "completed auto periodic compaction",
                failed: "failed auto periodic compaction",
            },
            Self::Revision { .. } => CompactionMessages {
                starting: "starting auto revision compaction",
                completed: "completed auto revision compaction",
                failed: "failed auto revision compaction",
            },
        }
    }

    /// Adds the retention setting to a log record.
    fn with_retention(&self, record: LogRecord) -> LogRecord {
        match self {
            Self::Periodic(periodic) => record.with("compact-period", periodic.retention),
            Self::Revision { keep, .. } => record.with("revision-compaction-retention", *keep),
        }
    }

    /// Returns the delay until the next check.
    fn check_interval(&self) -> Duration {
        match self {
            Self::Periodic(periodic) => periodic.check_interval(),
            Self::Revision { .. } => REVISION_INTERVAL,
        }
    }

    /// Records the current revision as a sample.
    fn sample(&mut self, revision: i64) {
        match self {
            Self::Periodic(periodic) => {
                periodic.samples.push_back(revision);
                if periodic.samples.len() > periodic.window() {
                    periodic.samples.pop_front();
                }
            }
            Self::Revision { .. } => {}
        }
    }

    /// Returns the revision to compact to, if a compaction is due.
    fn due(&mut self, now: Duration, newest: i64) -> Option<i64> {
        match self {
            Self::Periodic(periodic) => periodic.due(now),
            Self::Revision { keep, last } => {
                let revision = newest.saturating_sub(*keep);
                (revision > 0 && revision != *last).then_some(revision)
            }
        }
    }

    /// Records a successful compaction.
    fn compacted(&mut self, now: Duration, revision: i64) {
        match self {
            Self::Periodic(periodic) => {
                periodic.last = revision;
                periodic.last_at = now;
            }
            Self::Revision { last, .. } => *last = revision,
        }
    }
}

impl Periodic {
    fn interval(&self) -> Duration {
        self.retention.min(PERIODIC_MAX)
    }

    /// Returns the sampling period, which is at least 1 ms even for a tiny retention.
    fn check_interval(&self) -> Duration {
        (self.interval() / SAMPLES_PER_INTERVAL).max(Duration::from_millis(1))
    }

    /// Returns the number of samples that span the retention period.
    fn window(&self) -> usize {
        let samples = self.retention.as_nanos() / self.check_interval().as_nanos();
        usize::try_from(samples).unwrap_or(usize::MAX).saturating_add(1)
    }

    fn due(&mut self, now: Duration) -> Option<i64> {
        let revision = *self.samples.front()?;
        let wait = if self.is_warmed_up { self.interval() } else { self.retention };
        if now.saturating_sub(self.last_at) < wait || revision == self.last {
            return None;
        }

        self.is_warmed_up = true;
        Some(revision)
    }
}
