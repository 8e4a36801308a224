//! The background thread that keeps `member/snap/db` up to date.
//!
//! `quoin_datadir::etcd_db` writes the file. This module supplies the clock and the logging.
//!
//! Invariants:
//! - An update copies a view only once the member's log has all of its entries.
//! - Shutdown waits at most [`STOP_WAIT`] for the final update.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use quoin_cluster::wall_clock::now_ms;
use quoin_critical_task::{AbortOnPanic, spawn_thread};
use quoin_datadir::budget::{Budget, Pressure, Writer};
use quoin_datadir::etcd_db::{self, EtcdDb, EtcdDbError, Origin, Updated, WaitingRecord};
use quoin_frontend::db_status::DbStatus;
use quoin_log as log;
use quoin_runtime::NodeHandle;
use quoin_store::{CompactionHash, View};
use quoin_vfs::FileSystem;
use tokio::sync::oneshot;

/// The longest time between two looks at the member and its files.
const POLL: Duration = Duration::from_secs(1);
/// The first interval, which doubles. A new cluster gets its version right after it starts.
const FIRST_POLL: Duration = Duration::from_millis(50);
/// A failed update is repeated after this many times its duration, and as much later each time.
const RETRY_FACTOR: u32 = 4;
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Shutdown waits at most this long for the final update.
const STOP_WAIT: Duration = Duration::from_secs(5);
/// The final update is canceled this much earlier, to leave time to delete its temporary file.
const CLEANUP: Duration = Duration::from_millis(250);
/// The minimum interval between the log lines of a persistent failure.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The handle of the thread that updates `member/snap/db`.
pub(super) struct DbFollower {
    pub(super) status: Arc<DbStatus>,
    /// Dropping this sender stops the thread.
    running: Arc<Sender<RewriteRequest>>,
    /// The time at which the shutdown cancels an update.
    deadline: Arc<OnceLock<Instant>>,
    /// Receives whether the file is current after the final update.
    finished: Receiver<bool>,
}

/// Asks that thread to replace the file.
pub(super) struct DbRewriter(Weak<Sender<RewriteRequest>>);

/// Receives whether the file has no old pages left.
type RewriteRequest = oneshot::Sender<bool>;

/// [`EtcdDb::update`] or [`EtcdDb::rewrite`].
type WriteMethod = fn(&mut EtcdDb, &View, u64, &dyn Fn() -> bool) -> Result<Updated, EtcdDbError>;

/// A view whose entries are durable. It keeps obsolete files on disk, so it is held only briefly.
struct LoggedView {
    view: Arc<View>,
    compactions: Vec<CompactionHash>,
    /// The Unix time at which it was current.
    at_ms: u64,
}

/// The state of that thread.
struct DbWorker {
    db: EtcdDb,
    /// The time between two updates. Zero turns the file off.
    max_age: Duration,
    member: Arc<NodeHandle>,
    fs: Arc<dyn FileSystem>,
    status: Arc<DbStatus>,
    deadline: Arc<OnceLock<Instant>>,
    /// When the last update started.
    updated_at: Option<Instant>,
    /// The failed updates since the last successful one.
    failures: u32,
    retry_at: Instant,
    /// When a failure was last logged.
    warned_at: Option<Instant>,
    /// The moved directory that was last logged.
    moved: Option<PathBuf>,
}

impl DbRewriter {
    /// Writes a new file. Returns false if the old one stays.
    pub(super) async fn rewrite(&self) -> bool {
        let (request, is_rewritten) = oneshot::channel();
        if let Some(running) = self.0.upgrade() {
            running.send(request).ok();
        } else {
            return false;
        }
        is_rewritten.await.unwrap_or(false)
    }
}

