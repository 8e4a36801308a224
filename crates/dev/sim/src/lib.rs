//! A deterministic cluster simulator, used only in tests. It runs real nodes in one thread on
//! simulated disks, clocks and networks, injects faults drawn from a seed, and checks invariants at
//! every step. It replaces the server's threads, sockets and clocks, so it does not test those.
//!
//! A seed determines a run, which has two phases. First, faults are injected while clients send
//! requests, and no safety invariant may be violated. Then all faults stop, and the cluster must
//! recover by itself.
//!
//! In reading order:
//! - [`RunKind`] and [`plan`]: the parameters drawn from a seed.
//! - [`simulation`]: the event loop, built on `event`, `member`, `network` and `workload`.
//! - `history` and `model`: linearizability of client responses.
//! - [`check`]: Raft safety, durability and state equality.
//! - [`coverage`], [`suite`] and [`minimize`]: counting what runs reach, running many seeds, and
//!   shrinking a failure.
//! - [`Sabotage`]: planted bugs, which prove that the checks can fail.
//! - `operator`: a second kind of run, in which the faults are operator actions. In
//!   `operator::forks`, they leave several histories side by side.
//! - [`autopilot`]: a third kind, in which the cluster founds and repairs itself.

#![warn(clippy::wildcard_enum_match_arm)]

mod kind;
pub mod plan;

pub mod simulation;
mod store_files;

mod operator;

pub mod autopilot;

mod event;

mod member;

mod network;

mod workload;

mod history;

mod model;

pub mod check;

pub mod coverage;

pub mod suite;

pub mod minimize;

mod queue;

mod rng;

mod sabotage;

mod trace;

pub use check::Violation;
pub use coverage::{Coverage, Mark};
pub use kind::RunKind;
pub use plan::Plan;
pub use sabotage::Sabotage;
pub use simulation::{RunOutcome, Simulation};
