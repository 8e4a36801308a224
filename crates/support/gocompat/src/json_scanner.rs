//! An incremental JSON syntax scanner that finds the end of a value and reports Go's error
//! messages.
//!
//! The input may be split at any byte, so the scanner is a state machine instead of a recursive
//! parser. It only validates; the caller decodes the value.
//!
//! Invariant: memory use depends on the nesting depth, which is bounded, and not on the input
//! length.

use crate::quote;

/// Validates one JSON value incrementally and finds its end.
#[derive(Clone, Debug)]
pub struct JsonScanner {
    state: ScanState,
    /// The stack of open objects and arrays, outermost first.
    open: Vec<Container>,
    limits: JsonLimits,
    value_count: usize,
}

/// The limits of a JSON text. They bound the stack and the memory of whatever decodes it.
#[derive(Clone, Copy, Debug)]
pub struct JsonLimits {
    /// The maximum nesting depth of arrays and objects.
    pub depth: usize,
    /// The maximum number of values, at any depth.
    pub values: usize,
}

/// The state of the scanned value at the end of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonEnd {
    /// The value is complete.
    Complete,
    /// The input is empty or only whitespace.
    Empty,
    /// The value is truncated.
    Truncated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Container {
    Object,
    Array,
}

/// The input that the scanner expects next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScanState {
    /// A value, or `]` directly after `[`.
    Value {
        may_end: bool,
    },
    /// An object key, or `}` directly after `{`.
    Name {
        may_end: bool,
    },
    Colon,
    AfterValue,
    Text {
        is_name: bool,
    },
    Escape {
        is_name: bool,
    },
    Hex {
        is_name: bool,
        missing: u8,
    },
    /// The rest of `true`, `false` or `null`. `length` letters have been matched.
    Word {
        word: &'static str,
        length: usize,
    },
    Number(Number),
}

/// The kind of the last byte scanned in a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Number {
    Sign,
    LeadingZero,
    Digit,
    Point,
    FractionDigit,
    Exponent,
    ExponentSign,
    ExponentDigit,
}

impl JsonScanner {
    /// Creates a scanner that allows arrays and objects to nest `depth_max` deep.
    pub fn new(depth_max: usize) -> Self {
        Self::with_limits(JsonLimits { depth: depth_max, values: usize::MAX })
    }

    pub(crate) fn with_limits(limits: JsonLimits) -> Self {
        Self {
            state: ScanState::Value { may_end: false },
            open: Vec::new(),
            limits,
            value_count: 0,
        }
    }

    /// Scans the next chunk. If the value is complete, returns how many bytes of this chunk it
    /// occupies, including leading whitespace; the scanner must not be reused after that.
    ///
    /// # Errors
    /// Returns Go's error message for an invalid byte.
    pub fn scan(&mut self, text: &[u8]) -> Result<Option<usize>, String> {
        let mut at = 0;
        while let Some(&byte) = text.get(at) {
            if let ScanState::Text { .. } = self.state {
                // Fast path: most bytes of a request are inside strings.
                match find_special(&text[at..]) {
                    Some(0) => {}
                    Some(plain) => {
                        at += plain;
                        continue;
                    }
                    None => return Ok(None),
                }
            }

            if self.ends_before(byte) {
                return Ok(Some(at));
            }

            self.step(byte)?;
            at += 1;
            if self.open.is_empty() && self.state == ScanState::AfterValue {
                return Ok(Some(at));
            }
        }

        Ok(None)
    }

    /// Returns the state of the value, assuming that no more input follows.
    pub fn end(&self) -> JsonEnd {
        match self.state {
            ScanState::AfterValue if self.open.is_empty() => JsonEnd::Complete,
            ScanState::Number(last) if self.open.is_empty() && last.may_end() => JsonEnd::Complete,
            ScanState::Value { .. } if self.open.is_empty() => JsonEnd::Empty,
            _ => JsonEnd::Truncated,
        }
    }

    /// Returns Go's error message for a trailing byte after the top-level value.
    pub(crate) fn unexpected_after_value(byte: u8) -> String {
        invalid(byte, "after top-level value")
    }

    /// Returns whether `byte` terminates a top-level number.
    fn ends_before(&self, byte: u8) -> bool {
        match self.state {
            ScanState::Number(last) => {
                self.open.is_empty() && last.may_end() && last.next(byte).is_none()
            }
            _ => false,
        }
    }

