//! Confines the threads of an embedded server, so that it neither outlives nor terminates its host.
//!
//! A thread belongs to the scope of the thread that spawned it with [`spawn_thread`] or through a
//! runtime from [`runtime`]. The threads of the `etcd` process belong to no scope.
//!
//! Invariant: every thread of a scope exits soon after the scope is closed.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use quoin_log::Logger;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

thread_local! {
    static CURRENT: RefCell<Option<Scope>> = const { RefCell::new(None) };
}

/// The threads of one embedded server, with their logger and stop signal. Clones share the scope.
#[derive(Clone)]
pub struct Scope(Arc<Shared>);

struct Shared {
    /// Changed only while `state` is locked, so that `changed` misses no change.
    phase: watch::Sender<Phase>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Running,
    /// A graceful shutdown was requested.
    Stopping,
    /// All threads must exit without sending anything more.
    Closed,
}

struct State {
    /// Removed when the last thread has exited, which closes the log outputs.
    logger: Option<Arc<Logger>>,
    threads: usize,
    failure: Option<String>,
}

impl Scope {
    /// Creates a scope whose threads log to `logger`.
    pub fn new(logger: Logger) -> Self {
        let state = Mutex::new(State { logger: Some(Arc::new(logger)), threads: 0, failure: None });
        let phase = watch::Sender::new(Phase::Running);
        Self(Arc::new(Shared { phase, state, changed: Condvar::new() }))
    }

    /// Returns the scope of the calling thread.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
    }

    /// Spawns a thread in this scope.
    ///
    /// # Errors
    /// Fails if the operating system cannot create the thread.
    pub fn spawn<T: Send + 'static>(
        &self,
        name: &str,
        body: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<JoinHandle<T>> {
        self.0.state.lock().threads += 1;
        let counted = CountedThread(self.clone());
        thread::Builder::new().name(name.to_owned()).spawn(move || {
            let counted = counted;
            let _entered = Entered::new(&counted.0);
            body()
        })
    }

    /// Requests a graceful shutdown.
    pub fn request_stop(&self) {
        self.advance(Phase::Stopping);
    }

    /// Makes all threads exit without a graceful shutdown.
    pub fn close(&self) {
        self.advance(Phase::Closed);
    }

    /// Closes the scope because of a fatal error. Only the first reason is kept.
    pub fn fail(&self, reason: String) {
        self.0.state.lock().failure.get_or_insert(reason);
        self.close();
    }

    /// Returns the reason of the first fatal error.
    pub fn failure(&self) -> Option<String> {
        self.0.state.lock().failure.clone()
    }

    /// Blocks until all threads have finished their work. Must be called from outside the scope.
    pub fn wait(&self) {
        let mut state = self.0.state.lock();
        self.0.changed.wait_while(&mut state, |state| state.threads > 0);
        state.logger = None;
    }

    fn is_closed(&self) -> bool {
        *self.0.phase.borrow() == Phase::Closed
    }

    fn advance(&self, to: Phase) {
        let _state = self.0.state.lock();
        self.0.phase.send_modify(|phase| *phase = to.max(*phase));
        self.0.changed.notify_all();
    }

    fn enter(&self) {
        quoin_log::set_thread_logger(self.0.state.lock().logger.clone());
        CURRENT.set(Some(self.clone()));
    }
}

impl std::fmt::Debug for Scope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scope").finish_non_exhaustive()
    }
}

/// Counts a thread from before it is spawned until it has finished, or has failed to start.
struct CountedThread(Scope);

impl Drop for CountedThread {
    fn drop(&mut self) {
        self.0.0.state.lock().threads -= 1;
        self.0.0.changed.notify_all();
    }
}

/// Keeps the calling thread in a scope.
struct Entered;

impl Entered {
    fn new(scope: &Scope) -> Self {
        scope.enter();
        Self
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        quoin_log::set_thread_logger(None);
        CURRENT.set(None);
    }
}

/// Returns whether the calling thread belongs to an embedded server.
pub fn is_embedded() -> bool {
    Scope::current().is_some()
}

/// Returns whether the calling thread's scope is closed.
pub fn is_closed() -> bool {
    CURRENT.with_borrow(|current| current.as_ref().is_some_and(Scope::is_closed))
}

/// Spawns a thread in the calling thread's scope, if it has one.
///
/// # Errors
/// Fails if the operating system cannot create the thread.
pub fn spawn_thread<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    match Scope::current() {
        Some(scope) => scope.spawn(name, body),
        None => thread::Builder::new().name(name.to_owned()).spawn(body),
    }
}

/// Builds a single-threaded runtime whose blocking pool belongs to the calling thread's scope.
/// Dropping the runtime joins the pool.
///
/// # Errors
/// Fails if file descriptors are exhausted.
pub fn runtime() -> io::Result<Runtime> {
    let mut builder = Builder::new_current_thread();
    if let Some(scope) = Scope::current() {
        builder.on_thread_start(move || scope.enter());
    }
    builder.enable_all().build()
}

/// Sleeps for `time`. Returns false as soon as the calling thread's scope is closed.
pub fn sleep(time: Duration) -> bool {
    let Some(scope) = Scope::current() else {
        thread::sleep(time);
        return true;
    };

    let mut state = scope.0.state.lock();
    scope.0.changed.wait_while_for(&mut state, |_| !scope.is_closed(), time);
    !scope.is_closed()
}

/// Completes when the calling thread's scope is stopping or closed, and never without a scope.
pub async fn stop_requested() {
    reached(Phase::Stopping).await;
}

/// Completes when the calling thread's scope is closed, and never without a scope.
pub async fn closed() {
    reached(Phase::Closed).await;
}

async fn reached(wanted: Phase) {
    let Some(scope) = Scope::current() else { return std::future::pending().await };
    scope.0.phase.subscribe().wait_for(|phase| *phase >= wanted).await.ok();
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::AbortOnPanic;

    #[test]
    fn panic_closes_only_its_own_scope() {
        let [failing, other] = [(); 2].map(|()| Scope::new(Logger::early()));
        let (sender, results) = mpsc::channel();
        let body = move || {
            spawn_thread("sleeper", move || sender.send(sleep(Duration::MAX))).unwrap();
            let critical = || {
                let _abort = AbortOnPanic;
                panic!("an invariant broke");
            };
            runtime().unwrap().block_on(async { tokio::task::spawn_blocking(critical).await.ok() });
        };
        failing.spawn("main", body).unwrap();
        failing.wait();
        assert_eq!(results.try_recv(), Ok(false), "the sleeper was woken, and has finished");
        assert!(failing.failure().unwrap().contains("panicked"));
        assert!(!other.is_closed() && !is_embedded());
    }
}
