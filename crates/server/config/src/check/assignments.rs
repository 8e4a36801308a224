//! Every `key: value` pair that a YAML file has, including those that the loader never sees.
//!
//! The loader's tree lacks later documents and all but the last of duplicate keys, so this module
//! reads the parser's events.

use std::panic::{self, AssertUnwindSafe};

use libyaml_safer::{EventData, Parser};

use super::outline::{EVENTS_MAX, NESTING_MAX, decode};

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
        // The scanner panics on a few malformed inputs, which a later document may contain.
        drop(panic::catch_unwind(AssertUnwindSafe(|| Self::read(&decode(bytes), &mut all))));
        all
    }

    fn read(text: &str, all: &mut Vec<Self>) {
        let mut input = text.as_bytes();
        let mut parser = Parser::new();
        parser.set_input_string(&mut input);
        let mut open = Vec::new();
        let mut is_in_first_document = true;
        for _ in 0..EVENTS_MAX {
            let Ok(event) = parser.parse() else { break };
            let line = event.start_mark.line as usize + 1;
            let (text, opens) = match event.data {
                EventData::StreamEnd => break,
                EventData::StreamStart { .. } | EventData::DocumentStart { .. } => continue,
                EventData::DocumentEnd { .. } => {
                    is_in_first_document = false;
                    continue;
                }
                EventData::MappingEnd | EventData::SequenceEnd => {
                    open.pop();
                    continue;
                }
                EventData::Scalar { value, .. } => (value, None),
                EventData::Alias { .. } => (String::new(), None),
                EventData::MappingStart { .. } => (String::new(), Some(NextNode::Key)),
                EventData::SequenceStart { .. } => (String::new(), Some(NextNode::Item)),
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
            if open.len() > NESTING_MAX {
                break;
            }
        }
    }
}