    fn step(&mut self, byte: u8) -> Result<(), String> {
        let is_whitespace = matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
        self.state = match self.state {
            ScanState::Value { .. }
            | ScanState::Name { .. }
            | ScanState::Colon
            | ScanState::AfterValue
                if is_whitespace =>
            {
                return Ok(());
            }
            ScanState::Value { may_end: true } if byte == b']' => self.close(),
            ScanState::Value { .. } => self.begin_value(byte)?,
            ScanState::Name { may_end: true } if byte == b'}' => self.close(),
            ScanState::Name { .. } if byte == b'"' => ScanState::Text { is_name: true },
            ScanState::Name { .. } => {
                return Err(invalid(byte, "looking for beginning of object key string"));
            }
            ScanState::Colon if byte == b':' => ScanState::Value { may_end: false },
            ScanState::Colon => return Err(invalid(byte, "after object key")),
            ScanState::AfterValue => self.after_value(byte)?,
            ScanState::Text { is_name } => match byte {
                b'"' if is_name => ScanState::Colon,
                b'"' => ScanState::AfterValue,
                b'\\' => ScanState::Escape { is_name },
                0..b' ' => return Err(invalid(byte, "in string literal")),
                _ => ScanState::Text { is_name },
            },
            ScanState::Escape { is_name } => match byte {
                b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"' => {
                    ScanState::Text { is_name }
                }
                b'u' => ScanState::Hex { is_name, missing: 4 },
                _ => return Err(invalid(byte, "in string escape code")),
            },
            ScanState::Hex { .. } if !byte.is_ascii_hexdigit() => {
                return Err(invalid(byte, "in \\u hexadecimal character escape"));
            }
            ScanState::Hex { is_name, missing: 0 | 1 } => ScanState::Text { is_name },
            ScanState::Hex { is_name, missing } => ScanState::Hex { is_name, missing: missing - 1 },
            ScanState::Word { word, length } => after_letter(word, length, byte)?,
            ScanState::Number(last) => match last.next(byte) {
                Some(next) => ScanState::Number(next),
                None if !last.may_end() => return Err(invalid(byte, last.context())),
                None => {
                    self.state = ScanState::AfterValue;
                    return self.step(byte);
                }
            },
        };
        Ok(())
    }

    fn begin_value(&mut self, byte: u8) -> Result<ScanState, String> {
        self.value_count += 1;
        if self.value_count > self.limits.values {
            return Err(format!("more than {} JSON values", self.limits.values));
        }

        let (open, state) = match byte {
            b'{' => (Container::Object, ScanState::Name { may_end: true }),
            b'[' => (Container::Array, ScanState::Value { may_end: true }),
            b'"' => return Ok(ScanState::Text { is_name: false }),
            b't' => return Ok(ScanState::Word { word: "true", length: 1 }),
            b'f' => return Ok(ScanState::Word { word: "false", length: 1 }),
            b'n' => return Ok(ScanState::Word { word: "null", length: 1 }),
            b'-' => return Ok(ScanState::Number(Number::Sign)),
            b'0' => return Ok(ScanState::Number(Number::LeadingZero)),
            b'1'..=b'9' => return Ok(ScanState::Number(Number::Digit)),
            _ => return Err(invalid(byte, "looking for beginning of value")),
        };
        if self.open.len() >= self.limits.depth {
            return Err(invalid(byte, "exceeded max depth"));
        }
        self.open.push(open);
        Ok(state)
    }

    fn after_value(&mut self, byte: u8) -> Result<ScanState, String> {
        match (self.open.last(), byte) {
            (Some(Container::Object), b',') => Ok(ScanState::Name { may_end: false }),
            (Some(Container::Array), b',') => Ok(ScanState::Value { may_end: false }),
            (Some(Container::Object), b'}') | (Some(Container::Array), b']') => Ok(self.close()),
            (Some(Container::Object), _) => Err(invalid(byte, "after object key:value pair")),
            (Some(Container::Array), _) => Err(invalid(byte, "after array element")),
            (None, _) => Err(Self::unexpected_after_value(byte)),
        }
    }

    fn close(&mut self) -> ScanState {
        self.open.pop();
        ScanState::AfterValue
    }
}

impl Number {
    /// Returns the state after `byte`, or `None` if `byte` does not continue the number.
    fn next(self, byte: u8) -> Option<Self> {
        match (self, byte) {
            (Self::Sign, b'0') => Some(Self::LeadingZero),
            (Self::Sign | Self::Digit, b'0'..=b'9') => Some(Self::Digit),
            (Self::LeadingZero | Self::Digit, b'.') => Some(Self::Point),
            (Self::LeadingZero | Self::Digit | Self::FractionDigit, b'e' | b'E') => {
                Some(Self::Exponent)
            }
            (Self::Point | Self::FractionDigit, b'0'..=b'9') => Some(Self::FractionDigit),
            (Self::Exponent, b'+' | b'-') => Some(Self::ExponentSign),
            (Self::Exponent | Self::ExponentSign | Self::ExponentDigit, b'0'..=b'9') => {
                Some(Self::ExponentDigit)
            }
            _ => None,
        }
    }

    fn may_end(self) -> bool {
        matches!(self, Self::LeadingZero | Self::Digit | Self::FractionDigit | Self::ExponentDigit)
    }

    /// Returns the context for Go's error message about a missing digit.
    fn context(self) -> &'static str {
        match self {
            Self::Point => "after decimal point in numeric literal",
            Self::Exponent | Self::ExponentSign => "in exponent of numeric literal",
            Self::Sign
            | Self::LeadingZero
            | Self::Digit
            | Self::FractionDigit
            | Self::ExponentDigit => "in numeric literal",
        }
    }
}

