//! JSON encoding and decoding that is compatible with Go's `encoding/json`.

mod reader;

pub use quoin_gocompat::push_json_string;
pub(super) use reader::V2JsonReader;
