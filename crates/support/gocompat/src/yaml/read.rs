//! Parses YAML 1.1 into the JSON value that etcd and Kubernetes would get.
//!
//! They parse a file with Go's yaml.v2, convert the result to JSON, and decode that into their
//! structs. A value therefore has its YAML 1.1 type (`yes` is true, `010` is 8, `8_589_934_592` is
//! a number) and its JSON form (keys are sorted strings, numbers are decimal).
//!
//! Invariants:
//! - Unreadable input is an error; content is never silently treated as absent.
//! - Only the first document is read, and the result reports whether more follow.
//! - Nesting depth and alias expansion are bounded.

pub(crate) mod scalar;
mod source;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::panic;

use libyaml_safer::{Error, ErrorKind, Event, EventData, Mark, Parser, ScalarStyle};

use self::scalar::{RawScalar, YamlScalar};
use crate::yaml::YamlNode;

/// Maximum nesting depth of lists and mappings. etcd allows 10,000, but its configuration needs
/// only 4.
const MAX_DEPTH: usize = 100;

/// Maximum number of values in a document, counting each alias expansion.
const MAX_VALUES: usize = 400_000;

/// Documents with at most this many values are exempt from the alias ratio check, as in etcd.
const ALIAS_CHECK_MIN_VALUES: usize = 1_000;

/// A parsed YAML file.
#[derive(Debug, PartialEq)]
pub struct YamlFile {
    /// The first document; null if there is none.
    pub root: YamlNode,
    /// Whether anything follows the first document. etcd ignores it.
    pub has_more_documents: bool,
}

/// Parses the first document of a YAML file.
///
/// # Errors
///
/// Returns etcd's error message, without the prefix that etcd adds to all of them.
pub fn read(bytes: &[u8]) -> Result<YamlFile, String> {
    let mut text = source::decode(bytes)?;
    let added_newline = source::end_line(&mut text);
    // The scanner panics on a few malformed inputs, such as a tag directly before a comma.
    panic::catch_unwind(|| read_text(&text, added_newline))
        .unwrap_or_else(|_| Err("yaml: the scanner cannot parse this file".to_owned()))
}

fn read_text(text: &str, added_newline: bool) -> Result<YamlFile, String> {
    let mut input = text.as_bytes();
    let mut parser = Parser::new();
    parser.set_input_string(&mut input);
    let cut_at = added_newline.then_some(text.len() as u64);
    let mut tree = SyntaxTree { parser, cut_at, items: Vec::new(), anchors: BTreeMap::new() };
    let Some(root) = tree.document()? else {
        return Ok(YamlFile { root: YamlNode::Null, has_more_documents: false });
    };
    // Later documents are never read, so they need not be well-formed.
    let has_more_documents =
        !matches!(tree.parser.parse(), Ok(event) if event.data == EventData::StreamEnd);
    let items = &tree.items;
    let mut resolver =
        NodeResolver { items, open_aliases: BTreeSet::new(), value_count: 0, repeated_count: 0 };
    Ok(YamlFile { root: resolver.node(root)?, has_more_documents })
}

/// A node of the syntax tree, before aliases and types are resolved.
enum SyntaxNode {
    Scalar(RawScalar),
    List(Vec<usize>),
    Map(Vec<(usize, usize)>),
    Alias {
        anchor: String,
        target: usize,
    },
    /// A placeholder for a list or mapping that is still being parsed.
    Open,
}

/// Builds the syntax tree. Nodes refer to each other by index, because an alias may point to its
/// own ancestor.
struct SyntaxTree<'a, 'b> {
    parser: Parser<&'a mut &'b [u8]>,
    /// The end offset of the text, if `source::end_line` added a final newline.
    cut_at: Option<u64>,
    items: Vec<SyntaxNode>,
    anchors: BTreeMap<String, usize>,
}

impl SyntaxTree<'_, '_> {
    /// Parses the first document and returns the index of its root.
    fn document(&mut self) -> Result<Option<usize>, String> {
        loop {
            match self.next()?.data {
                EventData::StreamStart { .. } => {}
                EventData::DocumentStart { version_directive: Some(version), .. }
                    if (version.major, version.minor) != (1, 1) =>
                {
                    return Err("yaml: found incompatible YAML document".to_owned());
                }
                EventData::DocumentStart { .. } => break,
                // An empty file.
                _ => return Ok(None),
            }
        }
        let first = self.next()?;
        let root = self.item(first, 0)?;
        match self.next()?.data {
            EventData::DocumentEnd { .. } => Ok(Some(root)),
            _ => Err("yaml: did not find expected <document end>".to_owned()),
        }
    }

    fn next(&mut self) -> Result<Event, String> {
        self.parser.parse().map_err(|error| format!("yaml: {}", reason(&error)))
    }

