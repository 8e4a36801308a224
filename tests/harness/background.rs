//! A thread that works until the test stops it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

/// Handle to the thread. Dropping it signals the thread to stop, without waiting.
#[derive(Debug)]
pub struct Background<T> {
    running: Running,
    thread: Option<JoinHandle<T>>,
}

/// Reports whether a thread should continue.
#[derive(Clone, Debug, Default)]
pub struct Running(Arc<AtomicBool>);

impl Running {
    /// Returns false once the test has stopped the thread.
    pub fn is_on(&self) -> bool {
        !self.0.load(Ordering::Relaxed)
    }
}

impl<T: Send + 'static> Background<T> {
    /// Runs `work` on a new thread.
    pub fn spawn(work: impl FnOnce(Running) -> T + Send + 'static) -> Self {
        let running = Running::default();
        let shared = running.clone();
        Self { running, thread: Some(std::thread::spawn(|| work(shared))) }
    }

    /// Like `spawn`, with a runtime of its own.
    pub fn spawn_async(work: impl AsyncFnOnce(Running) -> T + Send + 'static) -> Self {
        Self::spawn(|running| runtime().block_on(work(running)))
    }

    /// Stops the thread, and returns its result.
    ///
    /// # Panics
    /// If the thread has panicked.
    pub fn stop(mut self) -> T {
        let thread = self.thread.take().expect("a thread is stopped once");
        drop(self);
        thread.join().expect("the thread does not panic")
    }
}

impl<T> Drop for Background<T> {
    fn drop(&mut self) {
        self.running.0.store(true, Ordering::Relaxed);
    }
}

/// Builds a single-threaded tokio runtime for a test's RPCs.
///
/// # Panics
/// If the runtime cannot be built.
pub fn runtime() -> tokio::runtime::Runtime {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a current-thread runtime can be built")
}
