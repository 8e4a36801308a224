//! Reads and writes quoin's own keys in a member's JSON, which `quoin_api::encodings` lists.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Returns the value of `key`.
pub(crate) fn read_private<T: DeserializeOwned>(json: &[u8], key: &str) -> Option<T> {
    let object: serde_json::Value = serde_json::from_slice(json).ok()?;
    T::deserialize(object.get(key)?).ok()
}

/// Encodes a member that has only `key`.
pub(crate) fn write_private(key: &str, value: &impl Serialize) -> String {
    let value = serde_json::to_string(value).expect("the value has only strings and numbers");
    format!("{{\"{key}\":{value}}}")
}
