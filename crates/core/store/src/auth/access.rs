//! Who may do what: the one place that decides about requests.
//!
//! It looks at the request that is carried out, with all operations in it, and never at another
//! form of it. What is not listed is not allowed.

use std::collections::BTreeSet;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, TxnRequest,
};

use super::{Auth, AuthRequest, Ranges, User};
use crate::lease::{Lease, Leases};

/// Who makes a request: the name, and the revision of users and roles at which the member that took
/// the request knew who it is. Nobody has an empty name and revision 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestUser {
    /// The name of the user.
    pub name: String,
    /// The revision.
    pub auth_revision: u64,
}

/// What somebody may do, at one state of users, roles and leases.
#[derive(Clone, Copy)]
pub struct Access<'a> {
    auth: &'a Auth,
    leases: &'a Leases,
    user: &'a RequestUser,
}

/// What is done to keys.
#[derive(Clone, Copy)]
enum Use {
    Read,
    Write,
}

impl<'a> Access<'a> {
    pub(crate) fn new(auth: &'a Auth, leases: &'a Leases, user: &'a RequestUser) -> Self {
        Self { auth, leases, user }
    }

    /// Whether the user may do what needs the role `root`. It counts whatever revision the request
    /// was made at, as in etcd.
    ///
    /// # Errors
    /// If not.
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

    /// Whether users and roles are those at which it was known who makes the request. Nobody has no
    /// such revision, and may do what needs no user.
    ///
    /// # Errors
    /// If they have changed.
    pub fn check_revision(&self) -> Result<(), Error> {
        let is_old = self.auth.is_enabled
            && self.user.auth_revision != 0
            && self.user.auth_revision < self.auth.revision;
        if is_old { Err(Error::AuthOldRevision) } else { Ok(()) }
    }

    /// Whether the keys of a range may be read. `range_end` is as in requests.
    ///
    /// # Errors
    /// If not.
    pub fn check_read(&self, key: &[u8], range_end: &[u8]) -> Result<(), Error> {
        self.check_keys(Use::Read, key, range_end)
    }

    /// Whether a range may be answered.
    ///
    /// # Errors
    /// If not.
    pub fn check_range(&self, request: &RangeRequest) -> Result<(), Error> {
        self.check_read(&request.key, &request.range_end)
    }

    /// Whether a transaction may be run. Both branches count, whichever would be taken: who may not
    /// read a key must not learn about it from a comparison either.
    ///
    /// # Errors
    /// If not.
    pub fn check_txn(&self, request: &TxnRequest) -> Result<(), Error> {
        if !self.auth.is_enabled {
            return Ok(());
        }
        self.check_nested(request, &mut BTreeSet::new())
    }

    /// `leases` are those that have passed. Each is checked once, because that walks all its keys.
    fn check_nested(&self, request: &TxnRequest, leases: &mut BTreeSet<i64>) -> Result<(), Error> {
        for compare in &request.compare {
            self.check_read(&compare.key, &compare.range_end)?;
        }
        let operations = request.success.iter().chain(&request.failure);
        // An empty operation does nothing.
        let mut operations = operations.filter_map(|operation| operation.request.as_ref());
        operations.try_for_each(|operation| match operation {
            Operation::RequestTxn(txn) => self.check_nested(txn, leases),
            Operation::RequestPut(put) if put.lease != 0 && !leases.insert(put.lease) => {
                self.check_put(&PutRequest { lease: 0, ..put.clone() })
            }
            Operation::RequestPut(_)
            | Operation::RequestRange(_)
            | Operation::RequestDeleteRange(_) => self.check_operation(operation),
        })
    }

    /// Whether the keys that end with a lease may be read.
    ///
    /// # Errors
    /// If not.
    pub fn check_lease_read(&self, lease: &Lease) -> Result<(), Error> {
        self.check_lease(Use::Read, lease)
    }

    /// Whether the keys that end with a lease may be written, which is what its end does to them.
    ///
    /// # Errors
    /// If not.
    pub fn check_lease_write(&self, lease: &Lease) -> Result<(), Error> {
        self.check_lease(Use::Write, lease)
    }