fn after_letter(word: &'static str, length: usize, byte: u8) -> Result<ScanState, String> {
    let expected = word.as_bytes()[length];
    if byte != expected {
        let context = format!("in literal {word} (expecting {})", quote_byte(expected));
        return Err(invalid(byte, &context));
    }
    let length = length + 1;
    Ok(if length == word.len() { ScanState::AfterValue } else { ScanState::Word { word, length } })
}

fn invalid(byte: u8, context: &str) -> String {
    format!("invalid character {} {context}", quote_byte(byte))
}

/// Formats a byte in single quotes, as Go's JSON decoder does.
fn quote_byte(byte: u8) -> String {
    match byte {
        b'\'' => r"'\''".to_owned(),
        b'"' => "'\"'".to_owned(),
        other => {
            let quoted = quote(char::from(other).to_string());
            format!("'{}'", quoted.trim_matches('"'))
        }
    }
}

/// Returns the position of the first quote, backslash or control character.
fn find_special(text: &[u8]) -> Option<usize> {
    const BLOCK_BYTES: usize = 64;
    let is_special = |byte: &u8| (*byte == b'"') | (*byte == b'\\') | (*byte < b' ');

    // The compiler vectorizes a search without an early exit.
    let has_special = |block: &[u8; BLOCK_BYTES]| {
        block.iter().fold(false, |found, byte| found | is_special(byte))
    };
    let plain =
        text.as_chunks().0.iter().take_while(|block| !has_special(block)).count() * BLOCK_BYTES;
    text[plain..].iter().position(is_special).map(|at| plain + at)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scans `text` in chunks of `piece` bytes. Returns the bytes consumed and the final state.
    fn scan(text: &[u8], piece: usize) -> Result<(usize, JsonEnd), String> {
        let mut scanner = JsonScanner::new(500);
        let mut passed = 0;
        for part in text.chunks(piece) {
            if let Some(length) = scanner.scan(part)? {
                return Ok((passed + length, JsonEnd::Complete));
            }
            passed += part.len();
        }
        Ok((passed, scanner.end()))
    }

    #[test]
    fn value_end_is_independent_of_chunking() {
        let whole = [
            " {\"a\" : [1, -0.5e+7 ,{ }, [\n] ,\"\\u00e9\\\"}\"], \"b\":null}|x",
            "\"a\\\\\"|\"",
            "12.5|,3",
            "0|1",
            "1e5|",
            "true|true",
            "[]|]",
        ];
        for text in whole {
            let (value, rest) = text.split_once('|').expect("each case marks the end of its value");
            let text = [value, rest].concat();
            for piece in 1..=text.len() {
                let found = scan(text.as_bytes(), piece);
                assert_eq!(found, Ok((value.len(), JsonEnd::Complete)), "{text} by {piece}");
            }
        }
        for (text, end) in [
            ("", JsonEnd::Empty),
            (" \n", JsonEnd::Empty),
            ("{", JsonEnd::Truncated),
            ("-", JsonEnd::Truncated),
            ("1.", JsonEnd::Truncated),
            ("\"a", JsonEnd::Truncated),
            ("tru", JsonEnd::Truncated),
            ("[1", JsonEnd::Truncated),
        ] {
            assert_eq!(scan(text.as_bytes(), 1), Ok((text.len(), end)), "{text}");
        }
    }

    #[test]
    fn syntax_errors_match_go() {
        let check = |given: &str, reason: &str| {
            assert_eq!(scan(given.as_bytes(), 3), Err(reason.to_owned()), "{given}");
        };
        check("x", "invalid character 'x' looking for beginning of value");
        check("{x", "invalid character 'x' looking for beginning of object key string");
        check("{\"a\":1,}", "invalid character '}' looking for beginning of object key string");
        check("{\"a\" 1}", "invalid character '1' after object key");
        check("{\"a\":1 2}", "invalid character '2' after object key:value pair");
        check("[1 2]", "invalid character '2' after array element");
        check("[1}", "invalid character '}' after array element");
        check("[1,]", "invalid character ']' looking for beginning of value");
        check("\"a\nb\"", "invalid character '\\n' in string literal");
        check("\"\\x\"", "invalid character 'x' in string escape code");
        check("\"\\u12g\"", "invalid character 'g' in \\u hexadecimal character escape");
        check("-x", "invalid character 'x' in numeric literal");
        check("1.x", "invalid character 'x' after decimal point in numeric literal");
        check("1ex", "invalid character 'x' in exponent of numeric literal");
        check("[01]", "invalid character '1' after array element");
        check("trux", "invalid character 'x' in literal true (expecting 'e')");
        check("'", "invalid character '\\'' looking for beginning of value");
        check(&"[".repeat(501), "invalid character '[' exceeded max depth");
    }
}
