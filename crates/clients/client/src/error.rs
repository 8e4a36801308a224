//! The client's error type, with messages that match etcd's client.

use std::fmt;

use quoin_api::error::Error as EtcdError;
use quoin_api::rpc::WITHDRAWN_MESSAGE;
use tonic::{Code, Status};

/// An error from a client operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The server returned one of etcd's well-known errors.
    Server(EtcdError),
    /// The RPC failed with a gRPC status that is not a well-known etcd error.
    Status {
        /// The gRPC code.
        code: Code,
        /// The status message.
        message: String,
    },
    /// The RPC exceeded its deadline.
    Deadline {
        /// The reason that no connection was available, or `None` if the request was sent. It is
        /// also the error's [`source`](std::error::Error::source).
        unreachable: Option<ConnectionFailure>,
    },
    /// A snapshot stream closed without its trailing checksum.
    ChecksumMissing {
        /// The number of bytes received.
        bytes: u64,
    },
    /// A snapshot does not match its trailing checksum.
    ChecksumMismatch,
    /// The endpoint list is empty.
    NoEndpoints,
    /// The TLS certificates could not be loaded. Contains the reason.
    Tls(String),
    /// The maximum response size is smaller than the maximum request size.
    Limits {
        /// The maximum request size, in bytes.
        send: usize,
        /// The maximum response size, in bytes.
        recv: usize,
    },
}

impl Error {
    /// Returns the gRPC code, or `None` for local errors (invalid options or a bad checksum).
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Server(known) => Some(known.code().into()),
            Self::Status { code, .. } => Some(*code),
            Self::Deadline { .. } => Some(Code::DeadlineExceeded),
            Self::ChecksumMissing { .. }
            | Self::ChecksumMismatch
            | Self::NoEndpoints
            | Self::Tls(_)
            | Self::Limits { .. } => None,
        }
    }

    /// Returns whether the requested revision was compacted.
    pub fn is_compacted(&self) -> bool {
        *self == Self::Server(EtcdError::Compacted)
    }

    /// Returns whether a watch failed because its cluster was restored, forced or recreated.
    /// Its revisions then mean other changes, so the caller must read the keys again.
    pub fn is_history_changed(&self) -> bool {
        *self == Self::history_changed()
    }

    /// Returns whether the lease of a lock or candidate was lost.
    pub fn is_session_expired(&self) -> bool {
        *self == Self::Server(EtcdError::SessionExpired)
    }

    /// Returns whether the cluster was unreachable, had no leader or did not respond in time.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self.code(), Some(Code::Unavailable | Code::DeadlineExceeded))
    }

    /// Returns whether a member has rejected the request unread, because it is out of service.
    pub(crate) fn is_withdrawal(&self) -> bool {
        let Self::Status { code, message } = self else { return false };
        *code == Code::Unavailable && message == WITHDRAWN_MESSAGE
    }

    /// Formats the error as grpc-go does (`rpc error: code = ... desc = ...`), for logs.
    pub fn wire_text(&self) -> String {
        let (code, message) = match self {
            Self::Server(known) => (known.code().into(), known.message()),
            Self::Status { code, message } => (*code, message.as_str()),
            Self::Deadline { unreachable } => {
                let message = match unreachable {
                    Some(ConnectionFailure(reason)) => reason.as_str(),
                    None => EtcdError::ContextDeadlineExceeded.message(),
                };
                (Code::DeadlineExceeded, message)
            }
            Self::ChecksumMissing { .. }
            | Self::ChecksumMismatch
            | Self::NoEndpoints
            | Self::Tls(_)
            | Self::Limits { .. } => {
                return self.to_string();
            }
        };
        format!("rpc error: code = {} desc = {message}", code_name(code))
    }
}

impl Error {
    /// Returns the error for an argument that the client rejects without sending a request.
    pub(crate) fn invalid_argument(message: &str) -> Self {
        Self::Status { code: Code::InvalidArgument, message: message.to_owned() }
    }

    pub(crate) fn history_changed() -> Self {
        let message = "the cluster has another history: it was restored, forced or recreated";
        Self::Status { code: Code::FailedPrecondition, message: message.to_owned() }
    }

    /// Parses the format of `wire_text`. Servers use that format in string fields that have no
    /// separate status code.
    pub(crate) fn from_wire_text(text: &str) -> Option<Self> {
        let rest = text.strip_prefix("rpc error: code = ")?;
        let (name, message) = rest.split_once(" desc = ")?;
        let code = (0..=i32::from(Code::Unauthenticated)).map(Code::from_i32);
        let code = code.into_iter().find(|code| code_name(*code) == name)?;
        Some(Self::Status { code, message: message.to_owned() })
    }

