//! The background thread that keeps `member/snap/db` up to date.
//!
//! `quoin_datadir::etcd_db` decides when to refresh the file and writes it. This module supplies
//! the clock, the disk budget, throttling and logging.
//!
//! Invariants:
//! - A refresh copies a view only once the member's log has all of its entries.
//! - Shutdown waits at most [`RefreshPolicy::STOP_MS`] for the final refresh.
//! - Nothing slows down a refresh that a shutdown or a recovery may wait for. The thread therefore
//!   has normal priority, and keeps to a rate only while the running member has a leader.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quoin_cluster::wall_clock::now_ms;
use quoin_critical_task::{AbortOnPanic, spawn_thread};
use quoin_datadir::budget::{Budget, Writer};
use quoin_datadir::etcd_db::{
    self, EtcdDb, EtcdDbError, Origin, PlaceholderReason, RefreshAction, RefreshInputs,
    RefreshPolicy, RefreshProgress, Refreshed,
};
use quoin_datadir::{DataDir, Rebuild};
use quoin_frontend::db_status::DbStatus;
use quoin_log as log;
use quoin_runtime::NodeHandle;
use quoin_store::View;
use quoin_vfs::FileSystem;
use tokio::sync::oneshot;

/// How often the thread checks whether the file needs a refresh.
const POLL: Duration = Duration::from_secs(1);
/// The first interval, which doubles up to [`POLL`]. A new cluster gets its version right after it
/// starts, and the resulting refresh is cheapest before clients have written much.
const FIRST_POLL: Duration = Duration::from_millis(50);
/// The final refresh is canceled this long before the shutdown deadline, to leave time to delete
/// its temporary file.
const CLEANUP: Duration = Duration::from_millis(250);
/// The minimum interval between the log lines of small refreshes, or of a persistent failure.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// A refresh that writes this much is always logged.
const LOGGED_BYTES_MIN: u64 = 1 << 20;

/// The handle of the thread that refreshes `member/snap/db`.
pub(super) struct DbRefresher {
    pub(super) status: Arc<DbStatus>,
    /// Dropping this sender stops the thread.
    running: Arc<Sender<RewriteRequest>>,
    thread: JoinHandle<RefreshWorker>,
}

/// Asks that thread to replace the file, one request at a time.
pub(super) struct DbRewriter(Weak<Sender<RewriteRequest>>);

/// Receives whether the file has no old pages left.
type RewriteRequest = oneshot::Sender<bool>;

/// The thread's end of the channel.
struct RefreshInbox {
    receiver: Receiver<RewriteRequest>,
    request: Option<RewriteRequest>,
}

