//! A member's data directory: what happens to its files at startup and in the offline tools.

#![warn(clippy::wildcard_enum_match_arm)]

pub mod autopilot;
mod base;
pub mod budget;
mod convert;
mod data_dir;
mod error;
pub mod etcd_db;
pub mod export;
mod files;
mod force_new_cluster;
mod import;
pub mod lineage;
mod marker;
mod open;
pub mod rebuild;
mod received;
pub mod restored;
pub mod salvage;

pub use base::newest_state;
pub use budget::Budget;
pub use convert::data_of;
pub use data_dir::DataDir;
pub use error::{MismatchError, RecoverError};
pub use files::kept_directories;
pub use force_new_cluster::{OtherMembers, forced_path};
pub use import::{Imported, TakeoverError, import};
pub use lineage::{scrub_checkpoint, write_checkpoint};
pub use marker::Marker;
pub use open::{Bootstrap, Opened, check_no_log_lost, open};
pub use rebuild::{Rebuild, RebuildError};
pub use received::RecoveredSnapshots;
