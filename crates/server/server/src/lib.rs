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
//!
//! Where to look:
//! - `boot::blank`, `boot::bootstrap`, `boot::discovery`, `boot::srv` and `boot::autopilot`: a
//!   start without data.
//! - `boot::client_port` and `boot::shutdown`: readiness, and the order of a stop.
//! - `boot::db_follower` and `boot::revision_times`: the tasks that write those files.
//! - `boot::host`: what an embedding application provides. `memory`: the memory limit.
//! - `allocator`: how freed memory returns to the operating system.

mod about;
mod allocator;
mod backup;
pub mod boot;
pub mod check;
mod compactor;
pub mod configure;
mod disk_space;
mod memory;
mod network;
mod notify;
mod other_images;
mod program;
pub mod signals;
pub mod subcommand;

pub use allocator::Allocator;
pub use program::main;
