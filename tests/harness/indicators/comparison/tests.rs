//! Plants each wrong color in a reading that is right.

use serde_json::json;

use super::ClusterCondition::{Faulty, Healthy};
use super::Indicator::{Alerts, Console, Diagnose, Health, Quorum, Readyz, Status};
use super::Mismatch::{DifferentVerdicts, ExitCode, FailedWrite, FalseGreen, FalseRed};
use super::*;
use crate::indicators::reading::ToolReport;

const UNAVAILABLE: Option<u16> = Some(503);
/// One indicator of each kind, at the machine that fails in [`degraded`].
const INDICATORS: [Indicator; 6] = [Status, Diagnose, Alerts, Console(1), Health(1), Readyz(1)];

fn findings(kind: &str) -> Value {
    json!([{"kind": kind, "severity": "warning", "affects_health": kind == "voter-impaired"}])
}

/// Two members that accept writes.
fn healthy() -> IndicatorReading {
    let advice = json!([{"kind": "two-members", "severity": "advice"}]);
    let machine = |_| MachineReading {
        is_member: true,
        is_foreign: false,
        write: WriteOutcome::Acknowledged,
        health: OK,
        readyz: OK,
        console: ConsoleReport::Findings(advice.clone()),
        alerts: Vec::new(),
        true_warnings: Vec::new(),
    };
    IndicatorReading {
        status: ToolReport { code: 0, json: json!({"healthy": true, "quorum": "ok"}) },
        diagnose: ToolReport { code: 0, json: json!({"healthy": true, "findings": advice}) },
        machines: (0..2).map(machine).collect(),
    }
}

/// Writes through the second member fail, and all indicators show it, except `green`.
fn degraded(green: Option<Indicator>) -> IndicatorReading {
    let mut reading = healthy();
    reading.machines[1].write = WriteOutcome::Failed("timed out".to_owned());
    for indicator in INDICATORS.into_iter().chain([Console(0)]).filter(|it| Some(*it) != green) {
        turn_red(&mut reading, indicator, "voter-impaired");
    }
    reading
}

fn turn_red(reading: &mut IndicatorReading, indicator: Indicator, kind: &str) {
    let red = |json| ToolReport { code: 1, json };
    match indicator {
        Status => reading.status = red(json!({"healthy": false, "quorum": "ok"})),
        Quorum => reading.status.json["quorum"] = json!("lost"),
        Diagnose => reading.diagnose = red(json!({"healthy": false, "findings": findings(kind)})),
        Alerts => reading.machines[0].alerts.push("QuoinVoterImpaired"),
        Console(at) => reading.machines[at].console = ConsoleReport::Findings(findings(kind)),
        Health(at) => reading.machines[at].health = UNAVAILABLE,
        Readyz(at) => reading.machines[at].readyz = UNAVAILABLE,
    }
}

/// Leaves out the different verdicts, which follow from a wrong color of one command.
fn wrong_colors(reading: &IndicatorReading, condition: ClusterCondition) -> Vec<Mismatch> {
    compare(reading, condition).into_iter().filter(|it| *it != DifferentVerdicts).collect()
}

#[test]
fn right_readings_pass() {
    assert_eq!(compare(&healthy(), Healthy), []);
    assert_eq!(compare(&healthy(), Faulty), []);
    assert_eq!(compare(&degraded(None), Faulty), []);
}

#[test]
fn each_green_indicator_is_wrong_while_writes_fail() {
    for indicator in INDICATORS.into_iter().chain([Console(0)]) {
        assert_eq!(wrong_colors(&degraded(Some(indicator)), Faulty), [FalseGreen(indicator)]);
    }
}

#[test]
fn each_red_indicator_is_wrong_only_on_a_healthy_cluster() {
    for indicator in INDICATORS {
        let mut reading = healthy();
        turn_red(&mut reading, indicator, "voter-impaired");
        assert_eq!(wrong_colors(&reading, Healthy), [FalseRed(indicator)]);
        assert_eq!(wrong_colors(&reading, Faulty), []);
    }
}

