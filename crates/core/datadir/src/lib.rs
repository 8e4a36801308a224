//! The owner of a member's data directory: what happens to its files at startup, and who may use
//! its disk space.
//!
//! ```text
//! <data-dir>/member/wal/     the WAL, in etcd's format; it may be on another volume
//! <data-dir>/member/store/   checkpoints, their segments and their lineage files
//! <data-dir>/member/snap/    etcd's database, or quoin's copy in that format
//! <data-dir>/member/*        markers
//! ```
//!
//! A start has three steps: [`scan()`] reads an [`Inventory`](inventory::Inventory), the pure
//! [`plan`](plan::plan) decides, and `execute` acts. [`open()`] runs them for the server, the
//! simulator and `etcdutl recover`. The tools that only read use [`newest_state`].
//!
//! Suggested reading order:
//! - [`inventory`], [`Marker`], [`plan`]: the facts and the decisions.
//! - `sync`, `scan`, `execute`: the I/O.
//! - [`lineage`], `import`, [`rebuild`], `force_new_cluster`, [`autopilot`]: single steps.
//! - [`choice`], for the operator's decisions about histories.
//! - [`repeated_force`], for `--force-new-cluster` at a second start.
//! - [`short_log`], for a log that has lost its end.
//! - [`budget`], for disk space.
//! - [`etcd_db`], for `member/snap/db`.
//! - [`defragment()`], for the compacted values of a stopped member.
//! - [`export`], [`restored`], [`salvage`]: directories for etcd, from a snapshot, and from corrupt
//!   files.

#![warn(clippy::wildcard_enum_match_arm)]

pub mod autopilot;
pub mod budget;
pub mod choice;
mod convert;
mod data_dir;
mod defragment;
mod error;
pub mod etcd_db;
mod execute;
pub mod export;
mod files;
mod force_new_cluster;
mod import;
pub mod inventory;
pub mod lineage;
mod marker;
mod open;
pub mod plan;
pub mod rebuild;
pub mod repeated_force;
pub mod restored;
pub mod salvage;
mod scan;
pub mod short_log;
mod sync;

pub use budget::Budget;
pub use convert::data_of;
pub use data_dir::DataDir;
pub use defragment::{DefragmentError, defragment};
pub use error::{MismatchError, RecoverError};
pub use files::kept_directories;
pub use force_new_cluster::{FORCED_REQUEST_ID, OtherMembers};
pub use import::{Imported, TakeoverError, match_running_log};
pub use lineage::{scrub_checkpoint, write_checkpoint};
pub use marker::Marker;
pub use open::{Bootstrap, Opened, RecoveredSnapshots, newest_state, open, set_aside_if_removed};
pub use rebuild::{Rebuild, RebuildError};
pub use scan::{Scan, is_quoin_member, scan};