impl DbFollower {
    /// Starts the thread. `checkpoint` is the state that recovery loaded.
    pub(super) fn start(
        db: EtcdDb,
        budget: &Arc<Budget>,
        max_age: Duration,
        checkpoint: View,
        member: Arc<NodeHandle>,
    ) -> io::Result<Self> {
        let status = Arc::new(DbStatus::new(max_age));
        let deadline = Arc::default();
        let mut worker = DbWorker {
            db,
            max_age,
            member,
            fs: budget.fs(Writer::Store),
            status: Arc::clone(&status),
            deadline: Arc::clone(&deadline),
            updated_at: None,
            failures: 0,
            retry_at: Instant::now(),
            warned_at: None,
            moved: None,
        };

        // Write a required placeholder at once, because the member is about to serve requests.
        worker.withhold();

        let (running, requests) = mpsc::channel();
        let (finish, finished) = mpsc::channel();
        spawn_thread("snap-db", move || {
            let _abort = AbortOnPanic;
            worker.run(checkpoint, &requests);

            // Without a deadline, the member has failed to start.
            let is_stopping = worker.deadline.get().is_some();
            let is_current =
                is_stopping && (worker.write_now(EtcdDb::update) || worker.is_current());
            drop(worker);
            finish.send(is_current).ok();
        })?;
        Ok(Self { status, running: Arc::new(running), deadline, finished })
    }

    pub(super) fn rewriter(&self) -> DbRewriter {
        DbRewriter(Arc::downgrade(&self.running))
    }

    /// Writes the final state to the file, within a time limit. Call this after the log thread has
    /// exited.
    pub(super) fn stop(self) {
        self.deadline.get_or_init(|| Instant::now() + STOP_WAIT - CLEANUP);
        drop(self.running);

        // The thread is abandoned if it waits for the disk, which cannot be interrupted.
        if self.finished.recv_timeout(STOP_WAIT) != Ok(true) {
            log::warn!(
                "member/snap/db lacks the latest writes; use etcdutl export to return to etcd"
            );
        }
    }
}

