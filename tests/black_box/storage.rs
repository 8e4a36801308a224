//! A member's files and disk, and their faults.

mod compat;
mod copies;
pub(crate) mod damage;
mod deleted_files;
mod etcd_db;
mod file_owners;
pub(crate) mod full_disk;
mod hung_disk;
mod kills;
mod power;
mod repairs;
pub(crate) mod short_log;
