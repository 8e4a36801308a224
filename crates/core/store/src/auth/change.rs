//! What requests do to users and roles, with the outcomes of etcd.
//!
//! Every change counts one revision, but for that which turns auth on. A request that is refused,
//! or that asks for what is there already, counts none.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quoin_api::authpb::permission::Type;
use quoin_api::authpb::{Permission, Role, User, UserAddOptions};
use quoin_api::error::Error;
use quoin_api::etcdserverpb::{
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest,
    InternalAuthenticateRequest,
};
use sha1::{Digest as _, Sha1};

use super::{Auth, AuthRequest, Password, ROOT, ranges};

/// The work that the hash of a password takes if the entry has the password itself.
const BCRYPT_COST: u32 = 10;
/// The same in the units of [`Store::replay_work`](crate::Store::replay_work).
const BCRYPT_WORK: usize = 50_000;

/// The answer to a request about users and roles.
#[derive(Clone, Debug, PartialEq)]
pub enum AuthReply {
    /// It was done.
    Done,
    /// Whether requests need a user, and the revision of users and roles.
    Status {
        /// Whether they do.
        is_enabled: bool,
        /// The revision.
        revision: u64,
    },
    /// The user gets a token, which the member makes that was asked.
    Authenticated {
        /// Index of the entry.
        index: u64,
        /// The revision of users and roles at which the user was known.
        revision: u64,
    },
    /// Names of users or roles.
    Names(Vec<String>),
    /// What a role lets its users do.
    Permissions(Vec<Permission>),
}

/// What an entry did to users and roles, for those who know clients by them.
#[derive(Clone, Debug, PartialEq)]
pub enum AuthChange {
    /// Requests need a user from now on.
    Enabled,
    /// They do not any more.
    Disabled,
    /// A leader's state took the place of this one, and changes may have been missed.
    Replaced,
    /// A user gets a token that begins with this text.
    Authenticated {
        /// The name of the user.
        user: String,
        /// The beginning of the token; empty if the token says itself whose it is.
        token_prefix: String,
        /// Index of the entry.
        index: u64,
    },
    /// There is a new user.
    UserAdded(String),
    /// A user with these roles is gone.
    UserDeleted(String, Vec<String>),
    /// A user with these roles has another password.
    PasswordChanged(String, Vec<String>),
    /// A user got a role, and has these now.
    RoleGranted(String, String, Vec<String>),
    /// A user lost a role, and had these before.
    RoleRevoked(String, String, Vec<String>),
    /// There is a new role.
    RoleAdded(String),
    /// A role is gone.
    RoleDeleted(String),
    /// A role has a permission.
    PermissionGranted(String, Permission),
    /// A role lost the permission for these keys.
    PermissionRevoked(String, Permission),
}

/// What became of a request, unless it was refused.
pub(crate) type Changed = Result<(AuthReply, Option<AuthChange>), Error>;

/// What a request has changed, if anything.
type Change = Result<Option<AuthChange>, Error>;

impl Auth {
    /// Carries out a request that its user may make, in the entry at `index`. Views hold the state
    /// as it was, so that a change makes a copy.
    pub(crate) fn run(auth: &mut Arc<Self>, index: u64, request: AuthRequest) -> Changed {
        let found = match request {
            AuthRequest::Authenticate(request) => return auth.authenticate(index, request),
            AuthRequest::Status => {
                AuthReply::Status { is_enabled: auth.is_enabled, revision: auth.revision }
            }
            AuthRequest::UserGet(request) => AuthReply::Names(auth.user(&request.name)?.roles),
            AuthRequest::RoleGet(request) => {
                let permissions = auth.permissions(&request.role)?;
                let is_root = request.role == ROOT;
                AuthReply::Permissions(if is_root { vec![all()] } else { permissions })
            }
            AuthRequest::UserList => AuthReply::Names(names(auth.users.keys())),
            AuthRequest::RoleList => AuthReply::Names(names(auth.roles.keys())),
            change => return Arc::make_mut(auth).change(index, change),
        };
        Ok((found, None))
    }

