//! Writes to a log output on a separate thread, so that an unread pipe or a hung disk blocks no
//! caller.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::record::{CallSite, Level};

/// Lines are dropped while this many bytes are waiting.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// How long a flush waits for the output.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// A bounded queue of lines, and the thread that writes them. Dropping it flushes the lines.
pub(crate) struct LineQueue {
    shared: Arc<SharedLines>,
    thread: Option<JoinHandle<()>>,
}

/// An encoded line, with the record's fields that the journal stores separately.
#[derive(Clone)]
pub(crate) struct EncodedLine {
    pub(crate) text: String,
    pub(crate) level: Level,
    pub(crate) caller: CallSite,
}

#[derive(Default)]
struct SharedLines {
    state: Mutex<WaitingLines>,
    changed: Condvar,
}

#[derive(Default)]
struct WaitingLines {
    lines: VecDeque<EncodedLine>,
    /// The size of `lines` and of the line that is being written.
    bytes: usize,
    /// The number of lines dropped since the last notice.
    dropped: u64,
    is_closed: bool,
}

impl LineQueue {
    /// Starts a thread that passes each line to `write`. `notice` encodes the line that reports a
    /// number of dropped lines.
    pub(crate) fn start(
        mut write: impl FnMut(&EncodedLine) + Send + 'static,
        notice: impl Fn(u64) -> EncodedLine + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::new(SharedLines::default());
        let queue = Arc::clone(&shared);
        let run = move || {
            while let Some(line) = queue.next() {
                write(&line);
                queue.written(&line, &notice);
            }
        };
        let thread = std::thread::Builder::new().name("logger".to_owned()).spawn(run)?;
        Ok(Self { shared, thread: Some(thread) })
    }

    pub(crate) fn push(&self, line: EncodedLine) {
        let mut state = self.shared.state.lock();
        if state.bytes >= QUEUED_BYTES_MAX {
            state.dropped += 1;
            return;
        }
        state.add(line);
        drop(state);
        self.shared.changed.notify_all();
    }

    /// Waits until all lines are written. Returns false if the output takes too long.
    pub(crate) fn flush(&self) -> bool {
        let is_busy = |state: &mut WaitingLines| state.bytes > 0;
        let mut state = self.shared.state.lock();
        self.shared.changed.wait_while_for(&mut state, is_busy, FLUSH_TIMEOUT);
        !is_busy(&mut state)
    }
}

impl Drop for LineQueue {
    fn drop(&mut self) {
        self.shared.state.lock().is_closed = true;
        self.shared.changed.notify_all();
        if self.flush()
            && let Some(thread) = self.thread.take()
        {
            thread.join().ok();
        }
    }
}

impl SharedLines {
    /// Waits for a line. Returns `None` once the queue is closed and empty.
    fn next(&self) -> Option<EncodedLine> {
        let is_idle = |state: &mut WaitingLines| state.lines.is_empty() && !state.is_closed;
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, is_idle);
        state.lines.pop_front()
    }

    fn written(&self, line: &EncodedLine, notice: impl Fn(u64) -> EncodedLine) {
        let mut state = self.state.lock();
        state.bytes -= line.text.len();
        // At the limit, the notices themselves would keep the queue full.
        if state.dropped > 0 && state.bytes < QUEUED_BYTES_MAX / 2 {
            let dropped = std::mem::take(&mut state.dropped);
            state.add(notice(dropped));
        }
        if state.bytes == 0 {
            self.changed.notify_all();
        }
    }
}

impl WaitingLines {
    fn add(&mut self, line: EncodedLine) {
        self.bytes += line.text.len();
        self.lines.push_back(line);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn line(text: String) -> EncodedLine {
        let crate::LogRecord { level, caller, .. } = crate::record!(Info, "");
        EncodedLine { text, level, caller }
    }

    #[test]
    fn blocked_output_drops_lines_and_reports_them() {
        let (output, written) = mpsc::sync_channel(0);
        let write = move |line: &EncodedLine| output.send(line.text.trim().to_owned()).unwrap();
        let queue = LineQueue::start(write, |count| line(format!("{count} dropped"))).unwrap();
        for name in ["a", "b", "c", "d", "e"] {
            queue.push(line(name.to_owned() + &" ".repeat(QUEUED_BYTES_MAX / 2)));
        }
        assert_eq!(written.iter().take(3).collect::<Vec<_>>(), ["a", "b", "3 dropped"]);
    }
}
