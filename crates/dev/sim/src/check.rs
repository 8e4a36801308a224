//! Safety invariants that must hold under every fault, checked at every step.
//!
//! In reading order:
//! - `agreement`: Raft safety for leaders, votes and the committed log.
//! - `attempts`: a retried write overtakes no newer one, and has a client.
//! - `shadow`: the log that a member's disk must contain.
//! - `states`: equal logs produce equal states.
//! - `leases`: leases expire on time.
//! - `watches`: watchers miss no events.
//!
//! Client responses are checked by `history`, and independently by `linearizability`.

pub(crate) mod agreement;
pub(crate) mod attempts;
pub(crate) mod leases;
pub(crate) mod linearizability;
pub(crate) mod shadow;
pub(crate) mod states;
pub(crate) mod watches;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// A description of the violation.
    pub message: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<String> for Violation {
    fn from(message: String) -> Self {
        Self { message }
    }
}

/// The result of a step that checks invariants.
pub(crate) type CheckResult = Result<(), Violation>;

/// Returns the violation that `run` finds, if any. A panic counts as a violation.
pub(crate) fn catch_violation(run: impl FnOnce() -> CheckResult) -> Option<Violation> {
    let panic = match catch_unwind(AssertUnwindSafe(run)) {
        Ok(checked) => return checked.err(),
        Err(panic) => panic,
    };
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
    Some(format!("panic: {text}").into())
}

/// Converts an unexpected error from the code under test into a violation.
pub(crate) fn unexpected(error: impl ToString) -> Violation {
    error.to_string().into()
}

/// Returns a violation with the message from `message` unless `condition` is true.
pub(crate) fn ensure(condition: bool, message: impl FnOnce() -> String) -> CheckResult {
    if condition { Ok(()) } else { Err(message().into()) }
}