    /// Estimates what a request costs; see [`Store::replay_work`](crate::Store::replay_work).
    pub(crate) fn work(&self, request: &AuthRequest) -> usize {
        let permissions =
            |role: &str| self.roles.get(role).map_or(0, |role| role.row.key_permission.len());
        let hashing = |password: &str, hashed: &str| {
            if password.is_empty() || !hashed.is_empty() { 0 } else { BCRYPT_WORK }
        };
        match request {
            AuthRequest::UserAdd(it) => hashing(&it.password, &it.hashed_password),
            AuthRequest::UserChangePassword(it) => hashing(&it.password, &it.hashed_password),
            AuthRequest::RoleGrantPermission(request) => permissions(&request.name),
            AuthRequest::RoleRevokePermission(request) => permissions(&request.role),
            AuthRequest::RoleGet(request) => permissions(&request.role),
            AuthRequest::RoleDelete(_) | AuthRequest::UserList => self.users.len(),
            AuthRequest::RoleList => self.roles.len(),
            AuthRequest::Enable
            | AuthRequest::Disable
            | AuthRequest::Status
            | AuthRequest::Authenticate(_)
            | AuthRequest::UserDelete(_)
            | AuthRequest::UserGet(_)
            | AuthRequest::UserGrantRole(_)
            | AuthRequest::UserRevokeRole(_)
            | AuthRequest::RoleAdd(_) => 0,
        }
    }

    fn change(&mut self, index: u64, request: AuthRequest) -> Changed {
        let change = match request {
            AuthRequest::Enable => self.enable(),
            AuthRequest::Disable => Ok(self.disable()),
            AuthRequest::UserAdd(request) => self.add_user(index, request),
            AuthRequest::UserDelete(request) => self.delete_user(request.name),
            AuthRequest::UserChangePassword(request) => self.change_password(index, request),
            AuthRequest::UserGrantRole(request) => self.grant_role(request),
            AuthRequest::UserRevokeRole(request) => self.revoke_role(request),
            AuthRequest::RoleAdd(request) => self.add_role(request.name),
            AuthRequest::RoleGrantPermission(request) => self.grant_permission(request),
            AuthRequest::RoleRevokePermission(request) => self.revoke_permission(request),
            AuthRequest::RoleDelete(request) => self.delete_role(request.role),
            AuthRequest::Authenticate(_)
            | AuthRequest::Status
            | AuthRequest::UserGet(_)
            | AuthRequest::RoleGet(_)
            | AuthRequest::UserList
            | AuthRequest::RoleList => Ok(None),
        }?;
        // Turning authentication on leaves the revision as it is, as in etcd.
        let is_counted = change.as_ref().is_some_and(|change| *change != AuthChange::Enabled);
        self.revision += u64::from(is_counted);
        Ok((AuthReply::Done, change))
    }

    fn authenticate(&self, index: u64, request: InternalAuthenticateRequest) -> Changed {
        if !self.is_enabled {
            return Err(Error::AuthNotEnabled);
        }
        // The password was checked by the member that proposed the entry.
        match self.password(&request.name) {
            None | Some(Password::None) => return Err(Error::AuthFailed),
            Some(Password::Hash(_)) => {}
        }
        let InternalAuthenticateRequest { name: user, simple_token: token_prefix, .. } = request;
        let reply = AuthReply::Authenticated { index, revision: self.revision };
        Ok((reply, Some(AuthChange::Authenticated { user, token_prefix, index })))
    }

    fn enable(&mut self) -> Change {
        if self.is_enabled {
            return Ok(None);
        }
        // Without them nobody could turn it off.
        let root = self.users.get(ROOT).ok_or(Error::RootUserNotExist)?;
        if !root.is_root() {
            return Err(Error::RootRoleNotExist);
        }
        self.is_enabled = true;
        Ok(Some(AuthChange::Enabled))
    }

