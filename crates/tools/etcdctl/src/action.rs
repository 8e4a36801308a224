//! What the commands can do, and what a command and its call look like.
//!
//! Not here: which commands there are (see `command`).

use quoin_cli::{program, tree};

/// What a command does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Shows its help, because it only groups commands.
    Group,
    Get,
    Put,
    Del,
    Txn,
    Compaction,
    Ls,
    Tree,
    Find,
    Du,
    History,
    Diff,
    Undo,
    Edit,
    Top,
    Diagnose,
    Console,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    MemberList,
    MemberPromote,
    EndpointHealth,
    EndpointStatus,
    EndpointHashKv,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseTimeToLive,
    LeaseList,
    LeaseKeepAlive,
    AlarmList,
    AlarmDisarm,
    LimitSet,
    LimitList,
    LimitRemove,
    Defrag,
    SnapshotSave,
    /// Is passed on to `etcdutl`.
    Offline,
    CheckPerf,
    CheckDatascale,
    MoveLeader,
    DowngradeValidate,
    DowngradeEnable,
    DowngradeCancel,
    MakeMirror,
    Lock,
    Elect,
    AuthEnable,
    AuthDisable,
    AuthStatus,
    UserAdd,
    UserDelete,
    UserGet,
    UserList,
    UserPasswd,
    UserGrantRole,
    UserRevokeRole,
    RoleAdd,
    RoleDelete,
    RoleGet,
    RoleList,
    RoleGrantPermission,
    RoleRevokePermission,
    Completion,
    Version,
    Options,
    Help,
    Manual,
}

/// A command of this program.
pub(crate) type Command = tree::Command<Action>;

/// A command of this program as it was called.
pub(crate) type Invocation = program::Invocation<Action>;

/// The headings under which the help of the program lists its commands.
pub(crate) mod group {
    pub(crate) const KEY_VALUE: &str = "Key-value commands";
    pub(crate) const LOOKING: &str = "Commands to look around and to go back (not in etcd)";
    pub(crate) const CLUSTER: &str = "Cluster maintenance commands";
    pub(crate) const CONCURRENCY: &str = "Concurrency commands";
    pub(crate) const AUTHENTICATION: &str = "Authentication commands";
    pub(crate) const UTILITY: &str = "Utility commands";
}
