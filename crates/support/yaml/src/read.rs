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

use self::scalar::{RawScalar, YamlScalar};
use crate::events::{DEPTH_MAX, VALUES_MAX};
use crate::{YamlEvent, YamlEventKind, YamlEvents, YamlNode};

/// Maximum nesting depth after aliases are expanded. Each alias and merge counts as a level.
const EXPANDED_DEPTH_MAX: usize = 2 * DEPTH_MAX;

/// Maximum total size of the scalars that aliases repeat.
const REPEATED_BYTES_MAX: usize = 16 << 20;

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
    let cut_at = added_newline.then_some(text.len() as u64);
    let events = YamlEvents::new(&text);
    let mut tree = SyntaxTree { events, cut_at, items: Vec::new(), anchors: BTreeMap::new() };
    let Some(root) = tree.document()? else {
        return Ok(YamlFile { root: YamlNode::Null, has_more_documents: false });
    };
    // Later documents are never read, so they need not be well-formed.
    let has_more_documents = tree.events.next().is_some();

    let mut resolver = NodeResolver { items: &tree.items, ..NodeResolver::default() };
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
struct SyntaxTree<'a> {
    events: YamlEvents<'a>,
    /// The end offset of the text, if `source::end_line` added a final newline.
    cut_at: Option<u64>,
    items: Vec<SyntaxNode>,
    anchors: BTreeMap<String, usize>,
}

impl SyntaxTree<'_> {
    /// Parses the first document and returns the index of its root.
    fn document(&mut self) -> Result<Option<usize>, String> {
        let Some(start) = self.next()? else { return Ok(None) };
        if !matches!(start.kind, YamlEventKind::DocumentStart(None | Some((1, 1)))) {
            return Err("yaml: found incompatible YAML document".to_owned());
        }
        Ok(self.children()?.pop())
    }

    fn next(&mut self) -> Result<Option<YamlEvent>, String> {
        self.events.next().transpose().map_err(|error| match error.etcd_line {
            Some(line) => format!("yaml: line {line}: {}", error.problem),
            None => format!("yaml: {}", error.problem),
        })
    }

    /// Parses nodes up to the end of their collection or document, and returns their indexes.
    fn children(&mut self) -> Result<Vec<usize>, String> {
        let mut children = Vec::new();
        while let Some(YamlEvent { kind, anchor, end_offset, .. }) = self.next()? {
            let child = match kind {
                YamlEventKind::Scalar { mut text, tag, is_plain, is_block } => {
                    if is_block && self.cut_at == Some(end_offset) && text.ends_with('\n') {
                        text.pop();
                    }
                    self.slot(anchor, SyntaxNode::Scalar(RawScalar { tag, text, is_plain }))
                }
                YamlEventKind::Alias(anchor) => match self.anchors.get(&anchor) {
                    Some(&target) => self.slot(None, SyntaxNode::Alias { anchor, target }),
                    None => return Err(format!("yaml: unknown anchor '{anchor}' referenced")),
                },
                YamlEventKind::ListStart => {
                    // Register the anchor first: the list may contain an alias to itself.
                    let list = self.slot(anchor, SyntaxNode::Open);
                    self.items[list] = SyntaxNode::List(self.children()?);
                    list
                }
                YamlEventKind::MapStart => {
                    let map = self.slot(anchor, SyntaxNode::Open);
                    let items = self.children()?;
                    let pairs = items.as_chunks().0.iter().map(|[key, value]| (*key, *value));
                    self.items[map] = SyntaxNode::Map(pairs.collect());
                    map
                }
                YamlEventKind::End
                | YamlEventKind::DocumentStart(_)
                | YamlEventKind::DocumentEnd => break,
            };
            children.push(child);
        }
        Ok(children)
    }

    fn slot(&mut self, anchor: Option<String>, item: SyntaxNode) -> usize {
        let number = self.items.len();
        self.items.push(item);
        if let Some(anchor) = anchor {
            self.anchors.insert(anchor, number);
        }
        number
    }
}

/// Converts the syntax tree to values: expands aliases, merges mappings and types scalars.
#[derive(Default)]
struct NodeResolver<'a> {
    items: &'a [SyntaxNode],
    /// The aliases being expanded, for cycle detection.
    open_aliases: BTreeSet<usize>,
    /// Number of values produced so far, counting each alias expansion.
    value_count: usize,
    /// Number of values produced through an alias.
    repeated_count: usize,
    /// Size of the scalars produced through an alias.
    repeated_bytes: usize,
    depth: usize,
}

impl NodeResolver<'_> {
    fn node(&mut self, number: usize) -> Result<YamlNode, String> {
        self.count(number)?;
        self.depth += 1;
        let node = self.expand(number)?;
        self.depth -= 1;
        Ok(node)
    }

    fn expand(&mut self, number: usize) -> Result<YamlNode, String> {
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
    fn count(&mut self, number: usize) -> Result<(), String> {
        self.value_count += 1;
        if !self.open_aliases.is_empty() {
            self.repeated_count += 1;
            if let SyntaxNode::Scalar(raw) = &self.items[number] {
                self.repeated_bytes += raw.text.len();
            }
        }

        let is_mostly_repeated = self.repeated_count * 100 > self.value_count * 99;
        let is_excessive = self.value_count > ALIAS_CHECK_MIN_VALUES && is_mostly_repeated;
        let is_too_large =
            self.value_count > VALUES_MAX || self.repeated_bytes > REPEATED_BYTES_MAX;
        if is_excessive || is_too_large || self.depth > EXPANDED_DEPTH_MAX {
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
        self.count(number)?;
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
        self.depth += 1;
        self.fill(pairs, entries)?;
        self.depth -= 1;
        self.open_aliases.remove(&number);
        Ok(())
    }

    /// Resolves a mapping key and converts it to a string, as JSON requires.
    fn key(&mut self, number: usize) -> Result<String, String> {
        self.count(number)?;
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