impl DbRewriter {
    /// Writes a new file at full speed. Returns false if the old one stays.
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

impl RefreshInbox {
    /// Sleeps for `time`, unless a client waits for a rewrite. Returns false at the shutdown.
    fn wait(&mut self, time: Duration) -> bool {
        let time = if self.request.is_some() { Duration::ZERO } else { time };
        match self.receiver.recv_timeout(time) {
            Ok(request) => self.request = Some(request),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return false,
        }
        true
    }
}

impl DbRefresher {
    /// Starts the thread. `checkpoint` is the state that recovery loaded.
    pub(super) fn start(
        db: EtcdDb,
        budget: Arc<Budget>,
        max_age: Duration,
        checkpoint: View,
        member: Arc<NodeHandle>,
    ) -> io::Result<Self> {
        let max_age_ms = u64::try_from(max_age.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        let policy = RefreshPolicy::new(max_age_ms, member.view().membership().version());
        let status = Arc::new(DbStatus::default());
        let mut worker = RefreshWorker {
            fs: budget.fs(Writer::Store),
            budget,
            dir: db.dir().clone(),
            db,
            policy,
            member,
            status: Arc::clone(&status),
            started: Instant::now(),
            polled_index: checkpoint.applied().index,
            changed_at: Instant::now(),
            leaderless_since: None,
            logged_at: None,
            warned_at: None,
        };

        let mut current_at_ms = now_ms();
        if let Some(Origin::Copy(stamp)) = worker.db.origin()
            && stamp.index > 0
        {
            worker.policy.inherit(worker.member.id, stamp.written_ms, current_at_ms);
            current_at_ms = stamp.written_ms;
        }
        status.current_at_ms.store(current_at_ms, Relaxed);

        // Write a required placeholder synchronously, because the member is about to serve
        // requests.
        let (_, facts) = worker.observe();
        if let RefreshAction::WritePlaceholder(reason) = worker.policy.decide(0, &facts) {
            worker.write_placeholder(reason);
        }

        let (running, receiver) = mpsc::channel();
        let inbox = RefreshInbox { receiver, request: None };
        let thread = spawn_thread("snap-db", move || worker.run(checkpoint, inbox))?;
        Ok(Self { status, running: Arc::new(running), thread })
    }

    pub(super) fn rewriter(&self) -> DbRewriter {
        DbRewriter(Arc::downgrade(&self.running))
    }

    /// Writes the final state to the file, within a time limit. Call this after the log thread has
    /// exited.
    pub(super) fn stop(self) {
        let limit = Duration::from_millis(RefreshPolicy::STOP_MS);
        let deadline = Instant::now() + limit - CLEANUP;
        drop(self.running);

        // Use a new thread, which can be abandoned while it measures a large state or waits for the
        // disk. Neither can be interrupted.
        let (sender, finished) = mpsc::channel();
        let finish = move || {
            let Ok(mut worker) = self.thread.join() else { return };
            let is_current = worker.step_at_stop(deadline);
            sender.send(is_current).ok();
            if is_current {
                worker.step_at_stop(deadline);
            }
        };
        drop(spawn_thread("snap-db-stop", finish));

        if finished.recv_timeout(limit) != Ok(true) {
            log::warn!(
                "member/snap/db lacks the latest writes; use etcdutl export to return to etcd"
            );
        }

        // The thread exits after the optional rewrite.
        let remaining = (deadline + CLEANUP).saturating_duration_since(Instant::now());
        finished.recv_timeout(remaining).ok();
    }
}

/// The state of the refreshing thread.
struct RefreshWorker {
    db: EtcdDb,
    policy: RefreshPolicy,
    member: Arc<NodeHandle>,
    budget: Arc<Budget>,
    fs: Arc<dyn FileSystem>,
    dir: DataDir,
    status: Arc<DbStatus>,
    started: Instant,
    /// The applied index at the previous poll.
    polled_index: u64,
    /// The last poll that has found a new entry.
    changed_at: Instant,
    /// The first of the consecutive polls that have found no leader.
    leaderless_since: Option<Instant>,
    /// When a refresh was last logged.
    logged_at: Option<Instant>,
    /// When a failure was last logged.
    warned_at: Option<Instant>,
}

impl RefreshWorker {
    /// Polls until the sender of `inbox` is dropped.
    fn run(mut self, checkpoint: View, mut inbox: RefreshInbox) -> Self {
        let _abort = AbortOnPanic;

        // The checkpoint has no snapshot file if an older release wrote it, or if writing the file
        // failed.
        let written = etcd_db::add_snap_file(self.fs.as_ref(), &self.dir, &checkpoint);
        self.report(written);
        drop(checkpoint);

        let mut poll = FIRST_POLL;
        let mut moved = None;
        loop {
            self.poll_member();
            self.release_space();
            self.warn_if_moved(&mut moved);

            let (view, facts) = self.observe();
            self.polled_index = facts.applied.index;
            if facts.recent_entries > 0 {
                self.changed_at = Instant::now();
            }
            let is_requested = inbox.request.is_some();
            let mut is_done = false;
            if self.member.wait_for_log() {
                let action = if is_requested {
                    self.policy.decide_on_request(&facts)
                } else {
                    self.policy.decide(self.elapsed_ms(), &facts)
                };
                is_done = self.perform(action, &view, &facts, &mut |time| inbox.wait(time));
                self.guard(&view);
            }
            if let Some(request) = inbox.request.take_if(|_| is_requested) {
                request.send(is_done || self.db.origin() == Some(Origin::Placeholder)).ok();
            }

            // Drop the view before sleeping, because it keeps the store's obsolete files on disk.
            drop(view);
            if !inbox.wait(poll) {
                return self;
            }
            poll = POLL.min(poll * 2);
        }
    }

