use quoin_api::etcdserverpb::{PutRequest, PutResponse, ResponseHeader};

use super::*;
use crate::workload::{ClientRequest, Workload, entry};

/// A test history that starts with two committed puts, 1 and 2, at revisions 2 and 3. The first
/// completed before the second was sent.
struct Scenario {
    history: HistoryChecker,
}

impl Scenario {
    fn start() -> Self {
        let mut scenario = Self { history: HistoryChecker::new() };
        for id in 1..=2 {
            scenario.history.write_started(id).unwrap();
            scenario.commit(id).unwrap();
            scenario.respond(id, id as i64 + 1).unwrap();
        }
        scenario
    }

    fn commit(&mut self, id: u64) -> Result<(), HistoryViolation> {
        self.history.committed(EntryKind::Normal, &put(id)).map(drop)
    }

    fn respond(&mut self, id: u64, revision: i64) -> Result<(), HistoryViolation> {
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        let reply = Ok(EntryReply::Put(PutResponse { header, prev_kv: None }));
        self.history.write_completed(id, &reply)
    }

    /// Reads all keys from the state after entry `index`.
    fn read(&mut self, read: u64, index: usize) -> Result<(), HistoryViolation> {
        let request = Workload::everything();
        let response = self.history.model().range(&request, index);
        self.history.read_completed(read, index, &request, &response)
    }
}

fn put(id: u64) -> Bytes {
    let key = Bytes::from_static(b"key");
    let value = Bytes::from(id.to_string());
    let ClientRequest::Write(request) = PutRequest { key, value, ..PutRequest::default() }.into()
    else {
        panic!("a put is a write");
    };
    entry(&request, id)
}

fn assert_violation(result: Result<(), HistoryViolation>, reason: &str) {
    let text = result.expect_err(reason);
    assert!(text.contains(reason), "{text}");
}

#[test]
fn linearizable_history_is_accepted() {
    let mut scenario = Scenario::start();
    scenario.history.read_started(9);
    scenario.history.write_started(3).unwrap();
    scenario.commit(3).unwrap();
    scenario.read(9, 2).unwrap();
    scenario.respond(3, 4).unwrap();
    scenario.history.read_started(10);
    scenario.read(10, 3).unwrap();
    assert_eq!(scenario.history.unknown(), IndeterminateWrites::default());
}

#[test]
fn write_without_response_may_or_may_not_commit() {
    let mut scenario = Scenario::start();
    scenario.history.write_started(3).unwrap();
    scenario.history.write_started(4).unwrap();
    scenario.commit(4).unwrap();
    assert_eq!(scenario.history.unknown(), IndeterminateWrites { committed: 1, lost: 1 });
}

#[test]
fn response_to_uncommitted_write_is_a_violation() {
    let mut scenario = Scenario::start();
    scenario.history.write_started(3).unwrap();
    assert_violation(scenario.respond(3, 4), "is not committed");
}

#[test]
fn duplicate_commit_is_a_violation() {
    assert_violation(Scenario::start().commit(2), "committed again");
}

#[test]
fn commit_of_unsent_request_is_a_violation() {
    assert_violation(Scenario::start().commit(7), "no client sent");
}

#[test]
fn wrong_response_is_a_violation() {
    let mut scenario = Scenario::start();
    scenario.history.write_started(3).unwrap();
    scenario.commit(3).unwrap();
    assert_violation(scenario.respond(3, 5), "expected");
}

#[test]
fn second_response_is_a_violation() {
    assert_violation(Scenario::start().respond(2, 3), "received two responses");
}

#[test]
fn commit_of_rejected_write_is_a_violation() {
    let mut scenario = Scenario::start();
    scenario.history.write_started(3).unwrap();
    scenario.history.write_rejected(3).unwrap();
    assert_violation(scenario.commit(3), "was rejected");

    let mut scenario = Scenario::start();
    scenario.history.write_started(3).unwrap();
    scenario.commit(3).unwrap();
    assert_violation(scenario.history.write_rejected(3), "is committed");
}

#[test]
fn read_missing_an_acknowledged_write_is_a_violation() {
    let mut scenario = Scenario::start();
    scenario.history.read_started(9);
    assert_violation(scenario.read(9, 1), "was observed before it was sent");
}

#[test]
fn read_older_than_an_earlier_read_is_a_violation() {
    let mut scenario = Scenario::start();
    scenario.history.write_started(3).unwrap();
    scenario.commit(3).unwrap();
    scenario.history.read_started(9);
    scenario.read(9, 3).unwrap();
    scenario.history.read_started(10);
    assert_violation(scenario.read(10, 2), "was observed before it was sent");
}

#[test]
fn read_of_uncommitted_state_is_a_violation() {
    let mut scenario = Scenario::start();
    scenario.history.read_started(9);
    let request = Workload::everything();
    let response = scenario.history.model().range(&request, 2);
    let result = scenario.history.read_completed(9, 3, &request, &response);
    assert_violation(result, "before it was committed");
}

#[test]
fn read_with_wrong_content_is_a_violation() {
    let scenario = Scenario::start();
    let request = Workload::everything();
    let old = scenario.history.model().range(&request, 1);
    assert_violation(scenario.history.check_range(2, &request, &old).map(drop), "expected");
}

#[test]
fn serializable_read_may_be_stale() {
    let scenario = Scenario::start();
    let request = Workload::everything();
    for (index, is_old) in [(1, true), (2, false)] {
        let response = scenario.history.model().range(&request, index);
        assert_eq!(scenario.history.check_range(index, &request, &response), Ok(is_old));
    }
}

#[test]
fn reused_request_id_is_a_violation() {
    assert_violation(Scenario::start().history.write_started(2), "issued twice");
}
