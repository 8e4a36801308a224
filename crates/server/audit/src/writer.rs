//! Moves lines from the queue to the file, and accounts for those that do not get there.
//!
//! The file is never synced: that would compete with the Raft log for the disk.

use std::io::{self, Write};
use std::time::{Duration, Instant, SystemTime};

use quoin_log::{self as log, RotatedFile};

use crate::queue::{BATCH_BYTES, Queue, Timestamps};

/// The time between two warnings about lost records.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Where lines are written.
pub(crate) trait Output: Write {
    /// See [`RotatedFile::reopen_if_moved`].
    fn reopen_if_moved(&mut self) -> io::Result<bool> {
        Ok(false)
    }
}

impl Output for RotatedFile {
    fn reopen_if_moved(&mut self) -> io::Result<bool> {
        Self::reopen_if_moved(self)
    }
}

pub(crate) struct Writer<W> {
    file: W,
    batch: Vec<u8>,
    /// The file ends within a line.
    is_torn: bool,
    /// The open file is deleted, so a gap must not be reported there.
    is_deleted: bool,
    /// Lost records that the file does not mention yet.
    unreported: u64,
    warned_at: Option<Instant>,
}

impl<W: Output> Writer<W> {
    pub(crate) fn new(file: W, is_torn: bool) -> Self {
        Self { file, batch: Vec::new(), is_torn, is_deleted: false, unreported: 0, warned_at: None }
    }

    /// Writes all that waits.
    pub(crate) fn drain(&mut self, queue: &Queue) {
        let mut batch = std::mem::take(&mut self.batch);
        let dropped = queue.take(&mut batch);
        let mut rest = &batch[..];
        let opened = if rest.is_empty() { Ok(()) } else { self.follow_path() };
        // No record may follow a gap before the gap is reported.
        if let Err(error) =
            opened.and_then(|()| self.report_gap()).and_then(|()| self.write(&mut rest))
        {
            let unwritten = rest.iter().filter(|byte| **byte == b'\n').count() as u64;
            queue.count_lost(unwritten);
            self.lose(unwritten, &error.to_string());
        }
        if dropped > 0 {
            self.lose(dropped, "the file is written more slowly than requests arrive");
            // If this fails, the next batch tries again.
            self.report_gap().ok();
        }
        batch.clear();
        batch.shrink_to(4 * BATCH_BYTES);
        self.batch = batch;
    }

    fn lose(&mut self, records: u64, reason: &str) {
        self.unreported += records;
        if self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            self.warned_at = Some(Instant::now());
            log::warn!("lost records of the audit log",
                "records" => self.unreported, "error" => reason.to_owned());
        }
    }

    /// Continues in a new file if the open one is no longer at its path.
    fn follow_path(&mut self) -> io::Result<()> {
        let reopened = self.file.reopen_if_moved();
        self.is_deleted = reopened.is_err();
        if reopened? {
            log::warn!("reopened the audit log because its file was removed or renamed");
            self.is_torn = false;
            self.write_marker("\"op\":\"AuditReopen\"")?;
        }
        Ok(())
    }

    fn write_marker(&mut self, fields: &str) -> io::Result<()> {
        let mut line = Vec::new();
        Timestamps::default().begin_line(&mut line, SystemTime::now());
        writeln!(line, "{fields}}}")?;
        self.write(&mut &line[..])
    }

    /// Ends a line that was cut off, and says how many records are missing.
    fn report_gap(&mut self) -> io::Result<()> {
        if self.is_deleted {
            return Ok(());
        }
        if self.is_torn {
            self.write(&mut &b"\n"[..])?;
        }
        if self.unreported > 0 {
            self.write_marker(&format!("\"op\":\"AuditLost\",\"records\":{}", self.unreported))?;
            self.unreported = 0;
        }
        Ok(())
    }

    /// Writes lines, and leaves in `rest` what it could not.
    fn write(&mut self, rest: &mut &[u8]) -> io::Result<()> {
        while !rest.is_empty() {
            // The file is rotated between writes, so each is short and ends with a line.
            let newline = rest.iter().skip(BATCH_BYTES).position(|byte| *byte == b'\n');
            let end = newline.map_or(rest.len(), |offset| BATCH_BYTES + offset + 1);
            match self.file.write(&rest[..end]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    self.is_torn = rest[written - 1] != b'\n';
                    *rest = &rest[written..];
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
