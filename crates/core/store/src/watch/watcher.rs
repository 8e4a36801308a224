//! One watcher: what it wants, and how far it has come.

use super::matcher::Keys;

/// A stream of a hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchStreamId(pub(super) usize);

/// One watcher.
#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) stream: WatchStreamId,
    /// The ID by which its client knows it. Other streams may have the same one.
    pub(super) id: i64,
    pub(super) keys: Keys,
    /// The watcher is never sent an event from before this revision: it was offered all of them, or
    /// does not want them. Of a synced watcher, the published revision may be ahead of this.
    pub(super) next: i64,
    /// The last revision that was counted for it among its stream's due responses.
    pub(super) last_due: i64,
    /// Whether its stream reads the history for it.
    pub(super) is_unsynced: bool,
    /// Whether nothing was sent since the last time that progress was due.
    pub(super) is_idle: bool,
    pub(super) options: WatcherOptions,
}

/// What a watcher wants, besides its keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct WatcherOptions {
    pub(super) puts: bool,
    pub(super) deletes: bool,
    /// The value before each event.
    pub(super) previous: bool,
    /// Whether a large response may come in parts.
    pub(super) fragments: bool,
    /// Progress notifications while there are no events.
    pub(super) progress: bool,
}

/// Why the server cancels a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CancelReason {
    /// A compaction at this revision took events that the watcher has not been sent.
    Compacted(i64),
    /// Its events cannot be read or sent.
    Failed(&'static str),
}
