//! Tests for object encodings and names: valid data round-trips, and anything else is rejected.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample;

use super::*;
use crate::marks::{MARKS_MAX, Marks};
use crate::seal::{EncryptionKeys, compress, decompress};

fn keys(digits: &str) -> EncryptionKeys {
    let lines: String = digits.chars().map(|digit| digit.to_string().repeat(64) + "\n").collect();
    EncryptionKeys::parse(&lines).unwrap_or_default()
}

proptest! {
    #[test]
    fn any_modification_of_an_object_is_detected(
        payload in vec(0..4u8, 0..600),
        digits in "a?",
        at: sample::Index,
        flip in 1..=u8::MAX,
    ) {
        let keys = keys(&digits);
        let mut object = keys.seal("name", &payload).unwrap();
        prop_assert_eq!(keys.open("name", &object).unwrap(), payload);
        prop_assert!(keys.open("other", &object).is_err());
        prop_assert!(keys.open("name", &[&object[..], &[0]].concat()).is_err());
        let at = at.index(object.len());
        prop_assert!(keys.open("name", &object[..at]).is_err());
        object[at] ^= flip;
        prop_assert!(keys.open("name", &object).unwrap_err().to_string().starts_with("name "));
    }

    /// The hash detects only accidental corruption, so the decoders must handle malicious payloads.
    #[test]
    fn batches_round_trip_and_hostile_ones_cause_no_panic(
        payloads in vec(vec(any::<u8>(), 0..40), 0..8),
        changes in vec(any::<(sample::Index, u8)>(), 1..6),
    ) {
        let (mut batch, mut entries) = (LogBatch::after(Default::default()), Vec::new());
        for (index, data) in (1..).zip(payloads) {
            let entry = Entry { index: Index(index), data: data.into(), ..Entry::default() };
            batch.push(&TailedEntry { entry: entry.clone(), checksum: 7 });
            let (seen, complete) = (second(2), second(1));
            batch.marks.push(Mark { index, revision: 3, state_hash: Some(4), seen, complete });
            entries.push(entry);
        }
        let mut payload = batch.encode();
        prop_assert_eq!(&LogBatch::decode("", payload.clone().into()).unwrap(), &batch);
        prop_assert_eq!(batch.entries("").collect::<Result<Vec<_>, _>>().unwrap(), entries);
        let mut lz4 = lz4_flex::block::compress_prepend_size(&payload);
        let mut zstd = compress(&payload)?;
        for (at, byte) in changes {
            *at.get_mut(&mut payload) = byte;
            *at.get_mut(&mut lz4) = byte;
            *at.get_mut(&mut zstd) = byte;
        }
        decompress(2, &lz4);
        decompress(3, &zstd);
        if let Ok(batch) = LogBatch::decode("", payload.into()) {
            batch.entries("").for_each(drop);
        }
    }

    #[test]
    fn names_are_canonical(name in "([+0-9]{1,2}-){2}[0-9]{1,20}_([0-9]{1,2}-){2}-?[0-9]") {
        let id = TimelineId { started: second(1), cluster: 2, member: u64::MAX };
        prop_assert_eq!(TimelineId::parse(&id.to_string()), Some(id));
        if let Some(batch) = BatchId::parse(&name) {
            prop_assert_eq!(id.batch(batch), format!("{id}/log/{name}"));
        }
    }
}

#[test]
fn keys_can_be_rotated_but_not_skipped() {
    let old = keys("a").seal("name", b"secret").unwrap();
    assert!(!old.windows(6).any(|bytes| bytes == b"secret"));
    assert_ne!(old, keys("a").seal("name", b"secret").unwrap());
    assert_eq!(keys("ba").open("name", &old).unwrap(), "secret");
    let error = |digits, object: &[u8]| keys(digits).open("name", object).unwrap_err().to_string();
    assert!(error("", &old).contains("is encrypted") && error("b", &old).contains("is encrypted"));
    assert!(error("a", &keys("").seal("name", b"forged").unwrap()).contains("is not encrypted"));
    for text in [String::new(), "a".repeat(63), "a".repeat(66), "g".repeat(64)] {
        assert!(EncryptionKeys::parse(&text).is_none(), "{text}");
    }
}

#[test]
fn maximum_compression_ratio_is_accepted() {
    let zeros = vec![0; 64 << 20];
    let object = keys("").seal("name", &zeros).unwrap();
    assert!(object.len() < 5000 && keys("").open("name", &object).unwrap() == zeros);
}

#[test]
fn marks_are_thinned_and_keep_both_ends() {
    let (mut marks, last) = (Marks::default(), 5 * MARKS_MAX as u64);
    (0..=last).for_each(|index| marks.push(Mark { index, ..Mark::default() }));
    assert!(marks.0.len() <= MARKS_MAX);
    assert_eq!((marks.0[0].index, marks.0.back().unwrap().index), (0, last));
}

/// Backups must stay readable across releases. These bytes were assembled from the format tables,
/// not produced by the encoder.
#[test]
fn version_1_stays_readable() {
    let hex = "\
        51554f494e42414b0101e1581827e5cfcf0001010101010101010101010101010101010101010101\
        010101010101010101013c9e3a6bc57e5b86e8d2ee102389a1ef5f5074e27f08ef06eac5025cb9ae\
        36e376af55cd8da2f9203368317ba928391ca3989a8b80737a743d822d43e8bd5a9674e66493377c\
        c2b448ba391f5960c97fcc5d1a81323482330f5a512385ccb1";
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    let object: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
    let mut expected = LogBatch::default();
    let entry = Entry { index: Index(3), term: Term(2), data: "x".into(), ..Entry::default() };
    expected.push(&TailedEntry { entry, checksum: 7 });
    let (seen, complete) = (second(6), second(5));
    expected.marks.push(Mark { index: 3, revision: 4, state_hash: None, seen, complete });
    assert_eq!(LogBatch::decode("", keys("a").open("name", &object).unwrap()).unwrap(), expected);
}
