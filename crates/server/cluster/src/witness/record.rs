//! The stored form of the witness's record: one JSON object.
//!
//! | field | content |
//! |---|---|
//! | `version` | 1 |
//! | `term`, `serial`, `vote` | numbers |
//! | `committed` | the term and the index of an entry |
//! | `grant` | `null`, or an object with `term` and the member IDs in `half` |
//!
//! Version 2 is the tombstone. A release that knows only version 1 neither uses nor replaces it.

use bytes::Bytes;
use quoin_raft::{EntryId, Grant, Index, NodeId, Term, WitnessPosition, WitnessRecord};
use serde::{Deserialize, Serialize};

use super::status::WitnessRecordError;

const VERSION: u32 = 1;
const TOMBSTONE: &[u8] = br#"{"version":2,"retired":true}"#;

#[derive(Deserialize)]
struct Header {
    version: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RecordJson {
    version: u32,
    term: u64,
    serial: u64,
    vote: u64,
    committed: [u64; 2],
    /// Required, so that a record cannot lose its grant with the field.
    #[serde(deserialize_with = "Option::deserialize")]
    grant: Option<GrantJson>,
}

#[derive(Serialize, Deserialize)]
struct GrantJson {
    term: u64,
    half: Vec<u64>,
}

/// Encodes the witness's record as JSON. A retired record becomes the fixed tombstone.
pub(super) fn encode(record: &WitnessRecord) -> Bytes {
    let WitnessRecord { position, vote, grant, committed, is_retired } = record.clone();
    if is_retired {
        return Bytes::from_static(TOMBSTONE);
    }

    let WitnessPosition { term, serial } = position;
    let committed = [committed.term.0, committed.index.0];
    let grant = grant
        .map(|it| GrantJson { term: it.term.0, half: it.half.iter().map(|id| id.0).collect() });
    let json =
        RecordJson { version: VERSION, term: term.0, serial, vote: vote.0, committed, grant };
    serde_json::to_vec(&json).expect("a record has only numbers").into()
}

/// Returns `None` for a corrupt record, and an error for one that a newer release wrote.
pub(super) fn decode(bytes: &[u8]) -> Result<Option<WitnessRecord>, WitnessRecordError> {
    if bytes == TOMBSTONE {
        return Ok(Some(WitnessRecord::tombstone()));
    }
    if let Ok(Header { version }) = serde_json::from_slice(bytes)
        && version > VERSION
    {
        return Err(WitnessRecordError::UnknownVersion(version));
    }

    let Ok(json) = serde_json::from_slice::<RecordJson>(bytes) else { return Ok(None) };
    let grant = json
        .grant
        .map(|it| Grant { term: Term(it.term), half: it.half.into_iter().map(NodeId).collect() });
    let position = WitnessPosition { term: Term(json.term), serial: json.serial };
    let committed = EntryId { term: Term(json.committed[0]), index: Index(json.committed[1]) };
    Ok(Some(WitnessRecord {
        position,
        vote: NodeId(json.vote),
        grant,
        committed,
        is_retired: false,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = concat!(
        r#"{"version":1,"term":5,"serial":2,"vote":7,"committed":[4,80],"#,
        r#""grant":{"term":4,"half":[7,9]}}"#
    );

    #[test]
    fn format_is_stable() {
        let record = WitnessRecord {
            position: WitnessPosition { term: Term(5), serial: 2 },
            vote: NodeId(7),
            is_retired: false,
            committed: EntryId { term: Term(4), index: Index(80) },
            grant: Some(Grant { term: Term(4), half: vec![NodeId(7), NodeId(9)] }),
        };
        assert_eq!(encode(&record), SAMPLE);
        assert_eq!(decode(SAMPLE.as_bytes()), Ok(Some(record)));
        let new = WitnessRecord::default();
        assert_eq!(decode(&encode(&new)), Ok(Some(new)));

        let sample = r#"{"version":2,"retired":true}"#;
        assert_eq!(encode(&WitnessRecord::tombstone()), sample);
        assert_eq!(decode(sample.as_bytes()), Ok(Some(WitnessRecord::tombstone())));
    }

    #[test]
    fn incomplete_record_is_not_taken_for_a_new_one() {
        for text in
            ["", "{}", &SAMPLE[..40], &format!("{}}}", &SAMPLE[..SAMPLE.find(",\"grant").unwrap()])]
        {
            assert_eq!(decode(text.as_bytes()), Ok(None), "{text}");
        }
        assert_eq!(decode(br#"{"version":2}"#), Err(WitnessRecordError::UnknownVersion(2)));
    }
}
