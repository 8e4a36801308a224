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
    state: State,
    /// The stack of open objects and arrays, outermost first.
    open: Vec<Open>,
    depth_max: usize,
}

/// The state of the scanned value at the end of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonEnd {
    /// The value is complete.
    Whole,
    /// The input is empty or only whitespace.
    Blank,
    /// The value is truncated.
    Cut,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Open {
    Object,
    Array,
}

/// The input that the scanner expects next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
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
        Self { state: State::Value { may_end: false }, open: Vec::new(), depth_max }
    }

    /// Scans the next chunk. If the value is complete, returns how many bytes of this chunk it
    /// occupies, including leading whitespace; the scanner must not be reused after that.
    ///
    /// # Errors
    /// Returns Go's error message for an invalid byte.
    pub fn scan(&mut self, text: &[u8]) -> Result<Option<usize>, String> {
        let mut at = 0;
        while let Some(&byte) = text.get(at) {
            if let State::Text { .. } = self.state {
                // Fast path: most bytes of a request are inside strings.
                let special = |byte: &u8| matches!(byte, b'"' | b'\\' | 0..b' ');
                match text[at..].iter().position(special) {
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
            if self.open.is_empty() && self.state == State::AfterValue {
                return Ok(Some(at));
            }
        }
        Ok(None)
    }

    /// Returns the state of the value, assuming that no more input follows.
    pub fn end(&self) -> JsonEnd {
        match self.state {
            State::AfterValue if self.open.is_empty() => JsonEnd::Whole,
            State::Number(last) if self.open.is_empty() && last.may_end() => JsonEnd::Whole,
            State::Value { .. } if self.open.is_empty() => JsonEnd::Blank,
            _ => JsonEnd::Cut,
        }
    }

    /// Returns Go's error message for a trailing byte after the top-level value.
    pub fn unexpected_behind_value(byte: u8) -> String {
        invalid(byte, "after top-level value")
    }

    /// Returns whether `byte` terminates a top-level number.
    fn ends_before(&self, byte: u8) -> bool {
        match self.state {
            State::Number(last) => {
                self.open.is_empty() && last.may_end() && last.next(byte).is_none()
            }
            _ => false,
        }
    }

    fn step(&mut self, byte: u8) -> Result<(), String> {
        let is_blank = matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
        self.state = match self.state {
            State::Value { .. } | State::Name { .. } | State::Colon | State::AfterValue
                if is_blank =>
            {
                return Ok(());
            }
            State::Value { may_end: true } if byte == b']' => self.close(),
            State::Value { .. } => self.begin_value(byte)?,
            State::Name { may_end: true } if byte == b'}' => self.close(),
            State::Name { .. } if byte == b'"' => State::Text { is_name: true },
            State::Name { .. } => {
                return Err(invalid(byte, "looking for beginning of object key string"));
            }
            State::Colon if byte == b':' => State::Value { may_end: false },
            State::Colon => return Err(invalid(byte, "after object key")),
            State::AfterValue => self.after_value(byte)?,
            State::Text { is_name } => match byte {
                b'"' if is_name => State::Colon,
                b'"' => State::AfterValue,
                b'\\' => State::Escape { is_name },
                0..b' ' => return Err(invalid(byte, "in string literal")),
                _ => State::Text { is_name },
            },
            State::Escape { is_name } => match byte {
                b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"' => State::Text { is_name },
                b'u' => State::Hex { is_name, missing: 4 },
                _ => return Err(invalid(byte, "in string escape code")),
            },
            State::Hex { .. } if !byte.is_ascii_hexdigit() => {
                return Err(invalid(byte, "in \\u hexadecimal character escape"));
            }
            State::Hex { is_name, missing: 0 | 1 } => State::Text { is_name },
            State::Hex { is_name, missing } => State::Hex { is_name, missing: missing - 1 },
            State::Word { word, length } => after_letter(word, length, byte)?,
            State::Number(last) => match last.next(byte) {
                Some(next) => State::Number(next),
                None if !last.may_end() => return Err(invalid(byte, last.place())),
                None => {
                    self.state = State::AfterValue;
                    return self.step(byte);
                }
            },
        };
        Ok(())
    }

    fn begin_value(&mut self, byte: u8) -> Result<State, String> {
        let (open, state) = match byte {
            b'{' => (Open::Object, State::Name { may_end: true }),
            b'[' => (Open::Array, State::Value { may_end: true }),
            b'"' => return Ok(State::Text { is_name: false }),
            b't' => return Ok(State::Word { word: "true", length: 1 }),
            b'f' => return Ok(State::Word { word: "false", length: 1 }),
            b'n' => return Ok(State::Word { word: "null", length: 1 }),
            b'-' => return Ok(State::Number(Number::Sign)),
            b'0' => return Ok(State::Number(Number::LeadingZero)),
            b'1'..=b'9' => return Ok(State::Number(Number::Digit)),
            _ => return Err(invalid(byte, "looking for beginning of value")),
        };
        if self.open.len() >= self.depth_max {
            return Err(invalid(byte, "exceeded max depth"));
        }
        self.open.push(open);
        Ok(state)
    }

    fn after_value(&mut self, byte: u8) -> Result<State, String> {
        match (self.open.last(), byte) {
            (Some(Open::Object), b',') => Ok(State::Name { may_end: false }),
            (Some(Open::Array), b',') => Ok(State::Value { may_end: false }),
            (Some(Open::Object), b'}') | (Some(Open::Array), b']') => Ok(self.close()),
            (Some(Open::Object), _) => Err(invalid(byte, "after object key:value pair")),
            (Some(Open::Array), _) => Err(invalid(byte, "after array element")),
            (None, _) => Err(Self::unexpected_behind_value(byte)),
        }
    }

    fn close(&mut self) -> State {
        self.open.pop();
        State::AfterValue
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
    fn place(self) -> &'static str {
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

fn after_letter(word: &'static str, length: usize, byte: u8) -> Result<State, String> {
    let expected = word.as_bytes()[length];
    if byte != expected {
        let place = format!("in literal {word} (expecting {})", quote_byte(expected));
        return Err(invalid(byte, &place));
    }
    let length = length + 1;
    Ok(if length == word.len() { State::AfterValue } else { State::Word { word, length } })
}

fn invalid(byte: u8, place: &str) -> String {
    format!("invalid character {} {place}", quote_byte(byte))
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Scans `text` in chunks of `piece` bytes. Returns the bytes consumed and the final state.
    fn scan(text: &[u8], piece: usize) -> Result<(usize, JsonEnd), String> {
        let mut scanner = JsonScanner::new(500);
        let mut passed = 0;
        for part in text.chunks(piece) {
            if let Some(length) = scanner.scan(part)? {
                return Ok((passed + length, JsonEnd::Whole));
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
                assert_eq!(found, Ok((value.len(), JsonEnd::Whole)), "{text} by {piece}");
            }
        }
        for (text, end) in [
            ("", JsonEnd::Blank),
            (" \n", JsonEnd::Blank),
            ("{", JsonEnd::Cut),
            ("-", JsonEnd::Cut),
            ("1.", JsonEnd::Cut),
            ("\"a", JsonEnd::Cut),
            ("tru", JsonEnd::Cut),
            ("[1", JsonEnd::Cut),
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
