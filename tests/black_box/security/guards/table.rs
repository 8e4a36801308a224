//! Parses `table.txt`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, Value};
use quoin_api::rpc::Rpc;
use quoin_tests::fields::methods;
use serde_json::Value as Json;

/// The letter that marks each guard in the table, in [`Guard`] order.
const LETTERS: &str = "nzscqla";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Guard {
    Authentication,
    Authorization,
    NoSpace,
    Corrupt,
    Quota,
    RateLimit,
    Audit,
}

pub(crate) struct Row {
    /// `Service/Method`, or `METHOD:/target` for plain HTTP.
    pub(crate) name: &'static str,
    /// `None` for plain HTTP.
    pub(crate) grpc_path: Option<&'static str>,
    descriptor: Option<MethodDescriptor>,
    guards: &'static str,
    pub(crate) json: &'static str,
}

impl Row {
    pub(crate) fn has(&self, guard: Guard) -> bool {
        self.guards.as_bytes()[guard as usize] != b'.'
    }

    pub(crate) fn gateway_path(&self) -> Option<String> {
        let routes = quoin_json_gateway::GatewayMethod::all();
        let routes = routes.filter(|(_, it)| Some(it.grpc_path()) == self.grpc_path);
        // The longer paths of lease methods are aliases, which the console does not forward.
        routes.map(|(path, _)| path).min_by_key(String::len)
    }

    pub(crate) fn is_client_streaming(&self) -> bool {
        self.descriptor.as_ref().is_some_and(MethodDescriptor::is_client_streaming)
    }

    /// Encodes a JSON request from the table as protobuf.
    pub(crate) fn encode(&self, json: &str) -> Vec<u8> {
        let json: Json = serde_json::from_str(json).expect("JSON");
        match &self.descriptor {
            Some(method) => message(&method.input(), &json).encode_to_vec(),
            None => {
                assert_eq!(self.json, "{}", "{} has no descriptor", self.name);
                Vec::new()
            }
        }
    }
}

pub(crate) fn rows() -> Vec<Row> {
    let methods = methods();
    let lines = include_str!("table.txt").lines();
    let rows = lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [name, guards, json] = words[..] else { panic!("not three columns: {line}") };
        let in_place =
            guards.chars().zip(LETTERS.chars()).filter(|&(is, at)| is == '.' || is == at);
        assert_eq!(in_place.count(), LETTERS.len(), "{line}");
        let suffix = format!(".{name}");
        let grpc_path = Rpc::ALL.into_iter().map(Rpc::path).find(|path| path.ends_with(&suffix));
        assert!(grpc_path.is_some() || name.contains(':'), "no such method: {line}");
        let suffix = suffix.replace('/', ".");
        let descriptor = methods.iter().find(|it| it.full_name().ends_with(&suffix)).cloned();
        Row { name, grpc_path, descriptor, guards, json }
    });
    rows.collect()
}

fn message(descriptor: &MessageDescriptor, json: &Json) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for (name, json) in json.as_object().expect("an object") {
        let field = descriptor.get_field_by_name(name).unwrap_or_else(|| panic!("no field {name}"));
        message.set_field(&field, value(&field.kind(), json));
    }
    message
}

fn value(kind: &Kind, json: &Json) -> Value {
    let number = || json.as_u64().expect("a number");
    match (kind, json) {
        (_, Json::Array(items)) => Value::List(items.iter().map(|it| value(kind, it)).collect()),
        (Kind::Message(descriptor), _) => Value::Message(message(descriptor, json)),
        (Kind::Bytes, Json::String(text)) => {
            Value::Bytes(STANDARD.decode(text).expect("base64").into())
        }
        (Kind::String, Json::String(text)) => Value::String(text.clone()),
        (Kind::Bool, Json::Bool(flag)) => Value::Bool(*flag),
        (Kind::Uint64, _) => Value::U64(number()),
        (Kind::Int64, _) => Value::I64(number().cast_signed()),
        (Kind::Enum(_), _) => Value::EnumNumber(number().try_into().expect("a small number")),
        _ => panic!("cannot convert {json} to {kind:?}"),
    }
}
