//! The etcd process: the way up and down, connections, HTTP, network threads.
//!
//! In reading order: [`configure`] (what the operator says), [`boot`] (the way up and down),
//! [`signals`] and `notify` (what the operating system and a service manager say and are told),
//! `tls`, `serve`, `gateway` and `http` (the client port), `compactor` (how much is kept),
//! `exporter` (the page of metrics), `memory` (what the allocator keeps). [`subcommand`] runs no
//! member, and `about` writes the manual page and completions.
//!
//! Not here: what a call of gRPC does (the crate `quoin-grpc`), consensus and its threads,
//! replicated state, peers, file formats.

mod about;
mod backup;
pub mod boot;
mod clock;
mod compactor;
pub mod configure;
mod db_status;
mod exporter;
mod gateway;
mod http;
mod memory;
mod notify;
mod program;
mod serve;
pub mod signals;
pub mod subcommand;
mod tls;

pub use program::main;
