//! Names of the gRPC metadata that quoin adds to etcd's.

/// The user of a `Status` or `MemberList` request to a member that has no leader.
pub const STATUS_USER: &str = "quoin-user-bin";
/// That user's password. It is not sent as a token, because etcd logs invalid tokens.
pub const STATUS_PASSWORD: &str = "quoin-password-bin";
