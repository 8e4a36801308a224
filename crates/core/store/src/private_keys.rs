//! Reads and writes quoin's own keys in a member's JSON, which `quoin_api::encodings` lists.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Returns the value of `key`, a field that quoin adds to etcd's member JSON in a `ConfChange`.
/// Returns `None` if it is absent or malformed.
pub(crate) fn read_private<T: DeserializeOwned>(json: &[u8], key: &str) -> Option<T> {
    let object: serde_json::Value = serde_json::from_slice(json).ok()?;
    T::deserialize(object.get(key)?).ok()
}

/// Encodes a `ConfChange` context whose only field is quoin's own `key`. etcd ignores the field and
/// reads the JSON as a member with ID 0.
pub(crate) fn write_private(key: &str, value: &impl Serialize) -> String {
    let value = serde_json::to_string(value).expect("the value has only strings and numbers");
    format!("{{\"{key}\":{value}}}")
}
