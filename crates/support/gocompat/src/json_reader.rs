//! The JSON reader that all others are built on: a cursor over text that [`JsonScanner`] accepted.
//!
//! The scanner has checked the syntax and the limits, so the reader skips commas and colons, and
//! fails only on a value of the wrong type. Strings are decoded as in Go.
//!
//! Invariant: the reader does not recurse, and allocates only the strings that it returns.

use std::str::FromStr;

use crate::json::read_json_string;
use crate::{JsonEnd, JsonLimits, JsonScanner};

const WHITESPACE: &[u8] = b" \t\r\n";

/// A cursor over one valid JSON value.
#[derive(Clone, Debug)]
pub struct JsonReader<'a> {
    text: &'a [u8],
    at: usize,
}

impl<'a> JsonReader<'a> {
    /// Checks that `text` is exactly one value within `limits`.
    ///
    /// # Errors
    /// Returns Go's error message.
    pub fn new(text: &'a [u8], limits: JsonLimits) -> Result<Self, String> {
        let reader = Self::first(text, limits)?;
        match text[reader.text.len()..].iter().find(|byte| !WHITESPACE.contains(byte)) {
            Some(byte) => Err(JsonScanner::unexpected_after_value(*byte)),
            None => Ok(reader),
        }
    }

    /// Like [`Self::new`], but ignores the text after the first value.
    ///
    /// # Errors
    /// Returns Go's error message.
    pub fn first(text: &'a [u8], limits: JsonLimits) -> Result<Self, String> {
        let mut scanner = JsonScanner::with_limits(limits);
        let length = match scanner.scan(text)? {
            Some(length) => length,
            None if scanner.end() == JsonEnd::Complete => text.len(),
            None => return Err("unexpected end of JSON input".to_owned()),
        };
        Ok(Self::scanned(&text[..length], 0))
    }

    /// Reads text that the caller has scanned, from the token at the offset `at`.
    pub fn scanned(text: &'a [u8], at: usize) -> Self {
        Self { text, at }
    }

    /// Returns the number of bytes consumed.
    pub fn offset(&self) -> usize {
        self.at
    }

    /// Formats an error message with the current offset.
    pub fn error(&self, what: &str) -> String {
        format!("{what} at byte {}", self.at)
    }

    /// Returns the first byte of the next token.
    pub fn peek(&mut self) -> Option<u8> {
        while let Some(b' ' | b'\t' | b'\r' | b'\n' | b',' | b':') = self.text.get(self.at) {
            self.at += 1;
        }
        self.text.get(self.at).copied()
    }

    /// Returns Go's name for the type of the next value.
    pub fn type_name(&mut self) -> &'static str {
        match self.peek() {
            Some(b'{') => "object",
            Some(b'[') => "array",
            Some(b'"') => "string",
            Some(b't' | b'f') => "bool",
            Some(b'n') | None => "null",
            Some(_) => "number",
        }
    }

    /// Consumes a bracket, string, number or literal, and returns it as written. The result is
    /// empty at the end.
    pub fn token(&mut self) -> &'a [u8] {
        let Some(first) = self.peek() else { return &[] };
        let rest = &self.text[self.at..];
        let length = match first {
            b'{' | b'}' | b'[' | b']' => 1,
            b'"' => quoted_length(rest),
            _ => rest.iter().take_while(|byte| !b" \t\r\n,]}".contains(byte)).count(),
        };
        self.at += length;
        &rest[..length]
    }

    /// Consumes the next token if it starts with `first`.
    fn take(&mut self, first: u8) -> bool {
        let is_next = self.peek() == Some(first);
        if is_next {
            self.token();
        }
        is_next
    }

    /// Consumes `null` if it is next, and returns whether it was.
    pub fn null(&mut self) -> bool {
        self.take(b'n')
    }

    /// Consumes `open`, which is `[` or `{`.
    ///
    /// # Errors
    /// Fails if the next value has another type.
    pub fn begin(&mut self, open: u8) -> Result<(), String> {
        if self.take(open) {
            Ok(())
        } else {
            Err(self.error(&format!("no {:?}", char::from(open))))
        }
    }

    /// Returns whether the array has another element. If not, consumes its end.
    pub fn has_element(&mut self) -> bool {
        !self.take(b']') && self.peek().is_some()
    }

    /// Reads the name of the object's next field. If there is none, consumes the object's end.
    pub fn field(&mut self) -> Option<String> {
        if self.take(b'}') { None } else { self.string().ok() }
    }

    /// Reads a string. Invalid UTF-8 and unpaired surrogates become U+FFFD.
    ///
    /// # Errors
    /// Fails if the next value has another type.
    pub fn string(&mut self) -> Result<String, String> {
        if self.peek() != Some(b'"') {
            return Err(self.error("no string"));
        }
        self.at += 1;
        read_json_string(self.text, &mut self.at).map_err(|reason| self.error(reason))
    }

    /// Reads a number or a boolean. As in Go, `null` is read as the default.
    ///
    /// # Errors
    /// Fails if the next value is not a `T`.
    pub fn scalar<T: FromStr + Default>(&mut self) -> Result<T, String> {
        if self.null() {
            return Ok(T::default());
        }
        let value = str::from_utf8(self.token()).ok().and_then(|text| text.parse().ok());
        value.ok_or_else(|| self.error("an invalid or out-of-range value"))
    }

    /// Consumes the next value with everything in it, and returns it as written.
    pub fn skip(&mut self) -> &'a [u8] {
        self.peek();
        let start = self.at;
        let mut depth = 0_usize;
        loop {
            match self.token() {
                b"{" | b"[" => depth += 1,
                b"}" | b"]" => depth = depth.saturating_sub(1),
                b"" => depth = 0,
                _ => {}
            }
            if depth == 0 {
                return &self.text[start..self.at];
            }
        }
    }
}

/// Returns the length of the string at the start of `text`, with its quotes.
fn quoted_length(text: &[u8]) -> usize {
    let mut at = 1;
    while let Some(plain) = text.get(at..).and_then(|rest| memchr::memchr2(b'"', b'\\', rest)) {
        at += plain;
        if text[at] == b'"' {
            return at + 1;
        }
        // Skip the backslash and the byte that it escapes.
        at += 2;
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: JsonLimits = JsonLimits { depth: 2, values: 6 };

    #[test]
    fn values_are_read_or_skipped() {
        let text = br#" {"a\n": ["]\"\\", -1e3], "b": 7, "c": null} "#;
        let mut reader = JsonReader::new(text, LIMITS).unwrap();
        assert!(reader.begin(b'[').is_err());
        reader.begin(b'{').unwrap();
        assert_eq!(reader.field().unwrap(), "a\n");
        assert_eq!(reader.skip(), br#"["]\"\\", -1e3]"#);
        assert_eq!((reader.field().unwrap().as_str(), reader.scalar()), ("b", Ok(7)));
        assert_eq!((reader.field().unwrap().as_str(), reader.scalar()), ("c", Ok(false)));
        assert_eq!((reader.field(), reader.peek()), (None, None));
    }

    #[test]
    fn limits_are_exact() {
        let error = |text: &str| JsonReader::new(text.as_bytes(), LIMITS).err();
        assert_eq!(error("[[1,2,3,4]]"), None);
        assert_eq!(error("[[1,2,3,4,5]]").unwrap(), "more than 6 JSON values");
        assert_eq!(error("[[[]]]").unwrap(), "invalid character '[' exceeded max depth");
    }
}
