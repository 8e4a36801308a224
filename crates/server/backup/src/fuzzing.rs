//! For the fuzz target: the decoders of names and objects, without an object store. Each function
//! panics if what it says does not hold.

use bytes::Bytes;
use prost::Message as _;

use crate::batch::Batch;
use crate::clock::Timestamp;
use crate::names::{BatchId, LOG, PARTS, Point, SNAPSHOTS, TimelineId};
use crate::plan::Target;
use crate::seal::{Keys, decompress};
use crate::snapshot::Manifest;

const NAME: &str = "name";

/// A name has one spelling. The text is also read as a key file and as the target of a restore.
pub fn check_name(text: &str) {
    if let Some(id) = TimelineId::parse(text) {
        assert_eq!(id.to_string(), text);
    }
    let id = TimelineId { began: Timestamp(1), cluster: 2, member: 3 };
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
    Keys::parse(text);
    text.parse::<Target>().ok();
}

/// No envelope opens under two names, and what is sealed is read back as the same.
pub fn check_envelope(bytes: &[u8]) {
    for keys in [Keys::default(), Keys::parse(&"a".repeat(64)).expect("64 digits")] {
        let sealed = keys.seal(NAME, bytes).expect("the system has random numbers");
        assert_eq!(keys.open(NAME, &sealed).ok().as_deref(), Some(bytes));
        for object in [bytes, &sealed] {
            assert!(keys.open(NAME, object).is_err() || keys.open("other", object).is_err());
        }
    }
    // A hash keeps out accidents only, so what is inside it can be hostile too.
    decompress(bytes);
}

/// A batch is written as what was read. The payload is also read as a manifest.
pub fn check_payload(payload: &[u8]) {
    Manifest::decode(payload).ok();
    let Ok(batch) = Batch::decode(NAME, Bytes::copy_from_slice(payload)) else { return };
    batch.entries(NAME).for_each(drop);
    assert_eq!(Batch::decode(NAME, batch.encode().into()).ok(), Some(batch));
}
