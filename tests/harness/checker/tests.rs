//! Tests that the checker accepts a valid run and detects each kind of violation.

use super::*;

/// The history `a=1 (2), b=2 (3), delete a (4), a=3 (5)`.
fn store() -> Vec<Change> {
    let entry = |value: &str, created, modified, version| {
        Some(Entry { value: value.to_owned(), created, modified, version })
    };
    vec![
        Change::new(),
        Change::from([("a".to_owned(), entry("1", 2, 2, 1))]),
        Change::from([("b".to_owned(), entry("2", 3, 3, 1))]),
        Change::from([("a".to_owned(), None)]),
        Change::from([("a".to_owned(), entry("3", 5, 5, 1))]),
    ]
}

fn judge(operations: &[Operation], changes: &[Change]) -> Result<Summary, Vec<String>> {
    check(operations, &History::new(changes.to_vec()))
}

fn put(key: &str, value: &str) -> Call {
    Call::Put { key: key.to_owned(), value: value.to_owned() }
}

fn get(key: &str) -> Call {
    Call::Get { key: key.to_owned() }
}

fn delete(key: &str) -> Call {
    Call::Delete { key: key.to_owned() }
}

fn done(call: Call, times: (Nanos, Nanos), revision: i64, seen: Seen) -> Operation {
    let outcome = Outcome::Done { returned_at: times.1, revision, seen };
    Operation { client: 0, call, called_at: times.0, outcome }
}

fn unknown(call: Call, called_at: Nanos) -> Operation {
    Operation { client: 0, call, called_at, outcome: Outcome::Unknown }
}

fn found(revision: i64, key: &str) -> Seen {
    Seen::Found(History::new(store()).entry(key, revision).cloned())
}

/// Returns a valid run: sequential operations that all received a response.
fn right() -> Vec<Operation> {
    vec![
        done(put("a", "1"), (10, 20), 2, Seen::Changed),
        done(put("b", "2"), (30, 40), 3, Seen::Changed),
        done(get("a"), (50, 60), 3, found(3, "a")),
        done(delete("a"), (70, 80), 4, Seen::Changed),
        done(delete("a"), (90, 100), 4, Seen::Found(None)),
        done(put("a", "3"), (110, 120), 5, Seen::Changed),
    ]
}

#[track_caller]
fn finds(operations: &[Operation], changes: &[Change], text: &str) {
    let violations = judge(operations, changes).unwrap_err();
    assert!(violations.iter().any(|found| found.contains(text)), "{violations:#?}");
}

#[test]
fn valid_run_passes() {
    let summary = judge(&right(), &store()).unwrap();
    assert_eq!(summary, Summary { answered: 6, revisions: 5, ..Summary::default() });
}

#[test]
fn detects_lost_write() {
    finds(&right(), &store()[..4], "lost write: the store ends");
    let mut changes = store();
    let third = changes[4].get_mut("a").unwrap().as_mut().unwrap();
    third.value = "9".to_owned();
    finds(&right(), &changes, "lost write: revision 5");
}

#[test]
fn detects_stale_read() {
    let mut run = right();
    run.push(done(get("a"), (130, 140), 4, found(4, "a")));
    finds(&run, &store(), "stale: revision 5 was seen before");
    run.pop();
    run.push(done(get("a"), (115, 140), 4, found(4, "a")));
    judge(&run, &store()).expect("a read concurrent with a write may miss it");
}

#[test]
fn search_does_not_need_revisions() {
    let lost = done(get("a"), (130, 140), 0, Seen::Found(None));
    let mut run = [right(), vec![lost]].concat();
    finds(&run, &store(), "no order is found for a");
    run.push(unknown(delete("a"), 10));
    assert_eq!(search::violations(&run), [""; 0]);
}

#[test]
fn detects_wrong_value() {
    let mut run = right();
    run.push(done(get("b"), (130, 140), 5, Seen::Found(None)));
    finds(&run, &store(), "wrong value");
}

#[test]
fn detects_duplicate_revision() {
    let mut run = right();
    run.push(done(delete("a"), (65, 81), 4, Seen::Changed));
    finds(&run, &store(), "one revision for two changes");
}

#[test]
fn detects_real_time_order_violation() {
    let mut run = right();
    run[1].called_at = 1;
    run[1].outcome = Outcome::Done { returned_at: 5, revision: 3, seen: Seen::Changed };
    finds(&run, &store(), "stale: revision 3 was seen before");
}

#[test]
fn unacknowledged_write_may_take_effect_once() {
    let mut run = right();
    run[5].outcome = Outcome::Unknown;
    run.push(unknown(put("b", "never"), 10));
    let summary = judge(&run, &store()).unwrap();
    assert_eq!((summary.unknown, summary.indeterminate_applied), (2, 1));
}

#[test]
fn unacknowledged_delete_explains_only_later_deletions() {
    let mut run = right();
    run[3] = unknown(delete("a"), 70);
    judge(&run, &store()).expect("the delete was invoked early enough");
    run[3] = unknown(delete("b"), 70);
    finds(&run, &store(), "revision 4 matches no operation");
    run[3] = unknown(delete("a"), 130);
    finds(&run, &store(), "revision 4 matches no operation");
}

#[test]
fn detects_unrequested_write() {
    let mut run = right();
    run.remove(1);
    finds(&run, &store(), "revision 3 matches no operation");
}

#[test]
fn detects_wrong_key_metadata() {
    let mut changes = store();
    changes[4].get_mut("a").unwrap().as_mut().unwrap().version = 2;
    finds(&right(), &changes, "revision 5: a is");
}

#[test]
fn detects_swap_with_false_compare() {
    let swap = |modified| Call::Swap {
        key: "a".to_owned(),
        twin: "a".to_owned(),
        modified,
        value: "3".to_owned(),
    };
    let mut run = right();
    run[5].call = swap(0);
    judge(&run, &store()).expect("a did not exist");
    run[5].call = swap(2);
    finds(&run, &store(), "the compare did not hold");
    run.truncate(5);
    run.push(unknown(swap(2), 110));
    finds(&run, &store(), "revision 5 matches no operation");
    run.push(done(swap(2), (55, 60), 3, found(3, "a")));
    finds(&run, &store(), "took the wrong branch");
}
