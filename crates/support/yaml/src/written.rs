//! Parses YAML into a tree that keeps positions, duplicate keys and merge keys.

use std::fmt;

use serde::de::{self, Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_saphyr::{
    DuplicateKeyPolicy, Error, MergeKeyPolicy, MessageFormatter as _, NonFiniteFloatPolicy,
    Options, Spanned, TagPolicy, UserMessageFormatter,
};

use crate::node::float_text;
use crate::{DEPTH_MAX, VALUES_MAX, YamlNode};

/// The maximum size of the strings in a document, with its aliases expanded.
const SCALAR_BYTES_MAX: usize = 16 << 20;

/// A problem in a YAML file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct YamlError {
    /// The line, counted from 1.
    pub line: usize,
    /// The description. It repeats no value, because that may be a password.
    pub problem: String,
}

/// A value as it is written, with its position. An alias is a copy of its anchor's value.
#[derive(Debug, PartialEq)]
pub struct WrittenNode {
    /// The line on which the value is defined, counted from 1.
    pub line: usize,
    /// The characters of that line that a scalar takes, counted from 0.
    pub(crate) columns: std::ops::Range<usize>,
    /// The value.
    pub shape: WrittenShape,
}

/// The content of a [`WrittenNode`].
#[derive(Debug, PartialEq)]
pub enum WrittenShape {
    /// Null, a boolean, a number or a string.
    Scalar(YamlNode),
    /// A list.
    List(Vec<WrittenNode>),
    /// The keys and values of a mapping, in the order of the file.
    Map(Vec<(WrittenNode, WrittenNode)>),
}

/// Parses a file in UTF-8, or in UTF-16 with a byte order mark. Stops after the first error.
pub fn documents(bytes: &[u8]) -> Vec<Result<WrittenNode, YamlError>> {
    let mut options = bounded_options();
    options.duplicate_keys = DuplicateKeyPolicy::PassThrough;
    options.merge_keys = MergeKeyPolicy::AsOrdinary;
    options.tag_policy = TagPolicy::RejectUnsupported;
    options.legacy_octal_numbers = true;

    // After a byte order mark, the library replaces malformed characters instead of failing.
    let is_utf8 = str::from_utf8(bytes).is_ok();
    let check = |document: WrittenNode| {
        let line = if is_utf8 { None } else { document.line_of_replacement() };
        line.map_or(Ok(document), |line| Err(YamlError::new(line, NOT_TEXT)))
    };

    let mut documents = Vec::new();
    for document in serde_saphyr::read_with_options(&mut { bytes }, options) {
        documents.push(document.map_err(|error| YamlError::of(&error, bytes)).and_then(check));
        if documents.last().is_some_and(Result::is_err) {
            break;
        }
    }

    // The library adds a final newline to a block scalar if the file lacks one. etcd does not.
    let last_line =
        bytes.rsplit(|byte| *byte == b'\n').next().unwrap_or_default().trim_ascii_start();
    if let Some(Ok(document)) = documents.last_mut()
        && let Some(text) = document.last_text()
        && !last_line.is_empty()
        && let Some(before) = text.as_bytes().strip_suffix(&[last_line, b"\n"].concat()[..])
        && before.last().is_none_or(u8::is_ascii_whitespace)
    {
        text.pop();
    }
    documents
}

/// Checks a file that is meant for another program, and may therefore use any tag.
///
/// # Errors
/// Fails if any document has a syntax error or a duplicate key.
pub fn check_syntax(bytes: &[u8]) -> Result<(), YamlError> {
    let mut input = bytes;
    let mut documents = serde_saphyr::read_with_options(&mut input, bounded_options());
    let checked = documents.try_for_each(|document| document.map(|IgnoredAny| ()));
    checked.map_err(|error| YamlError::of(&error, bytes))
}

fn bounded_options() -> Options {
    serde_saphyr::options! {
        with_snippet: false,
        skip_null_documents: false,
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        budget: serde_saphyr::budget! {
            max_depth: DEPTH_MAX,
            max_nodes: VALUES_MAX,
            max_total_scalar_bytes: SCALAR_BYTES_MAX,
            enforce_alias_anchor_ratio: false,
        },
    }
}

const NOT_TEXT: &str = "a character is malformed; save the file as UTF-8";

impl YamlError {
    /// Creates the error for a `problem` on `line`.
    pub fn new(line: usize, problem: impl Into<String>) -> Self {
        Self { line, problem: problem.into() }
    }

    fn of(error: &Error, bytes: &[u8]) -> Self {
        // The bytes are in memory, so only their decoding can fail as I/O. That has no location.
        if let (Error::IOError { .. }, Err(invalid)) = (error, str::from_utf8(bytes)) {
            let line = bytes[..invalid.valid_up_to()].split(|byte| *byte == b'\n').count();
            return Self::new(line, NOT_TEXT);
        }

        let text = String::from_utf8_lossy(bytes);
        // An unclosed construct is detected after the last line.
        let last_line = text.trim_end().lines().count().max(1);
        let line = error.location().map_or(1, |it| it.line() as usize).clamp(1, last_line);

        let problem = match error.original_error() {
            Error::UnsupportedTag { .. } => "quote a value that starts with `!`".into(),
            Error::UnknownAnchor { .. } => {
                "unknown anchor; quote a value that starts with `*`".into()
            }
            other => UserMessageFormatter.format_message(other),
        };
        let hint = likely_cause(&text, line).map(|hint| format!("; {hint}"));
        Self::new(line, format!("{problem}{}", hint.unwrap_or_default()))
    }
}

