//! gRPC status codes, for crates that do not depend on a gRPC library.

use std::fmt;

/// gRPC status names as Go clients print them, indexed by code. Index 0 is `OK`; the rest
/// correspond to [`Code`].
pub const STATUS_NAMES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// A gRPC error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Code {
    /// The client canceled the request.
    Canceled = 1,
    /// No more specific code applies.
    Unknown = 2,
    /// The request is invalid regardless of the system's state.
    InvalidArgument = 3,
    /// The request's deadline has passed.
    DeadlineExceeded = 4,
    /// The requested entity does not exist.
    NotFound = 5,
    /// The entity to create already exists.
    AlreadyExists = 6,
    /// The caller is authenticated but not authorized.
    PermissionDenied = 7,
    /// A quota is exhausted.
    ResourceExhausted = 8,
    /// The system is not in the state that the request requires.
    FailedPrecondition = 9,
    /// The request was aborted by a conflict with another request.
    Aborted = 10,
    /// The request is outside the valid range.
    OutOfRange = 11,
    /// The server does not implement the operation.
    Unimplemented = 12,
    /// An internal invariant was violated.
    Internal = 13,
    /// The server is temporarily unavailable. A retry may succeed.
    Unavailable = 14,
    /// Stored data is lost or corrupt.
    DataLoss = 15,
    /// The caller has no valid credentials.
    Unauthenticated = 16,
}

impl Code {
    /// All codes, in ascending order.
    pub const ALL: &[Self] = &[
        Self::Canceled,
        Self::Unknown,
        Self::InvalidArgument,
        Self::DeadlineExceeded,
        Self::NotFound,
        Self::AlreadyExists,
        Self::PermissionDenied,
        Self::ResourceExhausted,
        Self::FailedPrecondition,
        Self::Aborted,
        Self::OutOfRange,
        Self::Unimplemented,
        Self::Internal,
        Self::Unavailable,
        Self::DataLoss,
        Self::Unauthenticated,
    ];

    /// Returns the numeric gRPC code.
    pub fn number(self) -> i32 {
        self as i32
    }
}

/// Formats the code's name as Go clients do.
impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(STATUS_NAMES[*self as usize])
    }
}

#[cfg(feature = "client")]
impl From<Code> for tonic::Code {
    fn from(code: Code) -> Self {
        Self::from_i32(code.number())
    }
}