    /// Converts the error to a gRPC status. Local errors become `Unavailable`.
    pub(crate) fn into_status(self) -> Status {
        match self {
            Self::Server(known) => known.into(),
            Self::Status { code, message } => Status::new(code, message),
            other => Status::unavailable(other.to_string()),
        }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        if let Some(known) = EtcdError::from_message(status.message()) {
            return Self::Server(known);
        }
        if let Some(message) = oversize(&status) {
            return Self::Status { code: Code::ResourceExhausted, message };
        }
        Self::Status { code: status.code(), message: status.message().to_owned() }
    }
}

/// Returns grpc-go's message if `status` is tonic's error for an oversized response.
pub(crate) fn oversize(status: &Status) -> Option<String> {
    if status.code() != Code::OutOfRange {
        return None;
    }
    let rest = status.message().strip_prefix("Error, decoded message length too large: found ")?;
    let (found, rest) = rest.split_once(" bytes, the limit is: ")?;
    let limit = rest.strip_suffix(" bytes")?;
    Some(format!("grpc: received message larger than max ({found} vs. {limit})"))
}

/// Formats the error with the same message as etcd's client.
impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(known) if is_known_to_go_client(*known) => f.write_str(known.message()),
            Self::Server(_) | Self::Status { .. } => f.write_str(&self.wire_text()),
            Self::Deadline { .. } => f.write_str(EtcdError::ContextDeadlineExceeded.message()),
            Self::ChecksumMissing { bytes } => {
                write!(f, "sha256 checksum not found [bytes: {bytes}]")
            }
            Self::ChecksumMismatch => {
                f.write_str("sha256 checksum does not match the snapshot that was received")
            }
            Self::NoEndpoints => f.write_str("etcdclient: no available endpoints"),
            Self::Tls(reason) => f.write_str(reason),
            Self::Limits { send, recv } => write!(
                f,
                "gRPC message recv limit ({recv} bytes) must be greater than send limit \
                 ({send} bytes)"
            ),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        let Self::Deadline { unreachable: Some(reason) } = self else { return None };
        Some(reason)
    }
}

/// The reason why no endpoint could be reached, which is the source of [`Error::Deadline`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionFailure(pub String);

impl fmt::Display for ConnectionFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ConnectionFailure {}

/// Returns whether etcd's Go client recognizes this error. It prints recognized errors as a bare
/// message, and all others with their gRPC code.
fn is_known_to_go_client(known: EtcdError) -> bool {
    !matches!(
        known,
        EtcdError::InvalidClientApiVersion
            | EtcdError::RangeStreamSort
            | EtcdError::RangeStreamFilter
            | EtcdError::NotPrimaryLessor
            | EtcdError::WatchCanceled
            | EtcdError::UnknownMethod
            | EtcdError::NoPasswordUser
            | EtcdError::PasswordTooLong
            | EtcdError::PermissionNotGiven
            | EtcdError::AuthVerifyOnly
            | EtcdError::TimeoutAppliedIndex
            | EtcdError::TimeoutLeaderTransfer
            | EtcdError::ProposalDropped
            | EtcdError::RequestCanceled
            | EtcdError::RequestDeadlineExceeded
            | EtcdError::ContextCanceled
            | EtcdError::ContextDeadlineExceeded
            | EtcdError::SessionExpired
            | EtcdError::ElectionNotLeader
            | EtcdError::ElectionNoLeader
            | EtcdError::ElectionMissingLeader
    )
}

/// Returns grpc-go's name for a status code, as it appears in etcd's logs.
fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "Canceled",
        Code::Unknown => "Unknown",
        Code::InvalidArgument => "InvalidArgument",
        Code::DeadlineExceeded => "DeadlineExceeded",
        Code::NotFound => "NotFound",
        Code::AlreadyExists => "AlreadyExists",
        Code::PermissionDenied => "PermissionDenied",
        Code::ResourceExhausted => "ResourceExhausted",
        Code::FailedPrecondition => "FailedPrecondition",
        Code::Aborted => "Aborted",
        Code::OutOfRange => "OutOfRange",
        Code::Unimplemented => "Unimplemented",
        Code::Internal => "Internal",
        Code::Unavailable => "Unavailable",
        Code::DataLoss => "DataLoss",
        Code::Unauthenticated => "Unauthenticated",
    }
}
