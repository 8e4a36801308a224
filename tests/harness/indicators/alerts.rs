//! Evaluates the shipped alerts on one member's metrics, without their `for` durations.
//!
//! The expressions are read from `contrib/monitoring/alerts.yml`. Those about availability compare
//! gauges with numbers, which needs no Prometheus. The others are about capacity and backups.

use crate::metrics::Page;

const RULES: &str = include_str!("../../../contrib/monitoring/alerts.yml");

/// The alert that fires if a member cannot be scraped.
const MEMBER_DOWN: &str = "QuoinMemberDown";
const EVALUATED: [&str; 10] = [
    "QuoinMemberWithdrawn",
    "QuoinVoterImpaired",
    "QuoinNoLeader",
    "QuoinAlarmRaised",
    "QuoinQuotaNearlyFull",
    "QuoinDiskFull",
    "QuoinHistoryConflict",
    "QuoinCheckpointsFailing",
    "QuoinRunningOnHalf",
    "QuoinWitnessUnusable",
];

/// Returns the alerts that fire for a member's metrics, or for a failed scrape.
pub(super) fn firing(page: Option<&Page>) -> Vec<&'static str> {
    let Some(page) = page else { return vec![MEMBER_DOWN] };
    EVALUATED.into_iter().filter(|name| holds(expression(name), page)).collect()
}

fn expression(name: &str) -> &'static str {
    let mut lines = RULES.lines().map(str::trim);
    lines.find(|line| line.strip_prefix("- alert: ") == Some(name)).expect("the alert is shipped");
    lines.find_map(|line| line.strip_prefix("expr: ")).expect("an alert has an expression")
}

/// Evaluates comparisons that are joined by `and` and, with lower precedence, by `or`.
fn holds(expression: &str, page: &Page) -> bool {
    expression.split(" or ").any(|all| all.split(" and ").all(|one| compares(one, page)))
}

/// Evaluates `SELECTOR > N` or `SELECTOR == N`. A `max` around the selector is dropped, because the
/// comparison holds for the maximum of these gauges if it holds for one series.
fn compares(comparison: &str, page: &Page) -> bool {
    let words = Vec::from_iter(comparison.split(' ').map(|word| word.trim_matches(['(', ')'])));
    let [.., selector, operator, number] = words[..] else { panic!("malformed: {comparison}") };
    let number: f64 = number.parse().unwrap_or_else(|_| panic!("no number: {comparison}"));

    let (name, label) = selector.split_once('{').unwrap_or((selector, ""));
    let label = label.trim_end_matches("\"}").split_once("=\"");
    let values = page.values(name, label.as_slice());
    match operator {
        ">" => values.iter().any(|value| *value > number),
        "==" => values.contains(&number),
        _ => panic!("unsupported operator: {comparison}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::parse;

    fn firing_for(samples: &[&str]) -> Vec<&'static str> {
        let family = |sample: &&str| {
            let name = sample.split([' ', '{']).next().unwrap();
            format!("# HELP {name} text\n# TYPE {name} gauge\n{sample}\n")
        };
        firing(Some(&parse(&String::from_iter(samples.iter().map(family))).unwrap()))
    }

    #[test]
    fn each_alert_fires_for_its_gauges() {
        let cases: [&[&str]; 10] = [
            &["quoin_member_withdrawn{member_id=\"1\",reason=\"diverged\"} 1"],
            &["quoin_impaired_voters 2"],
            &["etcd_server_has_leader 0"],
            &["etcd_debugging_server_alarms{alarm_type=\"NOSPACE\"} 1"],
            &["quoin_quota_warning{percent=\"85\"} 1"],
            &["quoin_disk_pressure 2"],
            &["quoin_history_conflicts 0", "quoin_history_conceded 1"],
            &["quoin_checkpoints_failing 1"],
            &["quoin_witness_excluded_voters 1", "etcd_server_is_leader 1"],
            &["quoin_witness_needed 1", "quoin_witness_ready 0"],
        ];
        for (samples, name) in cases.into_iter().zip(EVALUATED) {
            assert_eq!(firing_for(samples), [name]);
        }
        assert_eq!(firing(None), [MEMBER_DOWN]);
    }

    #[test]
    fn no_alert_fires_for_a_part_of_its_condition() {
        let samples = [
            "quoin_impaired_voters 0",
            "etcd_server_has_leader 1",
            "quoin_quota_warning{percent=\"70\"} 1",
            "quoin_disk_pressure 1",
            "quoin_witness_excluded_voters 1",
            "quoin_witness_ready 0",
        ];
        assert_eq!(firing_for(&samples), [] as [&str; 0]);
    }
}
