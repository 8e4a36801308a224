//! The values of the indicators at one time, and the results of the writes.

use std::fmt;

use serde_json::Value;

/// One reading of all indicators.
#[derive(Debug)]
pub(super) struct IndicatorReading {
    pub(super) status: ToolReport,
    pub(super) diagnose: ToolReport,
    pub(super) machines: Vec<MachineReading>,
}

/// The exit code and the JSON output of a command.
pub(super) struct ToolReport {
    pub(super) code: i32,
    /// The error message, if the command printed no JSON.
    pub(super) json: Value,
}

/// The indicators of one machine.
#[derive(Debug)]
pub(super) struct MachineReading {
    /// Whether the cluster lists the machine. A removed one does not show the cluster's health.
    pub(super) is_member: bool,
    pub(super) is_foreign: bool,
    pub(super) write: WriteOutcome,
    /// The HTTP status of `/health`, if it responded.
    pub(super) health: Option<u16>,
    /// The HTTP status of `/readyz`, if it responded.
    pub(super) readyz: Option<u16>,
    pub(super) console: ConsoleReport,
    /// The alerts whose expressions hold for this machine's metrics.
    pub(super) alerts: Vec<&'static str>,
    /// The kinds of findings that this machine's counters justify on a healthy cluster.
    pub(super) true_warnings: Vec<&'static str>,
}

/// The result of a put.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    Acknowledged,
    /// A learner rejects writes by design.
    Learner,
    Failed(String),
}

/// The console's report for one endpoint.
pub(super) enum ConsoleReport {
    /// The array of findings.
    Findings(Value),
    /// A request failed, so the page shows an error.
    Failed(String),
    /// The member is etcd, for which the page's JavaScript builds the data.
    Unsupported,
}

/// Prints the JSON on one line.
impl fmt::Debug for ToolReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "exit code {}: {}", self.code, self.json)
    }
}

/// Prints the JSON on one line.
impl fmt::Debug for ConsoleReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Findings(findings) => write!(f, "{findings}"),
            Self::Failed(error) => write!(f, "failed: {error}"),
            Self::Unsupported => write!(f, "unsupported"),
        }
    }
}