impl DbWorker {
    /// Follows the member until the sender of `requests` is dropped.
    fn run(&mut self, checkpoint: View, requests: &Receiver<RewriteRequest>) {
        // The checkpoint has no `.snap` file if writing that failed.
        let written = etcd_db::add_snap_file(self.fs.as_ref(), self.db.dir(), &checkpoint);
        self.report(written);
        drop(checkpoint);

        let mut poll = FIRST_POLL;
        loop {
            let polled_at = Instant::now();
            self.warn_if_moved();
            let has_more = self.poll(polled_at);

            let wait = if has_more { Duration::ZERO } else { poll };
            match requests.recv_timeout(wait.saturating_sub(polled_at.elapsed())) {
                Ok(request) => {
                    request.send(self.write_now(EtcdDb::rewrite)).ok();
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            let poll_max = if self.max_age.is_zero() { POLL } else { self.max_age };
            poll = (poll * 2).min(poll_max.clamp(FIRST_POLL, POLL));
        }
    }

    /// Updates the file if that is due. Returns true if the next update should follow at once.
    fn poll(&mut self, now: Instant) -> bool {
        let Some(logged) = self.logged_view() else { return false };
        if self.withhold() {
            return false;
        }

        // The polls pace a short interval. Only an update frees the space of compacted records.
        let is_due = self.max_age <= POLL
            || self.updated_at.is_none_or(|at| now - at + POLL > self.max_age)
            || self.member.space.pressure() != Pressure::Ample
            || self.db.is_sweeping();
        if !is_due || now < self.retry_at {
            return false;
        }

        let is_updated = self.write(EtcdDb::update, logged);
        if is_updated {
            self.updated_at = Some(now);
        }
        is_updated && self.db.is_sweeping()
    }

    /// Writes the current state with `method`, unless the file is withheld. Returns false if that
    /// has failed.
    fn write_now(&mut self, method: WriteMethod) -> bool {
        let logged = self.logged_view();
        self.withhold() || logged.is_some_and(|logged| self.write(method, logged))
    }

    /// Returns the current view, once the log has it, and [guards](etcd_db::guard_version) its
    /// version. Returns `None` if the disk hangs or is full.
    fn logged_view(&mut self) -> Option<LoggedView> {
        let at_ms = now_ms();
        let compactions = self.member.database_barrier.take_compactions();
        let view = self.member.view();
        if !self.member.wait_for_log() {
            return None;
        }

        let guarded = etcd_db::guard_version(self.fs.as_ref(), self.db.dir(), &view);
        self.report(guarded);
        Some(LoggedView { view, compactions, at_ms })
    }

    /// Writes a view with `method`. Returns false if that has failed.
    fn write(&mut self, method: WriteMethod, logged: LoggedView) -> bool {
        let LoggedView { view, compactions, at_ms } = logged;
        let started = Instant::now();
        let proceed = || self.deadline.get().is_none_or(|deadline| Instant::now() < *deadline);
        self.db.follow_compactions(compactions, at_ms, &proceed);

        let updated = method(&mut self.db, &view, at_ms, &proceed);
        let is_updated = updated.is_ok();
        if is_updated {
            self.status.current_at_ms.store(at_ms, Relaxed);
            self.failures = 0;
        }
        self.publish(false);

        match updated {
            Ok(how @ (Updated::Replaced | Updated::Rebuilt)) => {
                log::info!("refreshed member/snap/db", "index" => view.applied().index,
                    "revision" => view.revision(), "bytes" => self.db.bytes(),
                    "was-marker" => how == Updated::Rebuilt, "took" => started.elapsed());
            }
            Ok(Updated::Nothing | Updated::InPlace) | Err(EtcdDbError::Canceled) => {}
            Err(error) => {
                self.back_off(started.elapsed());
                self.report(Err(error));
            }
        }
        is_updated
    }

    /// Delays the next update, after one that has failed in `took`.
    fn back_off(&mut self, took: Duration) {
        // More space can appear at any moment.
        let is_full = self.member.space.pressure() == Pressure::Full;
        self.failures = if is_full { 1 } else { self.failures.saturating_add(1) };

        let pause = took.saturating_mul(RETRY_FACTOR.saturating_pow(self.failures));
        self.retry_at = Instant::now() + pause.min(RETRY_PAUSE_MAX);
    }

    /// Returns true if the file must be a placeholder, and writes that.
    fn withhold(&mut self) -> bool {
        let withheld = self.db.withhold(!self.max_age.is_zero());
        if let Ok(Some((reason, true))) = withheld {
            log::warn!("replaced member/snap/db with a marker", "reason" => reason.text());
        }

        let is_withheld = !matches!(withheld, Ok(None));
        self.report(withheld.map(drop));
        self.publish(is_withheld);
        is_withheld
    }

    fn is_current(&self) -> bool {
        let applied = self.member.peek().applied().index;
        matches!(self.db.origin(), Some(Origin::Copy(stamp)) if stamp.index >= applied)
    }

    /// Reports the file's state to the metrics and the waiting checkpoints.
    fn publish(&self, is_withheld: bool) {
        let origin = self.db.origin();
        let index = match origin {
            Some(Origin::Copy(stamp)) => Some(stamp.index),
            Some(Origin::Placeholder | Origin::Other) | None => None,
        };
        self.status.set_file(index, origin == Some(Origin::Placeholder), is_withheld);

        let is_prompt = self.max_age < Duration::from_millis(WaitingRecord::WAIT_MS_MAX);
        self.member.database_barrier.set_copied(index.filter(|_| is_prompt));
    }

    /// Logs a move of one of the member's directories. This thread is the one that looks at them
    /// regularly.
    fn warn_if_moved(&mut self) {
        let moved = self.db.dir().moved(self.fs.as_ref());
        if let Some(path) = moved.as_ref().filter(|_| moved != self.moved) {
            log::warn!("this member's directory was moved; a restart will not find its writes",
                "path" => path.display().to_string());
        }
        self.moved = moved;
    }

    /// Logs a failure, at most once per [`LOG_INTERVAL`].
    fn report(&mut self, result: Result<(), EtcdDbError>) {
        let Err(error) = result else { return };
        if self.warned_at.is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
            return;
        }

        self.warned_at = Some(Instant::now());
        log::warn!("failed to update member/snap", "error" => error.to_string());
    }
}
