//! Converts the values that Kubernetes stores in etcd to readable, editable documents and back.
//!
//! Built-in kinds are stored as protobuf in an envelope, and custom resources as JSON or CBOR. All
//! decode to an object with the fields that `kubectl` shows. `envelope` unwraps the message,
//! `schema` lists the fields of every kind, `decode` and `encode` convert, and `special` handles
//! types with a custom JSON form. `changes` diffs two values, and `editable` prepares a value for
//! an editor. `compression` removes the frame that a value of any format can have.
//!
//! Invariants:
//! - An unchanged object, or unchanged part of one, is written back byte for byte.
//! - Fields unknown to this release are preserved.
//! - No input causes a panic.

mod cbor;
mod changes;
mod compression;
mod decode;
mod editable;
mod encode;
mod envelope;
mod schema;
mod special;
mod wire;

use std::fmt;

use quoin_yaml::YamlNode;

use decode::DecodeState;
use envelope::ObjectEnvelope;

pub use changes::{difference, last_writer};
pub use compression::{PLAIN_BYTES_MAX, decompress};
pub use editable::Editable;

/// The prefix of values that Kubernetes encrypts at rest.
const ENCRYPTED: &[u8] = b"k8s:enc:";

/// A decoded value.
#[derive(Clone, Debug, PartialEq)]
pub enum DecodedValue {
    /// A Kubernetes object, or any other JSON object.
    Object {
        /// The object's fields.
        node: YamlNode,
        /// Whether the value has fields unknown to this release, which `node` omits.
        has_unknown_fields: bool,
    },
    /// Any other UTF-8 text.
    Text(String),
}

/// The reason that a stored value cannot be shown as a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnreadableValue {
    /// Kubernetes encrypted the value. Holds the provider, version and key name.
    Encrypted(String),
    /// Kubernetes compressed the value. Holds the detail that prevents reading it.
    Compressed(String),
    /// The kind is unknown to this release.
    UnknownKind(String),
    /// The value has a Kubernetes prefix but is malformed.
    Malformed(String),
    /// The value is neither text nor a Kubernetes object.
    Binary,
}

impl fmt::Display for UnreadableValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Encrypted(how) => write!(f, "the value is encrypted by Kubernetes ({how})"),
            Self::Compressed(how) => write!(f, "the value is compressed by Kubernetes {how}"),
            Self::UnknownKind(kind) => write!(f, "unknown kind {kind}"),
            Self::Malformed(reason) => write!(f, "the value is malformed: {reason}"),
            Self::Binary => f.write_str("the value is neither text nor a Kubernetes object"),
        }
    }
}

/// Decodes a stored value, which may be compressed.
///
/// # Errors
/// Fails as [`decompress`] and [`open`] do.
pub fn open_compressed(value: &[u8]) -> Result<DecodedValue, UnreadableValue> {
    open(&decompress(value, PLAIN_BYTES_MAX)?)
}

/// Decodes a plain value. The memory that this takes follows the size of `value`.
///
/// # Errors
/// Fails if the value is compressed, encrypted, malformed, binary or of an unknown kind.
pub fn open(value: &[u8]) -> Result<DecodedValue, UnreadableValue> {
    if value.starts_with(compression::MAGIC) {
        return Err(UnreadableValue::Compressed("and cannot be shown here".to_owned()));
    }

    if let Some(rest) = value.strip_prefix(ENCRYPTED) {
        // Keep the provider, version and key name; the rest is ciphertext.
        let parts: Vec<&[u8]> = rest.splitn(4, |&byte| byte == b':').take(3).collect();
        return Err(UnreadableValue::Encrypted(
            String::from_utf8_lossy(&parts.join(&b':')).into_owned(),
        ));
    }

    if let Some(envelope) = ObjectEnvelope::parse(value).map_err(UnreadableValue::Malformed)? {
        return open_protobuf(envelope);
    }

    if let Some(rest) = value.strip_prefix(cbor::PREFIX) {
        let node = cbor::decode(rest).map_err(UnreadableValue::Malformed)?;
        return Ok(DecodedValue::Object { node, has_unknown_fields: false });
    }

    if value.trim_ascii_start().starts_with(b"{")
        && let Ok(node) = YamlNode::from_json(value)
    {
        return Ok(DecodedValue::Object { node, has_unknown_fields: false });
    }

    match String::from_utf8(value.to_vec()) {
        Ok(text) => Ok(DecodedValue::Text(text)),
        Err(_) => Err(UnreadableValue::Binary),
    }
}

fn open_protobuf(envelope: ObjectEnvelope) -> Result<DecodedValue, UnreadableValue> {
    let Some(message) = schema::of_kind(&envelope.api_version, &envelope.kind) else {
        let ObjectEnvelope { api_version, kind, .. } = envelope;
        return Err(UnreadableValue::UnknownKind(format!("{api_version} {kind}")));
    };

    let mut state = DecodeState::default();
    let mut fields =
        decode::message(&envelope.raw, message, &mut state).map_err(UnreadableValue::Malformed)?;
    fields.insert("apiVersion".to_owned(), YamlNode::Text(envelope.api_version));
    fields.insert("kind".to_owned(), YamlNode::Text(envelope.kind));

    let has_unknown_fields = state.has_unknown;
    Ok(DecodedValue::Object { node: YamlNode::Map(fields), has_unknown_fields })
}

/// Encodes an edited `object` in the same format as `stored`, the plain value that it is from.
///
/// # Errors
/// Fails if the object does not match its schema or cannot be encoded.
pub fn replace(stored: &[u8], object: &YamlNode) -> Result<Vec<u8>, String> {
    let mut object = object.clone();
    if let Ok(DecodedValue::Object { node, .. }) = open(stored) {
        object = object.with_digits_of(&node);
        if object == node {
            return Ok(stored.to_vec());
        }
    }

    let YamlNode::Map(fields) = &object else {
        return Err(format!("expected an object, found {}", object.type_name()));
    };
    if stored.starts_with(cbor::PREFIX) {
        return cbor::encode(&object);
    }
    let Some(mut envelope) = ObjectEnvelope::parse(stored)? else {
        // Keep the trailing newline that the Kubernetes JSON encoder writes.
        let end = &stored[stored.trim_ascii_end().len()..];
        return Ok([object.to_json().as_bytes(), end].concat());
    };

    let mut fields = fields.clone();
    for (name, expected) in [("apiVersion", &envelope.api_version), ("kind", &envelope.kind)] {
        if fields.remove(name) != Some(YamlNode::Text(expected.clone())) {
            return Err(format!("{name} must stay {expected}"));
        }
    }

    let message = schema::of_kind(&envelope.api_version, &envelope.kind);
    let message = message.ok_or_else(|| format!("unknown kind {}", envelope.kind))?;
    envelope.raw = encode::message(&fields, message, &envelope.raw)?;
    Ok(envelope.encode())
}

#[cfg(test)]
mod tests;
