//! Timestamps as Go's JSON encodes them: RFC 3339, without trailing zeros in the fraction.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Formats a time as RFC 3339. Returns `None` if its year does not have four digits.
pub fn format_rfc3339(time: OffsetDateTime) -> Option<String> {
    time.format(&Rfc3339).ok()
}

/// Parses an RFC 3339 time with any offset.
///
/// # Errors
/// Returns the reason if the text is invalid or out of range.
pub fn parse_rfc3339(text: &str) -> Result<OffsetDateTime, String> {
    OffsetDateTime::parse(text, &Rfc3339).map_err(|error| error.to_string())
}
