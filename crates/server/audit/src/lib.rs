//! The audit log: one line of JSON per client request.
//!
//! ```json
//! {"ts":"2026-01-02T15:04:05.000006Z","op":"Put","remote":"10.0.0.7:51234","key":"a",
//!  "user":"alice","revision":7,"result":"OK"}
//! ```
//!
//! The thread that serves a request fills in a [`AuditRecord`] and appends it to the `queue`. A
//! dedicated thread drains the queue to the file (`writer`). The audit log is process-wide, like
//! the logger. Callers decide which fields to record.
//!
//! Invariants:
//! - Requests never block on file I/O.
//! - Lines appear in the order in which their records were completed.
//! - If records are lost, the next line reports how many.

mod queue;
mod record;
#[cfg(test)]
mod tests;
mod writer;

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{OnceLock, mpsc};
use std::time::Duration;

use quoin_log::{self as log, LogClock, RotatedFile, Rotation};

use queue::AuditQueue;
pub use queue::RecordCounts;
pub use record::AuditRecord;
use writer::AuditWriter;

/// Maximum time that shutdown waits for the queued lines to be written.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(5);

static QUEUE: OnceLock<AuditQueue> = OnceLock::new();

/// Handle to the process-wide audit log. Dropping it flushes the queued records.
#[derive(Debug)]
pub struct AuditLog {
    queue: &'static AuditQueue,
    closed: mpsc::Receiver<()>,
}

impl AuditLog {
    /// Opens the log file and spawns the writer thread. Call at most once per process.
    ///
    /// # Errors
    /// Fails if the file cannot be opened or the thread cannot be spawned.
    pub fn open(path: &Path, mut rotation: Rotation) -> io::Result<Self> {
        // Rotation renames the file, so disable it for pipes and for symlinks such as /dev/stdout.
        if fs::symlink_metadata(path).is_ok_and(|found| !found.is_file()) {
            rotation.max_bytes = u64::MAX;
        }
        let file = RotatedFile::open(path, rotation, LogClock::system())?;
        let mut writer = AuditWriter::new(file, has_partial_last_line(path).unwrap_or(false));
        let queue = QUEUE.get_or_init(AuditQueue::default);
        AuditRecord::begin(queue, "AuditStart", None).end("OK");
        let (done, closed) = mpsc::channel();
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || {
            while queue.wait() {
                writer.drain(queue);
            }
            writer.drain(queue);
            done.send(()).ok();
        })?;
        Ok(Self { queue, closed })
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        AuditRecord::begin(self.queue, "AuditStop", None).end("OK");
        self.queue.close();
        if self.closed.recv_timeout(CLOSE_WAIT_MAX).is_err() {
            log::warn!("timed out flushing the audit log at shutdown");
        }
    }
}

/// Starts the record of a request. Returns `None` if audit logging is disabled.
#[inline]
pub fn begin(operation: &str, remote: Option<SocketAddr>) -> Option<AuditRecord> {
    QUEUE.get().map(|queue| AuditRecord::begin(queue, operation, remote))
}

/// Returns the number of records submitted and lost so far.
pub fn counts() -> RecordCounts {
    QUEUE.get().map(AuditQueue::counts).unwrap_or_default()
}

/// Returns whether the file's last line is incomplete, as after a crash or a full disk.
fn has_partial_last_line(path: &Path) -> io::Result<bool> {
    let Some(offset) = fs::metadata(path)?.len().checked_sub(1) else { return Ok(false) };
    let mut last = [0];
    File::open(path)?.read_exact_at(&mut last, offset)?;
    Ok(last != *b"\n")
}
