//! Every `key: value` pair that a YAML file has, including those that the loader never sees.
//!
//! The loader's tree lacks later documents, and all but the last of duplicate keys.

use quoin_yaml::{WrittenNode, WrittenShape, YamlFile};

/// A key whose value is a scalar that is not empty.
pub(super) struct Assignment {
    pub(super) key: String,
    /// The line of the key, counted from 1.
    pub(super) line: usize,
    pub(super) is_nested: bool,
    pub(super) is_in_first_document: bool,
}

impl Assignment {
    /// Returns the assignments of the well-formed documents, in order.
    pub(super) fn all(file: &YamlFile) -> Vec<Self> {
        let mut all = Vec::new();
        for (index, document) in file.documents.iter().enumerate() {
            Self::collect(document, false, index == 0, &mut all);
        }
        all
    }

    fn collect(node: &WrittenNode, is_nested: bool, is_first: bool, all: &mut Vec<Self>) {
        let entries = match &node.shape {
            WrittenShape::Scalar(_) => return,
            WrittenShape::List(items) => {
                return items.iter().for_each(|item| Self::collect(item, true, is_first, all));
            }
            WrittenShape::Map(entries) => entries,
        };

        for (key, value) in entries {
            let is_scalar = matches!(value.shape, WrittenShape::Scalar(_));
            let has_value = is_scalar && !value.is_null() && value.text() != Some("");
            if let Some(name) = key.text().filter(|_| has_value) {
                let (key, line) = (name.to_owned(), key.line);
                all.push(Self { key, line, is_nested, is_in_first_document: is_first });
            }
            Self::collect(value, true, is_first, all);
        }
    }
}
