//! Authorizes requests against users, roles and permissions.
//!
//! The checks inspect the same decoded request that is executed, including all nested operations.
//! Access is denied by default.

use std::collections::BTreeSet;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, TxnRequest,
};

use super::{Auth, AuthOperation, PermissionRanges};
use crate::lease::{Lease, Leases};

/// The identity behind a request. An anonymous user has an empty name and auth revision 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestUser {
    /// The name of the user.
    pub name: String,
    /// The auth revision at which the receiving member authenticated the user.
    pub auth_revision: u64,
}

/// Checks one user's permissions against a fixed state of users, roles and leases.
#[derive(Clone, Copy)]
pub struct PermissionChecker<'a> {
    auth: &'a Auth,
    leases: &'a Leases,
    user: &'a RequestUser,
}

/// The type of key access to authorize.
#[derive(Clone, Copy)]
enum AccessKind {
    Read,
    Write,
}

impl<'a> PermissionChecker<'a> {
    pub(crate) fn new(auth: &'a Auth, leases: &'a Leases, user: &'a RequestUser) -> Self {
        Self { auth, leases, user }
    }

    /// Requires the `root` role if authentication is enabled. Like etcd, ignores the request's auth
    /// revision.
    ///
    /// # Errors
    /// Fails if the user is anonymous, unknown or lacks the role.
    pub fn check_root(&self) -> Result<(), Error> {
        if !self.auth.is_enabled {
            return Ok(());
        }
        if self.user.name.is_empty() {
            return Err(Error::UserEmpty);
        }

        let user = self.auth.users.get(self.user.name.as_str()).ok_or(Error::UserNotFound)?;
        if user.is_root() { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Checks that users and roles have not changed since the request was authenticated. Anonymous
    /// requests have no auth revision and always pass.
    ///
    /// # Errors
    /// Returns `AuthOldRevision` if the request's auth revision is stale.
    pub fn check_revision(&self) -> Result<(), Error> {
        let is_old = self.auth.is_enabled
            && self.user.auth_revision != 0
            && self.user.auth_revision < self.auth.revision;
        if is_old { Err(Error::AuthOldRevision) } else { Ok(()) }
    }

    /// Requires read permission for a key range. `range_end` has the same meaning as in requests.
    ///
    /// # Errors
    /// Fails if the user is anonymous, has a stale auth revision or lacks the permission.
    pub fn check_read(&self, key: &[u8], range_end: &[u8]) -> Result<(), Error> {
        self.check_keys(AccessKind::Read, key, range_end)
    }

    /// Requires read permission for the keys of a range request.
    ///
    /// # Errors
    /// Fails like `check_read`.
    pub fn check_range(&self, request: &RangeRequest) -> Result<(), Error> {
        self.check_read(&request.key, &request.range_end)
    }

    /// Authorizes every comparison and every operation in both branches of a transaction.
    /// Comparisons need read permission because their result reveals data.
    ///
    /// # Errors
    /// Returns the error of the first unauthorized comparison or operation.
    pub fn check_txn(&self, request: &TxnRequest) -> Result<(), Error> {
        if !self.auth.is_enabled {
            return Ok(());
        }
        self.check_nested(request, &mut BTreeSet::new())
    }

    /// Authorizes a transaction recursively. `leases` collects the IDs of the leases already
    /// checked, because each lease check scans all attached keys.
    fn check_nested(&self, request: &TxnRequest, leases: &mut BTreeSet<i64>) -> Result<(), Error> {
        for compare in &request.compare {
            self.check_read(&compare.key, &compare.range_end)?;
        }

        let operations = request.success.iter().chain(&request.failure);
        // Empty operations are no-ops and need no permission.
        for operation in operations.filter_map(|operation| operation.request.as_ref()) {
            match operation {
                Operation::RequestTxn(txn) => self.check_nested(txn, leases)?,
                Operation::RequestPut(put) => {
                    let is_lease_checked = put.lease != 0 && !leases.insert(put.lease);
                    if is_lease_checked {
                        self.check_put(&PutRequest { lease: 0, ..put.clone() })?;
                    } else {
                        self.check_put(put)?;
                    }
                }
                Operation::RequestRange(range) => self.check_range(range)?,
                Operation::RequestDeleteRange(delete) => self.check_delete(delete)?,
            }
        }
        Ok(())
    }

    /// Requires read permission for every key attached to `lease`.
    ///
    /// # Errors
    /// Returns the error for the first unauthorized key.
    pub fn check_lease_read(&self, lease: &Lease) -> Result<(), Error> {
        self.check_lease(AccessKind::Read, lease)
    }

    /// Requires write permission for every key attached to `lease`, since revoking it deletes them.
    ///
    /// # Errors
    /// Returns the error for the first unauthorized key.
    pub fn check_lease_write(&self, lease: &Lease) -> Result<(), Error> {
        self.check_lease(AccessKind::Write, lease)
    }

    /// Authorizes a put, including its lease and `prev_kv` options.
    pub(crate) fn check_put(&self, request: &PutRequest) -> Result<(), Error> {
        self.check_keys(AccessKind::Write, &request.key, &[])?;
        // As in etcd, attaching a key to a lease requires permission to revoke that lease.
        self.check_lease_id(request.lease)?;
        if request.prev_kv { self.check_read(&request.key, &[]) } else { Ok(()) }
    }

    /// Authorizes a delete, including its `prev_kv` option.
    pub(crate) fn check_delete(&self, request: &DeleteRangeRequest) -> Result<(), Error> {
        let DeleteRangeRequest { key, range_end, prev_kv } = request;
        self.check_keys(AccessKind::Write, key, range_end)?;
        if *prev_kv { self.check_read(key, range_end) } else { Ok(()) }
    }

    /// Requires permission to revoke lease `id`. Passes if the lease does not exist.
    pub(crate) fn check_lease_id(&self, id: i64) -> Result<(), Error> {
        if !self.auth.is_enabled {
            return Ok(());
        }
        self.leases.get(id).map_or(Ok(()), |lease| self.check_lease_write(&lease))
    }

    /// Authorizes an Auth service request. Most require `root`, but users may read their own user
    /// record and their own roles.
    pub(crate) fn check_auth(&self, request: &AuthOperation) -> Result<(), Error> {
        match request {
            AuthOperation::Status | AuthOperation::Authenticate(_) => Ok(()),
            AuthOperation::UserGet(request) if request.name == self.user.name => Ok(()),
            AuthOperation::RoleGet(request) if self.has_role(&request.role) => Ok(()),
            AuthOperation::Enable
            | AuthOperation::Disable
            | AuthOperation::UserAdd(_)
            | AuthOperation::UserDelete(_)
            | AuthOperation::UserChangePassword(_)
            | AuthOperation::UserGrantRole(_)
            | AuthOperation::UserGet(_)
            | AuthOperation::UserRevokeRole(_)
            | AuthOperation::RoleAdd(_)
            | AuthOperation::RoleGrantPermission(_)
            | AuthOperation::RoleGet(_)
            | AuthOperation::RoleRevokePermission(_)
            | AuthOperation::RoleDelete(_)
            | AuthOperation::UserList
            | AuthOperation::RoleList => self.check_root(),
        }
    }

    /// Authorizes the auth request in `entry`. Entries of other kinds pass.
    ///
    /// # Errors
    /// Fails if the request requires the `root` role and the user lacks it.
    pub fn check_auth_entry(&self, entry: &InternalRaftRequest) -> Result<(), Error> {
        AuthOperation::of(entry.clone()).map_or(Ok(()), |request| self.check_auth(&request))
    }

    /// Authorizes a range, put, delete or transaction.
    ///
    /// # Errors
    /// Fails if the user is anonymous, has a stale auth revision or lacks a required permission.
    pub fn check_operation(&self, operation: &Operation) -> Result<(), Error> {
        match operation {
            Operation::RequestRange(range) => self.check_range(range),
            Operation::RequestPut(put) => self.check_put(put),
            Operation::RequestDeleteRange(delete) => self.check_delete(delete),
            Operation::RequestTxn(txn) => self.check_txn(txn),
        }
    }

    /// Requires `kind` access to every key attached to `lease`.
    fn check_lease(&self, kind: AccessKind, lease: &Lease) -> Result<(), Error> {
        // Skip the scan for `root`: a lease may have many keys.
        if self.check_root().is_ok() {
            return Ok(());
        }
        lease.keys().try_for_each(|key| self.check_keys(kind, &key, &[]))
    }

    /// Requires `kind` access to the whole key range, which several roles may cover together.
    fn check_keys(&self, kind: AccessKind, key: &[u8], range_end: &[u8]) -> Result<(), Error> {
        if !self.auth.is_enabled {
            return Ok(());
        }
        // Only an anonymous request has auth revision 0.
        if self.user.auth_revision == 0 {
            return Err(Error::UserEmpty);
        }
        self.check_revision()?;

        let user = self.auth.users.get(self.user.name.as_str()).ok_or(Error::PermissionDenied)?;
        let ranges = self.auth.roles_of(user).map(|role| match kind {
            AccessKind::Read => &role.reads,
            AccessKind::Write => &role.writes,
        });
        let is_allowed = user.is_root() || PermissionRanges::cover(&ranges, key, range_end);
        if is_allowed { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    fn has_role(&self, role: &str) -> bool {
        let user = self.auth.users.get(self.user.name.as_str());
        user.is_some_and(|user| user.row.roles.iter().any(|name| name == role))
    }
}
