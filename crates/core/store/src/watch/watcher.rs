//! The state of a single watcher: its keys, options and progress.

use super::matcher::WatchedKeys;

/// Identifies a stream within a `WatchHub`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchStreamId(pub(super) usize);

/// A watcher of a key or key range on a stream.
#[derive(Debug)]
pub(super) struct WatcherState {
    pub(super) stream: WatchStreamId,
    /// The client-visible watch ID. Unique only within the stream.
    pub(super) id: i64,
    pub(super) keys: WatchedKeys,
    /// The lowest revision that may still be sent to this watcher. For a current watcher, this can
    /// lag behind the published revision.
    pub(super) next: i64,
    /// The revision from which its client would resume it.
    pub(super) resumes_at: i64,
    /// The last revision that burst detection counted for this watcher in its stream's
    /// `due_responses`.
    pub(super) last_due: i64,
    /// Whether the watcher is catching up from the history.
    pub(super) is_lagging: bool,
    /// Whether no events were sent since the last progress interval.
    pub(super) is_idle: bool,
    pub(super) options: WatcherOptions,
}

/// The filters and flags from a watcher's create request.
#[derive(Clone, Copy, Debug)]
pub(super) struct WatcherOptions {
    pub(super) puts: bool,
    pub(super) deletes: bool,
    /// Whether events include the previous key-value pair.
    pub(super) previous: bool,
    /// Whether a large response may be split into fragments.
    pub(super) fragments: bool,
    /// Whether to send periodic progress notifications while idle.
    pub(super) progress: bool,
}

impl WatcherOptions {
    /// Returns whether the filters pass a deletion, or else a put.
    pub(super) fn wants(self, is_delete: bool) -> bool {
        if is_delete { self.deletes } else { self.puts }
    }
}

/// The reason that the server canceled a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CancelReason {
    /// A compaction at this revision removed events that the watcher had not received.
    Compacted(i64),
    /// The watcher's events are unreadable, too large to send, or not its user's to read.
    Failed(&'static str),
}
