//! Parses YAML into a tree that keeps line numbers, duplicate keys and the spelling of scalars.
//!
//! `quoin_yaml::read` discards all three, as etcd does: it would read the user `007` as `7`.

use quoin_yaml::{YamlEvent, YamlEventKind, YamlEvents, YamlText};

/// An error in a file, with its 1-based line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LineError {
    pub(super) line: usize,
    pub(super) message: String,
}

impl LineError {
    pub(super) fn new(line: usize, message: impl Into<String>) -> Self {
        Self { line, message: message.into() }
    }
}

/// A value and its position.
#[derive(Debug)]
pub(super) struct Located {
    pub(super) line: usize,
    /// The line of the last scalar in the value.
    pub(super) last_line: usize,
    pub(super) shape: Shape,
}

#[derive(Debug)]
pub(super) enum Shape {
    /// A scalar. Null is the empty string.
    Text(String),
    List(Vec<Located>),
    Map(Vec<MapEntry>),
}

#[derive(Debug)]
pub(super) struct MapEntry {
    pub(super) key: String,
    pub(super) line: usize,
    pub(super) value: Located,
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. Every line of the result ends with `\n`.
pub(super) fn decode(bytes: &[u8]) -> Result<String, LineError> {
    let YamlText { text, problem } = YamlText::decode(bytes);
    if let Some(problem) = problem {
        let index = text.lines().position(|line| line.contains(char::REPLACEMENT_CHARACTER));
        let message = format!("{problem}; save the file as UTF-8");
        return Err(LineError::new(index.unwrap_or(0) + 1, message));
    }

    let mut text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    Ok(text)
}

/// Parses the only document of `text`. Returns `None` if there is none.
pub(super) fn parse(text: &str) -> Result<Option<Located>, LineError> {
    // The parser reports no line for a control character.
    let is_invalid = |c: char| c.is_control() && c != '\t';
    if let Some(index) = text.lines().position(|line| line.contains(is_invalid)) {
        return Err(LineError::new(index + 1, "remove the control character"));
    }
    // The scanner rejects a blank line that contains a tab.
    let lines = text.lines().map(|line| if line.trim().is_empty() { "" } else { line });
    let text: String = lines.flat_map(|line| [line, "\n"]).collect();
    document(&text).map_err(|error| likely_cause(&text, error.line).unwrap_or(error))
}

/// Looks for a common editing mistake up to line `last`, which explains a syntax error better than
/// the parser does.
fn likely_cause(text: &str, last: usize) -> Option<LineError> {
    (1..=last).zip(text.lines()).find_map(|(number, line)| {
        let message = match line.trim_start_matches(' ').chars().next()? {
            '#' => return None,
            '\t' => "indent with spaces, not tabs",
            '`' => "remove the Markdown fence",
            _ if line.contains('\u{a0}') => "replace the no-break space with a space",
            _ => return None,
        };
        Some(LineError::new(number, message))
    })
}

fn document(text: &str) -> Result<Option<Located>, LineError> {
    let mut roots = values(&mut YamlEvents::new(text), text)?;
    roots.retain(|root| !matches!(&root.shape, Shape::Text(text) if text.is_empty()));
    match roots.get(1) {
        Some(second) => {
            Err(LineError::new(second.line, "a second YAML document; merge it into the first"))
        }
        None => Ok(roots.pop()),
    }
}

/// Parses values up to the end of their collection, or of `text`.
fn values(events: &mut YamlEvents<'_>, text: &str) -> Result<Vec<Located>, LineError> {
    let mut found = Vec::new();
    while let Some(event) = events.next() {
        let YamlEvent { kind, line, mut last_line, .. } = event.map_err(|error| {
            let line = error.line.unwrap_or(1).min(text.lines().count().max(1));
            LineError::new(line, format!("invalid YAML: {}", error.problem))
        })?;

        let shape = match kind {
            YamlEventKind::DocumentStart(_) | YamlEventKind::DocumentEnd => continue,
            YamlEventKind::End => break,
            YamlEventKind::Alias(_) => {
                return Err(LineError::new(line, "aliases are not supported; write out the value"));
            }
            YamlEventKind::Scalar { tag: Some(_), .. } => {
                return Err(LineError::new(line, "quote a value that starts with `!`"));
            }
            YamlEventKind::Scalar { text, is_plain, .. } => {
                let is_null = is_plain && matches!(text.as_str(), "~" | "null");
                Shape::Text(if is_null { String::new() } else { text })
            }
            YamlEventKind::ListStart | YamlEventKind::MapStart => {
                let items = values(events, text)?;
                last_line = items.last().map_or(line, |item| item.last_line);
                let is_map = matches!(kind, YamlEventKind::MapStart);
                if is_map { Shape::Map(entries(items)?) } else { Shape::List(items) }
            }
        };
        found.push(Located { line, last_line, shape });
    }
    Ok(found)
}

/// Pairs alternating keys and values.
fn entries(items: Vec<Located>) -> Result<Vec<MapEntry>, LineError> {
    let mut entries = Vec::new();
    let mut items = items.into_iter();
    while let (Some(Located { line, shape, .. }), Some(value)) = (items.next(), items.next()) {
        let Shape::Text(key) = shape else {
            return Err(LineError::new(line, "a key must be a single word"));
        };
        entries.push(MapEntry { key, line, value });
    }
    Ok(entries)
}
