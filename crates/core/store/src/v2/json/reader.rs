//! A non-recursive JSON pull parser.
//!
//! Strings are decoded as in Go: invalid UTF-8 and unpaired surrogates become U+FFFD.

use quoin_gocompat::read_json_string;

/// Maximum nesting depth of a skipped value, as in Go.
const MAX_NESTING: usize = 10_000;

type JsonResult<T> = Result<T, String>;

/// A cursor over JSON text.
pub(in crate::v2) struct V2JsonReader<'a> {
    text: &'a [u8],
    at: usize,
    /// Whether the last token opened an array or object, so that no comma is expected next.
    just_opened: bool,
}

impl<'a> V2JsonReader<'a> {
    pub(in crate::v2) fn new(text: &'a [u8]) -> Self {
        Self { text, at: 0, just_opened: false }
    }

    /// Formats an error message with the current byte offset.
    pub(in crate::v2) fn error(&self, what: &str) -> String {
        format!("{what} at byte {}", self.at)
    }

    /// Skips whitespace and returns the next byte without consuming it.
    pub(in crate::v2) fn peek(&mut self) -> Option<u8> {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.text.get(self.at) {
            self.at += 1;
        }
        self.text.get(self.at).copied()
    }

    fn skip_literal(&mut self, literal: &[u8]) -> bool {
        let found = self.peek().is_some() && self.text[self.at..].starts_with(literal);
        if found {
            self.at += literal.len();
            self.just_opened = false;
        }
        found
    }

    /// Fails unless only whitespace remains.
    pub(in crate::v2) fn end(&mut self) -> JsonResult<()> {
        self.peek().map_or(Ok(()), |_| Err(self.error("there is more than one value")))
    }

    /// Consumes `null` if it is the next token, and returns whether it was.
    pub(in crate::v2) fn null(&mut self) -> bool {
        self.skip_literal(b"null")
    }

    /// Consumes `open`, which is the `[` of an array or the `{` of an object.
    pub(in crate::v2) fn begin(&mut self, open: u8) -> JsonResult<()> {
        if !self.skip_literal(&[open]) {
            return Err(self.error(&format!("no {:?}", char::from(open))));
        }
        self.just_opened = true;
        Ok(())
    }

    /// Advances to the next element of an array or object. Returns false after consuming `close`.
    pub(in crate::v2) fn next(&mut self, close: u8) -> JsonResult<bool> {
        let just_opened = self.just_opened;
        if self.skip_literal(&[close]) {
            return Ok(false);
        }
        if !just_opened && !self.skip_literal(b",") {
            return Err(self.error("no comma"));
        }
        self.just_opened = false;
        Ok(true)
    }

    /// Reads the next field name and its colon. Returns `None` at the end of the object.
    pub(in crate::v2) fn field(&mut self) -> JsonResult<Option<Vec<u8>>> {
        if !self.next(b'}')? {
            return Ok(None);
        }
        let name = self.string()?;
        if !self.skip_literal(b":") {
            return Err(self.error("no colon"));
        }
        Ok(Some(name))
    }

    /// Reads an unsigned integer. `null` is read as 0.
    pub(in crate::v2) fn u64(&mut self) -> JsonResult<u64> {
        if self.null() {
            return Ok(0);
        }
        // `number` only finds the end of the token. `parse` validates it.
        let digits = self.number();
        let number = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
        number.ok_or_else(|| self.error("an invalid or out-of-range number"))
    }

    fn number(&mut self) -> &'a [u8] {
        self.peek();
        let rest = &self.text[self.at..];
        let is_part = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E');
        let length = rest.iter().take_while(is_part).count();
        self.at += length;
        self.just_opened = false;
        &rest[..length]
    }

    /// Reads a boolean. `null` is read as false.
    pub(in crate::v2) fn bool(&mut self) -> JsonResult<bool> {
        if self.skip_literal(b"true") {
            return Ok(true);
        }
        if self.skip_literal(b"false") || self.null() {
            return Ok(false);
        }
        Err(self.error("neither true nor false"))
    }

    /// Reads and unescapes a string.
    pub(in crate::v2) fn string(&mut self) -> JsonResult<Vec<u8>> {
        if !self.skip_literal(b"\"") {
            return Err(self.error("no string"));
        }
        let string = read_json_string(self.text, &mut self.at);
        string.map(String::into_bytes).map_err(|reason| self.error(reason))
    }

    /// Skips the next value, including any nested values.
    pub(in crate::v2) fn skip(&mut self) -> JsonResult<()> {
        // Use an explicit, bounded stack, because deep nesting could overflow the call stack.
        let mut open = Vec::new();
        loop {
            match self.peek() {
                Some(b'{') => {
                    self.begin(b'{')?;
                    open.push(b'}');
                }
                Some(b'[') => {
                    self.begin(b'[')?;
                    open.push(b']');
                }
                _ => self.skip_scalar()?,
            }
            if open.len() > MAX_NESTING {
                return Err(self.error("nested too deep"));
            }
            // Advance to the next element of the innermost open array or object.
            loop {
                let has_more = match open.last() {
                    None => return Ok(()),
                    Some(b']') => self.next(b']')?,
                    Some(_) => self.field()?.is_some(),
                };
                if has_more {
                    break;
                }
                open.pop();
            }
        }
    }

    fn skip_scalar(&mut self) -> JsonResult<()> {
        match self.peek() {
            Some(b'"') => self.string().map(drop),
            Some(b't' | b'f') => self.bool().map(drop),
            Some(b'n') if self.null() => Ok(()),
            _ if self.number().is_empty() => Err(self.error("no value")),
            _ => Ok(()),
        }
    }
}