    fn disable(&mut self) -> Option<AuthChange> {
        std::mem::take(&mut self.is_enabled).then_some(AuthChange::Disabled)
    }

    fn add_user(&mut self, index: u64, request: AuthUserAddRequest) -> Change {
        let AuthUserAddRequest { name, password, options, hashed_password } = request;
        if name.is_empty() {
            return Err(Error::UserEmpty);
        }
        if self.users.contains_key(name.as_str()) {
            return Err(Error::UserAlreadyExists);
        }
        let options = options.unwrap_or(UserAddOptions { no_password: false });
        let password = match options.no_password {
            true => Bytes::new(),
            false => hash_of(index, &name, &password, &hashed_password)?,
        };
        let row = User { name: Bytes::from(name.clone()), password, ..User::default() };
        self.set_user(User { options: Some(options), ..row });
        Ok(Some(AuthChange::UserAdded(name)))
    }

    fn delete_user(&mut self, name: String) -> Change {
        if self.is_enabled && name == ROOT {
            return Err(Error::InvalidAuthManagement);
        }
        let user =
            Arc::make_mut(&mut self.users).remove(name.as_str()).ok_or(Error::UserNotFound)?;
        Ok(Some(AuthChange::UserDeleted(name, user.row.roles.clone())))
    }

    fn change_password(&mut self, index: u64, request: AuthUserChangePasswordRequest) -> Change {
        let AuthUserChangePasswordRequest { name, password, hashed_password } = request;
        let mut row = self.user(&name)?;
        // A user without a password does not get one.
        let has_none = row.options.is_some_and(|options| options.no_password);
        row.password = match has_none {
            true => Bytes::new(),
            false => hash_of(index, &name, &password, &hashed_password)?,
        };
        let roles = row.roles.clone();
        self.set_user(row);
        Ok(Some(AuthChange::PasswordChanged(name, roles)))
    }

    fn grant_role(&mut self, request: AuthUserGrantRoleRequest) -> Change {
        let AuthUserGrantRoleRequest { user: name, role } = request;
        let mut row = self.user(&name)?;
        // The role `root` may be given before it exists.
        if role != ROOT && !self.roles.contains_key(role.as_str()) {
            return Err(Error::RoleNotFound);
        }
        if row.roles.contains(&role) {
            return Ok(None);
        }
        row.roles.push(role.clone());
        row.roles.sort();
        let roles = row.roles.clone();
        self.set_user(row);
        Ok(Some(AuthChange::RoleGranted(name, role, roles)))
    }

    fn revoke_role(&mut self, request: AuthUserRevokeRoleRequest) -> Change {
        let AuthUserRevokeRoleRequest { name, role } = request;
        if self.is_enabled && name == ROOT && role == ROOT {
            return Err(Error::InvalidAuthManagement);
        }
        let mut row = self.user(&name)?;
        let before = row.roles.clone();
        row.roles.retain(|granted| *granted != role);
        if row.roles.len() == before.len() {
            return Err(Error::RoleNotGranted);
        }
        self.set_user(row);
        Ok(Some(AuthChange::RoleRevoked(name, role, before)))
    }

    fn add_role(&mut self, name: String) -> Change {
        if name.is_empty() {
            return Err(Error::RoleEmpty);
        }
        if self.roles.contains_key(name.as_str()) {
            return Err(Error::RoleAlreadyExists);
        }
        self.set_role(&name, Vec::new());
        Ok(Some(AuthChange::RoleAdded(name)))
    }

    fn delete_role(&mut self, name: String) -> Change {
        if self.is_enabled && name == ROOT {
            return Err(Error::InvalidAuthManagement);
        }
        Arc::make_mut(&mut self.roles).remove(name.as_str()).ok_or(Error::RoleNotFound)?;
        for mut row in self.users_with(&name) {
            row.roles.retain(|granted| *granted != name);
            self.set_user(row);
        }
        Ok(Some(AuthChange::RoleDeleted(name)))
    }

