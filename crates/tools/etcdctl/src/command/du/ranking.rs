//! Sorts and limits the entries of `du` in bounded memory, and formats them as a table.

use std::cmp::Reverse;

use quoin_cli::exit::Exit;
use quoin_cli::flags::FlagValues;
use quoin_gocompat::size;

use super::DirectoryUsage;
use crate::printer::rows::format_key;

/// The default number of entries in a table.
const TABLE_ENTRIES: usize = 20;
/// The maximum number of entries in sorted output.
pub(super) const ENTRIES_MAX: usize = 100_000;
/// The width of the bar of an entry that has the whole total.
const BAR_WIDTH: usize = 10;

/// The column to sort by. Numbers descend, and ties are in name order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UsageOrder {
    Name,
    Size,
    History,
    Keys,
}

impl UsageOrder {
    fn amount(self, usage: &DirectoryUsage) -> u64 {
        match self {
            Self::Name | Self::Size => usage.live_bytes(),
            Self::History => usage.history_bytes.unwrap_or(0),
            Self::Keys => usage.keys,
        }
    }
}

/// The first entries in an order, and the sum of the others.
#[derive(Debug)]
pub(super) struct Ranking {
    order: UsageOrder,
    limit: usize,
    pub(super) kept: Vec<DirectoryUsage>,
    pub(super) omitted: u64,
    rest: DirectoryUsage,
}

impl Ranking {
    /// Reads `--sort` and `--limit`. Returns `None` if the entries can be printed as they arrive.
    pub(super) fn of(flags: &FlagValues, is_table: bool) -> Result<Option<Self>, Exit> {
        let limit = usize::try_from(flags.int("limit"))
            .map_err(|_| Exit::bad_arguments("`--limit` must not be negative"))?;
        let order = match flags.text("sort").to_ascii_lowercase().as_str() {
            "" if is_table || limit > 0 => UsageOrder::Size,
            "" | "name" => UsageOrder::Name,
            "size" => UsageOrder::Size,
            "history" => UsageOrder::History,
            "keys" => UsageOrder::Keys,
            _ => return Err(Exit::bad_arguments("`--sort` must be size, history, keys or name")),
        };
        let limit = match limit {
            0 if is_table && !flags.is_set("limit") => TABLE_ENTRIES,
            0 if order == UsageOrder::Name && !is_table => return Ok(None),
            0 => ENTRIES_MAX,
            limit => limit.min(ENTRIES_MAX),
        };
        let rest = DirectoryUsage::default();
        Ok(Some(Self { order, limit, kept: Vec::new(), omitted: 0, rest }))
    }

    pub(super) fn add(&mut self, usages: Vec<DirectoryUsage>) {
        // A path is a slice of a whole response, which it would otherwise keep in memory.
        let detach = |usage: DirectoryUsage| DirectoryUsage {
            path: bytes::Bytes::copy_from_slice(&usage.path),
            ..usage
        };
        self.kept.extend(usages.into_iter().map(detach));
        if self.kept.len() >= 2 * self.limit {
            self.trim();
        }
    }

    /// Sorts the entries and drops those past the limit. Call it before reading `kept`.
    pub(super) fn trim(&mut self) {
        // Entries arrive in name order, and the sort is stable.
        let order = self.order;
        if order != UsageOrder::Name {
            self.kept.sort_by_key(|usage| Reverse(order.amount(usage)));
        }
        for usage in self.kept.drain(self.limit.min(self.kept.len())..) {
            self.omitted += 1;
            self.rest.merge(&usage);
        }
    }

    /// Formats a header, the entries, the sum of the omitted ones and the total.
    pub(super) fn table(&self, total: &DirectoryUsage, hex: bool) -> String {
        let all = self.order.amount(total).max(1) as f64;
        let row = |usage: &DirectoryUsage, name: &str| {
            let history = total.history_bytes.and(usage.history_bytes);
            let history = history.map_or_else(|| "-".to_owned(), size);
            let share = (self.order.amount(usage) as f64 / all).min(1.0);
            let bar = "#".repeat((share * BAR_WIDTH as f64).round() as usize);
            let (live, keys, percent) = (size(usage.live_bytes()), usage.keys, share * 100.0);
            format!("{live:>8} {history:>8} {keys:>9} {percent:4.0}% {bar:BAR_WIDTH$}  {name}\n")
        };
        let mut text = format!("    SIZE  HISTORY      KEYS SHARE {:BAR_WIDTH$}  ENTRY\n", "");
        for usage in &self.kept {
            text += &row(usage, &String::from_utf8_lossy(&format_key(&usage.path, hex)));
        }
        if self.omitted > 0 {
            text += &row(&self.rest, &format!("({} more; see --limit)", self.omitted));
        }
        text + &row(total, "(total)")
    }
}

#[cfg(test)]
mod tests {
    use quoin_cli::flags::parse;

    use super::*;

    fn ranking(line: &str, is_table: bool) -> Result<Option<Ranking>, Exit> {
        let words = line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
        Ranking::of(&parse(super::super::FLAGS.iter().collect(), words).unwrap().flags, is_table)
    }

    fn usage(path: &str, keys: u64, value_bytes: u64) -> DirectoryUsage {
        let path = path.as_bytes().to_vec().into();
        DirectoryUsage { path, keys, value_bytes, ..DirectoryUsage::default() }
    }

    #[test]
    fn largest_entries_are_kept_in_bounded_memory() {
        let mut ranking = ranking("--limit=3", false).unwrap().unwrap();
        for number in 0..1000 {
            ranking.add(vec![usage(&format!("{number:03}"), 1, number % 400)]);
            assert!(ranking.kept.len() < 6);
        }
        ranking.trim();
        let paths: Vec<_> = ranking.kept.iter().map(|usage| usage.path.clone()).collect();
        assert_eq!(paths, ["399", "799", "398"]);
        assert_eq!((ranking.omitted, ranking.rest.keys), (997, 997));
    }

    #[test]
    fn table_sums_the_omitted_entries() {
        let mut ranking = ranking("--sort=keys --limit=1", true).unwrap().unwrap();
        ranking.add(vec![usage("a", 1, 90), usage("b/", 8, 5), usage("c", 1, 5)]);
        ranking.trim();
        let expected = [
            "    SIZE  HISTORY      KEYS SHARE             ENTRY\n",
            "     5 B        -         8   80% ########    b/\n",
            "    95 B        -         2   20% ##          (2 more; see --limit)\n",
            "   100 B        -        10  100% ##########  (total)\n",
        ];
        assert_eq!(ranking.table(&usage("", 10, 100), false), expected.concat());
    }

    #[test]
    fn plain_output_streams_and_bad_flags_fail() {
        assert!(ranking("", false).unwrap().is_none());
        assert!(ranking("--sort=name", false).unwrap().is_none());
        assert!(ranking("--sort=age", false).is_err() && ranking("--limit=-1", true).is_err());
    }
}
