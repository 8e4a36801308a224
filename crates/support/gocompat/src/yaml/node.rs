//! A value as JSON has it.

use std::collections::BTreeMap;

/// A value as JSON has it.
#[derive(Clone, Debug, PartialEq)]
pub enum Node {
    /// Nothing.
    Null,
    /// A truth value.
    Bool(bool),
    /// The digits, as JSON writes them.
    Number(String),
    /// A string.
    Text(String),
    /// An array.
    List(Vec<Self>),
    /// An object, sorted by the bytes of the names, which is the order in which etcd reads them.
    Map(BTreeMap<String, Self>),
}

impl Node {
    /// Returns the name of the type, as error texts give it.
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

    /// Returns the name of the type, with the number if it is one, as error texts give it where
    /// another number is expected.
    pub fn number_name(&self) -> String {
        match self {
            Self::Number(digits) => format!("number {digits}"),
            Self::Null | Self::Bool(_) | Self::Text(_) | Self::List(_) | Self::Map(_) => {
                self.type_name().to_owned()
            }
        }
    }
}