    /// Takes note of whether the member has a leader.
    fn poll_member(&mut self) {
        if self.member.leader() == 0 {
            self.leaderless_since.get_or_insert_with(Instant::now);
        } else {
            self.leaderless_since = None;
        }
    }

    /// Takes one action of the shutdown. Returns false if the database file is left stale.
    fn step_at_stop(&mut self, deadline: Instant) -> bool {
        self.poll_member();
        let (view, facts) = self.observe();
        if !self.member.wait_for_log() {
            return false;
        }

        self.guard(&view);
        let action = self.policy.decide_at_stop(self.elapsed_ms(), &facts);
        self.perform(action, &view, &facts, &mut |_| Instant::now() < deadline);

        let (_, facts) = self.observe();
        facts.is_current() || facts.origin == Some(Origin::Placeholder)
    }

    /// Samples the member's view and the file's state, and updates the shared status.
    fn observe(&self) -> (Arc<View>, RefreshInputs) {
        let at_ms = now_ms();
        let view = self.member.view();
        let recent_entries = view.applied().index.saturating_sub(self.polled_index);
        let facts = RefreshInputs {
            origin: self.db.origin(),
            applied: view.applied(),
            recent_entries,
            quiet_ms: if recent_entries == 0 { millis(self.changed_at.elapsed()) } else { 0 },
            store_bytes: view.size() as u64,
            version: view.membership().version(),
            is_rebuilding: matches!(Rebuild::read(self.fs.as_ref(), &self.dir), Ok(Some(_))),
            leaderless_ms: self.leaderless_since.map_or(0, |since| millis(since.elapsed())),
        };

        let index = match facts.origin {
            Some(Origin::Copy(stamp)) => stamp.index,
            Some(Origin::Placeholder | Origin::Other) | None => u64::MAX,
        };
        self.status.index.store(index, Relaxed);
        self.status.is_placeholder.store(facts.origin == Some(Origin::Placeholder), Relaxed);
        if facts.is_current() {
            self.status.current_at_ms.store(at_ms, Relaxed);
        }
        (view, facts)
    }

    /// Carries out `action`. `wait` may sleep for the given time, and returns false to cancel a
    /// refresh. Returns whether the file is now a copy of `view`.
    fn perform(
        &mut self,
        action: RefreshAction,
        view: &View,
        facts: &RefreshInputs,
        wait: &mut dyn FnMut(Duration) -> bool,
    ) -> bool {
        match action {
            RefreshAction::Keep => {}
            RefreshAction::WritePlaceholder(reason) => self.write_placeholder(reason),
            RefreshAction::Refresh | RefreshAction::Rewrite | RefreshAction::Finish => {
                return self.refresh(action, view, facts, wait);
            }
        }
        false
    }

    fn refresh(
        &mut self,
        action: RefreshAction,
        view: &View,
        facts: &RefreshInputs,
        wait: &mut dyn FnMut(Duration) -> bool,
    ) -> bool {
        let started = Instant::now();
        let started_ms = self.elapsed_ms();
        let at_ms = now_ms();
        let was_placeholder = facts.origin == Some(Origin::Placeholder);
        let needs_spare_space = action.needs_spare_space(facts);

        let budget = &self.budget;
        let mut throttle = RefreshThrottle { resumed: started, slept: Duration::ZERO };
        let mut proceed = |RefreshProgress { step_bytes, written, total }| {
            if !etcd_db::has_space(&budget.store_space(), written, total, needs_spare_space) {
                return Err(EtcdDbError::NoSpace);
            }
            let has_leader = self.member.leader() != 0;
            throttle.pause(if has_leader { step_bytes } else { 0 }, wait)
        };
        let refreshed = if action == RefreshAction::Rewrite {
            self.db.rewrite(view, at_ms, &mut proceed)
        } else if action == RefreshAction::Finish {
            self.db.refresh_quickly(view, at_ms, &mut proceed)
        } else {
            self.db.refresh(view, at_ms, &mut proceed)
        };

        let busy_ms = millis(started.elapsed().saturating_sub(throttle.slept));
        let is_refreshed = refreshed.is_ok();
        match refreshed {
            Ok(outcome) => {
                self.policy.refreshed(facts, started_ms, self.elapsed_ms(), busy_ms, outcome);
                self.status.current_at_ms.store(at_ms, Relaxed);
                self.observe();
                self.log_refresh(action, view, outcome, started.elapsed());
            }
            Err(EtcdDbError::Canceled) => {}
            Err(error) => {
                self.policy.failed(action, self.elapsed_ms(), busy_ms);
                match (error, RefreshPolicy::decide_without_space(action, facts)) {
                    (EtcdDbError::NoSpace, RefreshAction::WritePlaceholder(reason)) => {
                        self.write_placeholder(reason)
                    }
                    (EtcdDbError::NoSpace, _) if was_placeholder => {}
                    // Keep the old database, because it may hold the only intact copy of a record.
                    (error, _) => self.report(Err(error)),
                }
            }
        }
        is_refreshed
    }

