//! Users, roles and what they may do, as the cluster has agreed.
//!
//! Entries change them (`change`), in the order and with the outcomes of etcd: the revision counts
//! the changes, and every request names the one at which it was made, so that nobody acts on rights
//! that were taken away meanwhile. [`Access`] decides about requests (`access`) by the ranges of
//! keys that all roles of a user give together (`ranges`).
//!
//! Invariants:
//! - The ranges that are kept for a role are those of its permissions. Nothing is derived per user,
//!   so changing a role costs the same for any number of users.
//! - The roles of a user, and the permissions of a role by their keys, are sorted.
//!
//! Not here: who a client is. Passwords are checked, and tokens given out, by the member that the
//! client talks to.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quoin_api::authpb;

mod access;
mod change;
mod ranges;
mod request;
#[cfg(test)]
mod tests;

pub use access::{Access, RequestUser};
pub use change::{AuthChange, AuthReply};
use ranges::Ranges;
pub(crate) use request::AuthRequest;

/// The user that nobody can lock out, and the role that may do everything.
pub(crate) const ROOT: &str = "root";
/// The revision before the first change, as in etcd.
const FIRST_REVISION: u64 = 1;

/// Users, roles and permissions. Cloning them copies pointers.
#[derive(Clone, Debug, PartialEq)]
pub struct Auth {
    is_enabled: bool,
    revision: u64,
    users: Arc<BTreeMap<Arc<str>, Arc<User>>>,
    roles: Arc<BTreeMap<Arc<str>, Arc<Role>>>,
}

#[derive(Clone, Debug, PartialEq)]
struct User {
    row: authpb::User,
}

/// A role, and the keys that its permissions cover.
#[derive(Clone, Debug, PartialEq)]
struct Role {
    row: authpb::Role,
    reads: Ranges,
    writes: Ranges,
}

/// How a user shows who it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Password {
    /// Not by a password.
    None,
    /// By the password with this bcrypt hash.
    Hash(Bytes),
}

impl Default for Auth {
    fn default() -> Self {
        let (users, roles) = Default::default();
        Self { is_enabled: false, revision: FIRST_REVISION, users, roles }
    }
}

impl Auth {
    /// Users and roles as they were kept. Returns nothing if a name is no text or comes twice.
    pub(crate) fn restored(
        is_enabled: bool,
        revision: u64,
        users: Vec<authpb::User>,
        roles: Vec<authpb::Role>,
    ) -> Option<Self> {
        // etcd begins to count when it first looks, so a file may have no revision yet.
        let revision = revision.max(FIRST_REVISION);
        let mut auth = Self { is_enabled, revision, ..Self::default() };
        for role in roles {
            let name = Arc::from(std::str::from_utf8(&role.name).ok()?);
            if Arc::make_mut(&mut auth.roles).insert(name, Arc::new(Role::new(role))).is_some() {
                return None;
            }
        }
        for row in users {
            let name = Arc::from(std::str::from_utf8(&row.name).ok()?);
            if Arc::make_mut(&mut auth.users).insert(name, Arc::new(User { row })).is_some() {
                return None;
            }
        }
        Some(auth)
    }

    /// Whether requests need a user.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// How often users, roles or permissions have changed, and 1.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// How the user with a name shows who it is; nothing if there is none.
    pub fn password(&self, name: &str) -> Option<Password> {
        let row = &self.users.get(name)?.row;
        Some(match row.options {
            Some(options) if options.no_password => Password::None,
            _ => Password::Hash(row.password.clone()),
        })
    }

    /// The keys that a user may write, as `key` and `range_end` of disjoint ranges.
    pub fn writable_ranges(&self, name: &str) -> Vec<(&[u8], &[u8])> {
        match self.users.get(name) {
            Some(user) if user.is_root() => vec![(b"\0", b"\0")],
            Some(user) => Ranges::union(self.roles_of(user).map(|role| &role.writes)),
            None => Vec::new(),
        }
    }

    /// All users, by name.
    pub(crate) fn users(&self) -> impl Iterator<Item = &authpb::User> {
        self.users.values().map(|user| &user.row)
    }

    /// All roles, by name.
    pub(crate) fn roles(&self) -> impl Iterator<Item = &authpb::Role> {
        self.roles.values().map(|role| &role.row)
    }

    fn roles_of<'a>(&'a self, user: &'a User) -> impl Iterator<Item = &'a Role> + Clone {
        user.row.roles.iter().filter_map(|role| self.roles.get(role.as_str())).map(|role| &**role)
    }
}

impl Role {
    fn new(row: authpb::Role) -> Self {
        let permissions = || row.key_permission.iter();
        let (reads, writes) = (Ranges::reads(permissions()), Ranges::writes(permissions()));
        Self { row, reads, writes }
    }
}

impl User {
    fn is_root(&self) -> bool {
        self.row.roles.iter().any(|role| role == ROOT)
    }
}
