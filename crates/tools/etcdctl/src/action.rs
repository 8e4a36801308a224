//! The `CtlAction` enum, with one variant per command, and the command types built on it.
//!
//! See `command` for the command table.

use quoin_cli::{program, tree};

/// The action that a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CtlAction {
    /// A command group, which only prints its help.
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
    Restore,
    Export,
    Import,
    Status,
    Context,
    Complete,
    Edit,
    Top,
    Clients,
    Diagnose,
    Console,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    MemberList,
    MemberPromote,
    MemberReplace,
    WitnessSet,
    WitnessRemove,
    WitnessStatus,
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
    /// A command that is forwarded to `etcdutl`.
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

impl CtlAction {
    /// Returns whether the command can change the cluster. A new command counts as one that can.
    pub(crate) fn may_write(self) -> bool {
        !matches!(
            self,
            Self::Get
                | Self::Ls
                | Self::Tree
                | Self::Find
                | Self::Du
                | Self::History
                | Self::Diff
                | Self::Export
                | Self::Status
                | Self::Top
                | Self::Clients
                | Self::Diagnose
                | Self::Console
                | Self::MemberList
                | Self::WitnessStatus
                | Self::EndpointHealth
                | Self::EndpointStatus
                | Self::EndpointHashKv
                | Self::Watch
                | Self::LeaseTimeToLive
                | Self::LeaseList
                | Self::LeaseKeepAlive
                | Self::AlarmList
                | Self::LimitList
                | Self::Defrag
                | Self::SnapshotSave
                | Self::DowngradeValidate
                | Self::AuthStatus
                | Self::UserGet
                | Self::UserList
                | Self::RoleGet
                | Self::RoleList
        )
    }
}

/// The definition of an `etcdctl` command.
pub(crate) type CtlCommand = tree::Command<CtlAction>;

/// An `etcdctl` command together with its parsed flags and arguments.
pub(crate) type CtlInvocation = program::Invocation<CtlAction>;

/// The headings that group the commands in the top-level help.
pub(crate) mod group {
    pub(crate) const KEY_VALUE: &str = "Key-value commands";
    pub(crate) const INSPECTION: &str = "Inspection and recovery commands (not in etcd)";
    pub(crate) const CLUSTER: &str = "Cluster maintenance commands";
    pub(crate) const CONCURRENCY: &str = "Concurrency commands";
    pub(crate) const AUTHENTICATION: &str = "Authentication commands";
    pub(crate) const UTILITY: &str = "Utility commands";
}
