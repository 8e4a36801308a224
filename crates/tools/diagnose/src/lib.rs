//! What is wrong with a cluster, judged from what was observed of it.
//!
//! In reading order: [`Observed`] (what a command has seen, with the [`Metrics`] of each member),
//! `judge` (one function for each kind of fault), `order` (causes before what follows from them),
//! [`Diagnosis`] (the findings as text, as JSON, and as a file for a bug report).
//!
//! Invariants:
//! - What a member did not tell is no reason for a finding.
//! - A finding stands behind those that it follows from.
//! - The file for a bug report holds no value and no name of a key.
//!
//! Not here: connections, clocks and files; how long is looked at what.

mod anonymous;
mod finding;
mod hot;
mod judge;
mod large;
mod metrics;
mod observed;
mod order;
mod report;
mod shell;
mod words;

#[cfg(test)]
mod tests;

pub use finding::{Finding, Kind, Severity, Step};
pub use hot::{HotPrefix, Writes};
pub use large::{LargeValue, Values};
pub use metrics::Metrics;
pub use observed::{Alarm, Certificate, Clock, Gap, Member, Observed, Status};
pub use report::Diagnosis;
