//! Lazily formatted errors for rejected v2 requests.
//!
//! Every member applies a failing request, and applies it again on each replay. etcd's error text
//! can contain the whole value, so it is formatted only on the member that responds to the client.

use bytes::Bytes;

use super::{V2Error, V2ErrorCode, path};

/// The reason why a v2 request was rejected, not yet formatted. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct V2ApplyError {
    pub(super) code: V2ErrorCode,
    pub(super) cause: RejectionCause,
    /// The v2 index at the time of the rejection.
    pub(super) index: u64,
    /// Whether etcd's statistics count this failure as a success, as they do for some errors.
    pub(super) counts_as_success: bool,
}

/// The unformatted `cause` of a v2 error.
#[derive(Clone, Debug)]
pub(super) enum RejectionCause {
    /// A path or a constant message.
    Text(Bytes),
    /// The tree key of a node, which is reported as its path.
    Node(Bytes),
    /// A failed comparison.
    Comparison(Box<Comparison>),
}

/// The expected and actual value and index of a file in a compare operation.
#[derive(Clone, Debug)]
pub(super) struct Comparison {
    /// Empty if the value is not compared.
    pub(super) wanted_value: Bytes,
    /// 0 if the index is not compared.
    pub(super) wanted_index: u64,
    pub(super) value: Bytes,
    pub(super) modified_index: u64,
}

impl V2ApplyError {
    /// Makes the v2 statistics count this failure as a success, as etcd's do. The client still gets
    /// the error.
    pub(super) fn counted_as_success(self) -> Self {
        Self { counts_as_success: true, ..self }
    }

    /// Formats the error for the client.
    pub(crate) fn to_error(&self) -> V2Error {
        let cause = match &self.cause {
            RejectionCause::Text(text) => text.clone(),
            RejectionCause::Node(key) => path::decode(key),
            RejectionCause::Comparison(comparison) => Bytes::from(comparison.difference()),
        };
        V2Error { code: self.code, cause, index: self.index }
    }
}

impl Comparison {
    pub(super) fn holds(&self) -> bool {
        self.has_value() && self.has_index()
    }

    /// Returns whether the `prevValue` condition holds or is absent.
    fn has_value(&self) -> bool {
        self.wanted_value.is_empty() || self.wanted_value == self.value
    }

    /// Returns whether the `prevIndex` condition holds or is absent.
    fn has_index(&self) -> bool {
        self.wanted_index == 0 || self.wanted_index == self.modified_index
    }

    /// Formats the mismatches as etcd does.
    fn difference(&self) -> Vec<u8> {
        let Self { wanted_value, wanted_index, value, modified_index } = self;
        // etcd 3.4 lists the value first and then the index, separated by a space.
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
