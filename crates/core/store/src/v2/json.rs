//! JSON as Go writes and reads it.

mod reader;

pub use quoin_gocompat::push_json_string;
pub(super) use reader::Reader;
