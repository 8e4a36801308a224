//! Parses a request's form fields from its query and, for PUT and POST, its body.
//!
//! Validation and error messages match Go's `net/http`, `net/url` and `mime`, because clients see
//! the messages.
//!
//! If a field is repeated, the first value wins, and the body comes before the query.

use quoin_gocompat::{quote, unescape};

/// The media type of a form body. Bodies of other types are ignored.
pub(super) const FORM: &str = "application/x-www-form-urlencoded";

/// Form fields as (name, value) pairs, in order of precedence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Form(Vec<(Vec<u8>, Vec<u8>)>);

/// A parsed `Content-Type` header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ContentType {
    /// Whether the body is a form.
    pub(super) is_form: bool,
    /// Go's error message, if the header is malformed.
    pub(super) error: Option<&'static str>,
}

impl Form {
    /// Parses the fields of a body and a query.
    ///
    /// # Errors
    /// Returns Go's message for the first malformed field.
    pub(super) fn parse(body: Option<&[u8]>, query: Option<&str>) -> Result<Self, Vec<u8>> {
        let mut form = Self::default();
        let mut first_error = None;
        for text in [body, query.map(str::as_bytes)].into_iter().flatten() {
            first_error = first_error.or(form.read(text).err());
        }
        first_error.map_or(Ok(form), Err)
    }

    /// Adds every valid field, and returns the first error if any field is malformed.
    fn read(&mut self, text: &[u8]) -> Result<(), Vec<u8>> {
        let mut first_error = None;
        for pair in text.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty()) {
            if pair.contains(&b';') {
                first_error =
                    first_error.or(Some(b"invalid semicolon separator in query".to_vec()));
                continue;
            }
            let equals = pair.iter().position(|byte| *byte == b'=');
            let (name, value) = match equals {
                Some(at) => (&pair[..at], &pair[at + 1..]),
                None => (pair, &b""[..]),
            };
            match unescape(name, true).and_then(|name| Ok((name, unescape(value, true)?))) {
                Ok(field) => self.0.push(field),
                Err(escape) => first_error = first_error.or_else(|| Some(bad_escape(escape))),
            }
        }
        first_error.map_or(Ok(()), Err)
    }

    /// Returns the first value of the field `name`.
    pub(super) fn first(&self, name: &str) -> Option<&[u8]> {
        let found = self.0.iter().find(|(given, _)| given == name.as_bytes());
        found.map(|(_, value)| value.as_slice())
    }
}

fn bad_escape(escape: &[u8]) -> Vec<u8> {
    let mut text = b"invalid URL escape ".to_vec();
    text.extend_from_slice(quote(escape).as_bytes());
    text
}

impl ContentType {
    /// Parses the header. An empty header means that the body is not a form.
    pub(super) fn parse(header: &str) -> Self {
        // Fast path for the values that most clients send.
        if header.is_empty() || header == FORM {
            return Self { is_form: header == FORM, error: None };
        }
        let (base, parameters) = header.split_at(header.find(';').unwrap_or(header.len()));
        let media_type = base.to_lowercase();
        let media_type = media_type.trim();
        if let Err(error) = check_media_type(media_type) {
            return Self { is_form: false, error: Some(error) };
        }
        match check_parameters(parameters) {
            Ok(()) => Self { is_form: media_type == FORM, error: None },
            // As in Go, a conflicting duplicate parameter also discards the media type.
            Err(error @ DUPLICATE) => Self { is_form: false, error: Some(error) },
            Err(error) => Self { is_form: media_type == FORM, error: Some(error) },
        }
    }
}

const DUPLICATE: &str = "mime: duplicate parameter name";

fn check_media_type(text: &str) -> Result<(), &'static str> {
    let (kind, rest) = token(text);
    if kind.is_empty() {
        return Err("mime: no media type");
    }
    if rest.is_empty() {
        return Ok(());
    }
    let Some(rest) = rest.strip_prefix('/') else {
        return Err("mime: expected slash after first token");
    };
    let (subtype, rest) = token(rest);
    if subtype.is_empty() {
        return Err("mime: expected token after slash");
    }
    if rest.is_empty() { Ok(()) } else { Err("mime: unexpected content after media subtype") }
}

