//! Tests the data directory through its public API, with real nodes.

#![cfg(test)]

mod base;
mod budget;
mod defragment;
mod etcd_db;
mod export;
mod fixtures;
mod hidden_limits;
mod import;
mod plan;
mod rebuild;
mod received;
mod salvage;
mod versions;
