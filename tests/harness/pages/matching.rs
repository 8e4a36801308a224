//! Matches command output against the expected output in a page, with an ellipsis as wildcard.

/// Matches any text within a line or, on a line of its own, any number of lines.
const ANYTHING: char = '\u{2026}';

/// Returns whether `printed` matches the pattern `expected`.
pub fn matches(expected: &str, printed: &str) -> bool {
    let expected = lines(expected);
    let printed = lines(printed);
    wildcard_matches(
        &expected,
        &printed,
        |pattern| pattern.chars().eq([ANYTHING]),
        |pattern, line| {
            let pattern: Vec<char> = pattern.chars().collect();
            let line: Vec<char> = line.chars().collect();
            wildcard_matches(&pattern, &line, |&each| each == ANYTHING, |each, char| each == char)
        },
    )
}

fn lines(text: &str) -> Vec<&str> {
    text.trim_matches('\n').lines().map(str::trim_end).collect()
}

/// Matches `items` against a pattern in which a wildcard matches any number of items.
///
/// On a mismatch, only the most recent wildcard is extended by one item. Earlier wildcards need no
/// backtracking, so the running time is at most the product of the two lengths.
fn wildcard_matches<P, T>(
    pattern: &[P],
    items: &[T],
    is_wild: impl Fn(&P) -> bool,
    fits: impl Fn(&P, &T) -> bool,
) -> bool {
    let (mut at, mut item) = (0, 0);
    let mut last_wild: Option<WildcardMatch> = None;
    while item < items.len() {
        if pattern.get(at).is_some_and(&is_wild) {
            last_wild = Some(WildcardMatch { at, taken_until: item });
            at += 1;
        } else if pattern.get(at).is_some_and(|each| fits(each, &items[item])) {
            at += 1;
            item += 1;
        } else if let Some(wild) = &mut last_wild {
            wild.taken_until += 1;
            at = wild.at + 1;
            item = wild.taken_until;
        } else {
            return false;
        }
    }
    pattern[at..].iter().all(is_wild)
}

/// The index of a wildcard in the pattern, and the end of the items that it has consumed.
struct WildcardMatch {
    at: usize,
    taken_until: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cases write the ellipsis as a tilde.
    #[test]
    fn ellipsis_matches_any_text_or_lines() {
        let cases = [
            ("ts1\n", "ts1", true),
            ("ts1\n", "ts2\n", false),
            ("", "", true),
            ("", "error\n", false),
            ("a\n", "a\nb\n", false),
            ("a\nb\n", "a\n", false),
            ("lease ~ granted with TTL(30s)", "lease 32697573 granted with TTL(30s)", true),
            ("lease ~ granted with TTL(30s)", "lease 32697573 granted with TTL(60s)", false),
            ("a~b~c", "aXbXbXc", true),
            ("a~b~c", "abc", true),
            ("a~b~c", "acb", false),
            ("~aab", "aaaab", true),
            ("first\n~\nlast\n", "first\nlast\n", true),
            ("first\n~\nlast\n", "first\nlast\nx\nlast\n", true),
            ("first\n~\nlast\n", "first\nlast\nx\n", false),
            ("~\n", "", true),
            ("no wild ~\n", "no wild \nanother line\n", false),
            ("spaces do not count\n", "\nspaces do not count  \n\n", true),
            ("a\n\nb\n", "a\nb\n", false),
        ];
        for (expected, printed, wanted) in cases {
            let page = expected.replace('~', "\u{2026}");
            assert_eq!(matches(&page, printed), wanted, "{expected:?} {printed:?}");
        }
    }
}
