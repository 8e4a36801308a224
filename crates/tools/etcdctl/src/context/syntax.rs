//! Parses YAML into a tree that keeps line numbers, duplicate keys and the spelling of scalars.
//!
//! `quoin_gocompat::yaml` discards all three, as etcd does: it would read the user `007` as `7`.

use std::panic;

use libyaml_safer::{Event, EventData, Parser, ScalarStyle};

/// The maximum nesting depth. A context file needs 4 levels.
const DEPTH_MAX: usize = 8;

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
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, odd) = rest.as_chunks::<2>();
        let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
        let text = String::from_utf16(&units).ok().filter(|_| odd.is_empty());
        text.ok_or_else(|| LineError::new(1, "invalid UTF-16; save the file as UTF-8"))
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        _ => String::from_utf8(bytes.to_vec()).map_err(|error| {
            let valid = &bytes[..error.utf8_error().valid_up_to()];
            let line = valid.split(|byte| *byte == b'\n').count();
            LineError::new(line, "invalid UTF-8; save the file as UTF-8")
        })?,
    };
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
    // The scanner panics on a few malformed inputs, such as a tag directly before a comma.
    let parsed = panic::catch_unwind(|| document(&text))
        .unwrap_or_else(|_| Err(LineError::new(1, "the file is not valid YAML")));
    parsed.map_err(|error| likely_cause(&text, error.line).unwrap_or(error))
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

type Events<'a> = &'a mut dyn FnMut() -> Result<Event, LineError>;

fn document(text: &str) -> Result<Option<Located>, LineError> {
    let mut input = text.as_bytes();
    let mut parser = Parser::new();
    parser.set_input_string(&mut input);
    let mut next = || {
        parser.parse().map_err(|error| {
            let line = error.problem_mark().map_or(1, |mark| mark.line as usize + 1);
            let line = line.min(text.lines().count().max(1));
            LineError::new(line, format!("invalid YAML: {}", error.problem()))
        })
    };
    let mut root = None;
    loop {
        let event = next()?;
        match event.data {
            EventData::StreamEnd => return Ok(root),
            EventData::StreamStart { .. }
            | EventData::DocumentStart { .. }
            | EventData::DocumentEnd { .. } => {}
            _ => match value(event, &mut next, 0)? {
                Located { shape: Shape::Text(text), .. } if text.is_empty() => {}
                found if root.is_none() => root = Some(found),
                found => {
                    let message = "a second YAML document; merge it into the first";
                    return Err(LineError::new(found.line, message));
                }
            },
        }
    }
}

/// Parses the value that starts with `event`.
fn value(event: Event, next: Events<'_>, depth: usize) -> Result<Located, LineError> {
    let line = event.start_mark.line as usize + 1;
    if depth > DEPTH_MAX {
        return Err(LineError::new(line, "the value is nested too deeply"));
    }
    let mut items = Vec::new();
    let is_map = match event.data {
        EventData::Scalar { tag: Some(_), .. } => {
            return Err(LineError::new(line, "quote a value that starts with `!`"));
        }
        EventData::Scalar { value, style, .. } => {
            let is_null = style == ScalarStyle::Plain && matches!(value.as_str(), "~" | "null");
            let shape = Shape::Text(if is_null { String::new() } else { value });
            // A block scalar ends at the start of the next line.
            let last_line = event.end_mark.line as usize + usize::from(event.end_mark.column > 0);
            return Ok(Located { line, last_line, shape });
        }
        EventData::MappingStart { .. } => true,
        EventData::SequenceStart { .. } => false,
        _ => return Err(LineError::new(line, "aliases are not supported; write out the value")),
    };
    loop {
        let event = next()?;
        if matches!(event.data, EventData::MappingEnd | EventData::SequenceEnd) {
            break;
        }
        items.push(value(event, next, depth + 1)?);
    }
    let last_line = items.last().map_or(line, |item| item.last_line);
    let shape = if is_map { Shape::Map(entries(items)?) } else { Shape::List(items) };
    Ok(Located { line, last_line, shape })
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
