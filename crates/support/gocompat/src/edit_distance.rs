//! Measures how similar two names are, for "did you mean" suggestions.

/// The cost of swapping two adjacent letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SwapCost {
    /// The optimal string alignment distance, which treats a swap as one typing mistake.
    OneEdit,
    /// The Levenshtein distance, which Cobra uses to suggest commands.
    TwoEdits,
}

/// Returns the number of insertions, deletions, substitutions and swaps that turn `from` into `to`.
///
/// Time and memory are quadratic, so the caller must bound the length of its input.
pub fn edit_distance(from: &[char], to: &[char], swap: SwapCost) -> usize {
    // `rows[i][j]` is the distance between the first `i` letters of `from` and the first `j` of
    // `to`.
    let mut rows = vec![(0..=to.len()).collect::<Vec<usize>>()];

    for (i, a) in from.iter().enumerate() {
        let mut row = vec![i + 1];
        for (j, b) in to.iter().enumerate() {
            let substituted = rows[i][j] + usize::from(a != b);
            let deleted = rows[i][j + 1] + 1;
            let inserted = row[j] + 1;
            let mut best = substituted.min(deleted).min(inserted);

            let is_swapped = i > 0 && j > 0 && *a == to[j - 1] && from[i - 1] == *b;
            if is_swapped && swap == SwapCost::OneEdit {
                best = best.min(rows[i - 1][j - 1] + 1);
            }
            row.push(best);
        }
        rows.push(row);
    }

    rows[from.len()][to.len()]
}
