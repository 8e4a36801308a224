//! The YAML reader that all others are built on: a stream of events, with limits.
//!
//! Invariant: time and memory are linear in the length of the text, and no text causes a panic.

use std::panic::{self, AssertUnwindSafe};

use libyaml_safer::{Error, ErrorKind, EventData, Mark, Parser, ScalarStyle};

use super::encoding::{BOM, LINE_BREAKS};

/// Maximum nesting depth of lists and mappings. The scanner's time per token grows with it. etcd
/// allows 10,000, but its configuration needs only 4.
pub(super) const DEPTH_MAX: usize = 100;
/// Maximum number of keys and values.
pub(super) const VALUES_MAX: usize = 400_000;
/// Maximum number of `%TAG` directives. The parser compares each with all earlier ones.
const DIRECTIVES_MAX: usize = 64;
/// Maximum length of a `%TAG` directive. The parser copies it into each value that has the tag.
const DIRECTIVE_BYTES_MAX: usize = 128;

/// The events of all documents in a text. Stops after the first error.
pub struct YamlEvents<'a> {
    /// `None` after the end.
    parser: Option<Parser<&'a [u8]>>,
    /// The reason to reject the text without parsing it.
    rejection: Option<YamlError>,
    depth: usize,
    value_count: usize,
}

/// An event and its position. Lines are counted from 1.
#[derive(Debug)]
pub struct YamlEvent {
    /// The type and content of the event.
    pub kind: YamlEventKind,
    /// The anchor that the value defines.
    pub anchor: Option<String>,
    /// The first line.
    pub line: usize,
    /// The last line.
    pub last_line: usize,
    pub(super) end_offset: u64,
}

/// A scalar, an alias, or the start or end of a document or collection.
#[derive(Debug)]
pub enum YamlEventKind {
    /// The start of a document, with the version of its `%YAML` directive.
    DocumentStart(Option<(i32, i32)>),
    /// The end of a document.
    DocumentEnd,
    /// A scalar, as it is spelled.
    Scalar {
        /// The text, without quotes and escapes.
        text: String,
        /// The explicit tag.
        tag: Option<String>,
        /// Whether the text decides the type, because it has neither quotes nor a tag.
        is_plain: bool,
        /// Whether the scalar starts with `|` or `>`.
        is_block: bool,
    },
    /// A reference to this anchor, which need not exist.
    Alias(String),
    /// The start of a list.
    ListStart,
    /// The start of a mapping. Its keys and values alternate.
    MapStart,
    /// The end of the innermost list or mapping.
    End,
}

/// A syntax error or an exceeded limit. Lines are counted from 1.
#[derive(Debug)]
pub struct YamlError {
    /// The description of the error.
    pub problem: String,
    /// The line on which the problem was detected.
    pub line: Option<usize>,
    /// The line on which the enclosing construct starts.
    pub context_line: Option<usize>,
    /// The line in etcd's message, if it has one.
    pub(super) etcd_line: Option<usize>,
}

impl<'a> YamlEvents<'a> {
    /// Starts to read `text`. Some constructs need a final newline.
    pub fn new(text: &'a str) -> Self {
        let mut parser = Parser::new();
        parser.set_input(text.as_bytes());
        let rejection = check_directives(text).err();
        Self { parser: Some(parser), rejection, depth: 0, value_count: 0 }
    }