#[test]
fn errors_are_red() {
    let mut reading = healthy();
    reading.diagnose = ToolReport { code: 2, json: json!("no endpoint responds") };
    reading.machines[0].console = ConsoleReport::Failed("timed out".to_owned());
    reading.machines[0].health = None;
    reading.machines[1].console = ConsoleReport::Unsupported;
    reading.machines[1].readyz = NOT_FOUND;
    let expected = [Diagnose, Console(0), Health(0), Console(1), Readyz(1)];
    assert_eq!(compare(&reading, Healthy), expected.map(FalseRed));
}

#[test]
fn healthy_cluster_accepts_all_writes() {
    assert!(compare(&degraded(None), Healthy).contains(&FailedWrite(1)));
}

#[test]
fn quorum_follows_the_writes() {
    let mut reading = degraded(None);
    turn_red(&mut reading, Quorum, "");
    assert_eq!(compare(&reading, Faulty), [FalseRed(Quorum)]);

    reading.machines[0].write = WriteOutcome::Failed("no leader".to_owned());
    reading.machines[0].health = UNAVAILABLE;
    reading.machines[0].readyz = UNAVAILABLE;
    assert_eq!(compare(&reading, Faulty), []);

    reading.status.json["quorum"] = json!("ok");
    assert_eq!(compare(&reading, Faulty), [FalseGreen(Quorum)]);
}

#[test]
fn exit_codes_match_the_verdicts() {
    let mut reading = healthy();
    reading.status.code = 1;
    reading.diagnose.code = 1;
    assert_eq!(compare(&reading, Faulty), [ExitCode(Status), ExitCode(Diagnose)]);
}

#[test]
fn commands_have_the_same_verdict() {
    for indicator in [Status, Diagnose] {
        let mut reading = healthy();
        turn_red(&mut reading, indicator, "voter-impaired");
        assert_eq!(compare(&reading, Faulty), [DifferentVerdicts]);
    }
}

#[test]
fn console_with_an_unrelated_warning_is_green() {
    let mut reading = degraded(None);
    turn_red(&mut reading, Console(0), "hot-prefix");
    assert_eq!(compare(&reading, Faulty), [FalseGreen(Console(0))]);
}

#[test]
fn warning_on_a_healthy_cluster_needs_evidence() {
    for indicator in [Diagnose, Console(0)] {
        let mut reading = healthy();
        turn_red(&mut reading, indicator, "leader-changes");
        reading.machines[1].true_warnings.push("slow-disk");
        assert_eq!(compare(&reading, Healthy), [FalseRed(indicator)]);

        reading.machines[1].true_warnings.push("leader-changes");
        assert_eq!(compare(&reading, Healthy), []);
    }
}

#[test]
fn removed_machine_must_only_report_its_own_failure() {
    let mut reading = healthy();
    reading.machines[1].is_member = false;
    reading.machines[1].write = WriteOutcome::Failed("no leader".to_owned());
    assert_eq!(compare(&reading, Faulty), [Console(1), Health(1), Readyz(1)].map(FalseGreen));
}

#[test]
fn learner_is_healthy_but_not_ready() {
    let mut reading = healthy();
    reading.machines[1].write = WriteOutcome::Learner;
    assert_eq!(compare(&reading, Healthy), [FalseGreen(Readyz(1))]);

    reading.machines[1].readyz = UNAVAILABLE;
    assert_eq!(compare(&reading, Healthy), []);
}

#[test]
fn only_the_own_indicators_of_a_foreign_member_may_hide_its_failure() {
    for indicator in INDICATORS {
        let mut reading = degraded(Some(indicator));
        reading.machines[1].is_foreign = true;
        let is_its_own = matches!(indicator, Console(1) | Health(1) | Readyz(1));
        assert_eq!(compare(&reading, Faulty).is_empty(), is_its_own, "{indicator:?}");
    }
}
