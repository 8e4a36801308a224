//! Applies Auth service requests to users and roles, with the same results as etcd.
//!
//! Every change increments the auth revision, except enabling authentication. Rejected and no-op
//! requests leave the revision unchanged.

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

use super::{Auth, AuthOperation, Password, ROOT, ranges};

/// The bcrypt cost used when a log entry carries a plaintext password.
const BCRYPT_COST: u32 = 10;
/// The cost of one bcrypt hash, in the units of [`Store::replay_work`](crate::Store::replay_work).
const BCRYPT_WORK: usize = 50_000;

/// The result of a successful Auth service request.
#[derive(Clone, Debug, PartialEq)]
pub enum AuthReply {
    /// The request succeeded and returns no data.
    Done,
    /// The response to `AuthStatus`.
    Status {
        /// Whether authentication is enabled.
        is_enabled: bool,
        /// The current auth revision.
        revision: u64,
    },
    /// Authentication succeeded. The member that received the request issues the token.
    Authenticated {
        /// Log index of the authenticate entry.
        index: u64,
        /// The auth revision at which the user was authenticated.
        revision: u64,
    },
    /// A list of user names or role names.
    Names(Vec<String>),
    /// The permissions of a role.
    Permissions(Vec<Permission>),
}

/// An auth state change caused by a log entry, reported to the code that manages tokens.
#[derive(Clone, Debug, PartialEq)]
pub enum AuthChange {
    /// Authentication was enabled.
    Enabled,
    /// Authentication was disabled.
    Disabled,
    /// A snapshot from the leader replaced the auth state, so individual changes may have been
    /// missed.
    Replaced,
    /// A user authenticated and is issued a token.
    Authenticated {
        /// The name of the user.
        user: String,
        /// Prefix of the simple token. Empty for self-contained tokens (JWT).
        token_prefix: String,
        /// Log index of the authenticate entry.
        index: u64,
    },
    /// The named user was added.
    UserAdded(String),
    /// A user was deleted. Contains the user's name and roles.
    UserDeleted(String, Vec<String>),
    /// A user's password changed. Contains the user's name and roles.
    PasswordChanged(String, Vec<String>),
    /// A role was granted. Contains the user, the role and the user's roles after the grant.
    RoleGranted(String, String, Vec<String>),
    /// A role was revoked. Contains the user, the role and the user's roles before the revocation.
    RoleRevoked(String, String, Vec<String>),
    /// The named role was added.
    RoleAdded(String),
    /// The named role was deleted.
    RoleDeleted(String),
    /// The named role was granted a permission.
    PermissionGranted(String, Permission),
    /// The named role lost its permission for a key range.
    PermissionRevoked(String, Permission),
}

/// The result of an auth request: the reply and the state change, if any.
pub(crate) type AuthRequestResult = Result<(AuthReply, Option<AuthChange>), Error>;

/// The result of an auth mutation. `Ok(None)` means that it was a no-op.
type AuthChangeResult = Result<Option<AuthChange>, Error>;

impl Auth {
    /// Executes an already authorized request from the entry at `index`. Mutations are
    /// copy-on-write, because views share the state.
    pub(crate) fn run(
        auth: &mut Arc<Self>,
        index: u64,
        request: AuthOperation,
    ) -> AuthRequestResult {
        let found = match request {
            AuthOperation::Authenticate(request) => return auth.authenticate(index, request),
            AuthOperation::Status => {
                AuthReply::Status { is_enabled: auth.is_enabled, revision: auth.revision }
            }
            AuthOperation::UserGet(request) => AuthReply::Names(auth.user(&request.name)?.roles),
            AuthOperation::RoleGet(request) => {
                let permissions = auth.permissions(&request.role)?;
                let is_root = request.role == ROOT;
                AuthReply::Permissions(if is_root { vec![root_permission()] } else { permissions })
            }
            AuthOperation::UserList => AuthReply::Names(names(auth.users.keys())),
            AuthOperation::RoleList => AuthReply::Names(names(auth.roles.keys())),
            change => return Arc::make_mut(auth).change(index, change),
        };
        Ok((found, None))
    }

    /// Estimates the cost of replaying `request`, in units of about one key change. See
    /// [`Store::replay_work`](crate::Store::replay_work).
    pub(crate) fn work(&self, request: &AuthOperation) -> usize {
        let permissions =
            |role: &str| self.roles.get(role).map_or(0, |role| role.row.key_permission.len());
        // Apply runs bcrypt only for a plaintext password, which etcd before 3.5 logs.
        let hashing = |password: &str, hashed: &str| {
            if password.is_empty() || !hashed.is_empty() { 0 } else { BCRYPT_WORK }
        };

        match request {
            AuthOperation::UserAdd(user) => hashing(&user.password, &user.hashed_password),
            AuthOperation::UserChangePassword(user) => {
                hashing(&user.password, &user.hashed_password)
            }
            AuthOperation::RoleGrantPermission(request) => permissions(&request.name),
            AuthOperation::RoleRevokePermission(request) => permissions(&request.role),
            AuthOperation::RoleGet(request) => permissions(&request.role),
            AuthOperation::RoleDelete(_) | AuthOperation::UserList => self.users.len(),
            AuthOperation::RoleList => self.roles.len(),
            AuthOperation::Enable
            | AuthOperation::Disable
            | AuthOperation::Status
            | AuthOperation::Authenticate(_)
            | AuthOperation::UserDelete(_)
            | AuthOperation::UserGet(_)
            | AuthOperation::UserGrantRole(_)
            | AuthOperation::UserRevokeRole(_)
            | AuthOperation::RoleAdd(_) => 0,
        }
    }

