//! Decodes a file's bytes and prepares the text for the YAML scanner.
//!
//! A leading byte order mark selects the encoding and is removed. A file with a mark at the start
//! of a later line is rejected, because this scanner would skip the mark while etcd's reads it as a
//! character. The scanner also needs a final newline after some constructs.

const BOM: char = '\u{feff}';

const LINE_BREAKS: [char; 5] = ['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}'];

/// Decodes UTF-8 or UTF-16 and strips the byte order mark.
///
/// # Errors
///
/// Fails if the encoding is invalid or a line starts with another byte order mark.
pub(super) fn decode(bytes: &[u8]) -> Result<String, String> {
    let text = match bytes {
        [0xff, 0xfe, units @ ..] => utf16(units, u16::from_le_bytes)?,
        [0xfe, 0xff, units @ ..] => utf16(units, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, text @ ..] | text => utf8(text)?,
    };
    if text.split(LINE_BREAKS).any(|line| line.starts_with(BOM)) {
        return Err("yaml: found a byte order mark inside the file".to_owned());
    }
    Ok(text)
}

fn utf8(bytes: &[u8]) -> Result<String, String> {
    let error = match str::from_utf8(bytes) {
        Ok(text) => return Ok(text.to_owned()),
        Err(error) => error,
    };
    let is_incomplete = error.error_len().is_none();
    let problem = match bytes.get(error.valid_up_to()) {
        _ if is_incomplete => "incomplete UTF-8 octet sequence",
        Some(0x80..=0xbf | 0xf8..) => "invalid leading UTF-8 octet",
        _ => "invalid trailing UTF-8 octet",
    };
    Err(format!("yaml: {problem}"))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks();
    if !rest.is_empty() {
        return Err("yaml: incomplete UTF-16 character".to_owned());
    }
    let units = pairs.iter().map(|pair| unit(*pair));
    let text: Result<String, _> = char::decode_utf16(units).collect();
    text.map_err(|_| "yaml: incomplete UTF-16 surrogate pair".to_owned())
}

/// Appends a final newline if the scanner may need one: when the text may end in a block scalar
/// (`|`, `>`), or has a trailing backslash. Returns whether it added one.
pub(super) fn end_line(text: &mut String) -> bool {
    let without_spaces = text.trim_end_matches(' ');
    if without_spaces.ends_with(LINE_BREAKS) {
        // Drop a final line that has only spaces.
        text.truncate(without_spaces.len());
    }
    let needs_end = text.contains(['|', '>']) || text.ends_with('\\');
    if !needs_end || text.ends_with(LINE_BREAKS) {
        return false;
    }
    text.push('\n');
    true
}
