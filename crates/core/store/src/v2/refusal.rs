//! Refusals as apply leaves them: pointers to what was found.
//!
//! Every member refuses what one client asked for wrongly, and again in each replay. What etcd says
//! of it, which for a comparison repeats the whole value, is written only where a client reads it.

use bytes::Bytes;

use super::{V2Error, V2ErrorCode, path};

/// Why a request was refused, before it is written out. Cloning it copies pointers.
#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    pub(super) code: V2ErrorCode,
    pub(super) cause: Cause,
    /// The v2 index when it was refused.
    pub(super) index: u64,
    /// Whether etcd counts it as a success, which it does with some.
    pub(super) counts_as_success: bool,
}

/// What a refusal is about.
#[derive(Clone, Debug)]
pub(super) enum Cause {
    /// A path, or a text that is always the same.
    Text(Bytes),
    /// The node with this key in the tree.
    Node(Bytes),
    /// A comparison that failed.
    Comparison(Box<Comparison>),
}

/// What a request wanted a file to be, and what it was.
#[derive(Clone, Debug)]
pub(super) struct Comparison {
    /// Empty if it does not matter.
    pub(super) wanted_value: Bytes,
    /// 0 if it does not matter.
    pub(super) wanted_index: u64,
    pub(super) value: Bytes,
    pub(super) modified_index: u64,
}

impl Refusal {
    pub(super) fn counted_as_success(self) -> Self {
        Self { counts_as_success: true, ..self }
    }

    /// The error that a client gets.
    pub(crate) fn to_error(&self) -> V2Error {
        let cause = match &self.cause {
            Cause::Text(text) => text.clone(),
            Cause::Node(key) => path::decode(key),
            Cause::Comparison(comparison) => Bytes::from(comparison.difference()),
        };
        V2Error { code: self.code, cause, index: self.index }
    }
}

impl Comparison {
    pub(super) fn holds(&self) -> bool {
        self.has_value() && self.has_index()
    }

    fn has_value(&self) -> bool {
        self.wanted_value.is_empty() || self.wanted_value == self.value
    }

    fn has_index(&self) -> bool {
        self.wanted_index == 0 || self.wanted_index == self.modified_index
    }

    /// The differences in etcd's words.
    fn difference(&self) -> Vec<u8> {
        let Self { wanted_value, wanted_index, value, modified_index } = self;
        // The value before the index, with a blank between them, as clients of etcd 3.4 know it.
        let mut differences = Vec::new();
        if !self.has_value() {
            differences.push([&b"["[..], &wanted_value[..], b" != ", &value[..], b"]"].concat());
        }
        if !self.has_index() {
            differences.push(format!("[{wanted_index} != {modified_index}]").into_bytes());
        }
        differences.join(&b' ')
    }
}
