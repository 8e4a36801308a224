//! JSON encoding that is compatible with Go's `encoding/json`.

pub use quoin_gocompat::push_json_string;