    fn grant_permission(&mut self, request: AuthRoleGrantPermissionRequest) -> Change {
        let AuthRoleGrantPermissionRequest { name, perm } = request;
        let given = perm.ok_or(Error::PermissionNotGiven)?;
        if !ranges::is_valid(&given.key, &given.range_end) {
            return Err(Error::InvalidAuthManagement);
        }
        let mut permissions = self.permissions(&name)?;
        // As in etcd, only the first permission that begins at the key is looked at.
        let at = permissions.partition_point(|it| it.key < given.key);
        let same = |it: &&mut Permission| it.key == given.key && it.range_end == given.range_end;
        match permissions.get_mut(at).filter(same) {
            Some(permission) => permission.perm_type = given.perm_type,
            None => {
                let after = permissions.partition_point(|it| it.key <= given.key);
                permissions.insert(after, given.clone());
            }
        }
        self.set_role(&name, permissions);
        Ok(Some(AuthChange::PermissionGranted(name, given)))
    }

    fn revoke_permission(&mut self, request: AuthRoleRevokePermissionRequest) -> Change {
        let AuthRoleRevokePermissionRequest { role, key, range_end } = request;
        let mut permissions = self.permissions(&role)?;
        let before = permissions.len();
        permissions.retain(|it| it.key != key || it.range_end != range_end);
        if permissions.len() == before {
            return Err(Error::PermissionNotGranted);
        }
        self.set_role(&role, permissions);
        let revoked = Permission { key, range_end, ..Permission::default() };
        Ok(Some(AuthChange::PermissionRevoked(role, revoked)))
    }

    fn user(&self, name: &str) -> Result<User, Error> {
        self.users.get(name).map(|user| user.row.clone()).ok_or(Error::UserNotFound)
    }

    fn permissions(&self, role: &str) -> Result<Vec<Permission>, Error> {
        self.roles.get(role).map(|role| role.row.key_permission.clone()).ok_or(Error::RoleNotFound)
    }

    /// The users that have a role.
    fn users_with(&self, role: &str) -> Vec<User> {
        let users = self.users.values().map(|user| &user.row);
        users.filter(|row| row.roles.iter().any(|granted| granted == role)).cloned().collect()
    }

    fn set_user(&mut self, row: User) {
        let name = String::from_utf8_lossy(&row.name).as_ref().into();
        Arc::make_mut(&mut self.users).insert(name, Arc::new(super::User { row }));
    }

    fn set_role(&mut self, name: &str, key_permission: Vec<Permission>) {
        let role = Role { name: Bytes::copy_from_slice(name.as_bytes()), key_permission };
        Arc::make_mut(&mut self.roles).insert(name.into(), Arc::new(super::Role::new(role)));
    }
}

fn names<'a>(names: impl Iterator<Item = &'a Arc<str>>) -> Vec<String> {
    names.map(|name| name.to_string()).collect()
}

/// What the role `root` may do.
fn all() -> Permission {
    let range_end = Bytes::from_static(&[0]);
    Permission { perm_type: Type::Readwrite.into(), key: Bytes::new(), range_end }
}

/// Returns the hash that an entry brings for a password.
fn hash_of(index: u64, name: &str, password: &str, hashed: &str) -> Result<Bytes, Error> {
    if password.is_empty() || !hashed.is_empty() {
        return STANDARD.decode(hashed).map(Bytes::from).map_err(|_| Error::NoPasswordUser);
    }
    // An etcd before 3.5 writes the password itself into the log, and each member makes a hash of
    // its own. Ours must have the same, so the salt is made from the entry: no other one has it.
    let digest = Sha1::new().chain_update(index.to_be_bytes()).chain_update(name).finalize();
    let mut salt = [0; 16];
    salt.copy_from_slice(&digest[..16]);
    let parts = bcrypt::hash_with_salt(password, BCRYPT_COST, salt);
    let parts = parts.map_err(|_| Error::NoPasswordUser)?;
    Ok(parts.format_for_version(bcrypt::Version::TwoA).into())
}
