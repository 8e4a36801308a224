//! Every `key: value` pair that a YAML file has, including those that the loader never sees.
//!
//! The loader's tree lacks later documents and all but the last of duplicate keys, so this module
//! reads the parser's events.

use quoin_yaml::{YamlEvent, YamlEventKind, YamlEvents};

use super::outline::decode;

/// The scalars that leave a setting unset.
const EMPTY: [&str; 5] = ["", "~", "null", "Null", "NULL"];

/// A key whose value is a scalar that is not empty.
pub(super) struct Assignment {
    pub(super) key: String,
    /// The line of the key, counted from 1.
    pub(super) line: usize,
    pub(super) is_nested: bool,
    pub(super) is_in_first_document: bool,
}

/// The role of the next node in the mapping or list that contains it.
enum NextNode {
    Item,
    Key,
    Value { key: String, line: usize },
}

impl Assignment {
    /// Returns the assignments before the first syntax error, in order.
    pub(super) fn all(bytes: &[u8]) -> Vec<Self> {
        let mut all = Vec::new();
        let mut open = Vec::new();
        let mut is_in_first_document = true;

        for YamlEvent { kind, line, .. } in YamlEvents::new(&decode(bytes)).map_while(Result::ok) {
            let (text, opens) = match kind {
                YamlEventKind::DocumentStart(_) => continue,
                YamlEventKind::DocumentEnd => {
                    is_in_first_document = false;
                    continue;
                }
                YamlEventKind::End => {
                    open.pop();
                    continue;
                }
                YamlEventKind::Scalar { text, .. } => (text, None),
                YamlEventKind::Alias(_) => (String::new(), None),
                YamlEventKind::MapStart => (String::new(), Some(NextNode::Key)),
                YamlEventKind::ListStart => (String::new(), Some(NextNode::Item)),
            };

            let is_nested = open.len() > 1;
            let next = open.pop().map(|node| match node {
                NextNode::Item => NextNode::Item,
                NextNode::Key => NextNode::Value { key: text, line },
                NextNode::Value { key, line } => {
                    if !EMPTY.contains(&text.as_str()) {
                        all.push(Self { key, line, is_nested, is_in_first_document });
                    }
                    NextNode::Key
                }
            });
            open.extend(next.into_iter().chain(opens));
        }

        all
    }
}
