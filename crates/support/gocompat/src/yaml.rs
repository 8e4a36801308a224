//! YAML and JSON as values, read and written as etcd's and Kubernetes' tools do.
//!
//! Both keep a document as what JSON can say, with the fields of an object sorted by their names.
//! `read` reads YAML, `write` writes it, `json` does both for JSON.
//!
//! Invariant: what is written here is read back as the same value.
//!
//! Not here: which fields a document has.

mod json;
mod node;
mod read;
mod write;

pub use node::Node;
pub use read::{File, read};