    /// Executes a mutation from the log entry at `index`. A no-op returns no change and keeps the
    /// auth revision.
    fn change(&mut self, index: u64, request: AuthOperation) -> AuthRequestResult {
        let change = match request {
            AuthOperation::Enable => self.enable(),
            AuthOperation::Disable => Ok(self.disable()),
            AuthOperation::UserAdd(request) => self.add_user(index, request),
            AuthOperation::UserDelete(request) => self.delete_user(request.name),
            AuthOperation::UserChangePassword(request) => self.change_password(index, request),
            AuthOperation::UserGrantRole(request) => self.grant_role(request),
            AuthOperation::UserRevokeRole(request) => self.revoke_role(request),
            AuthOperation::RoleAdd(request) => self.add_role(request.name),
            AuthOperation::RoleGrantPermission(request) => self.grant_permission(request),
            AuthOperation::RoleRevokePermission(request) => self.revoke_permission(request),
            AuthOperation::RoleDelete(request) => self.delete_role(request.role),
            AuthOperation::Authenticate(_)
            | AuthOperation::Status
            | AuthOperation::UserGet(_)
            | AuthOperation::RoleGet(_)
            | AuthOperation::UserList
            | AuthOperation::RoleList => Ok(None),
        }?;

        // As in etcd, enabling authentication does not increment the revision.
        if change.as_ref().is_some_and(|change| *change != AuthChange::Enabled) {
            self.revision = self.revision.saturating_add(1);
        }
        Ok((AuthReply::Done, change))
    }

    /// Applies the login at log index `index`. The state is unchanged; the returned change lets
    /// each member register the token.
    fn authenticate(&self, index: u64, request: InternalAuthenticateRequest) -> AuthRequestResult {
        if !self.is_enabled {
            return Err(Error::AuthNotEnabled);
        }

        // The proposing member has already verified the password.
        match self.password(&request.name) {
            None | Some(Password::None) => return Err(Error::AuthFailed),
            Some(Password::Hash(_)) => {}
        }

        let InternalAuthenticateRequest { name: user, simple_token: token_prefix, .. } = request;
        let reply = AuthReply::Authenticated { index, revision: self.revision };
        Ok((reply, Some(AuthChange::Authenticated { user, token_prefix, index })))
    }

    /// Enables authentication. Returns `Ok(None)` if it is already enabled.
    fn enable(&mut self) -> AuthChangeResult {
        if self.is_enabled {
            return Ok(None);
        }

        // Without a root user that has the root role, authentication could never be disabled again.
        let root = self.users.get(ROOT).ok_or(Error::RootUserNotExist)?;
        if !root.is_root() {
            return Err(Error::RootRoleNotExist);
        }

        self.is_enabled = true;
        Ok(Some(AuthChange::Enabled))
    }

    fn disable(&mut self) -> Option<AuthChange> {
        if !self.is_enabled {
            return None;
        }
        self.is_enabled = false;
        Some(AuthChange::Disabled)
    }

    /// Adds a user without roles. The entry's log `index` salts the hash of a plaintext password.
    fn add_user(&mut self, index: u64, request: AuthUserAddRequest) -> AuthChangeResult {
        let AuthUserAddRequest { name, password, options, hashed_password } = request;
        if name.is_empty() {
            return Err(Error::UserEmpty);
        }
        if self.users.contains_key(name.as_str()) {
            return Err(Error::UserAlreadyExists);
        }

        let options = options.unwrap_or(UserAddOptions { no_password: false });
        let password = if options.no_password {
            Bytes::new()
        } else {
            password_hash(index, &name, &password, &hashed_password)?
        };

        let row = User { name: Bytes::from(name.clone()), password, ..User::default() };
        self.set_user(User { options: Some(options), ..row });
        Ok(Some(AuthChange::UserAdded(name)))
    }

    fn delete_user(&mut self, name: String) -> AuthChangeResult {
        if self.is_enabled && name == ROOT {
            return Err(Error::InvalidAuthManagement);
        }

        let user =
            Arc::make_mut(&mut self.users).remove(name.as_str()).ok_or(Error::UserNotFound)?;
        Ok(Some(AuthChange::UserDeleted(name, user.row.roles.clone())))
    }