    /// Parses the node that starts with `event` and returns its index.
    fn item(&mut self, event: Event, depth: usize) -> Result<usize, String> {
        if depth > MAX_DEPTH {
            return Err(format!("yaml: exceeded max depth of {MAX_DEPTH}"));
        }
        match event.data {
            EventData::Scalar { anchor, tag, value, plain_implicit: is_plain, style, .. } => {
                let is_block = matches!(style, ScalarStyle::Literal | ScalarStyle::Folded);
                let is_cut = is_block && self.cut_at == Some(event.end_mark.index);
                let text = match value.strip_suffix('\n') {
                    Some(text) if is_cut => text.to_owned(),
                    _ => value,
                };
                Ok(self.slot(anchor, SyntaxNode::Scalar(RawScalar { tag, text, is_plain })))
            }
            EventData::Alias { anchor } => match self.anchors.get(&anchor) {
                Some(&target) => Ok(self.slot(None, SyntaxNode::Alias { anchor, target })),
                None => Err(format!("yaml: unknown anchor '{anchor}' referenced")),
            },
            EventData::SequenceStart { anchor, .. } => {
                // Register the anchor first: the list may contain an alias to itself.
                let list = self.slot(anchor, SyntaxNode::Open);
                let mut items = Vec::new();
                loop {
                    let event = self.next()?;
                    match event.data {
                        EventData::SequenceEnd => break,
                        _ => items.push(self.item(event, depth + 1)?),
                    }
                }
                self.close(list, SyntaxNode::List(items));
                Ok(list)
            }
            EventData::MappingStart { anchor, .. } => {
                let map = self.slot(anchor, SyntaxNode::Open);
                let mut pairs = Vec::new();
                loop {
                    let event = self.next()?;
                    let key = match event.data {
                        EventData::MappingEnd => break,
                        _ => self.item(event, depth + 1)?,
                    };
                    let value = self.next()?;
                    pairs.push((key, self.item(value, depth + 1)?));
                }
                self.close(map, SyntaxNode::Map(pairs));
                Ok(map)
            }
            EventData::StreamStart { .. }
            | EventData::StreamEnd
            | EventData::DocumentStart { .. }
            | EventData::DocumentEnd { .. }
            | EventData::SequenceEnd
            | EventData::MappingEnd => Err("yaml: did not find expected node content".to_owned()),
        }
    }

    fn slot(&mut self, anchor: Option<String>, item: SyntaxNode) -> usize {
        let number = self.items.len();
        self.items.push(item);
        if let Some(anchor) = anchor {
            self.anchors.insert(anchor, number);
        }
        number
    }

    fn close(&mut self, number: usize, item: SyntaxNode) {
        if let Some(slot) = self.items.get_mut(number) {
            *slot = item;
        }
    }
}

/// Formats a parse error with the line number that etcd reports: the error's line for scanner
/// errors, and the line before it for parser errors.
fn reason(error: &Error) -> String {
    let problem = error.problem();
    let line_of = |mark: Option<Mark>| mark.map_or(0, |mark| mark.line);
    let line = match (line_of(error.problem_mark()), line_of(error.context_mark())) {
        (0, 0) => return problem.to_owned(),
        (0, context_line) => context_line,
        (line, _) if error.kind() == ErrorKind::Scanner => line + 1,
        (line, _) => line,
    };
    format!("line {line}: {problem}")
}

/// Converts the syntax tree to values: expands aliases, merges mappings and types scalars.
struct NodeResolver<'a> {
    items: &'a [SyntaxNode],
    /// The aliases being expanded, for cycle detection.
    open_aliases: BTreeSet<usize>,
    /// Number of values produced so far, counting each alias expansion.
    value_count: usize,
    /// Number of values produced through an alias.
    repeated_count: usize,
}

