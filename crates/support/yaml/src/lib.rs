//! Reads and writes YAML and JSON documents the way the etcd and Kubernetes tools do.
//!
//! Both formats map to the JSON data model, with object fields sorted by name. `read` parses YAML,
//! `write` emits it, and `json` does both for JSON. `events` keeps lines, spelling and duplicates.
//!
//! Invariant: a written document parses back to the same value.

mod encoding;
mod events;
mod json;
mod node;
mod read;
mod write;

pub use encoding::YamlText;
pub use events::{YamlError, YamlEvent, YamlEventKind, YamlEvents};
pub use node::YamlNode;
pub use read::{YamlFile, read};
