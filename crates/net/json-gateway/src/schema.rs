//! The fields of the messages that the gateway converts. `cargo xtask codegen` writes the tables.

#[rustfmt::skip]
#[path = "generated/schema.rs"]
mod tables;

use std::fmt;

pub(crate) use self::tables::METHODS;

/// A protobuf message.
pub(crate) struct MessageSchema {
    name: &'static str,
    pub(crate) fields: &'static [FieldSchema],
}

/// A field of a message.
#[derive(Debug)]
pub(crate) struct FieldSchema {
    pub(crate) number: u32,
    /// The name in the `.proto` file, which responses use.
    pub(crate) name: &'static str,
    /// The name in lower camel case, which requests may use too.
    pub(crate) json_name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) is_list: bool,
    /// The full name of the `oneof` that contains the field. Such a field has no default.
    pub(crate) oneof: Option<&'static str>,
}

/// The type of a field. The generator rejects other types.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Bool,
    Int64,
    Uint32,
    Uint64,
    /// The name and the number of each value.
    Enum(&'static [(&'static str, i32)]),
    String,
    Bytes,
    Message(&'static MessageSchema),
}

/// Omits the fields, because a message can contain itself.
impl fmt::Debug for MessageSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl FieldSchema {
    /// Returns whether the field is a list of numbers, which are encoded as one value.
    pub(crate) fn is_packed(&self) -> bool {
        self.is_list && !matches!(self.kind, Kind::String | Kind::Bytes | Kind::Message(_))
    }
}
