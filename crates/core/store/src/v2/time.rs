//! Formats and parses timestamps as Go's JSON does: RFC 3339, without trailing zeros in the
//! fraction.

use quoin_gocompat::{format_rfc3339, parse_rfc3339};
use time::OffsetDateTime;

/// Go's zero time, which means "no expiration", as text and in seconds since the epoch.
pub(super) const NONE: &str = "0001-01-01T00:00:00Z";
const NONE_S: i64 = -62_135_596_800;

/// Formats nanoseconds since the epoch as RFC 3339 in UTC.
pub(super) fn format(time_ns: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp_nanos(time_ns.into());
    let text = format_rfc3339(time.expect("i64 nanoseconds span only the years 1677 to 2262"));
    text.expect("RFC 3339 supports all four-digit years")
}

/// Parses an RFC 3339 time with any offset into nanoseconds since the epoch. Returns `Some(None)`
/// for Go's zero time, and `None` if the text is invalid or out of range.
pub(super) fn parse(text: &[u8]) -> Option<Option<i64>> {
    let time = parse_rfc3339(std::str::from_utf8(text).ok()?).ok()?;
    if (time.unix_timestamp(), time.nanosecond()) == (NONE_S, 0) {
        return Some(None);
    }
    i64::try_from(time.unix_timestamp_nanos()).ok().map(Some)
}
