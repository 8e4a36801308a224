//! Tests the data directory through its public API, with real nodes.

mod base;
mod etcd_db;
mod export;
mod fixtures;
mod import;
mod rebuild;
mod received;
mod salvage;
