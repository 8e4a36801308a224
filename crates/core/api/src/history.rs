//! Distinguishes histories that have the same cluster ID.
//!
//! etcd derives a cluster ID from the configuration, so it is the same after a second founding, a
//! restore or `--force-new-cluster`. Each of these starts a history with its own [`HistoryId`].

use std::fmt;
use std::str::FromStr;

use crate::quoinpb::NodeHistory;

/// The text of a part that is not known.
const UNKNOWN_PART: &str = "x";

/// Identifies a history, as far as a member knows it. Its text is `ORIGIN-NAME` in hexadecimal,
/// with `x` for an unknown part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HistoryId {
    /// A digest of the state that the log starts from, 0 for the empty state, or
    /// [`Self::DECLARED_ORIGIN`].
    pub origin: Option<u64>,
    /// A number that the members have agreed on through the log.
    pub name: Option<u64>,
}

/// The text is not a [`HistoryId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidHistoryId;

/// The history of a member, as its peer transport needs it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryClaim {
    /// The history of the applied state. A peer may remember it for the life of a connection.
    pub applied: HistoryId,
    /// The history that the member's messages belong to. For the first leader of a history, it has
    /// a name that is not committed yet.
    pub current: HistoryId,
}

impl HistoryId {
    /// The history of etcd, of data that has recorded none, and of a member without a log.
    pub const UNKNOWN: Self = Self { origin: None, name: None };
    /// The history of a cluster that is being founded.
    pub const FOUNDING: Self = Self { origin: Some(0), name: None };
    /// The origin of a history that an entry has declared in the middle of a log. It differs from
    /// that of every founding and restore, so it conflicts with them before they have a name.
    pub const DECLARED_ORIGIN: u64 = 1;

    /// Returns whether the two are proved to be different histories.
    #[must_use]
    pub fn conflicts_with(self, other: Self) -> bool {
        let differ = |own: Option<u64>, other| own.zip(other).is_some_and(|(a, b)| a != b);
        differ(self.origin, other.origin) || differ(self.name, other.name)
    }

    /// Returns whether the history is known to start from the empty state.
    #[must_use]
    pub fn is_founded(self) -> bool {
        self.origin == Self::FOUNDING.origin
    }

    /// Returns whether an entry has declared the history, as a forced start's does.
    #[must_use]
    pub fn is_declared(self) -> bool {
        self.origin == Some(Self::DECLARED_ORIGIN)
    }

    /// Returns whether the history is known to start from a restored snapshot with data.
    #[must_use]
    pub fn is_restored(self) -> bool {
        self.origin.is_some_and(|origin| origin > Self::DECLARED_ORIGIN)
    }

    /// Returns whether the two are proved to be the same history.
    #[must_use]
    pub fn is_shared_with(self, other: Self) -> bool {
        self.name.is_some() && self.name == other.name
    }
}

impl NodeHistory {
    /// Returns the node's history, which is unknown if the text is invalid.
    #[must_use]
    pub fn id(&self) -> HistoryId {
        self.history.parse().unwrap_or_default()
    }

    /// Returns whether `other` has another history, or runs the same member in another process.
    #[must_use]
    pub fn conflicts_with(&self, other: &Self) -> bool {
        self.process != other.process
            && (self.member_id == other.member_id || self.id().conflicts_with(other.id()))
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |part: Option<u64>| part.map_or(UNKNOWN_PART.to_owned(), |it| format!("{it:x}"));
        write!(out, "{}-{}", text(self.origin), text(self.name))
    }
}

impl FromStr for HistoryId {
    type Err = InvalidHistoryId;

    fn from_str(text: &str) -> Result<Self, InvalidHistoryId> {
        let part = |text| match text {
            UNKNOWN_PART => Ok(None),
            digits => u64::from_str_radix(digits, 16).map(Some).map_err(|_| InvalidHistoryId),
        };
        let (origin, name) = text.split_once('-').ok_or(InvalidHistoryId)?;
        Ok(Self { origin: part(origin)?, name: part(name)? })
    }
}

impl fmt::Display for InvalidHistoryId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("expected a history ID such as 0-5f3a9c1e7b2d4068")
    }
}

impl std::error::Error for InvalidHistoryId {}

impl From<HistoryId> for HistoryClaim {
    fn from(history: HistoryId) -> Self {
        Self { applied: history, current: history }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(text: &str) -> HistoryId {
        text.parse().unwrap()
    }

    #[test]
    fn text_round_trips() {
        for text in ["x-x", "0-x", "x-1f", "ffffffffffffffff-0"] {
            assert_eq!(id(text).to_string(), text);
        }
        for text in ["", "-", "1f", "0-", "0-1-2", "0-g", "0-10000000000000000"] {
            assert_eq!(text.parse::<HistoryId>(), Err(InvalidHistoryId), "{text}");
        }
    }

    #[test]
    fn only_known_parts_prove_anything() {
        let relation = |a, b| (id(a).conflicts_with(id(b)), id(a).is_shared_with(id(b)));
        assert_eq!(relation("0-a", "0-a"), (false, true));
        for (a, b) in [("0-a", "0-b"), ("0-x", "1-x"), ("0-x", "1-a"), ("x-a", "0-b")] {
            assert_eq!([relation(a, b), relation(b, a)], [(true, false); 2], "{a} {b}");
        }
        for (a, b) in [("x-x", "x-x"), ("x-x", "0-a"), ("0-x", "0-a"), ("1-x", "x-a")] {
            assert_eq!([relation(a, b), relation(b, a)], [(false, false); 2], "{a} {b}");
        }
    }
}
