//! A stable sort for short or rarely sorted slices.
//!
//! The standard sorts generate about 10 kB of code for each element type and comparison. This one
//! sorts indexes through a trait object, so all callers share one copy. It allocates and makes an
//! indirect call per comparison, so use the standard sorts for bulk data.

use std::cmp::Ordering;

/// Sorts `items` by `compare`. Equal items keep their order.
pub(crate) fn by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    if items.len() < 2 {
        return;
    }
    let mut sources = sorted_indexes(items.len(), &|a, b| compare(&items[a], &items[b]));
    // Follow each cycle of the permutation. A position that is in place points to itself.
    for start in 0..items.len() {
        let mut at = start;
        while sources[at] != start {
            let source = std::mem::replace(&mut sources[at], at);
            items.swap(at, source);
            at = source;
        }
        sources[at] = at;
    }
}

fn sorted_indexes(count: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut indexes: Vec<usize> = (0..count).collect();
    indexes.sort_by(|&a, &b| compare(a, b));
    indexes
}

#[cfg(test)]
mod tests {
    #[test]
    fn matches_the_standard_stable_sort() {
        let mut random = fastrand::Rng::with_seed(1);
        for count in 0..200 {
            let mut items: Vec<(u8, usize)> = (0..count).map(|at| (random.u8(..8), at)).collect();
            let mut expected = items.clone();
            expected.sort_by_key(|item| item.0);
            super::by(&mut items, |left, right| left.0.cmp(&right.0));
            assert_eq!(items, expected);
        }
    }
}
