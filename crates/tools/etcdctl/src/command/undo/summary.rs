//! Summarizes a large preview by directory, so that it fits on one screen.

use quoin_api::keys::directory_ends;
use quoin_cli::plural::counted;

use crate::command::diff::Difference;
use crate::printer::rows::{StreamedRow, format_key};

/// A preview of up to this many keys is shown in full.
const FULL_KEYS_MAX: usize = 40;
/// The number of keys that a summary shows.
const SHOWN_KEYS: usize = 5;
/// The number of directories that a summary shows.
const SHOWN_DIRECTORIES: usize = 10;

/// The numbers of keys to recreate, revert and delete.
type KindCounts = [u64; 3];

/// Collects the lines of a preview, in key order and in bounded memory.
#[derive(Debug, Default)]
pub(super) struct PreviewSummary {
    prefix: Vec<u8>,
    first: Vec<Difference>,
    total: KindCounts,
    /// The keys that are directly below the prefix.
    direct: KindCounts,
    /// The largest directories so far, followed by the directory of the last key.
    directories: Vec<(Vec<u8>, KindCounts)>,
}

impl PreviewSummary {
    pub(super) fn new(prefix: &[u8]) -> Self {
        Self { prefix: prefix.to_vec(), ..Self::default() }
    }

    pub(super) fn add(&mut self, difference: Difference) {
        let kind = match (&difference.old, &difference.new) {
            (None, _) => 0,
            (Some(_), Some(_)) => 1,
            (Some(_), None) => 2,
        };
        self.total[kind] += 1;
        let key = difference.key();
        // With the prefix `/app`, group by `/app/a/` rather than by `/app/`.
        let start = self.prefix.len() + usize::from(key.get(self.prefix.len()) == Some(&b'/'));
        match directory_ends(key, start, b"/").next() {
            Some(end) => self.counts_of(&key[..end])[kind] += 1,
            None => self.direct[kind] += 1,
        }
        if self.first.len() < FULL_KEYS_MAX {
            self.first.push(difference);
        }
    }

    fn counts_of(&mut self, directory: &[u8]) -> &mut KindCounts {
        // The keys of a directory are adjacent, so the counts of the earlier ones are final.
        if self.directories.last().is_none_or(|(last, _)| last != directory) {
            self.keep_largest();
            self.directories.push((directory.to_vec(), KindCounts::default()));
        }
        &mut self.directories.last_mut().expect("the directory was just added").1
    }

    fn keep_largest(&mut self) {
        self.directories.sort_by_key(|(_, counts)| std::cmp::Reverse(counts.iter().sum::<u64>()));
        self.directories.truncate(SHOWN_DIRECTORIES);
    }

    /// Returns all lines of a small preview, or the summary of a large one.
    pub(super) fn render(mut self, hex: bool) -> Vec<u8> {
        let total: u64 = self.total.iter().sum();
        if total <= FULL_KEYS_MAX as u64 {
            return self.first.iter().flat_map(|it| it.line(hex)).collect();
        }

        let mut text: Vec<u8> =
            self.first[..SHOWN_KEYS].iter().flat_map(|it| it.line(hex)).collect();
        let more = counted(total - SHOWN_KEYS as u64, "key");
        text.extend(format!("... and {more} more; --dry-run lists all of them\n\n").bytes());

        text.extend(b"  RECREATE    REVERT    DELETE  DIRECTORY\n");
        let mut row = |counts: KindCounts, name: &[u8]| {
            text.extend(counts.iter().flat_map(|count| format!("{count:>10}").into_bytes()));
            text.extend([b"  ", name, b"\n"].concat());
        };

        self.keep_largest();
        let mut other: KindCounts =
            std::array::from_fn(|kind| self.total[kind] - self.direct[kind]);
        for (directory, counts) in &self.directories {
            row(*counts, &format_key(directory, hex));
            other = std::array::from_fn(|kind| other[kind] - counts[kind]);
        }
        for (counts, name) in [(other, "(other directories)"), (self.direct, "(no subdirectory)")] {
            if counts != KindCounts::default() {
                row(counts, name.as_bytes());
            }
        }
        row(self.total, b"(total)");
        text
    }
}

#[cfg(test)]
mod tests {
    use quoin_api::mvccpb::KeyValue;

    use super::*;

    fn render(keys: impl Iterator<Item = String>) -> String {
        let mut summary = PreviewSummary::new(b"/app");
        for key in keys {
            let is_deleted = key.ends_with('0');
            let pair = Some(KeyValue { key: key.into(), ..KeyValue::default() });
            let (old, new) = if is_deleted { (pair, None) } else { (None, pair) };
            summary.add(Difference { old, new });
        }
        String::from_utf8(summary.render(false)).unwrap()
    }

    #[test]
    fn small_preview_is_shown_in_full() {
        assert_eq!(render((0..40).map(|i| format!("/app/{i:02}"))).lines().count(), 40);
    }

    #[test]
    fn large_preview_lists_the_largest_directories() {
        let small = (0..30).map(|i| format!("/app/d{i:02}/k"));
        let large = (0..100).map(|i| format!("/app/z/{i:02}"));
        let text = render(small.chain(["/app/key".to_owned()]).chain(large));
        let start = "+ /app/d04/k\n... and 126 keys more; --dry-run lists all of them\n\n  \
            RECREATE    REVERT    DELETE  DIRECTORY\n        90         0        10  /app/z/\n";
        assert!(text.contains(start), "{text}");
        let end = "        21         0         0  (other directories)\n         \
            1         0         0  (no subdirectory)\n       121         0        10  (total)\n";
        assert!(text.ends_with(end), "{text}");
        assert_eq!(text.lines().count(), 21);
    }
}
