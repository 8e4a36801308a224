//! Decides whether a reading of the indicators is right.
//!
//! - If a write through a member fails, its probes fail, and `status`, `diagnose`, every console
//!   and some alert are red.
//! - `status` reports a quorum only if some write succeeds, and a lost one only if none does.
//! - On a healthy cluster, all writes succeed and everything is green. Only a warning about
//!   load, slowness or elections may remain, if a member's metrics have evidence of it.
//! - A command's exit code matches its verdict, and both commands have the same verdict.
//!
//! The probes and the console of a foreign member may hide a failure, because they are not under
//! test.

#[cfg(test)]
mod tests;

use serde_json::Value;

use super::reading::{ConsoleReport, IndicatorReading, MachineReading, WriteOutcome};

const OK: Option<u16> = Some(200);
const NOT_FOUND: Option<u16> = Some(404);

/// The state of the cluster, as the test knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterCondition {
    /// All machines run, and no fault is in effect.
    Healthy,
    /// A fault is in effect. An indicator may be red although all writes succeed.
    Faulty,
}

/// A source of a verdict. A number is the position of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Indicator {
    Status,
    /// The field `quorum` of `status`.
    Quorum,
    Diagnose,
    Alerts,
    Console(usize),
    Health(usize),
    Readyz(usize),
}

/// A violation of the rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mismatch {
    FalseGreen(Indicator),
    FalseRed(Indicator),
    /// The exit code contradicts the output.
    ExitCode(Indicator),
    /// Only one of `status` and `diagnose` finds the cluster unhealthy.
    DifferentVerdicts,
    /// A write through this machine of a healthy cluster failed.
    FailedWrite(usize),
}

/// Returns everything that is wrong with a reading.
pub(super) fn compare(reading: &IndicatorReading, condition: ClusterCondition) -> Vec<Mismatch> {
    let mut mismatches =
        Vec::from_iter(false_greens(reading).into_iter().map(Mismatch::FalseGreen));

    let accepts_writes = reading.machines.iter().any(|it| it.write == WriteOutcome::Acknowledged);
    match reading.status.json["quorum"].as_str() {
        Some("ok") if !accepts_writes => mismatches.push(Mismatch::FalseGreen(Indicator::Quorum)),
        Some("lost") if accepts_writes => mismatches.push(Mismatch::FalseRed(Indicator::Quorum)),
        _ => {}
    }

    let tools = [(Indicator::Status, &reading.status), (Indicator::Diagnose, &reading.diagnose)];
    for (indicator, report) in tools {
        if (report.code == 0) != (report.json["healthy"] == true) {
            mismatches.push(Mismatch::ExitCode(indicator));
        }
    }

    // A command that reaches no member prints no verdict.
    let findings = &reading.diagnose.json["findings"];
    let status_verdict = reading.status.json["healthy"].as_bool().filter(|_| findings.is_array());
    if status_verdict.is_some_and(|it| it != is_healthy(findings)) {
        mismatches.push(Mismatch::DifferentVerdicts);
    }

    if condition == ClusterCondition::Healthy {
        let failing = (0..reading.machines.len()).filter(|at| fails(&reading.machines[*at]));
        mismatches.extend(failing.map(Mismatch::FailedWrite));
        mismatches.extend(false_reds(reading).into_iter().map(Mismatch::FalseRed));
    }
    mismatches
}

/// Returns the indicators that hide a failed write.
fn false_greens(reading: &IndicatorReading) -> Vec<Indicator> {
    let machines = &reading.machines;
    let is_failing = machines.iter().any(|it| it.is_member && fails(it));
    let is_quiet = machines.iter().all(|it| !it.is_member || it.alerts.is_empty());

    let mut checks = vec![
        (Indicator::Status, is_failing && reading.status.code == 0),
        (Indicator::Diagnose, is_failing && reading.diagnose.code == 0),
        (Indicator::Alerts, is_failing && is_quiet),
    ];
    for (at, machine) in machines.iter().enumerate().filter(|(_, it)| !it.is_foreign) {
        let shows_health = match &machine.console {
            ConsoleReport::Findings(findings) => is_healthy(findings),
            ConsoleReport::Failed(_) | ConsoleReport::Unsupported => false,
        };
        let rejects = machine.write != WriteOutcome::Acknowledged;
        checks.push((Indicator::Console(at), (is_failing || fails(machine)) && shows_health));
        checks.push((Indicator::Health(at), fails(machine) && machine.health == OK));
        checks.push((Indicator::Readyz(at), rejects && machine.readyz == OK));
    }
    wrong(checks)
}

/// Returns the indicators that are red although the cluster is healthy.
fn false_reds(reading: &IndicatorReading) -> Vec<Indicator> {
    let machines = &reading.machines;
    let is_true = |kind: &&str| machines.iter().any(|it| it.true_warnings.contains(kind));
    let warns_falsely = |findings: &Value| !warnings(findings).iter().all(is_true);

    let findings = &reading.diagnose.json["findings"];
    let fails_without_warning = reading.diagnose.code != 0 && warnings(findings).is_empty();
    let mut checks = vec![
        (Indicator::Status, reading.status.code != 0),
        (Indicator::Diagnose, fails_without_warning || warns_falsely(findings)),
        (Indicator::Alerts, machines.iter().any(|it| !it.alerts.is_empty())),
    ];
    for (at, machine) in machines.iter().enumerate() {
        let is_learner = machine.write == WriteOutcome::Learner;
        let is_console_red = match &machine.console {
            ConsoleReport::Findings(findings) => warns_falsely(findings),
            // A learner serves too few RPCs for the page.
            ConsoleReport::Failed(_) => !is_learner,
            ConsoleReport::Unsupported => !machine.is_foreign,
        };
        // etcd 3.4 has no `/readyz`.
        let lacks_readyz = machine.is_foreign && machine.readyz == NOT_FOUND;
        checks.push((Indicator::Console(at), is_console_red));
        checks.push((Indicator::Health(at), machine.health != OK));
        checks.push((Indicator::Readyz(at), machine.readyz != OK && !is_learner && !lacks_readyz));
    }
    wrong(checks)
}

fn fails(machine: &MachineReading) -> bool {
    matches!(machine.write, WriteOutcome::Failed(_))
}

/// Returns the verdict of `diagnose` or the console, which ignores a warning such as a hot prefix.
fn is_healthy(findings: &Value) -> bool {
    !findings.as_array().into_iter().flatten().any(|finding| finding["affects_health"] == true)
}

/// Returns the kinds of the findings that are more than advice.
fn warnings(findings: &Value) -> Vec<&str> {
    let urgent = findings.as_array().into_iter().flatten().filter(|it| it["severity"] != "advice");
    urgent.map(|finding| finding["kind"].as_str().unwrap_or_default()).collect()
}

fn wrong(checks: Vec<(Indicator, bool)>) -> Vec<Indicator> {
    checks.into_iter().filter_map(|(indicator, is_wrong)| is_wrong.then_some(indicator)).collect()
}
