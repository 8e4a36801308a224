//! Frees the blocks of removed files on a thread of its own, so that no request waits for that.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};
use std::time::Duration;

use quoin_critical_task::{AbortOnPanic, spawn_thread};
use quoin_vfs::Reclaimer;

/// How often the reclaimer checks whether a removed file is still in use.
const RECLAIM_POLL: Duration = Duration::from_millis(100);

/// A thread that frees the blocks of removed files one by one, until this is dropped.
pub(crate) struct ReclaimThread {
    is_stopped: Arc<AtomicBool>,
    thread: Thread,
}

impl ReclaimThread {
    pub(crate) fn start() -> std::io::Result<Self> {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let shared = Arc::clone(&is_stopped);
        let handle = spawn_thread("reclaim", move || reclaim(&shared))?;
        Ok(Self { is_stopped, thread: handle.thread().clone() })
    }
}

impl Drop for ReclaimThread {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        self.thread.unpark();
    }
}

/// Frees the disk blocks of removed files one by one. Polls while one is still in use.
fn reclaim(is_stopped: &AtomicBool) {
    let _abort = AbortOnPanic;
    let mut reclaimer = Reclaimer::start();
    while !is_stopped.load(Ordering::SeqCst) {
        while reclaimer.step() {}

        if reclaimer.is_idle() {
            thread::park();
        } else {
            thread::park_timeout(RECLAIM_POLL);
        }
    }
}
