//! v2 API errors: their codes, messages and HTTP statuses.

use http::{Response, StatusCode};
use quoin_api::error::Error;
use quoin_store::{V2Error, V2ErrorCode, push_json_string};
use tonic::body::Body;

use super::path::KEYS_PREFIX;
use super::respond;

/// The status of a write that a guard rejects. It is not a 5xx, because v2 clients would hide the
/// reason and retry on the next member.
pub(crate) const REJECTED: StatusCode = StatusCode::FORBIDDEN;

/// The kind of a v2 error: a store error, an invalid request or a failed proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyErrorCode {
    /// The store rejected the request.
    Store(V2ErrorCode),
    /// The client lacks permission.
    Unauthorized,
    /// `prevValue` is empty.
    PrevValueRequired,
    /// `ttl` is not a number.
    TtlNotNumber,
    /// `prevIndex` or `waitIndex` is not a number.
    IndexNotNumber,
    /// A form field has an invalid value.
    InvalidField,
    /// The form is malformed.
    InvalidForm,
    /// A refresh includes a value.
    RefreshValue,
    /// A refresh has no TTL.
    RefreshTtlRequired,
    /// The proposal failed or timed out.
    RaftInternal,
    /// An alarm, the quota or a limit rejected the write before it was proposed.
    Rejected,
}

/// An error response of the `/v2/keys` API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyError {
    pub(super) code: KeyErrorCode,
    pub(super) cause: Vec<u8>,
    /// The v2 index at which the store rejected the request; 0 for other errors.
    pub(super) index: u64,
}

impl KeyErrorCode {
    fn row(self) -> (u16, StatusCode, &'static str) {
        use StatusCode as Status;
        match self {
            Self::Store(code) => {
                let (status, message) = match code {
                    V2ErrorCode::KeyNotFound => (Status::NOT_FOUND, "Key not found"),
                    V2ErrorCode::TestFailed => (Status::PRECONDITION_FAILED, "Compare failed"),
                    V2ErrorCode::NotFile => (Status::FORBIDDEN, "Not a file"),
                    V2ErrorCode::NotDir => (Status::BAD_REQUEST, "Not a directory"),
                    V2ErrorCode::NodeExists => (Status::PRECONDITION_FAILED, "Key already exists"),
                    V2ErrorCode::RootReadOnly => (Status::BAD_REQUEST, "Root is read only"),
                    V2ErrorCode::DirNotEmpty => (Status::FORBIDDEN, "Directory not empty"),
                    V2ErrorCode::InvalidField => (Status::BAD_REQUEST, "Invalid field"),
                    V2ErrorCode::EventIndexCleared => {
                        let text = "The event in requested index is outdated and cleared";
                        (Status::BAD_REQUEST, text)
                    }
                };
                (code as u16, status, message)
            }
            Self::Unauthorized => {
                (110, Status::UNAUTHORIZED, "The request requires user authentication")
            }
            Self::PrevValueRequired => {
                (201, Status::BAD_REQUEST, "PrevValue is Required in POST form")
            }
            Self::TtlNotNumber => {
                (202, Status::BAD_REQUEST, "The given TTL in POST form is not a number")
            }
            Self::IndexNotNumber => {
                (203, Status::BAD_REQUEST, "The given index in POST form is not a number")
            }
            Self::InvalidField => (209, Status::BAD_REQUEST, "Invalid field"),
            Self::InvalidForm => (210, Status::BAD_REQUEST, "Invalid POST form"),
            Self::RefreshValue => (211, Status::BAD_REQUEST, "Value provided on refresh"),
            Self::RefreshTtlRequired => {
                (212, Status::BAD_REQUEST, "A TTL must be provided on refresh")
            }
            Self::Rejected => (300, REJECTED, "Raft Internal Error"),
            Self::RaftInternal => (300, Status::INTERNAL_SERVER_ERROR, "Raft Internal Error"),
        }
    }
}

impl KeyError {
    /// Creates an error that did not come from the store, so its index is 0.
    pub(super) fn request(code: KeyErrorCode, cause: impl Into<Vec<u8>>) -> Self {
        Self { code, cause: cause.into(), index: 0 }
    }

    /// Creates a "Raft Internal Error" with the message of `error` as the cause.
    pub(super) fn raft(error: Error) -> Self {
        // etcd also reports a timeout when no leader was found.
        let error = match error {
            Error::ContextDeadlineExceeded => Error::Timeout,
            other => other,
        };
        Self::request(KeyErrorCode::RaftInternal, error.message())
    }

    /// Creates the error for a write that an alarm, the quota or a limit rejected.
    pub(super) fn rejected(error: Error) -> Self {
        Self::request(KeyErrorCode::Rejected, error.message())
    }

    /// Strips the internal `/1` key prefix from the cause.
    pub(super) fn without_prefix(mut self) -> Self {
        if self.cause.starts_with(KEYS_PREFIX.as_bytes()) {
            self.cause.drain(..KEYS_PREFIX.len());
        }
        self
    }

    /// Returns whether this is a store error with `code`.
    pub(super) fn is(&self, code: V2ErrorCode) -> bool {
        self.code == KeyErrorCode::Store(code)
    }

    /// Returns whether this is a store error.
    pub(super) fn is_store_error(&self) -> bool {
        matches!(self.code, KeyErrorCode::Store(_))
    }

    /// Builds the HTTP response. The caller adds the cluster ID header.
    pub(super) fn into_response(self) -> Response<Body> {
        let (number, status, message) = self.code.row();
        let mut body = format!("{{\"errorCode\":{number},\"message\":\"{message}\"").into_bytes();
        if !self.cause.is_empty() {
            body.extend_from_slice(b",\"cause\":");
            push_json_string(&mut body, &self.cause);
        }
        body.extend_from_slice(format!(",\"index\":{}}}\n", self.index).as_bytes());
        let mut response = respond::json(status, body);
        respond::set_number(&mut response, respond::ETCD_INDEX, self.index);
        response
    }
}

impl From<V2Error> for KeyError {
    fn from(error: V2Error) -> Self {
        let V2Error { code, cause, index } = error;
        Self { code: KeyErrorCode::Store(code), cause: cause.to_vec(), index }
    }
}
