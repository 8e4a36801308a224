//! Aborts the process when a critical thread or task panics.
//!
//! By default, tokio catches a task's panic and keeps running, so the responses and connections
//! that depend on the task hang silently. Aborting is safer: the member is restarted, and its
//! clients fail over in the meantime.
//!
//! Tasks that serve a single connection or request do not need this, because their client sees the
//! failure.
//!
//! An embedded server runs in a [`Scope`]. A panic closes the scope and spares the process.

mod scope;

use std::thread;

use tokio::task::JoinHandle;

pub use scope::{
    Scope, closed, is_closed, is_embedded, runtime, sleep, spawn_thread, stop_requested,
};

/// A guard that aborts the process, or fails the thread's scope, if it is dropped during a panic.
#[derive(Debug)]
pub struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        let Some(scope) = Scope::current() else {
            quoin_log::flush();
            std::process::abort()
        };
        scope.fail(format!("thread {} panicked", thread::current().name().unwrap_or("unnamed")));
    }
}

/// Spawns a task that aborts the process if it panics. Canceling the task is safe.
pub fn spawn<F>(task: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send,
{
    tokio::spawn(guarded(task))
}

/// Wraps a future so that its panic aborts the process, for callers that spawn it themselves.
pub async fn guarded<F: Future>(task: F) -> F::Output {
    let _abort = AbortOnPanic;
    task.await
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;

    use super::*;

    const CHILD: &str = "QUOIN_TEST_VITAL_CHILD";
    const SIGABRT: i32 = 6;

    /// If the task that delivers a network thread's responses panicked, all clients of that thread
    /// would hang. The test re-runs itself in a child process, which must abort.
    #[test]
    fn panic_in_a_critical_task_aborts_the_process() {
        if std::env::var_os(CHILD).is_some() {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(async {
                let aborted = spawn(std::future::pending::<()>());
                aborted.abort();
                assert!(aborted.await.is_err(), "cancellation is not a panic");
                spawn(async { panic!("an invariant broke") }).await.ok();
            });
            return;
        }
        let own = std::env::current_exe().expect("the test binary has a path");
        let mut child = Command::new(own);
        child.args(["--exact", "tests::panic_in_a_critical_task_aborts_the_process"]);
        let output = child.env(CHILD, "1").output().expect("the test binary runs");
        assert_eq!(output.status.signal(), Some(SIGABRT), "{output:?}");
    }
}