    fn read(&mut self) -> Result<Option<YamlEvent>, YamlError> {
        if let Some(error) = self.rejection.take() {
            return Err(error);
        }
        let Some(parser) = &mut self.parser else { return Ok(None) };

        // The scanner panics on a few malformed inputs, such as a tag directly before a comma.
        let Ok(parsed) = panic::catch_unwind(AssertUnwindSafe(|| parser.parse())) else {
            return Err(YamlError::new(None, "the scanner cannot parse this file".to_owned()));
        };
        let event = parsed.map_err(|error| YamlError::syntax(&error))?;

        let (kind, anchor) = match event.data {
            EventData::StreamStart { .. } => return self.read(),
            EventData::StreamEnd => return Ok(None),
            EventData::DocumentStart { version_directive, .. } => {
                let version = version_directive.map(|version| (version.major, version.minor));
                (YamlEventKind::DocumentStart(version), None)
            }
            EventData::DocumentEnd { .. } => (YamlEventKind::DocumentEnd, None),
            EventData::Scalar {
                anchor, tag, value: text, plain_implicit: is_plain, style, ..
            } => {
                let is_block = matches!(style, ScalarStyle::Literal | ScalarStyle::Folded);
                (YamlEventKind::Scalar { text, tag, is_plain, is_block }, anchor)
            }
            EventData::Alias { anchor } => (YamlEventKind::Alias(anchor), None),
            EventData::SequenceStart { anchor, .. } => (YamlEventKind::ListStart, anchor),
            EventData::MappingStart { anchor, .. } => (YamlEventKind::MapStart, anchor),
            EventData::SequenceEnd | EventData::MappingEnd => (YamlEventKind::End, None),
        };
        let line = line_of(event.start_mark);
        self.count(&kind).map_err(|problem| YamlError::new(Some(line), problem))?;

        // The end mark of a block scalar is at the start of the next line.
        let last_line = line_of(event.end_mark) - usize::from(event.end_mark.column == 0);
        Ok(Some(YamlEvent { kind, anchor, line, last_line, end_offset: event.end_mark.index }))
    }

    fn count(&mut self, kind: &YamlEventKind) -> Result<(), String> {
        match kind {
            YamlEventKind::DocumentStart(_) | YamlEventKind::DocumentEnd => {}
            YamlEventKind::Scalar { .. } | YamlEventKind::Alias(_) => self.value_count += 1,
            YamlEventKind::ListStart | YamlEventKind::MapStart => {
                self.value_count += 1;
                self.depth += 1;
            }
            YamlEventKind::End => self.depth -= 1,
        }

        if self.depth > DEPTH_MAX {
            return Err(format!("exceeded max depth of {DEPTH_MAX}"));
        }
        if self.value_count > VALUES_MAX {
            return Err(format!("more than {VALUES_MAX} keys and values"));
        }
        Ok(())
    }
}

impl Iterator for YamlEvents<'_> {
    type Item = Result<YamlEvent, YamlError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.read().transpose();
        if !matches!(next, Some(Ok(_))) {
            self.parser = None;
        }
        next
    }
}

impl YamlError {
    fn new(line: Option<usize>, problem: String) -> Self {
        Self { problem, line, context_line: None, etcd_line: None }
    }

    fn syntax(error: &Error) -> Self {
        let line = error.problem_mark().map(line_of);
        let context_line = error.context_mark().map(line_of);
        // etcd reports the line of a scanner error, and the line before any other.
        let etcd_line = match (line.unwrap_or(1), context_line.unwrap_or(1)) {
            (1, 1) => None,
            (1, context_line) => Some(context_line - 1),
            (line, _) if error.kind() == ErrorKind::Scanner => Some(line),
            (line, _) => Some(line - 1),
        };
        Self { problem: error.problem().to_owned(), line, context_line, etcd_line }
    }
}

fn line_of(mark: Mark) -> usize {
    mark.line as usize + 1
}

/// The parser reads all directives of a document in one step, so they are limited beforehand.
fn check_directives(text: &str) -> Result<(), YamlError> {
    let mut count = 0;
    for (number, line) in (1..).zip(text.lines()) {
        let parts = line.split(LINE_BREAKS);
        for directive in parts.filter(|part| part.trim_start_matches(BOM).starts_with("%TAG")) {
            count += 1;
            if count > DIRECTIVES_MAX || directive.len() > DIRECTIVE_BYTES_MAX {
                let problem = format!(
                    "at most {DIRECTIVES_MAX} %TAG directives of {DIRECTIVE_BYTES_MAX} bytes are \
                     allowed"
                );
                return Err(YamlError::new(Some(number), problem));
            }
        }
    }
    Ok(())
}
