//! Encodes objects as protobuf, byte for byte like the Kubernetes encoder.
//!
//! Fields are written in field number order, non-pointer fields even when zero, and map entries in
//! key order. Unchanged parts of the object, and fields missing from the schema, keep their stored
//! bytes.
//!
//! Errors start with the path in the object: `.spec.replicas: ...`.

use quoin_yaml::YamlNode;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::decode::{self, DecodeState, ObjectFields, message_of};
use crate::schema::{Cardinality, FieldSchema, FieldType, MessageSchema};
use crate::special;
use crate::wire::{self, put_bytes, put_int};

/// Encodes `fields`, reusing unchanged parts of the stored message `old`, which may be empty.
pub(crate) fn message(
    fields: &ObjectFields,
    known: &MessageSchema,
    old: &[u8],
) -> Result<Vec<u8>, String> {
    if !old.is_empty() && decode::message(old, known, &mut DecodeState::default())? == *fields {
        return Ok(old.to_vec());
    }
    if let Some(name) = fields.keys().find(|name| !has_field(known, name)) {
        return Err(format!(".{name}: unknown field"));
    }
    let old = wire::fields(old)?;
    let is_unknown =
        |old: &&wire::WireField<'_>| known.iter().all(|field| field.number != old.number);
    let unknown = old.iter().filter(is_unknown);
    let mut parts: Vec<(u32, Vec<u8>)> =
        unknown.map(|old| (old.number, old.bytes.to_vec())).collect();
    for field in known {
        let old: Vec<&wire::WireField<'_>> =
            old.iter().filter(|old| old.number == field.number).collect();
        parts.push((field.number, part(fields, field, &old)?));
    }
    parts.sort_by_key(|(number, _)| *number);
    Ok(parts.into_iter().flat_map(|(_, bytes)| bytes).collect())
}

fn has_field(message: &MessageSchema, name: &str) -> bool {
    message.iter().any(|field| match field.kind {
        FieldType::MessageSchema(group, inner) if field.name.is_empty() => {
            message_of(group, inner).is_ok_and(|inner| has_field(inner, name))
        }
        _ => field.name == name,
    })
}

/// Encodes all occurrences of one field.
fn part(
    fields: &ObjectFields,
    field: &FieldSchema,
    old: &[&wire::WireField<'_>],
) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    if let (FieldType::MessageSchema(group, name), true) = (field.kind, field.name.is_empty()) {
        let inner = message_of(group, name)?;
        let own = fields.iter().filter(|(name, _)| has_field(inner, name));
        let own: ObjectFields = own.map(|(name, node)| (name.clone(), node.clone())).collect();
        if field.shape == Cardinality::Value || !own.is_empty() {
            let old = payload(old.last().copied())?;
            put_bytes(&mut bytes, field.number, &message(&own, inner, old)?);
        }
        return Ok(bytes);
    }

    let node = fields.get(field.name);
    let values: Vec<wire::WireValue<'_>> = old.iter().map(|old| old.value).collect();
    if !old.is_empty()
        && decode::node(field, &values, &mut DecodeState::default())?.as_ref() == node
    {
        return Ok(old.iter().flat_map(|old| old.bytes.to_vec()).collect());
    }

    let node = node.unwrap_or(&YamlNode::Null);
    let written = match (field.shape, node) {
        (Cardinality::Value, node) => value(field, node, payload(old.last().copied())?, &mut bytes),
        (Cardinality::Pointer | Cardinality::List | Cardinality::Map, YamlNode::Null) => Ok(()),
        (Cardinality::Pointer, node) => {
            value(field, node, payload(old.last().copied())?, &mut bytes)
        }
        (Cardinality::List, YamlNode::List(items)) => list(field, items, old, &mut bytes),
        (Cardinality::Map, YamlNode::Map(entries)) => map(field, entries, old, &mut bytes),
        (Cardinality::List, other) => {
            Err(format!(": expected a list, found {}", other.type_name()))
        }
        (Cardinality::Map, other) => {
            Err(format!(": expected an object, found {}", other.type_name()))
        }
    };
    written.map_err(|error| format!(".{}{error}", field.name))?;
    Ok(bytes)
}

/// Returns the payload of a length-delimited field, or an empty slice for any other field.
fn payload<'a>(old: Option<&wire::WireField<'a>>) -> Result<&'a [u8], String> {
    match old.map(|old| old.value) {
        Some(wire::WireValue::Bytes(bytes)) => Ok(bytes),
        Some(wire::WireValue::Int(_) | wire::WireValue::Fixed) | None => Ok(b""),
    }
}

