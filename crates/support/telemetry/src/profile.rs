//! Profiles of this process: the pages below `/debug/pprof/`, for people and `go tool pprof`.
//!
//! In reading order: `pages` (which page is what), `cpu` (samples of stacks), `system` (threads and
//! memory, as the system counts them), `form` (how a profile becomes bytes).
//!
//! Invariant: one profile of the processor is taken at a time, for [`SECONDS_MAX`] at most.
//!
//! Not here: who may ask, and connections.

mod cpu;
mod form;
mod pages;
mod system;

pub use cpu::SECONDS_MAX;
pub use pages::{Page, page};
