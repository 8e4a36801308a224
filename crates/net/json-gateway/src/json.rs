//! Tokenizes a JSON value that the scanner has already validated, and tracks positions for errors.
//!
//! String rules are stricter than the scanner's: invalid Unicode is rejected with the error
//! messages of Go's `protojson`.

use std::borrow::Cow;

use quoin_gocompat::{JsonReader, quote, read_json_escape};

/// A tokenizer for one JSON value. Skips commas and colons.
#[derive(Debug)]
pub(crate) struct JsonTokens<'a> {
    text: &'a [u8],
    at: usize,
}

/// A bracket, string, number or literal (`true`, `false`, `null`).
#[derive(Clone, Debug)]
pub(crate) struct JsonToken<'a> {
    start: usize,
    /// The token's source text; empty at the end of the input.
    pub(crate) raw: &'a str,
    /// The unescaped contents, if the token is a string.
    pub(crate) text: Option<Cow<'a, str>>,
}

impl<'a> JsonTokens<'a> {
    /// Creates a tokenizer. Positions count from the first non-whitespace byte.
    pub(crate) fn new(text: &'a [u8]) -> Self {
        Self { text: text.trim_ascii_start(), at: 0 }
    }

    pub(crate) fn next(&mut self) -> Result<JsonToken<'a>, String> {
        let mut reader = JsonReader::scanned(self.text, self.at);
        let raw = reader.token();
        self.at = reader.offset();
        let start = self.at - raw.len();

        let text = if raw.starts_with(b"\"") { Some(self.string(start)?) } else { None };
        Ok(JsonToken { start, raw: str::from_utf8(raw).unwrap_or_default(), text })
    }

    /// Rewinds so that `token` is the next token again.
    pub(crate) fn put_back(&mut self, token: &JsonToken<'_>) {
        self.at = token.start;
    }

    /// Skips the next value without recursion, so any nesting depth is safe.
    pub(crate) fn skip_value(&mut self) -> Result<(), String> {
        let mut open = 0_usize;
        loop {
            match self.next()?.raw {
                "{" | "[" => open += 1,
                "}" | "]" => open = open.saturating_sub(1),
                "" => return Ok(()),
                // Object keys need no special case: only the bracket depth matters.
                _ => {}
            }
            if open == 0 {
                return Ok(());
            }
        }
    }

    /// Formats the syntax error for an unexpected token.
    pub(crate) fn unexpected(&self, token: &JsonToken<'_>) -> String {
        self.syntax_error(token.start, &format!("unexpected token {}", token.raw))
    }

    /// Formats an error message with the line and column of `token`.
    pub(crate) fn error(&self, token: &JsonToken<'_>, text: &str) -> String {
        format!("proto: ({}): {text}", self.position(token.start))
    }

    fn syntax_error(&self, start: usize, text: &str) -> String {
        format!("proto: syntax error ({}): {text}", self.position(start))
    }

    fn position(&self, start: usize) -> String {
        let before = &self.text[..start];
        let line_start = before.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let lines = before.iter().filter(|byte| **byte == b'\n').count();
        let column: usize = before[line_start..]
            .utf8_chunks()
            .map(|chunk| chunk.valid().chars().count() + chunk.invalid().len())
            .sum();
        format!("line {}:{}", lines + 1, column + 1)
    }

    /// Unescapes the string whose opening quote is at `start`.
    fn string(&self, start: usize) -> Result<Cow<'a, str>, String> {
        let rest = &self.text[start + 1..];
        let mut text = Cow::Borrowed("");
        let mut at = 0;
        loop {
            let plain = memchr::memchr2(b'"', b'\\', &rest[at..]).unwrap_or(rest.len() - at);
            let part = std::str::from_utf8(&rest[at..at + plain])
                .map_err(|_| self.syntax_error(start, "invalid UTF-8 in string"))?;
            // Borrows instead of copying if the string has no escapes, which is the common case.
            text += part;
            at += plain;
            if rest.get(at) != Some(&b'\\') {
                return Ok(text);
            }
            let (length, character) = self.escape(start, &rest[at..])?;
            text.to_mut().push(character);
            at += length;
        }
    }

    /// Parses an escape of the string at `start`. Returns its length and the character.
    fn escape(&self, start: usize, rest: &[u8]) -> Result<(usize, char), String> {
        const LENGTH: usize = r"\u0000".len();
        if let Some((length, Some(character))) = read_json_escape(rest) {
            return Ok((length, character));
        }
        // The scanner has rejected malformed escapes, so this is an unpaired surrogate.
        let pair = rest.get(LENGTH..2 * LENGTH).ok_or("proto: unexpected EOF")?;
        Err(self.syntax_error(start, &format!("invalid escape code {} in string", quote(pair))))
    }
}

/// Returns whether `byte` continues a number or literal token, validly or not.
pub(crate) fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-+._".contains(&byte)
}
