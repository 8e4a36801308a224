//! Diagnoses problems in a cluster from a set of observations.
//!
//! Suggested reading order: [`Observed`] (the input, with the [`ScrapedMetrics`] of each member),
//! `health` (who is up, and the state of the quorum), `checks` (one check for each kind of
//! problem), `order` (sorts causes before effects), [`Diagnosis`] (the verdict, and its output as
//! text, JSON or a bug report bundle).
//!
//! Invariants:
//! - Data that a member did not report never causes a finding.
//! - `etcdctl status`, `etcdctl diagnose` and the console take their verdict from
//!   [`Finding::affects_health`]. No such finding needs the samples that only `diagnose` takes.
//! - A finding is listed after the findings that caused it.
//! - The bug report bundle contains no values, and no names of keys or clients.
//!
//! This crate does no I/O and reads no clock. `etcdctl` and the console collect the observations.

mod anonymize;
mod checks;
mod clients;
mod english;
mod finding;
mod health;
mod hot;
mod kind;
mod large_values;
mod metrics;
mod observed;
mod order;
mod report;
mod reported;
mod shell;
mod target;

#[cfg(test)]
mod tests;

pub use checks::HeldVersion;
pub use clients::{ClientShare, ClientStats, host_of, per_second, rank_writers, user_of};
pub use finding::{Finding, RemediationStep};
pub use health::QuorumState;
pub use hot::{HotPrefix, WriteStats};
pub use kind::{FindingKind, Severity};
pub use large_values::{LargeValue, ValueStats};
pub use metrics::ScrapedMetrics;
pub use observed::{
    Alarm, CertificateValidity, ClockOffset, Gap, Observed, ObservedHistory, ObservedMember,
    ObservedStatus, RejectedStep,
};
pub use report::Diagnosis;
pub use shell::shell_quote;
pub use target::{CtlTarget, TargetSetting};
