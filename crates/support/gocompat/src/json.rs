//! Strings in JSON, with the escapes that Go chooses.

/// Writes a JSON string as Go's encoder does, which keeps it safe inside HTML.
pub fn json_string(bytes: &[u8]) -> String {
    let mut text = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' => text.push_str("\\\""),
                '\\' => text.push_str("\\\\"),
                '\u{8}' => text.push_str("\\b"),
                '\u{c}' => text.push_str("\\f"),
                '\n' => text.push_str("\\n"),
                '\r' => text.push_str("\\r"),
                '\t' => text.push_str("\\t"),
                '\0'..' ' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                    text.push_str(&format!("\\u{:04x}", u32::from(c)));
                }
                _ => text.push(c),
            }
        }
        for _ in chunk.invalid() {
            text.push_str("\\ufffd");
        }
    }
    text.push('"');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_strings() {
        assert_eq!(json_string(b"<a&b>\"\\"), r#""\u003ca\u0026b\u003e\"\\""#);
        assert_eq!(json_string(b"\n\x01\xff\x7f"), "\"\\n\\u0001\\ufffd\x7f\"");
        assert_eq!(json_string("\u{e9}\u{2028}".as_bytes()), "\"\u{e9}\\u2028\"");
    }
}
