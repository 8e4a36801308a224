//! Simulates a hung, slow or lying disk for one process by altering its system calls with `strace`.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::Pid;

use crate::wait;

/// Delays or skips a process's syncs or writes until dropped.
#[derive(Debug)]
pub struct HungDisk {
    strace: Child,
}

impl HungDisk {
    /// Blocks each `fsync` and `fdatasync` of `process` for longer than any wait of a test.
    ///
    /// # Panics
    /// See [`HungDisk::under`].
    pub fn hang(process: Pid) -> Self {
        Self::under(process, 10 * wait::DEADLINE)
    }

    /// Blocks each `fsync` and `fdatasync` of `process` for up to `longest`.
    ///
    /// # Panics
    /// If strace is missing or cannot attach, since the test would then prove nothing.
    pub fn under(process: Pid, longest: Duration) -> Self {
        Self::delay("fsync,fdatasync", process, longest)
    }

    /// Like [`HungDisk::hang`], but only for `fsync`. That stops checkpoints, while the WAL
    /// continues within its segment.
    ///
    /// # Panics
    /// See [`HungDisk::under`].
    pub fn hang_checkpoints(process: Pid) -> Self {
        Self::delay("fsync", process, 10 * wait::DEADLINE)
    }

    /// Delays each `pwrite64` of `process` by `write`.
    ///
    /// # Panics
    /// See [`HungDisk::under`].
    pub fn slow_under(process: Pid, write: Duration) -> Self {
        Self::delay("pwrite64", process, write)
    }

    /// Makes each `fsync` and `fdatasync` of `process` succeed without any effect.
    ///
    /// # Panics
    /// See [`HungDisk::under`].
    pub fn ignore_syncs(process: Pid) -> Self {
        Self::inject("fsync,fdatasync", process, "retval=0")
    }

    /// Delays only the syncs of quoin's log thread, so that other files can overtake the WAL.
    /// Returns during the first delay, so a client must be writing.
    ///
    /// # Panics
    /// If `process` has no such thread, or strace does not attach.
    pub fn under_log(process: Pid, time: Duration) -> Self {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", process.as_raw_nonzero()));
        let mut tasks = tasks.expect("the process is running").flatten();
        let read = |path: PathBuf| std::fs::read_to_string(path).unwrap_or_default();
        let thread = tasks.find(|task| read(task.path().join("comm")) == "log\n");
        let thread = thread.expect("the process has a log thread");

        let mut command = Command::new("strace");
        command.args(["-qq", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e"]);
        command.arg(format!("inject=fsync,fdatasync:delay_enter={}", time.as_micros()));
        command.arg("-p").arg(thread.file_name()).stdin(Stdio::null());
        let disk = Self { strace: command.spawn().expect("strace is installed") };

        // A sync can still pass between the attachment and the first stop.
        let status = || read(thread.path().join("status"));
        wait::until("strace holds the log thread", || status().contains("(tracing stop)"));
        disk
    }

    fn delay(calls: &str, process: Pid, time: Duration) -> Self {
        Self::inject(calls, process, &format!("delay_enter={}", time.as_micros()))
    }

    fn inject(calls: &str, process: Pid, effect: &str) -> Self {
        let inject = format!("inject={calls}:{effect}");
        let mut command = Command::new("strace");
        command.args(["-f", "-qq", "-o", "/dev/null", "-e", &format!("trace={calls}")]);
        command.args(["-e", &inject, "-p", &process.as_raw_nonzero().to_string()]);
        let strace = command.stdin(Stdio::null()).spawn();
        let mut hung = Self { strace: strace.unwrap_or_else(|error| panic!("strace: {error}")) };
        wait::until("strace has attached", || {
            let status = hung.strace.try_wait().expect("waiting for a child process succeeds");
            assert!(status.is_none(), "strace cannot trace the process: {status:?}");
            is_traced(process)
        });
        hung
    }
}

/// Detaches strace, which lets the blocked system calls complete.
impl Drop for HungDisk {
    fn drop(&mut self) {
        // The kernel detaches a dead tracer. On SIGTERM, strace can hang if the process was killed.
        self.strace.kill().ok();
        self.strace.wait().ok();
    }
}

/// Returns whether a tracer is attached to every thread of `process`.
fn is_traced(process: Pid) -> bool {
    let tasks = PathBuf::from(format!("/proc/{}/task", process.as_raw_nonzero()));
    let tasks = std::fs::read_dir(tasks).expect("the process is running");
    tasks.flatten().all(|task| {
        // A thread that just exited has no status file and counts as traced.
        let status = std::fs::read_to_string(task.path().join("status")).unwrap_or_default();
        !status.contains("TracerPid:\t0\n")
    })
}
