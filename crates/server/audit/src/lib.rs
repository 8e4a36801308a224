//! The audit log: one line of JSON for each request of a client.
//!
//! ```json
//! {"ts":"2026-01-02T15:04:05.000006Z","op":"Put","remote":"10.0.0.7:51234","key":"a",
//!  "user":"alice","revision":7,"result":"OK"}
//! ```
//!
//! The thread that serves a request fills a [`Record`] and appends it to the `queue`. One thread
//! moves the queue to the file (`writer`). A process has one audit log, as it has one logger.
//!
//! Invariants:
//! - No request waits for the file.
//! - Lines are in the order in which their records ended.
//! - Where records were lost, the next line says how many.
//!
//! Not here: what is recorded of which request.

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

use quoin_log::{self as log, Clock, RotatedFile, Rotation};

pub use queue::Counts;
use queue::Queue;
pub use record::Record;
use writer::Writer;

/// How long a process that stops waits for the last lines to be written.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(5);

static QUEUE: OnceLock<Queue> = OnceLock::new();

/// The open audit log of this process. Dropping it writes what is left.
#[derive(Debug)]
pub struct AuditLog {
    queue: &'static Queue,
    closed: mpsc::Receiver<()>,
}

impl AuditLog {
    /// Opens the file and starts the thread that writes it. Call it once.
    ///
    /// # Errors
    /// If the file cannot be opened or the thread cannot be started.
    pub fn open(path: &Path, mut rotation: Rotation) -> io::Result<Self> {
        // A pipe, or a link such as /dev/stdout, is not ours to rename.
        if fs::symlink_metadata(path).is_ok_and(|found| !found.is_file()) {
            rotation.max_bytes = u64::MAX;
        }
        let file = RotatedFile::open(path, rotation, Clock::system())?;
        let mut writer = Writer::new(file, ends_within_line(path).unwrap_or(false));
        let queue = QUEUE.get_or_init(Queue::default);
        Record::begin(queue, "AuditStart", None).end("OK");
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
        Record::begin(self.queue, "AuditStop", None).end("OK");
        self.queue.close();
        if self.closed.recv_timeout(CLOSE_WAIT_MAX).is_err() {
            log::warn!("stopped before the audit log was written to its end");
        }
    }
}

/// Begins the record of a request, if this process has an audit log.
#[inline]
pub fn begin(operation: &str, remote: Option<SocketAddr>) -> Option<Record> {
    QUEUE.get().map(|queue| Record::begin(queue, operation, remote))
}

/// Returns what became of the records so far.
pub fn counts() -> Counts {
    QUEUE.get().map(Queue::counts).unwrap_or_default()
}

/// Whether a crash or a full disk has cut off the last line of a file.
fn ends_within_line(path: &Path) -> io::Result<bool> {
    let Some(offset) = fs::metadata(path)?.len().checked_sub(1) else { return Ok(false) };
    let mut last = [0];
    File::open(path)?.read_exact_at(&mut last, offset)?;
    Ok(last != *b"\n")
}
