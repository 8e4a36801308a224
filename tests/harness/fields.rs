//! Generates requests for every RPC from the protobuf descriptors: a baseline ("plain") request,
//! and variants that set one field at a time to an edge-case value.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use prost::bytes::Bytes;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor,
    ReflectMessage as _, Value,
};
use serde_json::Value as Json;

/// The lease ID in baseline requests. Their keys, users and roles are all named `a`.
pub const LEASE: i64 = 7;
/// Maximum message nesting depth: enough for a put inside an operation inside a transaction.
const DEPTH_MAX: usize = 3;

/// A generated request, named after its difference from the baseline request.
#[derive(Clone, Debug)]
pub struct Case {
    /// The changed field and its value, e.g. `success.request_put.lease=-1`.
    pub name: String,
    message: DynamicMessage,
}

/// Returns all RPC methods defined in the `.proto` files.
///
/// # Panics
/// If the generated descriptors cannot be decoded.
pub fn methods() -> Vec<MethodDescriptor> {
    let pool =
        DescriptorPool::decode(quoin_api::SERVICES).expect("the generated descriptors are valid");
    pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()).collect()
}

impl Case {
    /// Generates all cases for `method`.
    pub fn all_of(method: &MethodDescriptor) -> Vec<Self> {
        cases(&method.input(), DEPTH_MAX)
    }

    /// Encodes the request as protobuf.
    pub fn bytes(&self) -> Bytes {
        self.message.encode_to_vec().into()
    }

    /// Encodes the request for the JSON gateway.
    pub fn json(&self) -> String {
        json(&Value::Message(self.message.clone())).to_string()
    }
}

fn json(value: &Value) -> Json {
    match value {
        Value::Message(message) => {
            message.fields().map(|(field, value)| (field.name().to_owned(), json(value))).collect()
        }
        Value::List(items) => items.iter().map(json).collect(),
        Value::Bytes(bytes) => STANDARD.encode(bytes).into(),
        Value::String(text) => text.as_str().into(),
        Value::I64(number) => number.to_string().into(),
        Value::U64(number) => number.to_string().into(),
        Value::U32(number) => (*number).into(),
        Value::EnumNumber(number) => (*number).into(),
        Value::Bool(flag) => (*flag).into(),
        other => panic!("no case has {other:?}"),
    }
}

/// Removes from a JSON message every field whose full protobuf name contains one of `hidden`.
pub fn hide(json: &mut Json, descriptor: &MessageDescriptor, hidden: &[&str]) {
    if let Json::Array(items) = json {
        items.iter_mut().for_each(|item| hide(item, descriptor, hidden));
    }
    let Json::Object(fields) = json else { return };
    fields.retain(|name, value| {
        let Some(field) = descriptor.get_field_by_name(name) else { return true };
        if let Kind::Message(inner) = field.kind() {
            hide(value, &inner, hidden);
        }
        !hidden.iter().any(|it| field.full_name().contains(it))
    });
}

fn cases(descriptor: &MessageDescriptor, depth: usize) -> Vec<Case> {
    let plain = plain(descriptor);
    let mut all = vec![
        Case { name: "empty".to_owned(), message: DynamicMessage::new(descriptor.clone()) },
        Case { name: "plain".to_owned(), message: plain.clone() },
    ];
    for field in descriptor.fields() {
        for (name, value) in values(&field, depth) {
            let mut message = plain.clone();
            let value = if field.is_list() { Value::List(vec![value]) } else { value };
            message.set_field(&field, value);
            all.push(Case { name: format!("{}{name}", field.name()), message });
        }
    }
    all
}

fn plain(descriptor: &MessageDescriptor) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields().filter(|field| field.containing_oneof().is_none()) {
        let value = match (field.name(), field.kind()) {
            ("key" | "name" | "value", Kind::Bytes) => Value::Bytes("a".into()),
            ("name" | "user" | "role" | "password", Kind::String) => Value::String("a".to_owned()),
            ("ID" | "lease", Kind::Int64) => Value::I64(LEASE),
            ("TTL", Kind::Int64) => Value::I64(600),
            ("peerURLs", _) => Value::List(vec![Value::String("http://127.0.0.1:1".to_owned())]),
            ("perm" | "leader", Kind::Message(inner)) => Value::Message(plain(&inner)),
            _ => continue,
        };
        message.set_field(&field, value);
    }
    message
}

fn values(field: &FieldDescriptor, depth: usize) -> Vec<(String, Value)> {
    let values: Vec<Value> = match field.kind() {
        Kind::Message(_) if depth == 1 => Vec::new(),
        Kind::Message(inner) => {
            let nested = |case: Case| (format!(".{}", case.name), Value::Message(case.message));
            return cases(&inner, depth - 1).into_iter().map(nested).collect();
        }
        Kind::Bool => vec![Value::Bool(true)],
        Kind::Int64 => [0, 1, -1, i64::MIN, i64::MAX].map(Value::I64).into(),
        Kind::Uint64 => [1, u64::MAX].map(Value::U64).into(),
        Kind::Uint32 => [1, u32::MAX].map(Value::U32).into(),
        Kind::Bytes => [&b""[..], b"\0", b"a", b"\xff"].map(|it| Value::Bytes(it.into())).into(),
        Kind::String => {
            ["", "\0", "root", "3.6", "http://:1"].map(|it| Value::String(it.to_owned())).into()
        }
        Kind::Enum(known) => {
            known.values().map(|it| it.number()).chain([-1, 99]).map(Value::EnumNumber).collect()
        }
        other => panic!("{}: no values for {other:?}", field.full_name()),
    };
    values.into_iter().map(|value| (format!("={}", show(&value, &[])), value)).collect()
}

/// Formats a value on one line, omitting fields whose full names contain one of `hidden`.
pub fn show(value: &Value, hidden: &[&str]) -> String {
    match value {
        Value::Message(message) => {
            let descriptor = message.descriptor();
            let fields = descriptor.fields().filter(|field| message.has_field(field));
            let fields: Vec<String> = fields
                .filter(|field| !hidden.iter().any(|it| field.full_name().contains(it)))
                .map(|it| format!("{}:{}", it.name(), show(&message.get_field(&it), hidden)))
                .collect();
            format!("{{{}}}", fields.join(" "))
        }
        Value::List(items) => {
            format!("[{}]", items.iter().map(|it| show(it, hidden)).collect::<Vec<_>>().join(" "))
        }
        Value::Bytes(bytes) => format!("'{}'", bytes.escape_ascii()),
        Value::String(text) => format!("'{}'", text.escape_debug()),
        Value::I64(i64::MIN) => "min".to_owned(),
        Value::I64(i64::MAX) | Value::U64(u64::MAX) => "max".to_owned(),
        Value::I64(number) => number.to_string(),
        Value::U64(number) => number.to_string(),
        Value::U32(number) => number.to_string(),
        Value::EnumNumber(number) => number.to_string(),
        Value::Bool(flag) => flag.to_string(),
        other => format!("{other:?}"),
    }
}
