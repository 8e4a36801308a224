//! Drains the queue to the audit log file and accounts for lost records.
//!
//! The file is never synced, because that would compete with the WAL for the disk.

use std::io::{self, Write};
use std::time::{Duration, Instant, SystemTime};

use quoin_log::{self as log, RotatedFile};

use crate::queue::{AuditQueue, BATCH_BYTES, Timestamps};

/// Minimum interval between warnings about lost records.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Destination of audit lines.
pub(crate) trait AuditSink: Write {
    /// See [`RotatedFile::reopen_if_moved`].
    fn reopen_if_moved(&mut self) -> io::Result<bool> {
        Ok(false)
    }
}

impl AuditSink for RotatedFile {
    fn reopen_if_moved(&mut self) -> io::Result<bool> {
        Self::reopen_if_moved(self)
    }
}

pub(crate) struct AuditWriter<W> {
    file: W,
    batch: Vec<u8>,
    /// Whether the file's last line is incomplete.
    is_torn: bool,
    /// Whether the open file was deleted and reopening failed. Gap notices must not be written to
    /// it.
    is_deleted: bool,
    /// Number of lost records not yet reported in the file.
    unreported: u64,
    warned_at: Option<Instant>,
}

impl<W: AuditSink> AuditWriter<W> {
    pub(crate) fn new(file: W, is_torn: bool) -> Self {
        Self { file, batch: Vec::new(), is_torn, is_deleted: false, unreported: 0, warned_at: None }
    }

    /// Writes all queued lines.
    pub(crate) fn drain(&mut self, queue: &AuditQueue) {
        let mut batch = std::mem::take(&mut self.batch);
        let dropped = queue.take(&mut batch);

        let mut rest = &batch[..];
        let opened = if rest.is_empty() { Ok(()) } else { self.reopen_if_needed() };
        // Write the gap notice first, so that no record follows an unreported gap.
        let written = opened.and_then(|()| self.report_gap()).and_then(|()| self.write(&mut rest));
        if let Err(error) = written {
            let unwritten = rest.iter().filter(|byte| **byte == b'\n').count() as u64;
            queue.count_lost(unwritten);
            self.record_loss(unwritten, &error.to_string());
        }

        if dropped > 0 {
            self.record_loss(dropped, "requests arrive faster than the audit log can be written");
            // On failure, the next batch retries.
            self.report_gap().ok();
        }

        batch.clear();
        batch.shrink_to(4 * BATCH_BYTES);
        self.batch = batch;
    }

    fn record_loss(&mut self, records: u64, reason: &str) {
        self.unreported += records;
        if self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            self.warned_at = Some(Instant::now());
            log::warn!("lost audit log records",
                "records" => self.unreported, "error" => reason.to_owned());
        }
    }

    /// Reopens the log if the open file was renamed or deleted.
    fn reopen_if_needed(&mut self) -> io::Result<()> {
        let reopened = self.file.reopen_if_moved();
        self.is_deleted = reopened.is_err();
        if reopened? {
            log::warn!("reopened the audit log because its file was removed or renamed");
            self.is_torn = false;
            self.write_notice("\"op\":\"AuditReopen\"")?;
        }
        Ok(())
    }

    fn write_notice(&mut self, fields: &str) -> io::Result<()> {
        let mut line = Vec::new();
        Timestamps::default().begin_line(&mut line, SystemTime::now());
        writeln!(line, "{fields}}}")?;
        self.write(&mut &line[..])
    }

    /// Terminates an incomplete last line, then writes an `AuditLost` notice if records were lost.
    fn report_gap(&mut self) -> io::Result<()> {
        if self.is_deleted {
            return Ok(());
        }
        if self.is_torn {
            self.write(&mut &b"\n"[..])?;
        }
        if self.unreported > 0 {
            self.write_notice(&format!("\"op\":\"AuditLost\",\"records\":{}", self.unreported))?;
            self.unreported = 0;
        }
        Ok(())
    }

    /// Writes the lines in `rest`. On error, `rest` holds the unwritten bytes.
    fn write(&mut self, rest: &mut &[u8]) -> io::Result<()> {
        while !rest.is_empty() {
            // Rotation happens between writes, so keep each write short and end it at a line
            // boundary.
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
