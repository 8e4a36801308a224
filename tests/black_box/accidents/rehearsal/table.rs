//! Renders the medians of all rounds as Markdown. Each cell has etcd's figure, and then quoin's.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::Round;
use super::schedule::Event;
use super::tally::{Count, Tally};

const COLUMNS: &str = "| failed requests | relists | lost sessions | lost locks | lost leaderships \
    | missed events | stranded | missed goals | write gap, s | read gap, s | watch gap, s \
    | write p99, s |";

/// The events of a step, and an application.
type Row = (Event, Option<Event>, String);

/// Returns one table of each application, and one of all that share a cluster.
pub(super) fn render(rounds: &[Round]) -> String {
    let each = table(rounds, |_, application| application.to_owned());
    let all = table(rounds, |round, _| format!("group {:?}", round.group));
    format!("{each}\n{all}")
}

/// Has one row for each step and each name that `label` gives to the applications.
fn table(rounds: &[Round], label: impl Fn(&Round, &str) -> String) -> String {
    let mut samples: BTreeMap<Row, [Vec<Tally>; 2]> = BTreeMap::new();
    for round in rounds {
        for (side, report) in [&round.theirs, &round.ours].into_iter().enumerate() {
            let mut merged: BTreeMap<Row, Tally> = BTreeMap::new();
            for (step, application, tally) in &report.0 {
                let row = (step.event, step.during, label(round, application));
                merged.entry(row).or_default().merge(tally);
            }
            merged.into_iter().for_each(|(row, it)| samples.entry(row).or_default()[side].push(it));
        }
    }

    let alignment = "--:|".repeat(COLUMNS.matches('|').count());
    let mut text = format!("| event | application | rounds {COLUMNS}\n|---|---|{alignment}\n");
    for ((event, during, name), sides) in &samples {
        let during = during.map(|it| format!(" during {it:?}")).unwrap_or_default();
        let cells = cells(sides).join(" | ");
        writeln!(text, "| {event:?}{during} | {name} | {} | {cells} |", sides[1].len()).unwrap();
    }
    text
}

fn cells(sides: &[Vec<Tally>; 2]) -> Vec<String> {
    let cell = |digits: usize, figure: &dyn Fn(&Tally) -> f64| {
        sides.each_ref().map(|it| summary(it.iter().map(figure).collect(), digits)).join(" / ")
    };

    let mut cells = Vec::from(Count::ALL.map(|count| cell(0, &|it| it.count(count) as f64)));
    cells.extend([0, 1, 2].map(|at| cell(2, &|it| it.gaps[at].as_secs_f64())));
    cells.push(cell(3, &|it| it.write_p99.as_secs_f64()));
    cells
}

/// Returns the median, and the range unless all values are alike.
fn summary(mut values: Vec<f64>, digits: usize) -> String {
    values.sort_by(f64::total_cmp);
    let Some(last) = values.len().checked_sub(1) else { return "-".to_owned() };

    let median = f64::midpoint(values[last / 2], values[values.len() / 2]);
    let [low, median, high] = [values[0], median, values[last]].map(|it| format!("{it:.digits$}"));
    if low == high { median } else { format!("{median} ({low}-{high})") }
}
