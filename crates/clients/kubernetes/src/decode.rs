//! Decodes protobuf messages into objects with the fields that Go's JSON encoder would write.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quoin_yaml::YamlNode;

use crate::schema::{self, Cardinality, FieldSchema, FieldType, MessageSchema};
use crate::special;
use crate::wire::{self, WireValue};

/// The fields of an object.
pub(crate) type ObjectFields = BTreeMap<String, YamlNode>;

/// Maximum message nesting: deeper than Kubernetes writes, and shallow enough for any stack.
const DEPTH_MAX: usize = 64;

/// State carried through the decoding of one object.
#[derive(Debug, Default)]
pub(crate) struct DecodeState {
    /// Whether any field was missing from the schema.
    pub(crate) has_unknown: bool,
    /// The current nesting depth.
    depth: usize,
}

/// Decodes `bytes` according to the schema `message`.
pub(crate) fn message(
    bytes: &[u8],
    message: &MessageSchema,
    state: &mut DecodeState,
) -> Result<ObjectFields, String> {
    if state.depth == DEPTH_MAX {
        return Err("messages are nested too deeply".to_owned());
    }
    state.depth += 1;
    let fields = fields(bytes, message, state);
    state.depth -= 1;
    fields
}

fn fields(
    bytes: &[u8],
    message: &MessageSchema,
    state: &mut DecodeState,
) -> Result<ObjectFields, String> {
    let found = wire::fields(bytes)?;
    let is_known = |found: &wire::WireField<'_>| message.iter().any(|f| f.number == found.number);
    state.has_unknown |= !found.iter().all(is_known);
    let mut fields = ObjectFields::new();
    for field in message {
        let values = found.iter().filter(|found| found.number == field.number);
        let values: Vec<WireValue<'_>> = values.map(|found| found.value).collect();
        let node = node(field, &values, state)?;
        match node {
            Some(YamlNode::Map(inner)) if field.name.is_empty() => fields.extend(inner),
            Some(node) if !field.name.is_empty() => {
                fields.insert(field.name.to_owned(), node);
            }
            Some(_) | None => {}
        }
    }
    Ok(fields)
}

/// Decodes all occurrences of `field` into its JSON value. Returns `None` if the JSON omits the
/// field.
pub(crate) fn node(
    field: &FieldSchema,
    values: &[WireValue<'_>],
    state: &mut DecodeState,
) -> Result<Option<YamlNode>, String> {
    let node = match (field.shape, values.last()) {
        (Cardinality::Value, Some(last)) => value(field.kind, *last, state)?,
        (Cardinality::Value, None) => zero(field.kind)?,
        (Cardinality::Pointer, Some(last)) => return value(field.kind, *last, state).map(Some),
        (Cardinality::Pointer | Cardinality::List | Cardinality::Map, None) => YamlNode::Null,
        (Cardinality::List, Some(_)) => {
            let items = values.iter().map(|item| value(field.kind, *item, state));
            return Ok(Some(YamlNode::List(items.collect::<Result<_, _>>()?)));
        }
        (Cardinality::Map, Some(_)) => {
            let entries = values.iter().map(|value| entry(field.kind, *value, state));
            return Ok(Some(YamlNode::Map(entries.collect::<Result<_, _>>()?)));
        }
    };

    // Go's `omitempty` never omits a struct; only `omitzero` does.
    let is_empty = match (field.shape, field.kind) {
        (Cardinality::Value, FieldType::Text | FieldType::Bytes) => {
            matches!(&node, YamlNode::Null) || is_text(&node, "")
        }
        (Cardinality::Value, FieldType::Bool) => node == YamlNode::Bool(false),
        (Cardinality::Value, FieldType::Int32 | FieldType::Int64) => {
            node == YamlNode::Number("0".to_owned())
        }
        (Cardinality::Value, _) => false,
        (Cardinality::Pointer | Cardinality::List | Cardinality::Map, _) => true,
    };

    let is_omitted = field.omits_empty && is_empty || field.omits_zero && node == zero(field.kind)?;
    Ok((!is_omitted).then_some(node))
}

fn is_text(node: &YamlNode, text: &str) -> bool {
    matches!(node, YamlNode::Text(found) if found == text)
}

/// Decodes a map entry into its key and value.
fn entry(
    kind: FieldType,
    entry: WireValue<'_>,
    state: &mut DecodeState,
) -> Result<(String, YamlNode), String> {
    let (mut name, mut node) = (String::new(), None);
    for field in wire::fields(entry.bytes()?)? {
        match field.number {
            1 => name = String::from_utf8_lossy(field.value.bytes()?).into_owned(),
            2 => node = Some(value(kind, field.value, state)?),
            _ => state.has_unknown = true,
        }
    }
    let node = match (node, kind) {
        (Some(node), _) => node,
        (None, FieldType::Bytes) => YamlNode::Text(String::new()),
        (None, _) => zero(kind)?,
    };
    Ok((name, node))
}

/// Decodes a single value of type `kind`.
fn value(
    kind: FieldType,
    value: WireValue<'_>,
    state: &mut DecodeState,
) -> Result<YamlNode, String> {
    Ok(match kind {
        FieldType::Text => YamlNode::Text(String::from_utf8_lossy(value.bytes()?).into_owned()),
        FieldType::Bool => YamlNode::Bool(value.int()? != 0),
        // Go truncates the varint to its low 32 bits.
        FieldType::Int32 => YamlNode::Number((value.int()? as i32).to_string()),
        FieldType::Int64 => YamlNode::Number(value.int()?.to_string()),
        FieldType::Bytes => YamlNode::Text(STANDARD.encode(value.bytes()?)),
        FieldType::MessageSchema(group, name) => {
            YamlNode::Map(message(value.bytes()?, message_of(group, name)?, state)?)
        }
        FieldType::Time
        | FieldType::MicroTime
        | FieldType::Duration
        | FieldType::Quantity
        | FieldType::IntOrString
        | FieldType::Json
        | FieldType::StringList => special::node(kind, value.bytes()?)?,
    })
}

/// Returns the JSON form of Go's zero value for `kind`.
fn zero(kind: FieldType) -> Result<YamlNode, String> {
    Ok(match kind {
        FieldType::Text => YamlNode::Text(String::new()),
        FieldType::Bool => YamlNode::Bool(false),
        FieldType::Int32 | FieldType::Int64 => YamlNode::Number("0".to_owned()),
        FieldType::Bytes => YamlNode::Null,
        FieldType::MessageSchema(group, name) => {
            YamlNode::Map(message(b"", message_of(group, name)?, &mut DecodeState::default())?)
        }
        FieldType::Time
        | FieldType::MicroTime
        | FieldType::Duration
        | FieldType::Quantity
        | FieldType::IntOrString
        | FieldType::Json
        | FieldType::StringList => special::node(kind, b"")?,
    })
}

pub(crate) fn message_of(group: &str, name: &str) -> Result<&'static MessageSchema, String> {
    schema::message(group, name).ok_or_else(|| format!("unknown message type {group}.{name}"))
}
