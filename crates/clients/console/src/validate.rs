//! `POST /console/validate?format=yaml`: checks the syntax of a value before the page saves it.
//!
//! The check reads parser events instead of calling `quoin_yaml::read`, which ignores all
//! documents but the first, and accepts duplicate keys.

use std::collections::BTreeSet;

use quoin_yaml::{YamlError, YamlEvent, YamlEventKind, YamlEvents};

use crate::worker::BoundedWorker;

/// Maximum size of a value. It exceeds the page's limit on editable text, since an edit can add to
/// the text.
const TEXT_BYTES_MAX: usize = 512 << 10;

/// Responds with an empty body if the text is valid YAML, and otherwise with `line N: problem`.
pub(crate) static YAML_VALIDATOR: BoundedWorker = BoundedWorker::new(TEXT_BYTES_MAX, validate);

fn validate(body: &[u8]) -> Result<String, String> {
    let text = str::from_utf8(body).map_err(|_| "the text is not UTF-8")?;
    // The scanner needs a final newline after some constructs.
    let text = format!("{}\n", text.trim_start_matches('\u{feff}'));
    check_syntax(&text).map(|()| String::new())
}

fn check_syntax(text: &str) -> Result<(), String> {
    let mut anchors = BTreeSet::new();
    let mut open = Vec::<OpenCollection>::new();
    for event in YamlEvents::new(text) {
        let YamlEvent { kind, anchor, line, .. } = event.map_err(|error| describe(error, text))?;
        if let Some(key) = open.last_mut().and_then(|parent| parent.duplicate(&kind)) {
            return Err(format!("line {line}: duplicate key '{key}'"));
        }

        anchors.extend(anchor);
        match kind {
            YamlEventKind::DocumentEnd => anchors.clear(),
            YamlEventKind::ListStart => open.push(OpenCollection::default()),
            YamlEventKind::MapStart => {
                open.push(OpenCollection { is_mapping: true, ..OpenCollection::default() });
            }
            YamlEventKind::End => drop(open.pop()),
            YamlEventKind::Alias(anchor) if !anchors.contains(&anchor) => {
                return Err(format!("line {line}: unknown anchor '{anchor}'"));
            }
            YamlEventKind::Alias(_)
            | YamlEventKind::Scalar { .. }
            | YamlEventKind::DocumentStart(_) => {}
        }
    }
    Ok(())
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
    fn duplicate<'a>(&mut self, child: &'a YamlEventKind) -> Option<&'a str> {
        self.awaits_value = !self.awaits_value;
        let YamlEventKind::Scalar { text: value, .. } = child else { return None };
        let is_key = self.is_mapping && self.awaits_value && value != "<<";
        (is_key && !self.keys.insert(value.clone())).then_some(value)
    }
}

fn describe(error: YamlError, text: &str) -> String {
    let Some(line) = error.line else { return error.problem };
    // An unclosed construct is detected after the last line.
    let line = line.min(text.trim_end().lines().count().max(1));
    format!("line {line}: {}", error.problem)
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
            (&"[".repeat(TEXT_BYTES_MAX), "line 1: exceeded max depth of 100"),
        ] {
            let error = validate(text.as_bytes()).unwrap_err();
            assert!(error.starts_with(start), "{error}");
        }
        assert_eq!(validate(b"\xff"), Err("the text is not UTF-8".to_owned()));
    }
}
