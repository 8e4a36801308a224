//! Finds the counts in which quoin is worse than etcd, and looks them up in `known.txt`.

use std::fmt;

use super::schedule::{Event, Step};
use super::tally::{Count, Report, Tally};
use super::{Round, parse_name};

/// The rules that apply to the subject.
pub(super) struct Rules {
    /// Whether quoin's own promises apply: no routine event costs a loss, and some failures cost
    /// nothing at all.
    has_promises: bool,
    known: Vec<KnownCase>,
}

/// A count of one application in one step that breaks the rules.
#[derive(Clone, Debug)]
pub(super) struct Finding {
    pub(super) step: Step,
    application: String,
    count: Count,
    ours: Tally,
    theirs: u64,
    /// Whether one run proves it.
    pub(super) is_certain: bool,
    pub(super) is_listed: bool,
}

struct KnownCase {
    event: Event,
    applications: Vec<String>,
    counts: Vec<Count>,
}

impl Rules {
    pub(super) fn for_quoin() -> Self {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/black_box/accidents/rehearsal/known.txt");
        Self::with_list(&std::fs::read_to_string(path).expect("the list exists"))
    }

    pub(super) fn for_etcd() -> Self {
        Self { has_promises: false, known: Vec::new() }
    }

    fn with_list(text: &str) -> Self {
        let cases = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        Self { has_promises: true, known: cases.map(KnownCase::parse).collect() }
    }

    pub(super) fn findings(&self, round: &Round) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (step, application, ours) in &round.ours.0 {
            for count in Count::ALL {
                let theirs = round.theirs.find(*step, application).map(|it| it.count(count));
                let theirs = theirs.unwrap_or_default();
                let is_promised = self.is_promised(*step, count);
                let is_compared = !round.theirs.0.is_empty();
                let limit = if is_promised { 0 } else { limit(count, theirs, ours.clients) };
                if ours.count(count) <= limit || !(is_promised || is_compared) {
                    continue;
                }

                findings.push(Finding {
                    step: *step,
                    application: application.clone(),
                    count,
                    ours: ours.clone(),
                    theirs,
                    is_certain: is_promised && count.is_loss(),
                    is_listed: self.known.iter().any(|it| it.covers(*step, application, count)),
                });
            }
        }
        findings
    }

    /// Returns whether a count must be zero, whatever it is on etcd.
    fn is_promised(&self, step: Step, count: Count) -> bool {
        let is_promised = match count {
            Count::Stranded | Count::MissedGoals => true,
            _ => step.is_hidden() || (step.is_routine() && count.is_loss()),
        };
        self.has_promises && is_promised
    }
}

/// Chance decides how many clients are on a member, and which of them have a request in flight.
/// So a count may exceed etcd's by half, and each client may have one more write and one more read
/// fail. A loss or a relist that etcd does not have is always worse.
fn limit(count: Count, theirs: u64, clients: u64) -> u64 {
    let in_flight = if count == Count::FailedRequests { 2 * clients.min(10) } else { 0 };
    theirs + theirs / 2 + in_flight
}

impl Finding {
    pub(super) fn repeats(&self, earlier: &Self) -> bool {
        (self.step, &self.application, self.count)
            == (earlier.step, &earlier.application, earlier.count)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { step, application, count, theirs, .. } = self;
        let (ours, errors) = (self.ours.count(*count), &self.ours.errors);
        let status = if self.is_listed { "listed" } else { "not listed" };
        write!(f, "{step}: {application}: {ours} {count:?} against {theirs}, {status}: {errors:?}")
    }
}

impl KnownCase {
    fn parse(line: &str) -> Self {
        let fields: Vec<&str> = line.split('|').map(str::trim).collect();
        let [event, applications, counts] = fields[..] else { panic!("known.txt: {line:?}") };
        Self {
            event: parse_name(event, &Event::ALL),
            applications: applications.split(' ').map(str::to_owned).collect(),
            counts: counts.split(' ').map(|name| parse_name(name, &Count::ALL)).collect(),
        }
    }

    fn covers(&self, step: Step, application: &str, count: Count) -> bool {
        let is_cause = step.event == self.event || step.during == Some(self.event);
        let is_affected = self.applications.iter().any(|name| name == application);
        is_cause && is_affected && self.counts.contains(&count)
    }
}

#[test]
fn verdict_tolerates_noise_but_no_new_loss() {
    let report = |step, count, amount| {
        let mut tally = Tally::default();
        tally.clients = 1;
        tally.add(count, amount);
        Report(vec![(Step::parse(step), "app".to_owned(), tally)])
    };
    let rules = Rules::with_list("FullDisk | app | LostLocks");

    // A finding is certain or not, and listed or not.
    for (step, count, ours, theirs, expected) in [
        ("Import/0/0", Count::LostSessions, 1, 9, Some((true, false))),
        ("Import+BusyCpu/0/0", Count::LostSessions, 1, 9, None),
        ("Import/0/0", Count::FailedRequests, 2, 0, None),
        ("Import/0/0", Count::FailedRequests, 3, 0, Some((false, false))),
        ("Import/0/0", Count::Relists, 1, 0, Some((false, false))),
        ("CutOff/0/0", Count::LostLocks, 1, 0, Some((false, false))),
        ("CutOff/0/0", Count::LostSessions, 150, 100, None),
        ("CutOff/0/0", Count::LostSessions, 151, 100, Some((false, false))),
        ("CutOff/0/0", Count::LostLeaderships, 2, 1, Some((false, false))),
        ("CutOff/0/0", Count::Stranded, 1, 1, Some((true, false))),
        ("HungDisk/0/0", Count::FailedRequests, 1, 100, Some((false, false))),
        ("HungDisk/0/0", Count::LostLeaderships, 1, 1, Some((true, false))),
        ("FullDisk/0/0", Count::LostLocks, 1, 0, Some((false, true))),
        ("FullDisk/0/0", Count::MissedEvents, 1, 0, Some((false, false))),
    ] {
        let [ours, theirs] = [ours, theirs].map(|amount| report(step, count, amount));
        let round = Round { group: super::Group::Main, ours, theirs };
        let found = rules.findings(&round).pop().map(|it| (it.is_certain, it.is_listed));
        assert_eq!(found, expected, "{:?} against {:?}", round.ours, round.theirs);
    }
}
