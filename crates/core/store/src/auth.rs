//! Replicated authentication state: users, roles and permissions.
//!
//! `change` applies auth entries with the same checks and results as etcd. Every change increments
//! the auth revision. Every request carries the revision at which it was authenticated, so a client
//! cannot use permissions that were revoked in the meantime. [`PermissionChecker`] authorizes a
//! request against the union of the key ranges of the user's roles. The `quoin-auth` crate verifies
//! passwords and issues tokens on the member that serves the client.
//!
//! Several of etcd's advisories come from handlers that checked another form of a request than they
//! executed, so all checks are here, on the decoded request. Writes are checked when they are
//! applied: before the proposal, a lagging member could deny a permission that was just granted.
//!
//! Invariants:
//! - A role's cached ranges match its permissions. Nothing is cached per user, so the cost of
//!   changing a role is independent of the number of users.
//! - A user's roles are sorted by name, and a role's permissions by key.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quoin_api::authpb;

mod access;
mod change;
mod ranges;
mod redact;
mod request;
#[cfg(test)]
mod tests;

pub use access::{PermissionChecker, RequestUser};
pub use change::{AuthChange, AuthReply};
use ranges::PermissionRanges;
pub use redact::without_secrets;
pub(crate) use request::AuthOperation;

/// Name of both the administrator user and the role that has all permissions.
pub(crate) const ROOT: &str = "root";
/// The initial auth revision, as in etcd.
const FIRST_REVISION: u64 = 1;

/// Users, roles and permissions. Cheap to clone.
#[derive(Clone, Debug, PartialEq)]
pub struct Auth {
    is_enabled: bool,
    revision: u64,
    users: Arc<BTreeMap<Arc<str>, Arc<StoredUser>>>,
    roles: Arc<BTreeMap<Arc<str>, Arc<StoredRole>>>,
}

#[derive(Clone, Debug, PartialEq)]
struct StoredUser {
    row: authpb::User,
}

/// A role, with the readable and writable key ranges derived from its permissions.
#[derive(Clone, Debug, PartialEq)]
struct StoredRole {
    row: authpb::Role,
    reads: PermissionRanges,
    writes: PermissionRanges,
}

/// A user's password credential.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Password {
    /// The user cannot authenticate with a password.
    None,
    /// The bcrypt hash of the password.
    Hash(Bytes),
}

impl Default for Auth {
    fn default() -> Self {
        Self {
            is_enabled: false,
            revision: FIRST_REVISION,
            users: Arc::default(),
            roles: Arc::default(),
        }
    }
}

impl Auth {
    /// Builds the auth state from stored rows. Returns `None` if a name is duplicated or not UTF-8.
    pub(crate) fn restored(
        is_enabled: bool,
        revision: u64,
        users: Vec<authpb::User>,
        roles: Vec<authpb::Role>,
    ) -> Option<Self> {
        // etcd initializes the revision when it first opens the auth store, so a file may contain
        // 0.
        let revision = revision.max(FIRST_REVISION);
        let mut auth = Self { is_enabled, revision, ..Self::default() };

        for role in roles {
            let name = Arc::from(std::str::from_utf8(&role.name).ok()?);
            let role = Arc::new(StoredRole::new(role));
            if Arc::make_mut(&mut auth.roles).insert(name, role).is_some() {
                return None;
            }
        }

        for row in users {
            let name = Arc::from(std::str::from_utf8(&row.name).ok()?);
            if Arc::make_mut(&mut auth.users).insert(name, Arc::new(StoredUser { row })).is_some() {
                return None;
            }
        }
        Some(auth)
    }

    /// Returns whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns the auth revision, which starts at 1 and increments on every auth change.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the password credential of user `name`, or `None` if the user does not exist.
    pub fn password(&self, name: &str) -> Option<Password> {
        let row = &self.users.get(name)?.row;
        Some(match row.options {
            Some(options) if options.no_password => Password::None,
            _ => Password::Hash(row.password.clone()),
        })
    }

    /// Returns the keys that user `name` may write, as disjoint `(key, range_end)` pairs.
    pub fn writable_ranges(&self, name: &str) -> Vec<(&[u8], &[u8])> {
        match self.users.get(name) {
            Some(user) if user.is_root() => vec![(b"\0", b"\0")],
            Some(user) => PermissionRanges::union(self.roles_of(user).map(|role| &role.writes)),
            None => Vec::new(),
        }
    }

    /// Returns all users, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = &authpb::User> {
        self.users.values().map(|user| &user.row)
    }

    /// Returns all roles, sorted by name.
    pub fn roles(&self) -> impl Iterator<Item = &authpb::Role> {
        self.roles.values().map(|role| &role.row)
    }

    /// Returns the user's roles that exist. The `root` role can be granted without being created.
    fn roles_of<'a>(
        &'a self,
        user: &'a StoredUser,
    ) -> impl Iterator<Item = &'a StoredRole> + Clone {
        user.row.roles.iter().filter_map(|role| self.roles.get(role.as_str())).map(|role| &**role)
    }
}

impl StoredRole {
    fn new(row: authpb::Role) -> Self {
        let reads = PermissionRanges::reads(row.key_permission.iter());
        let writes = PermissionRanges::writes(row.key_permission.iter());
        Self { row, reads, writes }
    }
}

impl StoredUser {
    fn is_root(&self) -> bool {
        self.row.roles.iter().any(|role| role == ROOT)
    }
}