/// Looks for an editing mistake that is hard to see. The parser may report a neighboring line.
fn likely_cause(text: &str, error_line: usize) -> Option<String> {
    let mut nearby = (1..=error_line + 1).zip(text.lines()).skip(error_line.saturating_sub(2));
    nearby.find_map(|(number, line)| match line.trim_start_matches(' ').chars().next()? {
        '\t' => Some(format!("indent line {number} with spaces, not tabs")),
        '`' => Some(format!("remove the Markdown fence on line {number}")),
        _ if line.contains('\u{a0}') => {
            Some(format!("replace the no-break space on line {number} with a space"))
        }
        _ => None,
    })
}

impl WrittenNode {
    /// Returns the value if it is a string.
    pub fn text(&self) -> Option<&str> {
        let WrittenShape::Scalar(YamlNode::Text(text)) = &self.shape else { return None };
        Some(text)
    }

    /// Returns whether the value is null, as that of an empty document is.
    pub fn is_null(&self) -> bool {
        self.shape == WrittenShape::Scalar(YamlNode::Null)
    }

    /// Returns a scalar of one line as it is written in `lines`, those of its file.
    pub fn spelling(&self, lines: &[&str]) -> String {
        let line = lines.get(self.line.wrapping_sub(1)).copied().unwrap_or_default();
        line.chars().take(self.columns.end).skip(self.columns.start).collect()
    }

    /// Returns the last scalar, if it is a string.
    fn last_text(&mut self) -> Option<&mut String> {
        match &mut self.shape {
            WrittenShape::Scalar(YamlNode::Text(text)) => Some(text),
            WrittenShape::Scalar(_) => None,
            WrittenShape::List(items) => items.last_mut()?.last_text(),
            WrittenShape::Map(entries) => entries.last_mut()?.1.last_text(),
        }
    }

    /// Returns the line of the first string that contains U+FFFD.
    fn line_of_replacement(&self) -> Option<usize> {
        match &self.shape {
            WrittenShape::Scalar(_) => self.text()?.contains('\u{fffd}').then_some(self.line),
            WrittenShape::List(items) => items.iter().find_map(Self::line_of_replacement),
            WrittenShape::Map(entries) => entries
                .iter()
                .flat_map(|(key, value)| [key, value])
                .find_map(Self::line_of_replacement),
        }
    }
}

impl<'de> Deserialize<'de> for WrittenNode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Spanned { value: shape, defined, .. } = Spanned::deserialize(deserializer)?;
        let start = (defined.column() as usize).saturating_sub(1);
        let columns = start..start + defined.span().len() as usize;
        Ok(Self { line: defined.line() as usize, columns, shape })
    }
}

impl<'de> Deserialize<'de> for WrittenShape {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ShapeVisitor)
    }
}

struct ShapeVisitor;

impl<'de> Visitor<'de> for ShapeVisitor {
    type Value = WrittenShape;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value that JSON can represent")
    }

    fn visit_unit<E>(self) -> Result<WrittenShape, E> {
        Ok(WrittenShape::Scalar(YamlNode::Null))
    }

    fn visit_bool<E>(self, value: bool) -> Result<WrittenShape, E> {
        Ok(WrittenShape::Scalar(YamlNode::Bool(value)))
    }

    fn visit_i64<E>(self, value: i64) -> Result<WrittenShape, E> {
        Ok(WrittenShape::Scalar(YamlNode::Number(value.to_string())))
    }

    fn visit_u64<E>(self, value: u64) -> Result<WrittenShape, E> {
        Ok(WrittenShape::Scalar(YamlNode::Number(value.to_string())))
    }

    fn visit_i128<E: de::Error>(self, value: i128) -> Result<WrittenShape, E> {
        self.visit_f64(value as f64)
    }

    fn visit_u128<E: de::Error>(self, value: u128) -> Result<WrittenShape, E> {
        self.visit_f64(value as f64)
    }

    fn visit_f64<E>(self, value: f64) -> Result<WrittenShape, E> {
        Ok(WrittenShape::Scalar(YamlNode::Number(float_text(value))))
    }

    fn visit_str<E>(self, value: &str) -> Result<WrittenShape, E> {
        Ok(WrittenShape::Scalar(YamlNode::Text(value.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<WrittenShape, A::Error> {
        let items = std::iter::from_fn(|| items.next_element().transpose());
        items.collect::<Result<_, _>>().map(WrittenShape::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<WrittenShape, A::Error> {
        let entries = std::iter::from_fn(|| entries.next_entry().transpose());
        entries.collect::<Result<_, _>>().map(WrittenShape::Map)
    }
}
