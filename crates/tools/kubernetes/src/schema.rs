//! The fields of all built-in kinds, from the table in `types.txt`.
//!
//! A line `apps/v1 = apps/v1` says in which group of messages the kinds of an API version are.
//! Every other line is a message and its fields in the order of its structure in Go, each as
//! `name:number:type`:
//!
//! - A `?` behind the name: JSON leaves the field out when it is empty; `~`: also a structure.
//! - Without a name: the fields of the message stand among those around it.
//! - `*`, `[]` and `{}` before the type: it may be missing, is a list, or a map with texts as keys.
//! - A type with a point is another message; one that begins with it is of the same group.

use std::collections::BTreeMap;
use std::sync::OnceLock;

static TABLE: &str = include_str!("types.txt");

/// The fields of a message.
pub(crate) type Message = Vec<Field>;

/// A field of a message.
#[derive(Debug)]
pub(crate) struct Field {
    /// Empty for a message whose fields stand among those of this one.
    pub(crate) name: &'static str,
    pub(crate) number: u32,
    /// Whether JSON has no such field when the value is empty.
    pub(crate) omits_empty: bool,
    /// Whether that holds for structures, too.
    pub(crate) omits_zero: bool,
    pub(crate) shape: Shape,
    pub(crate) kind: Kind,
}

/// How often a value may be there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Always, if need be as zero.
    Value,
    /// Or not at all.
    Pointer,
    List,
    /// A map from texts.
    Map,
}

/// What a value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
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
    /// Any JSON, kept as text.
    Json,
    /// A list of texts in a message of its own.
    Texts,
    /// The name of another message.
    Message(&'static str, &'static str),
}

struct Schema {
    /// The group of messages of each API version.
    groups: BTreeMap<&'static str, &'static str>,
    /// The messages of each group by name.
    messages: BTreeMap<&'static str, BTreeMap<&'static str, Message>>,
}

/// Returns the message of a kind; none if it is not known.
pub(crate) fn of_kind(api_version: &str, kind: &str) -> Option<&'static Message> {
    let schema = schema();
    let group = schema.groups.get(api_version)?;
    message(group, kind)
}

/// Returns a message; none if there is none with this name.
pub(crate) fn message(group: &str, name: &str) -> Option<&'static Message> {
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

/// Splits `group/v1.Name`; the group may be that of the message around it.
fn split_name(text: &'static str, group: &'static str) -> Option<(&'static str, &'static str)> {
    let (own, name) = text.rsplit_once('.')?;
    Some((if own.is_empty() { group } else { own }, name))
}

fn field(text: &'static str, group: &'static str) -> Option<Field> {
    let (name, rest) = text.split_once(':')?;
    let (number, kind) = rest.split_once(':')?;
    let shapes = [("*", Shape::Pointer), ("[]", Shape::List), ("{}", Shape::Map)];
    let shaped = shapes.iter().find_map(|(mark, shape)| Some((kind.strip_prefix(mark)?, *shape)));
    let (kind, shape) = shaped.unwrap_or((kind, Shape::Value));
    Some(Field {
        name: name.trim_end_matches(['?', '~']),
        number: number.parse().ok()?,
        omits_empty: name.contains('?'),
        omits_zero: name.contains('~'),
        shape,
        kind: match kind {
            "string" => Kind::Text,
            "bool" => Kind::Bool,
            "int32" => Kind::Int32,
            "int64" => Kind::Int64,
            "bytes" => Kind::Bytes,
            "time" => Kind::Time,
            "microtime" => Kind::MicroTime,
            "duration" => Kind::Duration,
            "quantity" => Kind::Quantity,
            "intorstring" => Kind::IntOrString,
            "json" => Kind::Json,
            "texts" => Kind::Texts,
            other => {
                let (group, name) = split_name(other, group)?;
                Kind::Message(group, name)
            }
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A line that cannot be read would be a field that is shown as unknown.
    #[test]
    fn every_line_of_the_table_is_read() {
        let schema = schema();
        let words = TABLE.lines().filter(|line| !line.starts_with('#') && !line.contains(" = "));
        let fields: usize = words.map(|line| line.split(' ').count() - 1).sum();
        assert_eq!(
            schema.messages.values().flatten().map(|(_, fields)| fields.len()).sum::<usize>(),
            fields
        );
        assert!(fields > 3000, "{fields}");
        for field in schema.messages.values().flat_map(BTreeMap::values).flatten() {
            if let Kind::Message(group, name) = field.kind {
                assert!(message(group, name).is_some(), "{group}.{name}");
            }
        }
        assert!(of_kind("v1", "Pod").is_some());
        assert!(of_kind("rbac.authorization.k8s.io/v1", "ClusterRole").is_some());
        assert!(of_kind("v2", "Pod").is_none());
    }
}
