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

    /// Like `type_name`, but includes the value of a number. Used in errors about a number of the
    /// wrong type or range.
    pub fn number_name(&self) -> String {
        match self {
            Self::Number(digits) => format!("number {digits}"),
            Self::Null | Self::Bool(_) | Self::Text(_) | Self::List(_) | Self::Map(_) => {
                self.type_name().to_owned()
            }
        }
    }
}