fn check_parameters(text: &str) -> Result<(), &'static str> {
    let mut seen: Vec<(String, String)> = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let Some((name, value, after)) = parameter(rest) else {
            // A trailing semicolon is allowed.
            let is_end = rest.trim() == ";";
            return if is_end { Ok(()) } else { Err("mime: invalid media parameter") };
        };
        if seen.iter().any(|(other, text)| *other == name && *text != value) {
            return Err(DUPLICATE);
        }
        seen.push((name, value));
        rest = after.trim_start();
    }
    Ok(())
}

/// Parses `; name=value` and returns the name, the value and the remaining text.
fn parameter(text: &str) -> Option<(String, String, &str)> {
    let (name, rest) = token(text.strip_prefix(';')?.trim_start());
    let rest = rest.trim_start().strip_prefix('=')?.trim_start();
    if name.is_empty() {
        return None;
    }
    let (value, rest) = match rest.strip_prefix('"') {
        Some(quoted) => unquote(quoted)?,
        None => {
            let (value, rest) = token(rest);
            if value.is_empty() {
                return None;
            }
            (value.to_owned(), rest)
        }
    };
    Some((name.to_lowercase(), value, rest))
}

fn unquote(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut characters = text.char_indices().peekable();
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => return Some((value, &text[at + 1..])),
            '\r' | '\n' => return None,
            '\\' => match characters.next_if(|(_, next)| is_special(*next)) {
                Some((_, next)) => value.push(next),
                None => value.push('\\'),
            },
            other => value.push(other),
        }
    }
    None
}

/// Splits `text` after its leading MIME token.
fn token(text: &str) -> (&str, &str) {
    let is_token = |character: char| character.is_ascii_graphic() && !is_special(character);
    text.split_at(text.find(|character| !is_token(character)).unwrap_or(text.len()))
}

fn is_special(character: char) -> bool {
    "()<>@,;:\\\"/[]?=".contains(character)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(body: Option<&str>, query: Option<&str>, fields: &[(&str, &str)]) {
        let form = Form::parse(body.map(str::as_bytes), query).expect("the form is valid");
        for (name, value) in fields {
            assert_eq!(form.first(name), Some(value.as_bytes()), "{name}");
        }
        assert_eq!(form.0.len(), fields.len());
    }

    #[test]
    fn body_takes_precedence_over_the_query() {
        check(
            Some("value=a+b%26&dir"),
            Some("ttl=1"),
            &[("value", "a b&"), ("dir", ""), ("ttl", "1")],
        );
        let form =
            Form::parse(Some(b"value=1"), Some("value=2&value=3")).expect("the form is valid");
        assert_eq!(form.first("value"), Some(&b"1"[..]));
        check(None, Some("&&=x&a=b=c"), &[("", "x"), ("a", "b=c")]);
    }

    #[test]
    fn malformed_forms_fail_with_go_messages() {
        let check = |text: &str, reason: &str| {
            let error = Form::parse(None, Some(text)).expect_err("the form is malformed");
            assert_eq!(String::from_utf8_lossy(&error), reason);
        };
        check("x=%zz", "invalid URL escape \"%zz\"");
        check("x=1;y=2", "invalid semicolon separator in query");
        check("x=%2", "invalid URL escape \"%2\"");
        check("%\n=1&a;b", "invalid URL escape \"%\\n\"");
    }

    #[test]
    fn content_types_parse_as_in_go() {
        let check = |header: &str, is_form: bool, error: Option<&'static str>| {
            assert_eq!(ContentType::parse(header), ContentType { is_form, error }, "{header}");
        };
        check("", false, None);
        check("application/x-www-form-urlencoded", true, None);
        check("Application/X-WWW-form-urlencoded; charset=\"utf\\\"-8\";", true, None);
        check("text/plain", false, None);
        check("a b", false, Some("mime: expected slash after first token"));
        check("/", false, Some("mime: no media type"));
        check("a/", false, Some("mime: expected token after slash"));
        check("a/b c", false, Some("mime: unexpected content after media subtype"));
        let form = "application/x-www-form-urlencoded";
        check(&format!("{form}; charset"), true, Some("mime: invalid media parameter"));
        check(&format!("{form}; a=1; a=2"), false, Some(DUPLICATE));
    }
}
