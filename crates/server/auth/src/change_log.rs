//! Log records for auth changes, with etcd's messages and field names.

use quoin_api::authpb::Permission;
use quoin_api::authpb::permission::Type;
use quoin_log::{LogRecord, record};
use quoin_store::AuthChange;

fn name_of(permission: &Permission) -> &'static str {
    Type::try_from(permission.perm_type).map_or("", |kind| kind.as_str_name())
}

/// Returns the log record for `change`. Logins and replacements of the whole auth state are not
/// logged.
pub(crate) fn record_for(change: &AuthChange) -> Option<LogRecord> {
    Some(match change {
        AuthChange::Authenticated { .. } | AuthChange::Replaced => return None,
        AuthChange::Enabled => record!(Info, "enabled authentication",),
        AuthChange::Disabled => record!(Info, "disabled authentication",),
        AuthChange::UserAdded(user) => record!(Info, "added a user", "user-name" => user),
        AuthChange::UserDeleted(user, roles) => {
            record!(Info, "deleted a user", "user-name" => user, "user-roles" => roles.clone())
        }
        AuthChange::PasswordChanged(user, roles) => record!(
            Info, "changed a password of a user",
            "user-name" => user, "user-roles" => roles.clone(),
        ),
        AuthChange::RoleGranted(user, role, roles) => record!(
            Info, "granted a role to a user",
            "user-name" => user, "user-roles" => roles.clone(), "added-role-name" => role,
        ),
        AuthChange::RoleRevoked(user, role, roles) => record!(
            Info, "revoked a role from a user",
            "user-name" => user, "old-user-roles" => roles.clone(), "revoked-role-name" => role,
        ),
        AuthChange::RoleAdded(role) => record!(Info, "created a role", "role-name" => role),
        AuthChange::RoleDeleted(role) => record!(Info, "deleted a role", "role-name" => role),
        AuthChange::PermissionGranted(role, permission) => record!(
            Info, "granted/updated a permission to a user",
            "user-name" => role,
            "permission-name" => name_of(permission),
            "key" => String::from_utf8_lossy(&permission.key).into_owned(),
            "range-end" => String::from_utf8_lossy(&permission.range_end).into_owned(),
        ),
        AuthChange::PermissionRevoked(role, permission) => record!(
            Info, "revoked a permission on range",
            "role-name" => role,
            "key" => String::from_utf8_lossy(&permission.key).into_owned(),
            "range-end" => String::from_utf8_lossy(&permission.range_end).into_owned(),
        ),
    })
}
