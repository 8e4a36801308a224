//! Tabulates the costs of the suite, with the worst ratio first.

use std::fmt;

use serde_json::{Value, json};

use super::stage::Cost;
use crate::compare::median;

const USUAL: usize = 0;
const LARGE: usize = 1;
const HEAD: &str = "\
| operation | count | speed | at a tenth | growth | time, s | server CPU, s | client CPU, s \
| server memory, MiB | tool memory, MiB | device, MB |
|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|
";

/// The costs of all operations. Displays as a Markdown table of medians at the large size.
#[derive(Clone, Debug, Default)]
pub struct SuiteTable {
    operations: Vec<Operation>,
}

#[derive(Clone, Debug)]
struct Operation {
    name: String,
    sizes: [Rounds; 2],
}

/// The cost in each round. `reference` is empty if etcd lacks the operation.
#[derive(Clone, Debug, Default)]
struct Rounds {
    reference: Vec<Cost>,
    candidate: Vec<Cost>,
}

type Figure = fn(&Cost) -> f64;

const FIGURES: [(&str, Figure); 6] = [
    ("wall_s", |cost| cost.wall_s),
    ("server_cpu_s", |cost| cost.server_cpu_s),
    ("client_cpu_s", |cost| cost.client_cpu_s),
    ("server_mib", |cost| cost.server_mib),
    ("tool_mib", |cost| cost.tool_mib),
    ("device_mb", |cost| cost.device_mb),
];

impl SuiteTable {
    /// Adds one round of a stage. `size` is 0 for the usual size, and 1 for the large one.
    pub(super) fn add(&mut self, size: usize, reference: &[Cost], candidate: Vec<Cost>) {
        for cost in candidate {
            let known = self.operations.iter().position(|it| it.name == cost.name);
            let position = known.unwrap_or_else(|| {
                let operation = Operation { name: cost.name.clone(), sizes: Default::default() };
                self.operations.push(operation);
                self.operations.len() - 1
            });

            let rounds = &mut self.operations[position].sizes[size];
            rounds.reference.extend(reference.iter().find(|it| it.name == cost.name).cloned());
            rounds.candidate.push(cost);
        }
    }

    /// Returns every figure of every round as JSON.
    pub fn to_json(&self) -> Value {
        let figures = |costs: &[Cost]| -> serde_json::Map<_, _> {
            let values = |figure| costs.iter().map(figure).collect();
            FIGURES.iter().map(|(name, figure)| ((*name).to_owned(), values(figure))).collect()
        };
        let entry = |name: &str, rounds: &Rounds| {
            let (reference, ours) = (figures(&rounds.reference), figures(&rounds.candidate));
            let count = rounds.count();
            json!({ "operation": name, "count": count, "reference": reference, "ours": ours })
        };
        let all = self.operations.iter();
        all.flat_map(|it| it.sizes.iter().map(|rounds| entry(&it.name, rounds))).collect()
    }
}

impl Operation {
    /// Returns how much longer one unit of the job takes at the large size.
    fn growth(&self) -> f64 {
        let each = |rounds: &Rounds| {
            median(rounds.candidate.iter().map(|it| it.wall_s / it.count as f64).collect())
        };
        each(&self.sizes[LARGE]) / each(&self.sizes[USUAL])
    }
}

impl Rounds {
    fn count(&self) -> u64 {
        self.candidate.first().map_or(0, |cost| cost.count)
    }

    /// Returns etcd's time divided by quoin's in each round, in ascending order.
    fn speeds(&self) -> Vec<f64> {
        let rounds = self.reference.iter().zip(&self.candidate);
        let mut speeds: Vec<f64> = rounds.map(|(etcd, ours)| etcd.wall_s / ours.wall_s).collect();
        speeds.sort_by(f64::total_cmp);
        speeds
    }

    fn speed(&self) -> Option<f64> {
        Some(self.speeds()).filter(|speeds| !speeds.is_empty()).map(median)
    }

    fn speed_with_range(&self) -> String {
        let speed = self.speed().map(rounded).unwrap_or_default();
        match self.speeds()[..] {
            [least, .., most] => format!("{speed} ({}-{})", rounded(least), rounded(most)),
            [] | [_] => speed,
        }
    }

    /// Returns the medians of a figure as "etcd / quoin", or nothing if both are zero.
    fn pair(&self, figure: Figure) -> String {
        let sides = [&self.reference, &self.candidate].into_iter().filter(|it| !it.is_empty());
        let medians: Vec<f64> = sides.map(|it| median(it.iter().map(figure).collect())).collect();
        if medians.iter().all(|value| *value == 0.0) {
            return String::new();
        }
        medians.into_iter().map(rounded).collect::<Vec<_>>().join(" / ")
    }
}

impl fmt::Display for SuiteTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let speed = |it: &Operation| it.sizes[LARGE].speed().unwrap_or(f64::INFINITY);
        let mut operations: Vec<&Operation> = self.operations.iter().collect();
        operations.sort_by(|left, right| speed(left).total_cmp(&speed(right)));

        f.write_str(HEAD)?;
        for operation in operations {
            let [usual, large] = &operation.sizes;
            write!(f, "| {} | {} | {} ", operation.name, large.count(), large.speed_with_range())?;
            let usual_speed = usual.speed().map(rounded).unwrap_or_default();
            write!(f, "| {usual_speed} | {} ", rounded(operation.growth()))?;
            FIGURES.iter().try_for_each(|(_, figure)| write!(f, "| {} ", large.pair(*figure)))?;
            f.write_str("|\n")?;
        }
        Ok(())
    }
}

/// Formats a figure with about two significant digits.
fn rounded(value: f64) -> String {
    let decimals = match value {
        0.0 | 10.0.. => 0,
        1.0.. => 1,
        0.1.. => 2,
        _ => 3,
    };
    format!("{value:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cost(name: &str, count: u64, wall_s: f64) -> Cost {
        Cost { name: name.to_owned(), count, wall_s, ..Cost::default() }
    }

    #[test]
    fn worst_operation_comes_first_and_one_without_a_rival_last() {
        let mut table = SuiteTable::default();
        for (size, count, scale) in [(USUAL, 1, 1.0), (LARGE, 10, 20.0)] {
            for slow_s in [4.0, 8.0, 2.0] {
                let etcd = [cost("fast", count, 4.0 * scale), cost("slow", count, 4.0 * scale)];
                let ours = [("own", 1.0), ("fast", 1.0), ("slow", slow_s)];
                table.add(size, &etcd, ours.map(|(it, s)| cost(it, count, s * scale)).into());
            }
        }

        let text = table.to_string();
        let rows: Vec<&str> =
            text.lines().skip(2).map(|it| it.trim_end_matches([' ', '|'])).collect();
        let expected = [
            "| slow | 10 | 1.0 (0.50-2.0) | 1.0 | 2.0 | 80 / 80",
            "| fast | 10 | 4.0 (4.0-4.0) | 4.0 | 2.0 | 80 / 20",
            "| own | 10 |  |  | 2.0 | 20",
        ];
        assert_eq!(rows, expected);
    }
}
