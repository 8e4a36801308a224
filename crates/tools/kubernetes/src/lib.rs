//! The values that Kubernetes stores, as documents that a person can read and change.
//!
//! Built-in kinds are stored as messages of protobuf behind a prefix, custom resources as JSON
//! or CBOR. All become an object with the fields that `kubectl` shows. `envelope` takes the prefix
//! off, `schema` knows the fields of all kinds, `decode` and `encode` go there and back, `special`
//! has the types whose JSON is not that of their fields. `changes` compares two values, `editable`
//! is what an editor gets.
//!
//! Invariants:
//! - An object that was not changed is written back byte for byte, and so is each part of it.
//! - Fields that this release does not know stay as they are.
//! - Any bytes can be opened; none cause a panic.
//!
//! Not here: keys, servers, what a field means to Kubernetes.

mod cbor;
mod changes;
mod decode;
mod editable;
mod encode;
mod envelope;
mod schema;
mod special;
mod wire;

use std::fmt;

use quoin_gocompat::yaml::Node;

use decode::Seen;
use envelope::Envelope;

pub use changes::{difference, last_writer};
pub use editable::Editable;

/// What encrypted values begin with.
const ENCRYPTED: &[u8] = b"k8s:enc:";

/// A stored value that can be read.
#[derive(Clone, Debug, PartialEq)]
pub enum Content {
    /// An object of Kubernetes, or any other object of JSON.
    Object {
        /// Its fields.
        node: Node,
        /// Whether it has fields that are newer than this release, and not shown.
        has_unknown_fields: bool,
    },
    /// Some other text.
    Text(String),
}

/// Why a stored value cannot be shown as a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Kubernetes has encrypted it; the text says how.
    Encrypted(String),
    /// It is of a kind that this release does not know.
    UnknownKind(String),
    /// It begins as a value of Kubernetes and does not go on as one.
    Damaged(String),
    /// It is neither text nor a value of Kubernetes.
    Binary,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Encrypted(how) => write!(f, "the value is encrypted by Kubernetes ({how})"),
            Self::UnknownKind(kind) => write!(f, "the fields of {kind} are not known"),
            Self::Damaged(reason) => write!(f, "the value is damaged: {reason}"),
            Self::Binary => f.write_str("the value is neither text nor an object of Kubernetes"),
        }
    }
}

/// Reads a stored value.
///
/// # Errors
/// Returns why it cannot be shown.
pub fn open(value: &[u8]) -> Result<Content, Refusal> {
    if let Some(rest) = value.strip_prefix(ENCRYPTED) {
        // Provider, version and name of the key; what follows is the value.
        let parts: Vec<&[u8]> = rest.splitn(4, |&byte| byte == b':').take(3).collect();
        return Err(Refusal::Encrypted(String::from_utf8_lossy(&parts.join(&b':')).into_owned()));
    }
    if let Some(envelope) = Envelope::open(value).map_err(Refusal::Damaged)? {
        let Some(message) = schema::of_kind(&envelope.api_version, &envelope.kind) else {
            let Envelope { api_version, kind, .. } = envelope;
            return Err(Refusal::UnknownKind(format!("{api_version} {kind}")));
        };
        let mut seen = Seen::default();
        let mut fields =
            decode::message(&envelope.raw, message, &mut seen).map_err(Refusal::Damaged)?;
        fields.insert("apiVersion".to_owned(), Node::Text(envelope.api_version));
        fields.insert("kind".to_owned(), Node::Text(envelope.kind));
        let has_unknown_fields = seen.has_unknown;
        return Ok(Content::Object { node: Node::Map(fields), has_unknown_fields });
    }
    if let Some(rest) = value.strip_prefix(cbor::PREFIX) {
        let node = cbor::decode(rest).map_err(Refusal::Damaged)?;
        return Ok(Content::Object { node, has_unknown_fields: false });
    }
    if value.trim_ascii_start().starts_with(b"{")
        && let Ok(node) = Node::from_json(value)
    {
        return Ok(Content::Object { node, has_unknown_fields: false });
    }
    match String::from_utf8(value.to_vec()) {
        Ok(text) => Ok(Content::Text(text)),
        Err(_) => Err(Refusal::Binary),
    }
}

/// Returns the value to store for an object that was changed, encoded as `stored` is, from which it
/// was read.
///
/// # Errors
/// Returns what is wrong with the object.
pub fn replace(stored: &[u8], object: &Node) -> Result<Vec<u8>, String> {
    let mut object = object.clone();
    if let Ok(Content::Object { node, .. }) = open(stored) {
        object = object.with_digits_of(&node);
        if object == node {
            return Ok(stored.to_vec());
        }
    }
    let Node::Map(fields) = &object else {
        return Err(format!("an object is needed, not {}", object.type_name()));
    };
    if stored.starts_with(cbor::PREFIX) {
        return cbor::encode(&object);
    }
    let Some(mut envelope) = Envelope::open(stored)? else {
        // The encoder of Kubernetes ends JSON with a line break.
        let end = &stored[stored.trim_ascii_end().len()..];
        return Ok([object.to_json().as_bytes(), end].concat());
    };
    let mut fields = fields.clone();
    for (name, expected) in [("apiVersion", &envelope.api_version), ("kind", &envelope.kind)] {
        if fields.remove(name) != Some(Node::Text(expected.clone())) {
            return Err(format!("{name} must stay {expected}"));
        }
    }
    let message = schema::of_kind(&envelope.api_version, &envelope.kind);
    let message =
        message.ok_or_else(|| format!("the fields of {} are not known", envelope.kind))?;
    envelope.raw = encode::message(&fields, message, &envelope.raw)?;
    Ok(envelope.close())
}

#[cfg(test)]
mod tests;
