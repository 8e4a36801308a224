//! Backups, restores and recoveries.

mod backup_safety;
mod offline_backup;
mod point_in_time;
mod prefix_restore;
mod recovery;
mod salvage;
mod undo;
