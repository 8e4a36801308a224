//! Schedules automatic compactions.
//!
//! Every member samples its own revision, but only the leader proposes a compaction. A [`Schedule`]
//! has no clock; the caller passes in the elapsed time.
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
use quoin_log::{self as log, Record, record};
use quoin_runtime::NodeHandle;
use tokio::time::Instant;

#[cfg(test)]
mod tests;

/// The maximum interval between periodic compactions.
const PERIODIC_MAX: Duration = Duration::from_secs(3600);
/// The number of revision samples per compaction interval.
const SAMPLES_PER_INTERVAL: u32 = 10;
/// The interval between checks in revision mode.
const REVISION_PAUSE: Duration = Duration::from_secs(300);

/// Proposes compactions according to `mode` whenever this member is the leader. Never returns.
pub(crate) async fn run(member: Arc<NodeHandle>, mode: AutoCompaction) {
    let Some(mut schedule) = Schedule::new(mode) else { return std::future::pending().await };
    let begin = Instant::now();
    loop {
        schedule.sample(member.view().revision());
        tokio::time::sleep(schedule.pause()).await;
        if !member.is_leader() {
            continue;
        }
        let Some(revision) = schedule.due(begin.elapsed(), member.view().revision()) else {
            continue;
        };
        let Texts { starting, completed, failed } = schedule.texts();
        log::write(&schedule.about(record!(Info, starting, "revision" => revision)));
        match compact(&member, revision).await {
            Ok(()) | Err(Error::Compacted) => {
                schedule.compacted(begin.elapsed(), revision);
                log::write(&schedule.about(record!(Info, completed, "revision" => revision)));
            }
            Err(error) => {
                let failed = schedule.about(record!(Warn, failed, "revision" => revision));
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
enum Schedule {
    Periodic(Periodic),
    Revision { keep: i64, last: i64 },
}

#[derive(Debug)]
struct Periodic {
    retention: Duration,
    /// Revisions sampled every [`Periodic::pause`], oldest first. Once the window is full, the
    /// first sample is one retention period old.
    samples: VecDeque<i64>,
    last: i64,
    last_at: Duration,
    /// Whether the first retention period has elapsed.
    settled: bool,
}

/// The log messages of one compaction mode.
struct Texts {
    starting: &'static str,
    completed: &'static str,
    failed: &'static str,
}

impl Schedule {
    fn new(mode: AutoCompaction) -> Option<Self> {
        match mode {
            AutoCompaction::Off => None,
            AutoCompaction::Revisions(keep) => Some(Self::Revision { keep, last: 0 }),
            AutoCompaction::Periodic(retention) => Some(Self::Periodic(Periodic {
                retention,
                samples: VecDeque::new(),
                last: 0,
                last_at: Duration::ZERO,
                settled: false,
            })),
        }
    }

    fn texts(&self) -> Texts {
        match self {
            Self::Periodic(_) => Texts {
                starting: "starting auto periodic compaction",
                completed: "completed auto periodic compaction",
                failed: "failed auto periodic compaction",
            },
            Self::Revision { .. } => Texts {
                starting: "starting auto revision compaction",
                completed: "completed auto revision compaction",
                failed: "failed auto revision compaction",
            },
        }
    }

    /// Adds the retention setting to a log record.
    fn about(&self, record: Record) -> Record {
        match self {
            Self::Periodic(periodic) => record.with("compact-period", periodic.retention),
            Self::Revision { keep, .. } => record.with("revision-compaction-retention", *keep),
        }
    }

    /// Returns the delay until the next check.
    fn pause(&self) -> Duration {
        match self {
            Self::Periodic(periodic) => periodic.pause(),
            Self::Revision { .. } => REVISION_PAUSE,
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
            Self::Periodic(periodic) => (periodic.last, periodic.last_at) = (revision, now),
            Self::Revision { last, .. } => *last = revision,
        }
    }
}

impl Periodic {
    fn interval(&self) -> Duration {
        self.retention.min(PERIODIC_MAX)
    }

    /// Returns the sampling period, which is at least 1 ms even for a tiny retention.
    fn pause(&self) -> Duration {
        (self.interval() / SAMPLES_PER_INTERVAL).max(Duration::from_millis(1))
    }

    fn window(&self) -> usize {
        let samples = self.retention.as_nanos() / self.pause().as_nanos();
        usize::try_from(samples).unwrap_or(usize::MAX).saturating_add(1)
    }

    fn due(&mut self, now: Duration) -> Option<i64> {
        let revision = *self.samples.front()?;
        let wait = if self.settled { self.interval() } else { self.retention };
        if now.saturating_sub(self.last_at) < wait || revision == self.last {
            return None;
        }
        self.settled = true;
        Some(revision)
    }
}