impl NodeResolver<'_> {
    fn node(&mut self, number: usize) -> Result<YamlNode, String> {
        self.count()?;
        match &self.items[number] {
            SyntaxNode::Scalar(raw) => scalar::resolve(raw)?.into_node(),
            SyntaxNode::List(items) => {
                let nodes: Result<_, _> = items.iter().map(|item| self.node(*item)).collect();
                Ok(YamlNode::List(nodes?))
            }
            SyntaxNode::Map(pairs) => {
                let mut entries = BTreeMap::new();
                self.fill(pairs, &mut entries)?;
                Ok(YamlNode::Map(entries))
            }
            SyntaxNode::Alias { anchor, target } => {
                self.open(number, anchor)?;
                let node = self.node(*target)?;
                self.open_aliases.remove(&number);
                Ok(node)
            }
            SyntaxNode::Open => Err("yaml: unfinished value".to_owned()),
        }
    }

    /// Counts a value and rejects excessive aliasing, which can expand a short file exponentially.
    fn count(&mut self) -> Result<(), String> {
        self.value_count += 1;
        self.repeated_count += usize::from(!self.open_aliases.is_empty());
        let is_mostly_repeated = self.repeated_count * 100 > self.value_count * 99;
        let is_excessive = self.value_count > ALIAS_CHECK_MIN_VALUES && is_mostly_repeated;
        if is_excessive || self.value_count > MAX_VALUES {
            return Err("yaml: document contains excessive aliasing".to_owned());
        }
        Ok(())
    }

    fn open(&mut self, number: usize, anchor: &str) -> Result<(), String> {
        if self.open_aliases.insert(number) {
            return Ok(());
        }
        Err(format!("yaml: anchor '{anchor}' value contains itself"))
    }

    /// Adds `pairs` to `entries`. Later keys override earlier ones, whether merged or explicit.
    fn fill(
        &mut self,
        pairs: &[(usize, usize)],
        entries: &mut BTreeMap<String, YamlNode>,
    ) -> Result<(), String> {
        for (key, value) in pairs {
            match &self.items[*key] {
                SyntaxNode::Scalar(raw) if raw.is_merge() => self.merge(*value, entries)?,
                _ => {
                    let key = self.key(*key)?;
                    let node = self.node(*value)?;
                    entries.insert(key, node);
                }
            }
        }
        Ok(())
    }

    /// Merges the value of a `<<` key: a mapping, or a list of mappings in which the first wins.
    fn merge(
        &mut self,
        number: usize,
        entries: &mut BTreeMap<String, YamlNode>,
    ) -> Result<(), String> {
        match &self.items[number] {
            SyntaxNode::List(items) => {
                for item in items.iter().rev() {
                    self.merge_one(*item, entries)?;
                }
                Ok(())
            }
            SyntaxNode::Scalar(_)
            | SyntaxNode::Map(_)
            | SyntaxNode::Alias { .. }
            | SyntaxNode::Open => self.merge_one(number, entries),
        }
    }

    fn merge_one(
        &mut self,
        number: usize,
        entries: &mut BTreeMap<String, YamlNode>,
    ) -> Result<(), String> {
        self.count()?;
        let (target, alias) = match &self.items[number] {
            SyntaxNode::Alias { anchor, target } => (*target, Some(anchor)),
            SyntaxNode::Scalar(_) | SyntaxNode::List(_) | SyntaxNode::Map(_) | SyntaxNode::Open => {
                (number, None)
            }
        };
        let SyntaxNode::Map(pairs) = &self.items[target] else {
            let reason = "map merge requires map or sequence of maps as the value";
            return Err(format!("yaml: {reason}"));
        };
        if let Some(anchor) = alias {
            self.open(number, anchor)?;
        }
        self.fill(pairs, entries)?;
        self.open_aliases.remove(&number);
        Ok(())
    }

    /// Resolves a mapping key and converts it to a string, as JSON requires.
    fn key(&mut self, number: usize) -> Result<String, String> {
        self.count()?;
        match &self.items[number] {
            SyntaxNode::Scalar(raw) => scalar::resolve(raw)?.into_key(),
            SyntaxNode::Alias { anchor, target } => {
                self.open(number, anchor)?;
                let key = self.key(*target)?;
                self.open_aliases.remove(&number);
                Ok(key)
            }
            SyntaxNode::List(_) | SyntaxNode::Map(_) | SyntaxNode::Open => {
                Err("yaml: invalid map key: a list or mapping cannot be a key".to_owned())
            }
        }
    }
}

impl YamlScalar {
    fn into_node(self) -> Result<YamlNode, String> {
        match self {
            Self::Null => Ok(YamlNode::Null),
            Self::Bool(value) => Ok(YamlNode::Bool(value)),
            Self::Int(value) => Ok(YamlNode::Number(value.to_string())),
            Self::Uint(value) => Ok(YamlNode::Number(value.to_string())),
            Self::Float(value) if value.is_finite() => {
                Ok(YamlNode::Number(scalar::float_text(value)))
            }
            Self::Float(value) => {
                Err(format!("json: unsupported value: {}", scalar::not_finite(value).0))
            }
            Self::Text(text) => Ok(YamlNode::Text(text)),
        }
    }

    fn into_key(self) -> Result<String, String> {
        let unsupported = |go_type: &str| Err(format!("unsupported map key of type: {go_type}"));
        match self {
            Self::Null => unsupported("%!s(<nil>)"),
            Self::Uint(_) => unsupported("uint64"),
            Self::Bool(value) => Ok(value.to_string()),
            Self::Int(value) => Ok(value.to_string()),
            Self::Float(value) if value.is_finite() => Ok((value as f32).to_string()),
            Self::Float(value) => Ok(scalar::not_finite(value).1.to_owned()),
            Self::Text(text) => Ok(text),
        }
    }
}
