//! The document tree.

use std::collections::BTreeMap;

/// A value in the JSON data model.
#[derive(Clone, Debug, PartialEq)]
pub enum YamlNode {
    /// JSON `null`.
    Null,
    /// A boolean.
    Bool(bool),
    /// A number, as its JSON text.
    Number(String),
    /// A string.
    Text(String),
    /// An array.
    List(Vec<Self>),
    /// An object, sorted bytewise by key, which is the order in which etcd processes the fields.
    Map(BTreeMap<String, Self>),
}

impl YamlNode {
    /// Returns the type's name for error messages.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "bool",
            Self::Number(_) => "number",
            Self::Text(_) => "string",
            Self::List(_) => "array",
            Self::Map(_) => "object",
        }
    }
}

/// Formats a float like Go's JSON encoder, which writes a whole number without a fraction.
pub(crate) fn float_text(value: f64) -> String {
    let size = value.abs();
    if size == 0.0 || (1e-6..1e21).contains(&size) {
        return value.to_string();
    }
    let text = format!("{value:e}");
    if text.contains("e-") { text } else { text.replace('e', "e+") }
}
