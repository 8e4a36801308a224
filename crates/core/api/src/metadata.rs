//! gRPC metadata keys that quoin supports in addition to etcd's.

/// The user name for a `Status` or `MemberList` request to a member that has no leader.
pub const STATUS_USER: &str = "quoin-user-bin";
/// The password for `STATUS_USER`. It is not sent as a token because etcd logs invalid tokens.
pub const STATUS_PASSWORD: &str = "quoin-password-bin";

/// The response metadata of `Watch` with the member's [`HistoryId`](crate::history::HistoryId).
pub const HISTORY: &str = "quoin-history";
/// The response metadata of `Watch` with the member's compaction revision, in decimal.
pub const COMPACT_REVISION: &str = "quoin-compact-revision";
