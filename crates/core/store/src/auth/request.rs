//! The Auth service requests that a log entry can carry.

use quoin_api::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest,
    InternalAuthenticateRequest, InternalRaftRequest,
};

/// An Auth service request extracted from an `InternalRaftRequest`.
pub(crate) enum AuthOperation {
    Authenticate(InternalAuthenticateRequest),
    Enable,
    Disable,
    Status,
    UserAdd(AuthUserAddRequest),
    UserDelete(AuthUserDeleteRequest),
    UserChangePassword(AuthUserChangePasswordRequest),
    UserGrantRole(AuthUserGrantRoleRequest),
    UserGet(AuthUserGetRequest),
    UserRevokeRole(AuthUserRevokeRoleRequest),
    RoleAdd(AuthRoleAddRequest),
    RoleGrantPermission(AuthRoleGrantPermissionRequest),
    RoleGet(AuthRoleGetRequest),
    RoleRevokePermission(AuthRoleRevokePermissionRequest),
    RoleDelete(AuthRoleDeleteRequest),
    UserList,
    RoleList,
}

impl AuthOperation {
    /// Returns whether the request carries a hashed password, a field that etcd added in 3.5.
    pub(crate) fn has_hashed_password(&self) -> bool {
        match self {
            Self::UserAdd(request) => !request.hashed_password.is_empty(),
            Self::UserChangePassword(request) => !request.hashed_password.is_empty(),
            _ => false,
        }
    }

    /// Extracts the auth request from `entry`, if any. If several fields are set, the first in
    /// etcd's dispatch order wins.
    pub(crate) fn of(entry: InternalRaftRequest) -> Option<Self> {
        let authenticate = entry.authenticate.map(Self::Authenticate);
        authenticate
            .or(entry.auth_enable.map(|_| Self::Enable))
            .or(entry.auth_disable.map(|_| Self::Disable))
            .or(entry.auth_status.map(|_| Self::Status))
            .or(entry.auth_user_add.map(Self::UserAdd))
            .or(entry.auth_user_delete.map(Self::UserDelete))
            .or(entry.auth_user_change_password.map(Self::UserChangePassword))
            .or(entry.auth_user_grant_role.map(Self::UserGrantRole))
            .or(entry.auth_user_get.map(Self::UserGet))
            .or(entry.auth_user_revoke_role.map(Self::UserRevokeRole))
            .or(entry.auth_role_add.map(Self::RoleAdd))
            .or(entry.auth_role_grant_permission.map(Self::RoleGrantPermission))
            .or(entry.auth_role_get.map(Self::RoleGet))
            .or(entry.auth_role_revoke_permission.map(Self::RoleRevokePermission))
            .or(entry.auth_role_delete.map(Self::RoleDelete))
            .or(entry.auth_user_list.map(|_| Self::UserList))
            .or(entry.auth_role_list.map(|_| Self::RoleList))
    }
}
