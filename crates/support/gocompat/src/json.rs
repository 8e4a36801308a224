//! JSON string encoding with Go's escapes.

/// Bytes per block in the scan for plain text, which the compiler vectorizes.
const PLAIN_BYTES: usize = 32;

/// Encodes `bytes` as a JSON string like Go's `encoding/json`, including its HTML-safe escapes.
pub fn json_string(bytes: &[u8]) -> String {
    let mut text = Vec::with_capacity(bytes.len() + 2);
    push_quoted(&mut text, bytes, true);
    String::from_utf8(text).expect("invalid UTF-8 was replaced")
}

/// Appends a JSON string like [`json_string`], but writes `\b` and `\f` as `\u0008` and `\u000c`.
///
/// The v2 store's replicated state contains this output, so it must not change.
pub fn push_json_string(out: &mut Vec<u8>, text: &[u8]) {
    push_quoted(out, text, false);
}

/// Decodes the string whose opening quote precedes `at`, and advances past its closing quote.
///
/// As in Go, invalid UTF-8 bytes and unpaired surrogates become U+FFFD.
///
/// # Errors
/// Returns the reason if the string is malformed, and leaves `at` on the offending byte.
pub(crate) fn read_json_string(text: &[u8], at: &mut usize) -> Result<String, &'static str> {
    let mut string = String::new();
    loop {
        let rest = text.get(*at..).unwrap_or_default();
        let length = rest.iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | 0..0x20)).count();
        for chunk in rest[..length].utf8_chunks() {
            string.push_str(chunk.valid());
            string.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
        }
        *at += length;

        match rest.get(length) {
            Some(b'"') => {
                *at += 1;
                return Ok(string);
            }
            Some(b'\\') => {
                let (length, character) =
                    read_json_escape(&rest[length..]).ok_or("a bad escape")?;
                string.push(character.unwrap_or(char::REPLACEMENT_CHARACTER));
                *at += length;
            }
            _ => return Err("a string does not end"),
        }
    }
}

/// Decodes the escape at the start of `text`, or returns `None` if it is malformed.
///
/// Returns the escape's length and its character. An unpaired surrogate has no character.
pub fn read_json_escape(text: &[u8]) -> Option<(usize, Option<char>)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit, digit| Some(unit * 16 + char::from(*digit).to_digit(16)?))
    };
    let character = match text.get(1)? {
        mark @ (b'"' | b'\\' | b'/') => char::from(*mark),
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        _ => {
            return Some(match (unit(0)?, unit(6)) {
                (high @ 0xd800..0xdc00, Some(low @ 0xdc00..0xe000)) => {
                    (12, char::from_u32(0x1_0000 + ((high - 0xd800) << 10) + (low - 0xdc00)))
                }
                (single, _) => (6, char::from_u32(single)),
            });
        }
    };
    Some((2, Some(character)))
}

fn push_quoted(out: &mut Vec<u8>, text: &[u8], short_escapes: bool) {
    out.push(b'"');
    // Fast path: most strings need no escapes.
    let is_plain = |bytes: &&[u8]| bytes.iter().fold(true, |all, byte| all & is_plain(*byte));
    let plain = text.chunks(PLAIN_BYTES).take_while(is_plain).map(<[u8]>::len).sum();
    let (plain, rest) = text.split_at(plain);
    out.extend_from_slice(plain);
    for chunk in rest.utf8_chunks() {
        push_valid(out, chunk.valid(), short_escapes);
        // Go replaces each byte, not each invalid sequence.
        for _ in chunk.invalid() {
            out.extend_from_slice(b"\\ufffd");
        }
    }
    out.push(b'"');
}

fn is_plain(byte: u8) -> bool {
    matches!(byte, b' '..=b'~') & !matches!(byte, b'"' | b'\\' | b'<' | b'>' | b'&')
}

fn push_valid(out: &mut Vec<u8>, text: &str, short_escapes: bool) {
    let mut copied = 0;
    for (at, character) in text.char_indices() {
        let hex = |shift: u32| b"0123456789abcdef"[(u32::from(character) >> shift & 0xf) as usize];
        let escape: &[u8] = match character {
            '"' => b"\\\"",
            '\\' => b"\\\\",
            '\u{8}' if short_escapes => b"\\b",
            '\u{c}' if short_escapes => b"\\f",
            '\n' => b"\\n",
            '\r' => b"\\r",
            '\t' => b"\\t",
            '\0'..' ' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                &[b'\\', b'u', hex(12), hex(8), hex(4), hex(0)]
            }
            _ => continue,
        };
        out.extend_from_slice(&text.as_bytes()[copied..at]);
        out.extend_from_slice(escape);
        copied = at + character.len_utf8();
    }
    out.extend_from_slice(&text.as_bytes()[copied..]);
}
