//! The `etcd` server process: startup, shutdown, client connections, HTTP and network threads.
//!
//! The modules, in reading order:
//! - [`configure`] loads the configuration, and [`boot`] starts and stops the member.
//! - [`signals`] handles Unix signals, and `notify` reports to systemd.
//! - `tls`, `serve`, `gateway` and `http` implement the client port.
//! - `compactor` schedules automatic compactions.
//! - `exporter` renders the metrics page.
//! - `memory` returns unused memory to the operating system.
//! - [`subcommand`] dispatches the commands that do not run a member, and `about` generates the man
//!   page and shell completions.
//!
//! See `quoin-grpc` for the RPC handlers.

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
