//! The schemas of all built-in kinds, parsed from `types.txt`.
//!
//! A line such as `apps/v1 = apps/v1` maps an API version to a message group. Every other line
//! names a message and lists its fields in Go struct order, each as `name:number:type`:
//!
//! - `?` after the name means `omitempty`; `~` means `omitzero`, which also omits a zero struct.
//! - An empty name means that the field's message is inlined into its parent.
//! - `*`, `[]` or `{}` before the type means a pointer, a list or a map with string keys.
//! - A type that contains a dot is a message. A leading dot means the same group.

use std::collections::BTreeMap;
use std::sync::OnceLock;

static TABLE: &str = include_str!("types.txt");

/// The schema of a message: its fields.
pub(crate) type MessageSchema = Vec<FieldSchema>;

/// The schema of one field.
#[derive(Debug)]
pub(crate) struct FieldSchema {
    /// The JSON name; empty for an inlined message.
    pub(crate) name: &'static str,
    pub(crate) number: u32,
    /// Whether the JSON omits an empty value (`omitempty`).
    pub(crate) omits_empty: bool,
    /// Whether the JSON omits a zero value, including a zero struct (`omitzero`).
    pub(crate) omits_zero: bool,
    pub(crate) shape: Cardinality,
    pub(crate) kind: FieldType,
}

/// The cardinality of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cardinality {
    /// Always present, possibly as the zero value.
    Value,
    /// Optional.
    Pointer,
    List,
    /// A map with string keys.
    Map,
}

/// The type of a field's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldType {
    Text,
    Bool,
    Int32,
    Int64,
    Bytes,
    Time,
    MicroTime,
    Duration,
    Quantity,
    IntOrString,
    /// Arbitrary JSON, stored as text.
    Json,
    /// A list of strings wrapped in its own message.
    StringList,
    /// Another message, identified by group and name.
    MessageSchema(&'static str, &'static str),
}

struct Schema {
    /// The message group of each API version.
    groups: BTreeMap<&'static str, &'static str>,
    /// Message schemas by group, then by name.
    messages: BTreeMap<&'static str, BTreeMap<&'static str, MessageSchema>>,
}

/// Returns the schema of a kind, or `None` if the kind is unknown.
pub(crate) fn of_kind(api_version: &str, kind: &str) -> Option<&'static MessageSchema> {
    let schema = schema();
    let group = schema.groups.get(api_version)?;
    message(group, kind)
}

/// Returns the schema of the message `name` in `group`.
pub(crate) fn message(group: &str, name: &str) -> Option<&'static MessageSchema> {
    schema().messages.get(group)?.get(name)
}

fn schema() -> &'static Schema {
    static SCHEMA: OnceLock<Schema> = OnceLock::new();
    SCHEMA.get_or_init(|| {
        let mut schema = Schema { groups: BTreeMap::new(), messages: BTreeMap::new() };
        for line in TABLE.lines().filter(|line| !line.starts_with('#')) {
            if let Some((api_version, group)) = line.split_once(" = ") {
                schema.groups.insert(api_version, group);
                continue;
            }
            let (name, fields) = line.split_once(' ').unwrap_or((line, ""));
            let Some((group, name)) = split_name(name, "") else { continue };
            let fields = fields.split_whitespace().filter_map(|text| field(text, group));
            schema.messages.entry(group).or_default().insert(name, fields.collect());
        }
        schema
    })
}

/// Splits `group/v1.Name` into group and name. An empty group defaults to `group`.
fn split_name(text: &'static str, group: &'static str) -> Option<(&'static str, &'static str)> {
    let (own, name) = text.rsplit_once('.')?;
    Some((if own.is_empty() { group } else { own }, name))
}

fn field(text: &'static str, group: &'static str) -> Option<FieldSchema> {
    let (name, rest) = text.split_once(':')?;
    let (number, kind) = rest.split_once(':')?;

    let shapes = [("*", Cardinality::Pointer), ("[]", Cardinality::List), ("{}", Cardinality::Map)];
    let shaped = shapes.iter().find_map(|(mark, shape)| Some((kind.strip_prefix(mark)?, *shape)));
    let (kind, shape) = shaped.unwrap_or((kind, Cardinality::Value));

    Some(FieldSchema {
        name: name.trim_end_matches(['?', '~']),
        number: number.parse().ok()?,
        omits_empty: name.contains('?'),
        omits_zero: name.contains('~'),
        shape,
        kind: match kind {
            "string" => FieldType::Text,
            "bool" => FieldType::Bool,
            "int32" => FieldType::Int32,
            "int64" => FieldType::Int64,
            "bytes" => FieldType::Bytes,
            "time" => FieldType::Time,
            "microtime" => FieldType::MicroTime,
            "duration" => FieldType::Duration,
            "quantity" => FieldType::Quantity,
            "intorstring" => FieldType::IntOrString,
            "json" => FieldType::Json,
            "texts" => FieldType::StringList,
            other => {
                let (group, name) = split_name(other, group)?;
                FieldType::MessageSchema(group, name)
            }
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A field that fails to parse would silently be treated as unknown.
    #[test]
    fn every_schema_line_parses() {
        let schema = schema();
        let words = TABLE.lines().filter(|line| !line.starts_with('#') && !line.contains(" = "));
        let fields: usize = words.map(|line| line.split(' ').count() - 1).sum();
        assert_eq!(
            schema.messages.values().flatten().map(|(_, fields)| fields.len()).sum::<usize>(),
            fields
        );
        assert!(fields > 3000, "{fields}");
        for field in schema.messages.values().flat_map(BTreeMap::values).flatten() {
            if let FieldType::MessageSchema(group, name) = field.kind {
                assert!(message(group, name).is_some(), "{group}.{name}");
            }
        }
        assert!(of_kind("v1", "Pod").is_some());
        assert!(of_kind("rbac.authorization.k8s.io/v1", "ClusterRole").is_some());
        assert!(of_kind("v2", "Pod").is_none());
    }
}
