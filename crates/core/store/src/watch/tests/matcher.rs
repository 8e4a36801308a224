//! Tests the matcher against a linear search.

use std::collections::BTreeSet;

use bytes::Bytes;
use fastrand::Rng;

use super::super::intervals::UpperBound;
use super::super::matcher::{Matcher, WatchedKeys};

#[test]
fn matcher_agrees_with_linear_search() {
    for seed in 0..30 {
        check(seed);
    }
}

fn check(seed: u64) {
    let mut random = Rng::with_seed(seed);
    let mut matcher = Matcher::new(seed);
    let mut list: Vec<(WatchedKeys, u32)> = Vec::new();
    for step in 0..400 {
        if !list.is_empty() && random.u8(..3) == 0 {
            let (keys, slot) = list.swap_remove(random.usize(..list.len()));
            matcher.remove(&keys, slot);
        } else {
            let keys = keys(&mut random);
            matcher.insert(&keys, step);
            list.push((keys, step));
        }
        let key = key(&mut random);
        let mut found = Vec::new();
        matcher.visit(&key, &mut |slots| found.extend(slots.iter().copied()));
        let expected: BTreeSet<u32> =
            list.iter().filter(|(keys, _)| contains(keys, &key)).map(|(_, slot)| *slot).collect();
        assert_eq!(found.len(), expected.len(), "seed {seed}, step {step}");
        assert_eq!(BTreeSet::from_iter(found), expected, "seed {seed}, step {step}");
        assert_eq!(matcher.is_empty(), list.is_empty());
    }
    let slots = BTreeSet::from_iter(matcher.slots());
    assert_eq!(slots, list.iter().map(|(_, slot)| *slot).collect());
}

fn key(random: &mut Rng) -> Bytes {
    let length = random.usize(..3);
    (0..length).map(|_| random.u8(b'a'..=b'd')).collect()
}

fn keys(random: &mut Rng) -> WatchedKeys {
    let from = key(random);
    match random.u8(..3) {
        0 => WatchedKeys::One(from),
        1 => WatchedKeys::Range(from, UpperBound::Unbounded),
        _ => {
            let end = key(random);
            if from < end {
                WatchedKeys::Range(from, UpperBound::Excluded(end))
            } else {
                WatchedKeys::One(from)
            }
        }
    }
}

fn contains(keys: &WatchedKeys, key: &Bytes) -> bool {
    match keys {
        WatchedKeys::One(one) => one == key,
        WatchedKeys::Range(from, UpperBound::Unbounded) => from <= key,
        WatchedKeys::Range(from, UpperBound::Excluded(end)) => from <= key && key < end,
    }
}