/// Appends the items of a list. To preserve unknown fields, a changed item is matched to the old
/// item with the same name or, if the length is unchanged, at the same index.
fn list(
    field: &FieldSchema,
    items: &[YamlNode],
    old: &[&wire::WireField<'_>],
    bytes: &mut Vec<u8>,
) -> Result<(), String> {
    let one = FieldSchema { shape: Cardinality::Pointer, ..*field };
    let decoded =
        old.iter().map(|old| decode::node(&one, &[old.value], &mut DecodeState::default()));
    let decoded: Vec<Option<YamlNode>> = decoded.collect::<Result<_, _>>()?;

    for (index, item) in items.iter().enumerate() {
        let is_same = |old: &Option<YamlNode>| old.as_ref() == Some(item);
        let has_name = |old: &Option<YamlNode>| {
            name_of(item).is_some_and(|name| old.as_ref().and_then(name_of) == Some(name))
        };
        // Prefer the same index: items that look equal may differ in unknown fields.
        let find = |test: &dyn Fn(&Option<YamlNode>) -> bool| {
            let is_here = decoded.get(index).is_some_and(test);
            if is_here { Some(index) } else { decoded.iter().position(test) }
        };
        if let Some(same) = find(&is_same) {
            bytes.extend(old[same].bytes);
            continue;
        }

        let before = find(&has_name).or((items.len() == decoded.len()).then_some(index));
        let before = payload(before.and_then(|before| old.get(before).copied()))?;
        value(field, item, before, bytes).map_err(|error| format!("[{index}]{error}"))?;
    }
    Ok(())
}

fn name_of(node: &YamlNode) -> Option<&YamlNode> {
    match node {
        YamlNode::Map(fields) => fields.get("name"),
        YamlNode::Null
        | YamlNode::Bool(_)
        | YamlNode::Number(_)
        | YamlNode::Text(_)
        | YamlNode::List(_) => None,
    }
}

fn map(
    field: &FieldSchema,
    entries: &ObjectFields,
    old: &[&wire::WireField<'_>],
    bytes: &mut Vec<u8>,
) -> Result<(), String> {
    // Only message values can contain unknown fields.
    let old: &[&wire::WireField<'_>] =
        if matches!(field.kind, FieldType::MessageSchema(..)) { old } else { &[] };
    let old = old.iter().map(|old| wire::fields(payload(Some(*old))?));
    let old: Vec<Vec<wire::WireField<'_>>> = old.collect::<Result<_, _>>()?;
    for (name, node) in entries {
        let part = |entry: &[wire::WireField<'_>], number| {
            payload(entry.iter().rfind(|part| part.number == number)).unwrap_or_default().to_vec()
        };
        let before = old.iter().find(|entry| part(entry, 1) == name.as_bytes());
        let before = before.map(|entry| part(entry, 2)).unwrap_or_default();
        let mut entry = Vec::new();
        put_bytes(&mut entry, 1, name.as_bytes());
        let inner = FieldSchema { number: 2, ..*field };
        value(&inner, node, &before, &mut entry).map_err(|error| format!("[{name}]{error}"))?;
        put_bytes(bytes, field.number, &entry);
    }
    Ok(())
}

/// Appends one value. Null encodes as the zero value.
fn value(
    field: &FieldSchema,
    node: &YamlNode,
    old: &[u8],
    bytes: &mut Vec<u8>,
) -> Result<(), String> {
    let number = field.number;
    match (field.kind, node) {
        (FieldType::Text, YamlNode::Null) => put_bytes(bytes, number, b""),
        (FieldType::Text, YamlNode::Text(text)) => put_bytes(bytes, number, text.as_bytes()),
        (FieldType::Bool | FieldType::Int32 | FieldType::Int64, YamlNode::Null) => {
            put_int(bytes, number, 0)
        }
        (FieldType::Bool, YamlNode::Bool(value)) => put_int(bytes, number, i64::from(*value)),
        (FieldType::Int32, YamlNode::Number(digits)) => {
            let value: i32 = digits.parse().map_err(|_| special::out_of_range(digits))?;
            put_int(bytes, number, i64::from(value));
        }
        (FieldType::Int64, YamlNode::Number(digits)) => {
            put_int(bytes, number, digits.parse().map_err(|_| special::out_of_range(digits))?);
        }
        // A nil byte slice is omitted, unlike an empty one.
        (FieldType::Bytes, YamlNode::Null) => {}
        (FieldType::Bytes, YamlNode::Text(text)) => {
            let value =
                STANDARD.decode(text).map_err(|error| format!(": invalid base64: {error}"))?;
            put_bytes(bytes, number, &value);
        }
        (FieldType::MessageSchema(group, name), YamlNode::Null | YamlNode::Map(_)) => {
            let known = message_of(group, name)?;
            let inner = match node {
                YamlNode::Map(fields) => message(fields, known, old)?,
                _ => message(&ObjectFields::new(), known, b"")?,
            };
            put_bytes(bytes, number, &inner);
        }
        (
            FieldType::Text
            | FieldType::Bool
            | FieldType::Int32
            | FieldType::Int64
            | FieldType::Bytes
            | FieldType::MessageSchema(..),
            _,
        ) => {
            return Err(format!(": unexpected {}", node.type_name()));
        }
        (kind, node) => put_bytes(bytes, number, &special::message(kind, node)?),
    }
    Ok(())
}
