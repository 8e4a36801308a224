//! Quotes strings like Go's `%q`.
//!
//! Keys and values are arbitrary bytes, so every function accepts invalid UTF-8 and loses no bytes.

mod unquote;

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};

pub use unquote::{Quoted, split_quoted, unquote};

/// Quotes bytes like Go's `%q`, escaping unprintable characters and invalid UTF-8.
pub fn quote(text: impl AsRef<[u8]>) -> String {
    let text = text.as_ref();
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for chunk in text.utf8_chunks() {
        for c in chunk.valid().chars() {
            quote_char(c, &mut quoted);
        }
        push_hex(chunk.invalid(), &mut quoted);
    }
    quoted.push('"');
    quoted
}

/// Formats a key or name for one terminal line: unchanged if it is UTF-8 without control
/// characters, and quoted otherwise.
pub fn one_line(text: &[u8]) -> String {
    match str::from_utf8(text) {
        Ok(text) if !text.contains(is_control) => text.to_owned(),
        _ => quote(text),
    }
}

/// Escapes invalid UTF-8 and all control characters except line feeds and tabs.
pub fn escape_controls(text: &[u8]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        for c in chunk.valid().chars() {
            if is_control(c) && !matches!(c, '\n' | '\t') {
                quote_char(c, &mut escaped);
            } else {
                escaped.push(c);
            }
        }
        push_hex(chunk.invalid(), &mut escaped);
    }
    escaped
}

/// Returns whether `c` is a control character, a Unicode line or paragraph separator, or a bidi
/// embedding, override or isolate.
fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn quote_char(c: char, text: &mut String) {
    match c {
        '"' => text.push_str("\\\""),
        '\\' => text.push_str("\\\\"),
        '\u{7}' => text.push_str("\\a"),
        '\u{8}' => text.push_str("\\b"),
        '\u{c}' => text.push_str("\\f"),
        '\n' => text.push_str("\\n"),
        '\r' => text.push_str("\\r"),
        '\t' => text.push_str("\\t"),
        '\u{b}' => text.push_str("\\v"),
        ' '..='~' => text.push(c),
        '\0'..='\u{7f}' => push_hex(&[c as u8], text),
        _ if is_printable(c) => text.push(c),
        '\u{80}'..='\u{ffff}' => text.push_str(&format!("\\u{:04x}", u32::from(c))),
        _ => text.push_str(&format!("\\U{:08x}", u32::from(c))),
    }
}

/// Returns whether a non-ASCII character is a letter, mark, number, punctuation or symbol.
fn is_printable(c: char) -> bool {
    let group = c.general_category_group();
    !matches!(group, GeneralCategoryGroup::Separator | GeneralCategoryGroup::Other)
}

/// Formats every byte as `\x` and two hex digits.
pub fn hex_escape(bytes: &[u8]) -> String {
    let mut escaped = String::with_capacity(4 * bytes.len());
    push_hex(bytes, &mut escaped);
    escaped
}

fn push_hex(bytes: &[u8], text: &mut String) {
    let digit = |value: u8| char::from(b"0123456789abcdef"[usize::from(value)]);
    for byte in bytes {
        text.push_str("\\x");
        text.push(digit(byte >> 4));
        text.push(digit(byte & 0xf));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_are_escaped_and_text_is_not() {
        let text = "\u{e9}\\\"\t\n";
        assert_eq!(escape_controls(text.as_bytes()), text);
        let escaped = escape_controls(b"\x1b[2J\r\xc2\x9b\x9b\xe2\x80\xae");
        assert_eq!(escaped, r"\x1b[2J\r\u009b\x9b\u202e");
        assert_eq!([one_line(b"a b"), one_line(b"a\nb")], ["a b", r#""a\nb""#]);
    }

    #[test]
    fn quote_follows_go() {
        assert_eq!(quote(b"v<>&\x01\xff"), r#""v<>&\x01\xff""#);
        assert_eq!(quote("\u{e9}\u{301}".as_bytes()), "\"\u{e9}\u{301}\"");
        assert_eq!(quote("\u{ad}\u{200b}\u{e0001}".as_bytes()), r#""\u00ad\u200b\U000e0001""#);
        assert_eq!(quote("\u{a0}\u{2028}\u{e000}\u{378}"), r#""\u00a0\u2028\ue000\u0378""#);
        assert_eq!(quote("\u{3164}\u{fe0f}"), "\"\u{3164}\u{fe0f}\"");
        assert_eq!(quote("\u{fffd}".as_bytes()), "\"\u{fffd}\"");
        assert_eq!(quote(b"\"\\\x07\x08\x0c\n\r\t\x0b\x7f"), r#""\"\\\a\b\f\n\r\t\v\x7f""#);
        assert_eq!(quote(b"\xe2\x28"), r#""\xe2(""#);
    }
}
