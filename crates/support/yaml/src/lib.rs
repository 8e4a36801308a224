//! Reads and writes YAML and JSON documents the way the etcd and Kubernetes tools do.
//!
//! `serde-saphyr` decodes, parses and writes YAML. `written` keeps a file's tree, with its lines
//! and duplicate keys, and `read` derives the value that etcd would get from it. Both formats map
//! to [`YamlNode`], which keeps the digits of a number, so that an edit changes no other field.
//!
//! Invariants:
//! - A written document parses back to the same value.
//! - A file means the same as in etcd, except for the spellings in `read/exotic.txt`.

mod json;
mod node;
mod read;
mod write;
mod written;

pub use node::YamlNode;
pub use read::{YamlFile, read};
pub use written::{WrittenNode, WrittenShape, YamlError, check_syntax, documents};

/// The maximum nesting depth of lists and mappings. etcd's configuration needs 4.
const DEPTH_MAX: usize = 100;
/// The maximum number of keys and values in a document, with its aliases expanded.
const VALUES_MAX: usize = 400_000;