    /// Whether a key may be put.
    pub(crate) fn check_put(&self, request: &PutRequest) -> Result<(), Error> {
        self.check_keys(Use::Write, &request.key, &[])?;
        // Who cannot end a lease would give away the end of the key.
        self.check_lease_id(request.lease)?;
        if request.prev_kv { self.check_read(&request.key, &[]) } else { Ok(()) }
    }

    /// Whether keys may be deleted.
    pub(crate) fn check_delete(&self, request: &DeleteRangeRequest) -> Result<(), Error> {
        let DeleteRangeRequest { key, range_end, prev_kv } = request;
        self.check_keys(Use::Write, key, range_end)?;
        if *prev_kv { self.check_read(key, range_end) } else { Ok(()) }
    }

    /// Whether a lease may be ended.
    pub(crate) fn check_lease_id(&self, id: i64) -> Result<(), Error> {
        if !self.auth.is_enabled {
            return Ok(());
        }
        self.leases.get(id).map_or(Ok(()), |lease| self.check_lease_write(&lease))
    }

    /// Whether users and roles may be changed or looked at. Everybody may see the own roles, and
    /// what these allow.
    pub(crate) fn check_auth(&self, request: &AuthRequest) -> Result<(), Error> {
        match request {
            AuthRequest::Status | AuthRequest::Authenticate(_) => Ok(()),
            AuthRequest::UserGet(request) if request.name == self.user.name => Ok(()),
            AuthRequest::RoleGet(request) if self.has_role(&request.role) => Ok(()),
            AuthRequest::Enable
            | AuthRequest::Disable
            | AuthRequest::UserAdd(_)
            | AuthRequest::UserDelete(_)
            | AuthRequest::UserChangePassword(_)
            | AuthRequest::UserGrantRole(_)
            | AuthRequest::UserGet(_)
            | AuthRequest::UserRevokeRole(_)
            | AuthRequest::RoleAdd(_)
            | AuthRequest::RoleGrantPermission(_)
            | AuthRequest::RoleGet(_)
            | AuthRequest::RoleRevokePermission(_)
            | AuthRequest::RoleDelete(_)
            | AuthRequest::UserList
            | AuthRequest::RoleList => self.check_root(),
        }
    }

    /// Whether an entry about users and roles would be carried out.
    ///
    /// # Errors
    /// If not.
    pub fn check_auth_entry(&self, entry: &InternalRaftRequest) -> Result<(), Error> {
        AuthRequest::of(entry.clone()).map_or(Ok(()), |request| self.check_auth(&request))
    }

    /// Whether any operation on keys may be run.
    ///
    /// # Errors
    /// If not.
    pub fn check_operation(&self, operation: &Operation) -> Result<(), Error> {
        match operation {
            Operation::RequestRange(range) => self.check_range(range),
            Operation::RequestPut(put) => self.check_put(put),
            Operation::RequestDeleteRange(delete) => self.check_delete(delete),
            Operation::RequestTxn(txn) => self.check_txn(txn),
        }
    }

    fn check_lease(&self, way: Use, lease: &Lease) -> Result<(), Error> {
        // First, because a lease may have many keys.
        if self.check_root().is_ok() {
            return Ok(());
        }
        lease.keys().try_for_each(|key| self.check_keys(way, &key, &[]))
    }

    fn check_keys(&self, way: Use, key: &[u8], range_end: &[u8]) -> Result<(), Error> {
        if !self.auth.is_enabled {
            return Ok(());
        }
        if self.user.auth_revision == 0 {
            return Err(Error::UserEmpty);
        }
        self.check_revision()?;
        let user = self.auth.users.get(self.user.name.as_str());
        let may = |user: &User| {
            let ranges = self.auth.roles_of(user).map(|role| match way {
                Use::Read => &role.reads,
                Use::Write => &role.writes,
            });
            user.is_root() || Ranges::cover(&ranges, key, range_end)
        };
        let is_allowed = user.is_some_and(|user| may(user));
        if is_allowed { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    fn has_role(&self, role: &str) -> bool {
        let user = self.auth.users.get(self.user.name.as_str());
        user.is_some_and(|user| user.row.roles.iter().any(|name| name == role))
    }
}
