use quoin_api::etcdserverpb::{PutRequest, PutResponse, ResponseHeader};

use super::*;
use crate::workload::{Ask, Workload, entry};

/// A test history that starts with two committed puts, 1 and 2, at revisions 2 and 3. The first
/// completed before the second was sent.
struct Story {
    history: History,
}

impl Story {
    fn begin() -> Self {
        let mut story = Self { history: History::new() };
        for id in 1..=2 {
            story.history.write_asked(id).unwrap();
            story.commit(id).unwrap();
            story.answer(id, id as i64 + 1).unwrap();
        }
        story
    }

    fn commit(&mut self, id: u64) -> Result<(), Impossible> {
        self.history.committed(EntryKind::Normal, &put(id)).map(drop)
    }

    fn answer(&mut self, id: u64, revision: i64) -> Result<(), Impossible> {
        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
        let reply = Ok(EntryReply::Put(PutResponse { header, prev_kv: None }));
        self.history.write_answered(id, &reply)
    }

    /// Reads all keys from the state after entry `index`.
    fn read(&mut self, read: u64, index: usize) -> Result<(), Impossible> {
        let request = Workload::everything();
        let response = self.history.model().range(&request, index);
        self.history.read_answered(read, index, &request, &response)
    }
}

fn put(id: u64) -> Bytes {
    let key = Bytes::from_static(b"key");
    let value = Bytes::from(id.to_string());
    let Ask::Write(request) = PutRequest { key, value, ..PutRequest::default() }.into() else {
        panic!("a put is a write");
    };
    entry(&request, id)
}

fn check_impossible(result: Result<(), Impossible>, reason: &str) {
    let text = result.expect_err(reason);
    assert!(text.contains(reason), "{text}");
}

#[test]
fn linearizable_history_is_accepted() {
    let mut story = Story::begin();
    story.history.read_asked(9);
    story.history.write_asked(3).unwrap();
    story.commit(3).unwrap();
    story.read(9, 2).unwrap();
    story.answer(3, 4).unwrap();
    story.history.read_asked(10);
    story.read(10, 3).unwrap();
    assert_eq!(story.history.unknown(), Unknown::default());
}

#[test]
fn write_without_response_may_or_may_not_commit() {
    let mut story = Story::begin();
    story.history.write_asked(3).unwrap();
    story.history.write_asked(4).unwrap();
    story.commit(4).unwrap();
    assert_eq!(story.history.unknown(), Unknown { committed: 1, lost: 1 });
}

#[test]
fn response_to_uncommitted_write_is_a_violation() {
    let mut story = Story::begin();
    story.history.write_asked(3).unwrap();
    check_impossible(story.answer(3, 4), "is not committed");
}

#[test]
fn duplicate_commit_is_a_violation() {
    check_impossible(Story::begin().commit(2), "committed again");
}

#[test]
fn commit_of_unsent_request_is_a_violation() {
    check_impossible(Story::begin().commit(7), "no client sent");
}

#[test]
fn wrong_response_is_a_violation() {
    let mut story = Story::begin();
    story.history.write_asked(3).unwrap();
    story.commit(3).unwrap();
    check_impossible(story.answer(3, 5), "expected");
}

#[test]
fn second_response_is_a_violation() {
    check_impossible(Story::begin().answer(2, 3), "received two responses");
}

#[test]
fn commit_of_rejected_write_is_a_violation() {
    let mut story = Story::begin();
    story.history.write_asked(3).unwrap();
    story.history.write_refused(3).unwrap();
    check_impossible(story.commit(3), "was rejected");

    let mut story = Story::begin();
    story.history.write_asked(3).unwrap();
    story.commit(3).unwrap();
    check_impossible(story.history.write_refused(3), "is committed");
}

#[test]
fn read_missing_an_acknowledged_write_is_a_violation() {
    let mut story = Story::begin();
    story.history.read_asked(9);
    check_impossible(story.read(9, 1), "was observed before it was sent");
}

#[test]
fn read_older_than_an_earlier_read_is_a_violation() {
    let mut story = Story::begin();
    story.history.write_asked(3).unwrap();
    story.commit(3).unwrap();
    story.history.read_asked(9);
    story.read(9, 3).unwrap();
    story.history.read_asked(10);
    check_impossible(story.read(10, 2), "was observed before it was sent");
}

#[test]
fn read_of_uncommitted_state_is_a_violation() {
    let mut story = Story::begin();
    story.history.read_asked(9);
    let request = Workload::everything();
    let response = story.history.model().range(&request, 2);
    let result = story.history.read_answered(9, 3, &request, &response);
    check_impossible(result, "before it was committed");
}

#[test]
fn read_with_wrong_content_is_a_violation() {
    let story = Story::begin();
    let request = Workload::everything();
    let old = story.history.model().range(&request, 1);
    check_impossible(story.history.state_shown(2, &request, &old).map(drop), "expected");
}

#[test]
fn serializable_read_may_be_stale() {
    let story = Story::begin();
    let request = Workload::everything();
    for (index, is_old) in [(1, true), (2, false)] {
        let response = story.history.model().range(&request, index);
        assert_eq!(story.history.state_shown(index, &request, &response), Ok(is_old));
    }
}

#[test]
fn reused_request_id_is_a_violation() {
    check_impossible(Story::begin().history.write_asked(2), "issued twice");
}
