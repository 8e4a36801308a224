//! The figures of one application in one step, and the lines in which a run reports them.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::parse_name;
use super::schedule::Step;

/// Starts each line of output that has a tally.
const TALLY: &str = "tally ";

/// `docs/internals/testing.md` defines these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Count {
    FailedRequests,
    Relists,
    LostSessions,
    LostLocks,
    LostLeaderships,
    MissedEvents,
    Stranded,
    MissedGoals,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) clients: u64,
    counts: BTreeMap<Count, u64>,
    /// The longest wait for a write, a read and a watch event.
    pub(super) gaps: [Duration; 3],
    pub(super) write_p99: Duration,
    /// Some of the errors, each with its frequency.
    pub(super) errors: BTreeMap<String, u64>,
}

/// The tallies of a run, in the order of its steps.
#[derive(Clone, Debug, Default)]
pub(super) struct Report(pub(super) Vec<(Step, String, Tally)>);

impl Count {
    pub(super) const ALL: [Self; 8] = [
        Self::FailedRequests,
        Self::Relists,
        Self::LostSessions,
        Self::LostLocks,
        Self::LostLeaderships,
        Self::MissedEvents,
        Self::Stranded,
        Self::MissedGoals,
    ];

    /// Returns whether this counts something that a retry does not bring back.
    pub(super) fn is_loss(self) -> bool {
        self > Self::Relists
    }
}

impl Tally {
    pub(super) fn count(&self, count: Count) -> u64 {
        self.counts.get(&count).copied().unwrap_or_default()
    }

    pub(super) fn add(&mut self, count: Count, amount: u64) {
        *self.counts.entry(count).or_default() += amount;
    }

    /// Adds the losses of a step's preparation. An error names each, because the event's own errors
    /// and gaps do not explain it.
    pub(super) fn add_losses(&mut self, preparation: &Self) {
        for count in Count::ALL {
            let amount = preparation.count(count);
            if count.is_loss() && amount > 0 {
                self.add(count, amount);
                self.errors.insert(format!("{count:?} before the event"), amount);
            }
        }
    }

    /// Adds the counts of `other`, and keeps the longer of each gap.
    pub(super) fn merge(&mut self, other: &Self) {
        Count::ALL.into_iter().for_each(|count| self.add(count, other.count(count)));
        for (own, other) in self.gaps.iter_mut().zip(other.gaps) {
            *own = other.max(*own);
        }
        self.write_p99 = self.write_p99.max(other.write_p99);
    }

    /// Parses a report of `tests/clients/go/rehearsal`.
    pub(super) fn parse_all(report: &Value) -> BTreeMap<String, Self> {
        entries(report).map(|(name, tally)| (name.clone(), Self::parse(tally))).collect()
    }

    fn parse(tally: &Value) -> Self {
        let number = |value: &Value| value.as_u64().expect("a number");
        let time = |value| Duration::from_nanos(number(value));
        let counts = entries(&tally["Counts"]);
        Self {
            clients: number(&tally["Clients"]),
            counts: counts.map(|(name, it)| (parse_name(name, &Count::ALL), number(it))).collect(),
            gaps: [0, 1, 2].map(|at| time(&tally["Gaps"][at])),
            write_p99: time(&tally["WriteP99"]),
            errors: entries(&tally["Errors"])
                .map(|(text, it)| (text.clone(), number(it)))
                .collect(),
        }
    }

    fn to_json(&self) -> Value {
        let counts = self.counts.iter().filter(|(_, amount)| **amount > 0);
        let counts: BTreeMap<String, u64> = counts.map(|(it, n)| (format!("{it:?}"), *n)).collect();
        json!({
            "Clients": self.clients,
            "Counts": counts,
            "Gaps": self.gaps.map(|gap| gap.as_nanos()),
            "WriteP99": self.write_p99.as_nanos(),
            "Errors": self.errors,
        })
    }
}

impl Report {
    pub(super) fn parse(output: &str) -> Self {
        let parse = |line: &str| {
            let fields: Vec<&str> = line.splitn(3, ' ').collect();
            let [step, application, tally] = fields[..] else { panic!("{line:?} is no tally") };
            let tally = serde_json::from_str(tally).expect("JSON");
            (Step::parse(step), application.to_owned(), Tally::parse(&tally))
        };
        Self(output.lines().filter_map(|line| line.strip_prefix(TALLY)).map(parse).collect())
    }

    /// Drops the steps after the first that missed a goal, and an application's tally in a step
    /// that it started stranded. Those counts have an earlier cause.
    pub(super) fn while_sound(mut self) -> Self {
        let missed = self.0.iter().find(|(_, _, tally)| tally.count(Count::MissedGoals) > 0);
        if let Some(&(last, ..)) = missed {
            let end = self.0.iter().rposition(|(step, ..)| *step == last).expect("it was found");
            self.0.truncate(end + 1);
        }

        let mut is_stranded = BTreeMap::new();
        self.0.retain(|(_, application, tally)| {
            let before = is_stranded.insert(application.clone(), tally.count(Count::Stranded) > 0);
            before != Some(true)
        });
        self
    }

    pub(super) fn find(&self, step: Step, application: &str) -> Option<&Tally> {
        let found = self.0.iter().find(|(it, name, _)| *it == step && name == application);
        found.map(|(_, _, tally)| tally)
    }
}

/// Prints the lines that [`Report::parse`] reads.
pub(super) fn print(step: Step, tallies: &BTreeMap<String, Tally>) {
    for (application, tally) in tallies {
        println!("{TALLY}{step} {application} {}", tally.to_json());
    }
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().expect("an object").iter()
}

#[test]
fn losses_of_the_preparation_are_counted_and_named() {
    let mut preparation = Tally::default();
    preparation.add(Count::FailedRequests, 7);
    preparation.add(Count::LostSessions, 2);

    let mut event = Tally::default();
    event.add(Count::LostSessions, 1);
    event.add_losses(&preparation);

    assert_eq!(event.count(Count::FailedRequests), 0);
    assert_eq!(event.count(Count::LostSessions), 3);
    assert_eq!(event.errors, BTreeMap::from([("LostSessions before the event".to_owned(), 2)]));
}
