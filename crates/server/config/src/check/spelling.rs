//! Finds the setting that an unknown key, flag or variable was probably meant to be.

use strsim::osa_distance;

use crate::file::BLOCKS;
use crate::flags;
use crate::settings::ROWS;

/// The longest name that is compared, which bounds the cost of [`osa_distance`].
const NAME_CHARS_MAX: usize = 100;

/// Returns the file key, as a dotted path, that is closest to the unknown key at `path`.
pub(super) fn closest_key(path: &str) -> Option<&'static str> {
    let rows = || ROWS.iter().filter(|row| !row.key.is_empty());
    let others = BLOCKS.into_iter().chain(["v2-deprecation"]);
    let keys = rows().map(|row| row.key).chain(others).map(|key| (key, key));
    // A flag's name, or a key at the wrong depth.
    let by_flag = || closest(last_segment(path), rows().map(|row| (row.flag, row.key)));
    closest(path, keys).or_else(by_flag)
}

/// Returns the flag that is closest to an unknown flag or variable.
pub(super) fn closest_flag(name: &str) -> Option<&'static str> {
    closest(name, flags::names().into_iter().chain(["check-config"]).map(|flag| (flag, flag)))
}

/// Returns whether `name` is `flag` with at most one typing mistake. This is stricter than a
/// suggestion, because it can prevent a start: `ETCD_SSL_DIR` is two edits from `ETCD_WAL_DIR`.
pub(super) fn is_typo_of(name: &str, flag: &str) -> bool {
    osa_distance(&letters(last_segment(name)), &letters(flag)) <= 1
}

fn last_segment(path: &str) -> &str {
    let parent = BLOCKS.iter().rev().find_map(|name| {
        let (start, rest) = path.split_at_checked(name.len())?;
        rest.strip_prefix('.').filter(|_| start.eq_ignore_ascii_case(name))
    });
    parent.unwrap_or(path)
}

/// Compares `name` with the first element of each pair, and returns the second of the closest.
fn closest(
    name: &str,
    candidates: impl Iterator<Item = (&'static str, &'static str)>,
) -> Option<&'static str> {
    let name = letters(name);
    let edits_max = (name.len() / 4).min(3);
    let scored =
        candidates.map(|(spelling, result)| (osa_distance(&name, &letters(spelling)), result));
    let close = scored.filter(|(edits, _)| *edits <= edits_max.max(1) && name.len() > 2);
    close.min_by_key(|(edits, _)| *edits).map(|(_, result)| result)
}

/// Reduces a name to what distinguishes it: no case, separators, `etcd` prefix or synonyms of
/// "dir".
fn letters(name: &str) -> String {
    let kept = name.chars().filter(|c| c.is_alphanumeric()).take(NAME_CHARS_MAX);
    let text = kept.collect::<String>().to_lowercase();
    let text = text.strip_prefix("etcd").unwrap_or(&text);
    match ["directory", "folder", "path"].iter().find_map(|word| text.strip_suffix(word)) {
        Some(stem) => format!("{stem}dir"),
        None => text.to_owned(),
    }
}
