//! Path cleaning and percent encoding, as in Go's `path` and `net/url` packages.

/// Returns the shortest equivalent rooted path: no `.`, `..`, empty names or trailing slash.
///
/// The v2 store applies entries with this function, so its results must not change.
pub fn clean_path(path: &[u8]) -> Vec<u8> {
    let mut cleaned = Vec::with_capacity(path.len() + 1);
    for name in path.split(|byte| *byte == b'/') {
        match name {
            b"" | b"." => {}
            // The root is its own parent, so no path escapes the tree.
            b".." => cleaned.truncate(cleaned.iter().rposition(|byte| *byte == b'/').unwrap_or(0)),
            _ => {
                cleaned.push(b'/');
                cleaned.extend_from_slice(name);
            }
        }
    }
    if cleaned.is_empty() {
        cleaned.push(b'/');
    }
    cleaned
}

/// Cleans a path like [`clean_path`], but keeps a trailing slash.
pub fn canonical_path(path: &[u8]) -> Vec<u8> {
    let mut clean = clean_path(path);
    if path.ends_with(b"/") && clean != b"/" {
        clean.push(b'/');
    }
    clean
}

/// Decodes percent escapes. Queries and forms set `plus_is_space`; paths do not.
///
/// # Errors
/// Returns the first malformed escape.
pub fn unescape(raw: &[u8], plus_is_space: bool) -> Result<Vec<u8>, &[u8]> {
    let mut text = Vec::with_capacity(raw.len());
    let mut rest = raw;

    // Long values have few escapes, so copy the text between them in bulk.
    while let Some(at) = memchr::memchr2(b'%', if plus_is_space { b'+' } else { b'%' }, rest) {
        text.extend_from_slice(&rest[..at]);
        rest = match &rest[at..] {
            [b'+', rest @ ..] => {
                text.push(b' ');
                rest
            }
            escape => {
                let digits = match escape {
                    [_, high, low, ..] => hex(*high).zip(hex(*low)),
                    _ => None,
                };
                let Some((high, low)) = digits else { return Err(&escape[..escape.len().min(3)]) };
                text.push(high << 4 | low);
                &escape[3..]
            }
        };
    }

    text.extend_from_slice(rest);
    Ok(text)
}

fn hex(digit: u8) -> Option<u8> {
    match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        b'A'..=b'F' => Some(digit - b'A' + 10),
        _ => None,
    }
}

/// Percent-encodes a path.
pub fn escape_path(path: &[u8]) -> String {
    escape(path, |byte| b"-_.~$&+,/:;=@".contains(&byte))
}

/// Percent-encodes a name or value of a query or form. A space becomes `+`.
pub fn escape_query(bytes: &[u8]) -> String {
    escape(bytes, |byte| b"-_.~ ".contains(&byte)).replace(' ', "+")
}

fn escape(bytes: &[u8], is_plain: impl Fn(u8) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    for &byte in bytes {
        if byte.is_ascii_alphanumeric() || is_plain(byte) {
            text.push(char::from(byte));
        } else {
            text.push_str(&format!("%{byte:02X}"));
        }
    }
    text
}
