//! Maps revisions to wall-clock times, for `etcdctl undo --at` and `history`.
//!
//! Log entries have no timestamps, and apply cannot read a clock. Each member therefore samples its
//! own revision, outside the replicated state, and records two bounds:
//!
//! - A revision that the member has applied was committed before the current time.
//! - A revision that a linearizable read does not include was committed after that read started.
//!
//! Both hold on a member that lags, is partitioned or was down. Such a member has wider bounds, not
//! wrong ones, and so does one that loses part of its file. The caller passes in all times.

mod file;
#[cfg(test)]
mod tests;
mod timeline;

pub use file::{TimesFile, TimesUpdate};
pub use timeline::{RevisionMark, RevisionTimeline};
