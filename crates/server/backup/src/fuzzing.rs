//! Fuzzing entry points for the name and object decoders. They need no object store. Each function
//! panics if the property that it checks is violated.

use bytes::Bytes;
use prost::Message as _;

use crate::batch::LogBatch;
use crate::clock::Timestamp;
use crate::names::{BatchId, LOG, PARTS, Point, SNAPSHOTS, TimelineId};
use crate::plan::RestoreTarget;
use crate::seal::{EncryptionKeys, decompress};
use crate::snapshot::Manifest;

const NAME: &str = "name";

/// Checks that any name that parses is formatted back to the same text. Also feeds the text to the
/// key file and restore target parsers.
pub fn check_name(text: &str) {
    if let Some(id) = TimelineId::parse(text) {
        assert_eq!(id.to_string(), text);
    }

    let id = TimelineId { started: Timestamp(1), cluster: 2, member: 3 };
    if let Some(batch) = BatchId::parse(text) {
        assert_eq!(id.batch(batch), format!("{id}/{LOG}/{text}"));
    }
    if let Some((point, number)) = Point::parse_with_number(text) {
        assert_eq!(id.part(point, number), format!("{id}/{PARTS}/{text}"));
    }
    if let Some(point) = Point::parse(text) {
        assert_eq!(id.manifest(point), format!("{id}/{SNAPSHOTS}/{text}"));
        assert!(Timestamp::parse(&point.time.to_string()).is_none_or(|time| time == point.time));
    }

    EncryptionKeys::parse(text);
    text.parse::<RestoreTarget>().ok();
}

/// Checks that sealing round-trips and that no envelope opens under two different names.
pub fn check_envelope(bytes: &[u8]) {
    let one_key = EncryptionKeys::parse(&"a".repeat(64)).expect("64 digits");
    for keys in [EncryptionKeys::default(), one_key] {
        let sealed = keys.seal(NAME, bytes).expect("the system random number generator works");
        assert_eq!(keys.open(NAME, &sealed).ok().as_deref(), Some(bytes));
        for object in [bytes, &sealed] {
            assert!(keys.open(NAME, object).is_err() || keys.open("other", object).is_err());
        }
    }

    // The hash detects only accidental corruption, so the compressed body may be malicious.
    for version in [2, 3] {
        decompress(version, bytes);
    }
}

/// Checks that a decoded batch survives re-encoding. Also feeds the payload to the manifest
/// decoder.
pub fn check_payload(payload: &[u8]) {
    Manifest::decode(payload).ok();

    let Ok(batch) = LogBatch::decode(NAME, Bytes::copy_from_slice(payload)) else { return };
    batch.entries(NAME).for_each(drop);
    assert_eq!(LogBatch::decode(NAME, batch.encode().into()).ok(), Some(batch));
}
