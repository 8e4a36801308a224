//! The `etcd` process: configuration, startup, background tasks and shutdown.
//!
//! - [`configure`] loads the configuration, and [`boot`] starts and stops the member.
//! - [`check`] examines a configuration without starting a member.
//! - [`signals`] handles Unix signals, and `notify` reports to systemd.
//! - `compactor` schedules automatic compactions.
//! - [`subcommand`] dispatches the commands that do not run a member, and `about` generates the man
//!   page and shell completions.
//!
//! See `quoin-frontend` for the client port, `quoin-grpc` for the RPC handlers, and `quoin-embed`
//! to run a member inside an application.

mod about;
mod backup;
mod bitnami;
pub mod boot;
pub mod check;
mod compactor;
pub mod configure;
mod disk_space;
mod memory;
mod network;
mod notify;
mod program;
pub mod signals;
pub mod subcommand;

pub use program::main;