    /// Logs a move of one of the member's directories, unless it is `known`. This thread is the one
    /// that looks at them regularly.
    fn warn_if_moved(&self, known: &mut Option<PathBuf>) {
        let moved = self.dir.moved(self.fs.as_ref());
        if let Some(path) = moved.as_ref().filter(|_| moved != *known) {
            log::warn!("this member's directory was moved; a restart will not find its writes",
                "path" => path.display().to_string());
        }
        *known = moved;
    }

    /// Logs a refresh, unless it is one of the small ones that can happen every second.
    fn log_refresh(
        &mut self,
        action: RefreshAction,
        view: &View,
        outcome: Refreshed,
        took: Duration,
    ) {
        let is_small = action == RefreshAction::Refresh && outcome.written_bytes < LOGGED_BYTES_MIN;
        if is_small && self.logged_at.is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
            return;
        }

        self.logged_at = Some(Instant::now());
        log::info!("refreshed member/snap/db", "index" => view.applied().index,
            "revision" => view.revision(), "bytes" => outcome.file_bytes,
            "written-bytes" => outcome.written_bytes, "took" => took);
    }

    /// Replaces the file with a placeholder if the store needs its disk space.
    fn release_space(&mut self) {
        if etcd_db::should_release(&self.budget.store_space(), self.db.bytes()) {
            self.write_placeholder(PlaceholderReason::NoSpace);
        }
    }

    /// Replaces the file with a placeholder.
    fn write_placeholder(&mut self, reason: PlaceholderReason) {
        let written = self.db.write_placeholder(reason);
        self.observe();
        if written.is_ok() {
            log::warn!("replaced member/snap/db with a marker", "reason" => reason.text());
        }
        self.report(written);
    }

    /// See [`etcd_db::guard_version`].
    fn guard(&mut self, view: &View) {
        let guarded = etcd_db::guard_version(self.fs.as_ref(), &self.dir, view);
        self.report(guarded);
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

    fn elapsed_ms(&self) -> u64 {
        millis(self.started.elapsed())
    }
}

/// Limits a refresh to [`RefreshPolicy::BYTES_PER_MS`], so that WAL syncs find the device idle.
struct RefreshThrottle {
    /// When the refresh resumed after its last pause.
    resumed: Instant,
    /// The total length of the pauses.
    slept: Duration,
}

impl RefreshThrottle {
    /// Pauses after a step of `step_bytes`. A slow step earns no credit, which would allow a burst.
    /// Fails if `wait` cancels the refresh.
    fn pause(
        &mut self,
        step_bytes: u64,
        wait: &mut dyn FnMut(Duration) -> bool,
    ) -> Result<(), EtcdDbError> {
        let now = Instant::now();
        let due = Duration::from_micros(step_bytes * 1000 / RefreshPolicy::BYTES_PER_MS);

        let proceeds = wait(due.saturating_sub(now - self.resumed));
        self.resumed = Instant::now();
        self.slept += self.resumed - now;

        if proceeds { Ok(()) } else { Err(EtcdDbError::Canceled) }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
