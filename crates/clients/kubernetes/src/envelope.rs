//! The envelope around protobuf-encoded built-in kinds:
//!
//! | bytes | content |
//! |---|---|
//! | `k8s\0` | magic prefix |
//! | field 1 | a message: API version (1), kind (2) |
//! | field 2 | the object |
//! | field 3 | content encoding (compression); always empty |
//! | field 4 | content type; empty for protobuf |

use crate::wire::{WireValue, fields, put_bytes};

const MAGIC: &[u8] = b"k8s\0";

/// An encoded object with its API version and kind.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ObjectEnvelope {
    pub(crate) api_version: String,
    pub(crate) kind: String,
    pub(crate) raw: Vec<u8>,
}

impl ObjectEnvelope {
    /// Parses an envelope. Returns `None` if `value` lacks the magic prefix.
    pub(crate) fn parse(value: &[u8]) -> Result<Option<Self>, String> {
        let Some(message) = value.strip_prefix(MAGIC) else {
            return Ok(None);
        };

        let mut envelope =
            Self { api_version: String::new(), kind: String::new(), raw: Vec::new() };
        for field in fields(message)? {
            match (field.number, field.value) {
                (1, WireValue::Bytes(types)) => envelope.read_type_metadata(types)?,
                (2, WireValue::Bytes(raw)) => envelope.raw = raw.to_vec(),
                (3 | 4, WireValue::Bytes(b"")) => {}
                (3 | 4, WireValue::Bytes(other)) => {
                    let other = String::from_utf8_lossy(other);
                    return Err(format!("unsupported object encoding {other:?}"));
                }
                (number, _) => return Err(format!("unexpected field {number} in the envelope")),
            }
        }
        Ok(Some(envelope))
    }

    /// Reads the API version and the kind from a `TypeMeta` message.
    fn read_type_metadata(&mut self, message: &[u8]) -> Result<(), String> {
        for field in fields(message)? {
            let text = String::from_utf8_lossy(field.value.bytes()?).into_owned();
            match field.number {
                1 => self.api_version = text,
                2 => self.kind = text,
                number => return Err(format!("unexpected field {number} in the type metadata")),
            }
        }
        Ok(())
    }

    /// Encodes the envelope as a stored value.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut types = Vec::new();
        put_bytes(&mut types, 1, self.api_version.as_bytes());
        put_bytes(&mut types, 2, self.kind.as_bytes());
        let mut value = MAGIC.to_vec();
        put_bytes(&mut value, 1, &types);
        put_bytes(&mut value, 2, &self.raw);
        put_bytes(&mut value, 3, b"");
        put_bytes(&mut value, 4, b"");
        value
    }
}