    /// Replaces a user's password. The entry's log `index` salts the hash of a plaintext password.
    fn change_password(
        &mut self,
        index: u64,
        request: AuthUserChangePasswordRequest,
    ) -> AuthChangeResult {
        let AuthUserChangePasswordRequest { name, password, hashed_password } = request;
        let mut row = self.user(&name)?;

        // A `no_password` user stays without a password.
        let is_passwordless = row.options.is_some_and(|options| options.no_password);
        row.password = if is_passwordless {
            Bytes::new()
        } else {
            password_hash(index, &name, &password, &hashed_password)?
        };

        let roles = row.roles.clone();
        self.set_user(row);
        Ok(Some(AuthChange::PasswordChanged(name, roles)))
    }

    /// Grants a role to a user. Returns `Ok(None)` if the user already has it.
    fn grant_role(&mut self, request: AuthUserGrantRoleRequest) -> AuthChangeResult {
        let AuthUserGrantRoleRequest { user: name, role } = request;
        let mut row = self.user(&name)?;
        // The `root` role may be granted even if it has not been created.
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

    fn revoke_role(&mut self, request: AuthUserRevokeRoleRequest) -> AuthChangeResult {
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

    fn add_role(&mut self, name: String) -> AuthChangeResult {
        if name.is_empty() {
            return Err(Error::RoleEmpty);
        }
        if self.roles.contains_key(name.as_str()) {
            return Err(Error::RoleAlreadyExists);
        }

        self.set_role(&name, Vec::new());
        Ok(Some(AuthChange::RoleAdded(name)))
    }

    fn delete_role(&mut self, name: String) -> AuthChangeResult {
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

    fn grant_permission(&mut self, request: AuthRoleGrantPermissionRequest) -> AuthChangeResult {
        let AuthRoleGrantPermissionRequest { name, perm } = request;
        let given = perm.ok_or(Error::PermissionNotGiven)?;
        if !ranges::is_valid(&given.key, &given.range_end) {
            return Err(Error::InvalidAuthManagement);
        }

        let mut permissions = self.permissions(&name)?;
        // Like etcd, only consider the first permission with this start key for an in-place update.
        let at = permissions.partition_point(|held| held.key < given.key);
        if let Some(held) = permissions.get_mut(at)
            && held.key == given.key
            && held.range_end == given.range_end
        {
            held.perm_type = given.perm_type;
        } else {
            let after = permissions.partition_point(|held| held.key <= given.key);
            permissions.insert(after, given.clone());
        }

        self.set_role(&name, permissions);
        Ok(Some(AuthChange::PermissionGranted(name, given)))
    }

    fn revoke_permission(&mut self, request: AuthRoleRevokePermissionRequest) -> AuthChangeResult {
        let AuthRoleRevokePermissionRequest { role, key, range_end } = request;
        let mut permissions = self.permissions(&role)?;
        let before = permissions.len();
        permissions.retain(|held| held.key != key || held.range_end != range_end);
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

    /// Returns copies of all users that have `role`.
    fn users_with(&self, role: &str) -> Vec<User> {
        let users = self.users.values().map(|user| &user.row);
        users.filter(|row| row.roles.iter().any(|granted| granted == role)).cloned().collect()
    }

    fn set_user(&mut self, row: User) {
        let name = String::from_utf8_lossy(&row.name).as_ref().into();
        Arc::make_mut(&mut self.users).insert(name, Arc::new(super::StoredUser { row }));
    }

    fn set_role(&mut self, name: &str, key_permission: Vec<Permission>) {
        let role = Role { name: Bytes::copy_from_slice(name.as_bytes()), key_permission };
        Arc::make_mut(&mut self.roles).insert(name.into(), Arc::new(super::StoredRole::new(role)));
    }
}

fn names<'a>(names: impl Iterator<Item = &'a Arc<str>>) -> Vec<String> {
    names.map(|name| name.to_string()).collect()
}

/// Returns the implicit permission of the `root` role: read and write access to all keys.
fn root_permission() -> Permission {
    let range_end = Bytes::from_static(&[0]);
    Permission { perm_type: Type::Readwrite.into(), key: Bytes::new(), range_end }
}

/// Returns the password hash for an entry: `hashed`, decoded from base64, or else a bcrypt hash of
/// the plaintext `password`.
pub(super) fn password_hash(
    index: u64,
    name: &str,
    password: &str,
    hashed: &str,
) -> Result<Bytes, Error> {
    if password.is_empty() || !hashed.is_empty() {
        return STANDARD.decode(hashed).map(Bytes::from).map_err(|_| Error::NoPasswordUser);
    }

    // etcd before 3.5 logs the plaintext password, and each member hashes it with its own salt.
    // quoin's apply must be deterministic, so derive a unique salt from the index and user name.
    let digest = Sha1::new().chain_update(index.to_be_bytes()).chain_update(name).finalize();
    let mut salt = [0; 16];
    salt.copy_from_slice(&digest[..16]);

    let parts = bcrypt::hash_with_salt(password, BCRYPT_COST, salt);
    let parts = parts.map_err(|_| Error::NoPasswordUser)?;
    Ok(parts.format_for_version(bcrypt::Version::TwoA).into())
}
