//! `POST /console/validate?format=yaml`: checks the syntax of a value before the page saves it.
//!
//! The check reads parser events instead of calling `gocompat::yaml::read`, which ignores all
//! documents but the first and expands aliases, so that a short body can take gigabytes.

use std::collections::BTreeSet;
use std::panic;

use libyaml_safer::{Error, EventData, Parser};

use crate::worker::BoundedWorker;

/// Maximum size of a value. It exceeds the page's limit on editable text, since an edit can add to
/// the text.
const TEXT_BYTES_MAX: usize = 512 << 10;
/// Maximum nesting depth. The scanner's time per token grows with the depth.
const DEPTH_MAX: usize = 100;

/// Responds with an empty body if the text is valid YAML, and otherwise with `line N: problem`.
pub(crate) static YAML_VALIDATOR: BoundedWorker = BoundedWorker::new(TEXT_BYTES_MAX, validate);

fn validate(body: &[u8]) -> Result<String, String> {
    let text = str::from_utf8(body).map_err(|_| "the text is not UTF-8")?;
    // The scanner needs a final newline after some constructs.
    let text = format!("{}\n", text.trim_start_matches('\u{feff}'));
    // The scanner panics on a few malformed inputs, such as a tag directly before a comma.
    let checked = panic::catch_unwind(|| check_syntax(&text));
    checked.map_err(|_| "the text cannot be parsed")?.map(|()| String::new())
}

fn check_syntax(text: &str) -> Result<(), String> {
    let (mut input, mut parser) = (text.as_bytes(), Parser::new());
    parser.set_input_string(&mut input);
    let (mut anchors, mut open) = (BTreeSet::new(), Vec::<OpenCollection>::new());
    // The input is finite, so the parser reaches its end or fails.
    loop {
        let event = parser.parse().map_err(|error| describe(&error, text))?;
        let line = event.start_mark.line + 1;
        if let Some(key) = open.last_mut().and_then(|parent| parent.duplicate(&event.data)) {
            return Err(format!("line {line}: duplicate key '{key}'"));
        }
        let is_mapping = matches!(event.data, EventData::MappingStart { .. });
        match event.data {
            EventData::StreamEnd => return Ok(()),
            EventData::DocumentEnd { .. } => anchors.clear(),
            EventData::Scalar { anchor, .. } => anchors.extend(anchor),
            EventData::SequenceStart { anchor, .. } | EventData::MappingStart { anchor, .. } => {
                anchors.extend(anchor);
                open.push(OpenCollection { is_mapping, ..OpenCollection::default() });
            }
            EventData::SequenceEnd | EventData::MappingEnd => drop(open.pop()),
            EventData::Alias { anchor } if !anchors.contains(&anchor) => {
                return Err(format!("line {line}: unknown anchor '{anchor}'"));
            }
            EventData::Alias { .. }
            | EventData::StreamStart { .. }
            | EventData::DocumentStart { .. } => {}
        }
        if open.len() > DEPTH_MAX {
            return Err(format!("line {line}: more than {DEPTH_MAX} levels of nesting"));
        }
    }
}

/// A sequence or mapping whose end has not been read.
#[derive(Default)]
struct OpenCollection {
    is_mapping: bool,
    /// Whether the last child was a key.
    awaits_value: bool,
    keys: BTreeSet<String>,
}

impl OpenCollection {
    /// Records the start of a child, and returns it if it repeats a key of this mapping.
    fn duplicate<'a>(&mut self, child: &'a EventData) -> Option<&'a str> {
        self.awaits_value = !self.awaits_value;
        let EventData::Scalar { value, .. } = child else { return None };
        let is_key = self.is_mapping && self.awaits_value && value != "<<";
        (is_key && !self.keys.insert(value.clone())).then_some(value)
    }
}

fn describe(error: &Error, text: &str) -> String {
    let Some(mark) = error.problem_mark() else { return error.problem().to_owned() };
    // An unclosed construct is detected after the last line.
    let line = (mark.line + 1).min(text.trim_end().lines().count().max(1) as u64);
    format!("line {line}: {}", error.problem())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_documents_pass() {
        for text in ["", "a: |\n  b", "\u{feff}a: 1\r\n\r\nb: [2]\r\n", "a: &x 1\nb: *x\n---\nc:"] {
            assert_eq!(validate(text.as_bytes()), Ok(String::new()), "{text:?}");
        }
    }

    #[test]
    fn errors_name_their_line_in_any_document() {
        for (text, start) in [
            ("a: 1\nb: c: d\n", "line 2: mapping values"),
            ("a: {a: a, b: a}\nb: [a, a, a]\na: 2", "line 3: duplicate key 'a'"),
            ("a: 1\n---\nb: [1,\n", "line 3: "),
            ("a: &x 1\n---\nb: *x", "line 3: unknown anchor 'x'"),
            (&"[".repeat(TEXT_BYTES_MAX), "line 1: more than 100 levels"),
        ] {
            let error = validate(text.as_bytes()).unwrap_err();
            assert!(error.starts_with(start), "{error}");
        }
        assert_eq!(validate(b"\xff"), Err("the text is not UTF-8".to_owned()));
    }
}
