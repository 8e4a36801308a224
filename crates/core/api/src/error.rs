//! The table of gRPC errors that an etcd server returns, with their codes and exact messages.
//!
//! Clients match on these messages and codes, so both are part of the API. Other crates convert
//! their own errors to an [`Error`] at their boundary.
//!
//! Invariants:
//! - Messages are unique, so a message identifies its error (see [`Error::from_message`]).
//! - [`Error::code`] is the code that etcd sends on the wire, even where etcd declares another.
//!
//! The table excludes messages with interpolated values, HTTP errors and v2 API errors.

mod code;
#[cfg(test)]
mod tests;

use std::fmt;

pub use code::{Code, STATUS_NAMES};

/// Generates the `Error` enum and its code and message lookups from one table.
macro_rules! error_table {
    ($($(#[doc = $doc:literal])+ $name:ident => $code:ident $message:literal;)+) => {
        /// A gRPC error that an etcd server returns.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Error {
            $($(#[doc = $doc])+ $name,)+
        }

        impl Error {
            /// All errors, in table order.
            pub const ALL: &[Self] = &[$(Self::$name),+];

            /// Returns the gRPC status code.
            pub fn code(&self) -> Code {
                match self {
                    $(Self::$name => Code::$code,)+
                }
            }

            /// Returns the exact status message, including etcd's prefix if there is one.
            pub fn message(&self) -> &'static str {
                match self {
                    $(Self::$name => $message,)+
                }
            }

            /// Returns the error that has exactly this status message.
            pub fn from_message(message: &str) -> Option<Self> {
                match message {
                    $($message => Some(Self::$name),)+
                    _ => None,
                }
            }
        }
    };
}

error_table! {
    /// An operation or a comparison has an empty key.
    EmptyKey => InvalidArgument "etcdserver: key is not provided";
    /// A put with `ignore_value` or `ignore_lease` targets a missing key, or a transaction contains
    /// an empty operation.
    KeyNotFound => InvalidArgument "etcdserver: key not found";
    /// A put sets `ignore_value` and also provides a value.
    ValueProvided => InvalidArgument "etcdserver: value is provided";
    /// A put sets `ignore_lease` and also provides a lease.
    LeaseProvided => InvalidArgument "etcdserver: lease is provided";
    /// A transaction has more comparisons, or more operations in a branch, than the server allows.
    TooManyOps => InvalidArgument "etcdserver: too many operations in txn request";
    /// A transaction branch writes the same key twice.
    DuplicateKey => InvalidArgument "etcdserver: duplicate key given in txn request";
    /// The client API version in the request metadata is malformed.
    InvalidClientApiVersion => InvalidArgument "etcdserver: invalid client api version";
    /// The sort order or sort target is not a valid enum value.
    InvalidSortOption => InvalidArgument "etcdserver: invalid sort option";
    /// The requested revision has been compacted.
    Compacted => OutOfRange "etcdserver: mvcc: required revision has been compacted";
    /// The requested revision does not exist yet.
    FutureRevision => OutOfRange "etcdserver: mvcc: required revision is a future revision";
    /// The storage quota is exhausted, or the `NOSPACE` alarm is active.
    NoSpace => ResourceExhausted "etcdserver: mvcc: database space exceeded";
    /// A streaming range requests a sort order other than by key.
    RangeStreamSort => Unimplemented "RangeStream does not support custom sort orders";
    /// A streaming range uses a revision filter.
    RangeStreamFilter => Unimplemented "RangeStream does not support revision filters";

    /// The lease does not exist.
    LeaseNotFound => NotFound "etcdserver: requested lease not found";
    /// A lease with this ID already exists.
    LeaseExists => FailedPrecondition "etcdserver: lease already exists";
    /// The requested lease TTL exceeds the maximum.
    LeaseTtlTooLarge => OutOfRange "etcdserver: too large lease TTL";
    /// A member that is not the leader was asked to renew a lease.
    NotPrimaryLessor => Unknown "not a primary lessor";

    /// The watch stream was canceled, but not by its client.
    WatchCanceled => Canceled "etcdserver: watch canceled";

    /// The ID of the member to add is already in use.
    MemberExists => FailedPrecondition "etcdserver: member ID already exist";
    /// A peer URL belongs to another member.
    PeerUrlExists => FailedPrecondition "etcdserver: Peer URLs already exists";
    /// The membership change would leave too few started members for a quorum. etcd declares
    /// `FailedPrecondition` but sends `Unknown`.
    MemberNotEnoughStarted => Unknown
        "etcdserver: re-configuration failed due to not enough started members";
    /// The member's peer URLs are malformed.
    MemberBadUrls => InvalidArgument "etcdserver: given member URLs are invalid";
    /// The member does not exist or has been removed.
    MemberNotFound => NotFound "etcdserver: member not found";
    /// The member to promote is already a voter.
    MemberNotLearner => FailedPrecondition "etcdserver: can only promote a learner member";
    /// The learner to promote has not caught up with the leader.
    LearnerNotReady => FailedPrecondition
        "etcdserver: can only promote a learner member which is in sync with leader";
    /// The cluster already has the maximum number of learners.
    TooManyLearners => FailedPrecondition "etcdserver: too many learner members in cluster";
    /// The request is addressed to a different cluster.
    ClusterIdMismatch => FailedPrecondition "etcdserver: cluster ID mismatch";

    /// The encoded request is larger than the server allows.
    RequestTooLarge => InvalidArgument "etcdserver: request is too large";
    /// Too many committed entries are waiting to be applied. etcd declares `ResourceExhausted` but
    /// sends `Unknown`.
    TooManyRequests => Unknown "etcdserver: too many requests";
    /// The server does not recognize the request type.
    UnknownMethod => Unknown "etcdserver: unknown method";

    /// Authentication cannot be enabled because the `root` user does not exist.
    RootUserNotExist => FailedPrecondition "etcdserver: root user does not exist";
    /// Authentication cannot be enabled because the `root` user lacks the `root` role.
    RootRoleNotExist => FailedPrecondition "etcdserver: root user does not have root role";
    /// The user to add already exists.
    UserAlreadyExists => FailedPrecondition "etcdserver: user name already exists";
    /// The user name is empty, or the request is anonymous while authentication is enabled.
    UserEmpty => InvalidArgument "etcdserver: user name is empty";
    /// The user does not exist.
    UserNotFound => FailedPrecondition "etcdserver: user name not found";
    /// The role to add already exists.
    RoleAlreadyExists => FailedPrecondition "etcdserver: role name already exists";
    /// The role does not exist.
    RoleNotFound => FailedPrecondition "etcdserver: role name not found";
    /// The role to add has an empty name.
    RoleEmpty => InvalidArgument "etcdserver: role name is empty";
    /// The user name or the password is wrong. The error does not reveal which.
    AuthFailed => InvalidArgument
        "etcdserver: authentication failed, invalid user ID or password";
    /// A password was supplied for a user who has no password.
    NoPasswordUser => Unknown
        "auth: authentication failed, password was given for no password user";
    /// The new password exceeds bcrypt's input limit.
    PasswordTooLong => Unknown "bcrypt: password length exceeds 72 bytes";
    /// A request to grant a permission contains no permission.
    PermissionNotGiven => InvalidArgument "etcdserver: permission not given";
    /// The user lacks the required permission.
    PermissionDenied => PermissionDenied "etcdserver: permission denied";
    /// The role to revoke is not granted to the user.
    RoleNotGranted => FailedPrecondition "etcdserver: role is not granted to the user";
    /// The permission to revoke is not granted to the role.
    PermissionNotGranted => FailedPrecondition
        "etcdserver: permission is not granted to the role";
    /// Authentication is disabled.
    AuthNotEnabled => FailedPrecondition "etcdserver: authentication is not enabled";
    /// The auth token is unknown, has expired or has an invalid signature.
    InvalidAuthToken => Unauthenticated "etcdserver: invalid auth token";
    /// The change would lock all users out, or the permission's key range is reversed.
    InvalidAuthManagement => InvalidArgument "etcdserver: invalid auth management";
    /// The request was authorized before the latest change to users or roles.
    AuthOldRevision => InvalidArgument "etcdserver: revision of auth store is old";
    /// The server can verify tokens but has no signing key.
    AuthVerifyOnly => Unknown "auth: token signing attempted with verify-only key";

    /// The member has no leader.
    NoLeader => Unavailable "etcdserver: no leader";
    /// The request must be sent to the leader, and this member is not the leader.
    NotLeader => FailedPrecondition "etcdserver: not leader";
    /// The leader changed while the request was pending.
    LeaderChanged => Unavailable "etcdserver: leader changed";
    /// The cluster version is too old for the request.
    NotCapable => FailedPrecondition "etcdserver: not capable";
    /// The server is shutting down.
    Stopped => Unavailable "etcdserver: server stopped";
    /// The server's request timeout elapsed.
    Timeout => Unavailable "etcdserver: request timed out";
    /// The request timed out shortly after the leader was lost.
    TimeoutLeaderFailed => Unavailable
        "etcdserver: request timed out, possibly due to previous leader failure";
    /// The request timed out while peers were unreachable.
    TimeoutConnectionLost => Unavailable
        "etcdserver: request timed out, possibly due to connection lost";
    /// The request timed out waiting for the member's applied index to catch up.
    TimeoutAppliedIndex => Unavailable
        "etcdserver: request timed out, waiting for the applied index took too long";
    /// The leadership transfer timed out.
    TimeoutLeaderTransfer => Unknown
        "etcdserver: request timed out, leader transfer took too long";
    /// Raft dropped the proposal, for example during a leadership transfer.
    ProposalDropped => Unknown "raft proposal dropped";
    /// The membership change was rejected because too few members are connected.
    Unhealthy => Unavailable "etcdserver: unhealthy cluster";
    /// The `CORRUPT` alarm is active because members disagree about their data.
    Corrupt => DataLoss "etcdserver: corrupt cluster";
    /// A learner cannot serve this RPC.
    NotSupportedForLearner => FailedPrecondition "etcdserver: rpc not supported for learner";
    /// The target of a leadership transfer cannot become leader.
    BadLeaderTransferee => FailedPrecondition "etcdserver: bad leader transferee";

    /// The target version of a downgrade is not of the form `major.minor`.
    WrongDowngradeVersionFormat => InvalidArgument
        "etcdserver: wrong downgrade target version format";
    /// The downgrade target is not exactly one minor version below the current version.
    InvalidDowngradeTarget => InvalidArgument "etcdserver: invalid downgrade target version";
    /// The cluster version has not been decided yet.
    ClusterVersionUnavailable => FailedPrecondition
        "etcdserver: cluster version not found during downgrade";
    /// A downgrade is in progress.
    DowngradeInProgress => FailedPrecondition
        "etcdserver: cluster has a downgrade job in progress";
    /// There is no downgrade to cancel.
    NoDowngrade => FailedPrecondition "etcdserver: no inflight downgrade job";

    /// The server abandoned the request because the client canceled it.
    RequestCanceled => Canceled "etcdserver: request canceled";
    /// The request's deadline passed, as detected by the server's request handling.
    RequestDeadlineExceeded => DeadlineExceeded "etcdserver: context deadline exceeded";
    /// The client canceled the request, as detected by the transport.
    ContextCanceled => Canceled "context canceled";
    /// The deadline passed, as detected by the transport. Also returned for a proposal that found
    /// no leader.
    ContextDeadlineExceeded => DeadlineExceeded "context deadline exceeded";

    /// The session that holds or waits for a lock has expired.
    SessionExpired => Unknown "mutex: session is expired";
    /// The supplied leader key does not belong to the election's current leader.
    ElectionNotLeader => Unknown "election: not leader";
    /// The election has no leader.
    ElectionNoLeader => Unknown "election: no leader";
    /// The request lacks the required leader key.
    ElectionMissingLeader => Unknown "\"leader\" field must be provided";
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

impl std::error::Error for Error {}

#[cfg(feature = "client")]
impl From<Error> for tonic::Status {
    fn from(error: Error) -> Self {
        Self::new(error.code().into(), error.message())
    }
}
