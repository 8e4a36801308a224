//! Serves profiles of this process under `/debug/pprof/`, as text or for `go tool pprof`.
//!
//! In reading order: `pages` (routes), `cpu` (stack sampling), `system` (thread and memory
//! statistics from the OS), `format` (encoding). The caller handles connections and access control.
//!
//! Invariant: only one CPU profile runs at a time, for at most [`SECONDS_MAX`].

mod cpu;
mod format;
mod pages;
mod system;

pub use cpu::SECONDS_MAX;
pub use pages::{ProfileResponse, page};
