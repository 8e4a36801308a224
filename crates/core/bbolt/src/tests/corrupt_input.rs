//! Corrupt input must either be read or be rejected with an error that names the file. It must
//! never cause a panic or an infinite loop.

use super::*;

const META_CHECKSUM: std::ops::Range<usize> = 72..80;

/// Visits every reachable pair. Returns the number of pairs, or the first error.
fn walk(bytes: &[u8]) -> Result<usize, BboltError> {
    let db = open(bytes)?;
    let mut count = 0;
    for bucket in db.buckets() {
        let (_, bucket) = bucket?;
        for pair in bucket.pairs() {
            let pair = pair?;
            bucket.get(&pair.key)?;
            drop(bucket.bucket(&pair.key));
            count += 1;
        }
    }
    Ok(count)
}

fn sample() -> Vec<u8> {
    let mut content = numbered(400, 60);
    content.insert("empty".to_owned(), BTreeMap::new());
    content.insert("long".to_owned(), [(vec![7; 9000], vec![8; 9000])].into());
    encode(&content)
}

fn put_u64(bytes: &mut [u8], at: usize, number: u64) {
    bytes[at..at + 8].copy_from_slice(&number.to_le_bytes());
}

/// Recomputes the checksums of both metas.
fn fix_checksums(bytes: &mut [u8]) {
    for page in 0..2 {
        let meta = &mut bytes[page * PAGE_BYTES..][..META_CHECKSUM.end];
        let hash =
            meta[16..META_CHECKSUM.start].iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
                (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
            });
        put_u64(meta, META_CHECKSUM.start, hash);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn flipped_bytes_do_not_panic(
        flips in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        // Also target the start of pages, where the headers and element tables are.
        near in
            prop::collection::vec((any::<prop::sample::Index>(), 0..48_usize, any::<u8>()), 0..6),
    ) {
        let mut bytes = sample();
        for (at, byte) in flips {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        for (page, offset, byte) in near {
            let at = page.index(bytes.len() / PAGE_BYTES) * PAGE_BYTES + offset;
            bytes[at] = byte;
        }
        drop(walk(&bytes));
        fix_checksums(&mut bytes);
        drop(walk(&bytes));
    }

    #[test]
    fn truncated_files_are_rejected(length in any::<prop::sample::Index>()) {
        let bytes = sample();
        let length = length.index(bytes.len());
        let error = walk(&bytes[..length]).unwrap_err();
        let is_expected = matches!(error, BboltError::Truncated { .. } | BboltError::NoMeta { .. });
        prop_assert!(is_expected, "{}", error);
    }

    #[test]
    fn random_bytes_are_rejected(bytes in prop::collection::vec(any::<u8>(), 0..10_000)) {
        prop_assert!(walk(&bytes).is_err());
    }
}

#[test]
fn newest_valid_meta_is_used() {
    let mut bytes = sample();
    assert_eq!(walk(&bytes).unwrap(), 401);
    // The first meta has the older transaction ID, so its root page is ignored.
    put_u64(&mut bytes, 32, 1 << 40);
    fix_checksums(&mut bytes);
    assert_eq!(walk(&bytes).unwrap(), 401);
    // Corruption of the older meta is ignored too.
    bytes[20] ^= 1;
    assert_eq!(walk(&bytes).unwrap(), 401);
    let mut bytes = sample();
    bytes[PAGE_BYTES + 20] ^= 1;
    assert_eq!(walk(&bytes).unwrap(), 401);
    bytes[20] ^= 1;
    let error = walk(&bytes).unwrap_err();
    assert_eq!(
        error.to_string(),
        "\"db\" is not a bbolt file, or both of its meta pages are corrupt: the version \
         is unknown"
    );
}

/// A branch that is its own child must cause an error instead of exhausting memory.
#[test]
fn page_cycle_is_rejected() {
    let mut bytes = sample();
    let branch = (2..bytes.len() / PAGE_BYTES)
        .find(|page| PageHeader::read(&bytes[page * PAGE_BYTES..]).unwrap().flags == FLAG_BRANCH)
        .unwrap();
    put_u64(&mut bytes, branch * PAGE_BYTES + 16 + 8, branch as u64);
    let error = walk(&bytes).unwrap_err();
    let text = format!("\"db\" is corrupt at page {branch}: page references form a cycle");
    assert_eq!(error.to_string(), text);
}

/// Two branch elements that share a child would yield its pairs twice.
#[test]
fn page_with_two_parents_is_rejected() {
    let mut bytes = sample();
    let branch = (2..bytes.len() / PAGE_BYTES)
        .find(|page| PageHeader::read(&bytes[page * PAGE_BYTES..]).unwrap().flags == FLAG_BRANCH)
        .unwrap();
    let first = branch * PAGE_BYTES + 16 + 8;
    let child = u64::from_le_bytes(*bytes[first..].first_chunk().unwrap());
    put_u64(&mut bytes, first + 16, child);
    let error = walk(&bytes).unwrap_err();
    let text = format!("\"db\" is corrupt at page {child}: keys are out of order");
    assert_eq!(error.to_string(), text);
}

#[test]
fn overflow_past_the_last_page_is_rejected() {
    let mut bytes = sample();
    bytes[2 * PAGE_BYTES + 12..2 * PAGE_BYTES + 16].copy_from_slice(&u32::MAX.to_le_bytes());
    let error = walk(&bytes).unwrap_err();
    assert_eq!(
        error.to_string(),
        "\"db\" is corrupt at page 2: the overflow extends past the last page"
    );
}
