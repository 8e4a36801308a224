//! Authentication and authorization in the v2 API.
//!
//! Users, roles and the enabled flag are nodes under `/2`. They are written with the same requests
//! as in etcd, so etcd and quoin members stay consistent. Every check reads this member's view and
//! counts as a read in the statistics, as in etcd.
//!
//! Passwords are hashed with bcrypt on blocking threads, `CONCURRENT_HASHES_MAX` at a time.

use std::sync::Arc;

use std::sync::atomic::Ordering;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{Method, StatusCode};
use quoin_api::error::Error;
use quoin_api::etcdserverpb::Request;
use quoin_log as log;
use quoin_store::{V2ErrorCode, V2Listing};

use super::error::KeyError;
use super::json::Json;
use super::service::{V2Output, V2Service};
use super::users::{GUEST, ROOT, V2Role, V2User};
use super::{audit, path};

/// The bcrypt cost, as in etcd.
const BCRYPT_COST: u32 = 10;
/// The store directory that holds users and roles.
const PREFIX: &str = "/2";
/// The key that records whether v2 authentication is enabled.
const ENABLED: &[u8] = b"/2/enabled";

/// An error from a user or role operation.
#[derive(Debug)]
pub(super) enum V2AuthError {
    /// The request violates a user or role rule. The message excludes etcd's `auth: ` prefix.
    Rule(StatusCode, Vec<u8>),
    /// The store rejected the request, or the proposal failed.
    Key(KeyError),
    /// Stored data is malformed, or hashing a password failed.
    Internal,
}

type AuthResult<T> = Result<T, V2AuthError>;

fn rule(status: StatusCode, text: impl Into<Vec<u8>>) -> V2AuthError {
    V2AuthError::Rule(status, text.into())
}

/// Builds a rule error whose message has `name` between `before` and `after`.
fn named(status: StatusCode, before: &str, name: &[u8], after: &str) -> V2AuthError {
    rule(status, [before.as_bytes(), name, after.as_bytes()].concat())
}

/// Maps a store error with `code` to the result of `rule`, and wraps any other error.
fn or_rule(error: KeyError, code: V2ErrorCode, rule: impl FnOnce() -> V2AuthError) -> V2AuthError {
    if error.is(code) { rule() } else { V2AuthError::Key(error) }
}

/// Whether to read from this member's view or through Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadMode {
    Local,
    Quorum,
}

impl V2Service {
    /// Returns whether v2 authentication is enabled. Counts as a read in the statistics, as in
    /// etcd.
    pub(super) fn is_auth_enabled(&self) -> bool {
        let setting = self.auth_setting();
        self.count_read(setting.is_some());
        setting == Some(true)
    }

    /// Returns the stored enabled flag, or `None` if it was never set. Does not count as a read.
    pub(super) fn auth_setting(&self) -> Option<bool> {
        let listing = self.member.peek().v2().get(ENABLED, false).ok()?;
        let value = listing.node.value.unwrap_or_default();
        Some(Json::parse(&value) == Ok(Json::Bool(true)))
    }

    /// Returns whether the request has the v2 root role or v2 authentication is off. Required to
    /// change members, users and roles.
    pub(super) async fn has_root_access(&self, parts: &Parts) -> bool {
        if !self.is_auth_enabled() {
            return true;
        }
        let Some(user) = self.user_of(parts).await else { return false };
        let has_root = user.roles.iter().flatten().any(|role| role == ROOT);
        if !has_root {
            log::warn!("a user does not have root role for resource",
                "root-user" => user.name, "root-role-name" => ROOT,
                "resource-path" => parts.uri.path().to_owned());
        }
        has_root
    }

    /// Returns whether the v2 roles allow the request to read or write `key`.
    pub(super) async fn may_access_key(&self, parts: &Parts, key: &[u8], recursive: bool) -> bool {
        if !self.is_auth_enabled() {
            return true;
        }

        let writes = !matches!(parts.method, Method::GET | Method::HEAD);
        let key_text = || String::from_utf8_lossy(key).into_owned();
        if authorization(parts).is_empty() {
            // As in etcd, a guest that may read a directory may also list it recursively.
            let Ok(guest) = self.role(GUEST.as_bytes(), ReadMode::Local).await else {
                return false;
            };
            let is_allowed = guest.may_access(key, writes);
            if !is_allowed {
                log::warn!("invalid access for a guest role on key",
                    "role-name" => GUEST, "key" => key_text());
            }
            return is_allowed;
        }

        let Some(user) = self.user_of(parts).await else { return false };
        for name in user.roles.iter().flatten() {
            let Ok(role) = self.role(name.as_bytes(), ReadMode::Local).await else { continue };
            let is_allowed = match recursive {
                true => role.may_access_below(key, writes),
                false => role.may_access(key, writes),
            };
            if is_allowed {
                return true;
            }
        }

        log::warn!("invalid access for user on key", "user-name" => user.name, "key" => key_text());
        false
    }

    /// Authenticates the request's basic credentials and returns the user.
    async fn user_of(&self, parts: &Parts) -> Option<V2User> {
        let Some((name, password)) = credentials(authorization(parts)) else {
            log::warn!("malformed basic auth encoding");
            return None;
        };
        audit::update(|record| record.text("name", &name));
        let user = self.user(&name, ReadMode::Local).await.ok()?;
        let hash = user.password.clone();
        let checked = self.hashed(move || bcrypt::verify(password, &hash).unwrap_or(false)).await;
        if checked != Some(true) {
            let name = String::from_utf8_lossy(&name).into_owned();
            log::warn!("incorrect password", "user-name" => name);
            return None;
        }
        audit::update(|record| record.user(&String::from_utf8_lossy(&name)));
        Some(user)
    }

    /// Runs password hashing on a blocking thread, with limited concurrency.
    async fn hashed<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let permit = Arc::clone(&self.hashing).acquire_owned().await.ok()?;
        // The closure owns the permit, because it keeps running if the client disconnects.
        let hashed = tokio::task::spawn_blocking(move || (work(), permit));
        hashed.await.ok().map(|(result, _permit)| result)
    }

    async fn hash(&self, password: &str) -> AuthResult<String> {
        // bcrypt ignores bytes after the first 72, as in etcd 3.4.
        let password = password.to_owned();
        let hashed = self.hashed(move || bcrypt::hash_with_result(password, BCRYPT_COST)).await;
        let parts = hashed.and_then(Result::ok).ok_or(V2AuthError::Internal)?;
        Ok(parts.format_for_version(bcrypt::Version::TwoA))
    }

    /// Returns the names of all users, sorted.
    pub(super) fn user_names(&self) -> AuthResult<Vec<Vec<u8>>> {
        self.names("users")
    }

    /// Returns the names of all roles, sorted.
    pub(super) fn role_names(&self) -> AuthResult<Vec<Vec<u8>>> {
        let mut names = self.names("roles")?;
        names.push(ROOT.into());
        names.sort();
        Ok(names)
    }

    fn names(&self, kind: &str) -> AuthResult<Vec<Vec<u8>>> {
        let listing = match self.read(format!("{PREFIX}/{kind}").as_bytes(), false) {
            Ok(reading) => reading.listing,
            Err(error) if error.is(V2ErrorCode::KeyNotFound) => return Ok(Vec::new()),
            Err(error) => return Err(V2AuthError::Key(error)),
        };
        let name = |key: &Bytes| {
            let begin = key.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1);
            key[begin..].to_vec()
        };
        let mut names: Vec<Vec<u8>> =
            listing.descendants.iter().map(|node| name(&node.key)).collect();
        names.sort();
        Ok(names)
    }

    /// Returns a user from this member's view.
    pub(super) async fn local_user(&self, name: &[u8]) -> AuthResult<V2User> {
        self.user(name, ReadMode::Local).await
    }

    /// Returns a role from this member's view.
    pub(super) async fn local_role(&self, name: &[u8]) -> AuthResult<V2Role> {
        self.role(name, ReadMode::Local).await
    }

    async fn user(&self, name: &[u8], read: ReadMode) -> AuthResult<V2User> {
        let value = self.resource("users", name, read).await.map_err(|error| {
            let status = StatusCode::NOT_FOUND;
            or_rule(error, V2ErrorCode::KeyNotFound, || {
                named(status, "User ", name, " does not exist.")
            })
        })?;
        let json = Json::parse(&value).map_err(|_| V2AuthError::Internal)?;
        V2User::read(&json).map(V2User::with_root).ok_or(V2AuthError::Internal)
    }

    async fn role(&self, name: &[u8], read: ReadMode) -> AuthResult<V2Role> {
        if name == ROOT.as_bytes() {
            return Ok(V2Role::root());
        }
        let value = self.resource("roles", name, read).await.map_err(|error| {
            let status = StatusCode::NOT_FOUND;
            or_rule(error, V2ErrorCode::KeyNotFound, || {
                named(status, "Role ", name, " does not exist.")
            })
        })?;
        let json = Json::parse(&value).map_err(|_| V2AuthError::Internal)?;
        V2Role::read(&json).ok_or(V2AuthError::Internal)
    }

    /// Creates or updates a user. The returned flag is true if the user was created.
    pub(super) async fn create_or_update_user(&self, user: V2User) -> AuthResult<(V2User, bool)> {
        match self.user(user.name.as_bytes(), ReadMode::Quorum).await {
            Ok(_) => Ok((self.update_user(user).await?, false)),
            Err(_) => Ok((self.create_user(user).await?, true)),
        }
    }

    /// Creates a user, hashing its password.
    pub(super) async fn create_user(&self, user: V2User) -> AuthResult<V2User> {
        let mut user = user.with_root();
        if user.password.is_empty() {
            let name = user.name.as_bytes();
            let (before, after) = ("Cannot create user ", " with an empty password");
            return Err(named(StatusCode::BAD_REQUEST, before, name, after));
        }
        user.password = self.hash(&user.password).await?;
        let mut json = Vec::new();
        user.push(&mut json);
        self.put("users", &user.name, json, false).await.map_err(|error| {
            or_rule(error, V2ErrorCode::NodeExists, || {
                named(StatusCode::CONFLICT, "User ", user.name.as_bytes(), " already exists.")
            })
        })?;
        log::info!("created a user", "user-name" => user.name.clone());
        Ok(user)
    }

    /// Applies a password change, role grants and role revocations to a user.
    pub(super) async fn update_user(&self, mut change: V2User) -> AuthResult<V2User> {
        let old = self.user(change.name.as_bytes(), ReadMode::Quorum).await?;
        if old.name != change.name {
            let names = format!("{} {}", old.name, change.name);
            let text = format!("Merging user data with conflicting usernames: {names}");
            return Err(rule(StatusCode::CONFLICT, text));
        }
        if !change.password.is_empty() {
            change.password = self.hash(&change.password).await?;
        }
        let merged = old.merge(&change).map_err(|text| rule(StatusCode::CONFLICT, text))?;
        if merged == old {
            let text = "User not updated. Use grant/revoke/password to update the user.";
            return Err(rule(StatusCode::BAD_REQUEST, text));
        }
        let mut json = Vec::new();
        merged.push(&mut json);
        self.put("users", &change.name, json, true).await.map_err(V2AuthError::Key)?;
        log::info!("updated a user", "user-name" => change.name);
        Ok(merged)
    }

    /// Deletes a user. Root cannot be deleted while authentication is enabled.
    pub(super) async fn delete_user(&self, name: &[u8]) -> AuthResult<()> {
        if self.is_auth_enabled() && name == ROOT.as_bytes() {
            let text = "Cannot delete root user while auth is enabled.";
            return Err(rule(StatusCode::FORBIDDEN, text));
        }
        self.delete("users", name).await.map_err(|error| {
            or_rule(error, V2ErrorCode::KeyNotFound, || {
                named(StatusCode::NOT_FOUND, "User ", name, " does not exist")
            })
        })?;
        log::info!("deleted a user", "user-name" => String::from_utf8_lossy(name).into_owned());
        Ok(())
    }

    pub(super) async fn create_role(&self, role: &V2Role) -> AuthResult<()> {
        check_not_root(role.name.as_bytes())?;
        let mut json = Vec::new();
        role.push(&mut json);
        self.put("roles", &role.name, json, false).await.map_err(|error| {
            or_rule(error, V2ErrorCode::NodeExists, || {
                named(StatusCode::CONFLICT, "Role ", role.name.as_bytes(), " already exists.")
            })
        })?;
        log::info!("created a new role", "role-name" => role.name.clone());
        Ok(())
    }

    /// Applies permission grants and revocations to a role.
    pub(super) async fn update_role(&self, change: &V2Role) -> AuthResult<V2Role> {
        check_not_root(change.name.as_bytes())?;
        let old = self.role(change.name.as_bytes(), ReadMode::Quorum).await?;
        if old.name != change.name {
            let names = format!("{} {}", old.name, change.name);
            let text = format!("Merging role with conflicting names: {names}");
            return Err(rule(StatusCode::CONFLICT, text));
        }
        let merged = old.merge(change).map_err(|text| rule(StatusCode::CONFLICT, text))?;
        if merged == old {
            let text = "Role not updated. Use grant/revoke to update the role.";
            return Err(rule(StatusCode::BAD_REQUEST, text));
        }
        let mut json = Vec::new();
        merged.push(&mut json);
        self.put("roles", &change.name, json, true).await.map_err(V2AuthError::Key)?;
        log::info!("updated a new role", "role-name" => change.name.clone());
        Ok(merged)
    }

    pub(super) async fn delete_role(&self, name: &[u8]) -> AuthResult<()> {
        check_not_root(name)?;
        self.delete("roles", name).await.map_err(|error| {
            or_rule(error, V2ErrorCode::KeyNotFound, || {
                named(StatusCode::NOT_FOUND, "Role ", name, " doesn't exist.")
            })
        })?;
        log::info!("delete a new role", "role-name" => String::from_utf8_lossy(name).into_owned());
        Ok(())
    }

    /// Enables v2 authentication. Requires a root user, and creates the guest role if it is
    /// missing.
    pub(super) async fn enable_auth(&self) -> AuthResult<()> {
        if self.is_auth_enabled() {
            return Err(rule(StatusCode::CONFLICT, "already enabled"));
        }
        if self.user(ROOT.as_bytes(), ReadMode::Quorum).await.is_err() {
            let text = "No root user available, please create one";
            return Err(rule(StatusCode::CONFLICT, text));
        }
        if self.role(GUEST.as_bytes(), ReadMode::Quorum).await.is_err() {
            log::info!("no guest role access found; creating default", "role-name" => GUEST);
            self.create_role(&V2Role::guest()).await?;
        }
        self.put_enabled(true).await?;
        log::info!("enabled auth");
        Ok(())
    }

    /// Disables v2 authentication.
    pub(super) async fn disable_auth(&self) -> AuthResult<()> {
        if !self.is_auth_enabled() {
            return Err(rule(StatusCode::CONFLICT, "already disabled"));
        }
        self.put_enabled(false).await?;
        log::info!("disabled auth");
        Ok(())
    }

    async fn put_enabled(&self, on: bool) -> AuthResult<()> {
        let value = on.to_string().into_bytes();
        self.put("enabled", "", value, true).await.map_err(V2AuthError::Key)
    }

    async fn resource(&self, kind: &str, name: &[u8], read: ReadMode) -> Result<Bytes, KeyError> {
        let path = resource_path(kind, name);
        let listing = match read {
            ReadMode::Local => self.read(&path, false)?.listing,
            ReadMode::Quorum => {
                let method = "QGET".to_owned();
                let request = Request { method, path: Bytes::from(path), ..Request::default() };
                match self.propose(request).await? {
                    V2Output::Read(reading) => reading.listing,
                    V2Output::Event(_) => return Err(KeyError::raft(Error::Stopped)),
                }
            }
        };
        let V2Listing { node, .. } = listing;
        Ok(node.value.unwrap_or_default())
    }

    async fn put(
        &self,
        kind: &str,
        name: &str,
        value: Vec<u8>,
        exists: bool,
    ) -> Result<(), KeyError> {
        self.ensure_auth_directories().await?;
        let path = resource_path(kind, name.as_bytes());
        self.propose(put_request(path, value, exists)).await.map(drop)
    }

    async fn delete(&self, kind: &str, name: &[u8]) -> Result<(), KeyError> {
        self.ensure_auth_directories().await?;
        let request = Request {
            method: "DELETE".to_owned(),
            path: Bytes::from(resource_path(kind, name)),
            prev_exist: Some(true),
            ..Request::default()
        };
        self.propose(request).await.map(drop)
    }

    /// Creates the auth directories and the enabled flag if they are missing. After one success,
    /// later calls do nothing.
    async fn ensure_auth_directories(&self) -> Result<(), KeyError> {
        if self.has_auth_directories.load(Ordering::Relaxed) {
            return Ok(());
        }

        let mut requests: Vec<Request> = ["/2", "/2/users/", "/2/roles/"]
            .into_iter()
            .map(|path| Request { dir: true, ..put_request(path.into(), Vec::new(), false) })
            .collect();
        requests.push(put_request(b"/2/enabled".to_vec(), b"false".to_vec(), false));

        for request in requests {
            match self.propose(request).await {
                Err(error) if !error.is(V2ErrorCode::NodeExists) => {
                    let cause = String::from_utf8_lossy(&error.cause).into_owned();
                    log::warn!("failed to create auth directories", "error" => cause);
                    return Err(error);
                }
                Ok(_) | Err(_) => {}
            }
        }

        self.has_auth_directories.store(true, Ordering::Relaxed);
        Ok(())
    }
}

fn check_not_root(name: &[u8]) -> AuthResult<()> {
    if name == ROOT.as_bytes() {
        let (before, after) = ("Cannot modify role ", ": is root role.");
        return Err(named(StatusCode::FORBIDDEN, before, name, after));
    }
    Ok(())
}

fn resource_path(kind: &str, name: &[u8]) -> Vec<u8> {
    path::join(PREFIX, &[kind.as_bytes(), b"/", name].concat())
}

fn put_request(path: Vec<u8>, value: Vec<u8>, exists: bool) -> Request {
    Request {
        method: "PUT".to_owned(),
        path: Bytes::from(path),
        val: Bytes::from(value),
        prev_exist: Some(exists),
        ..Request::default()
    }
}

pub(super) fn authorization(parts: &Parts) -> &[u8] {
    parts.headers.get(AUTHORIZATION).map(|value| value.as_bytes()).unwrap_or_default()
}

/// Parses the user name and password from a basic `Authorization` header.
pub(super) fn credentials(header: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    const SCHEME: &[u8] = b"Basic ";
    let (scheme, encoded) = header.split_at_checked(SCHEME.len())?;
    if !scheme.eq_ignore_ascii_case(SCHEME) {
        return None;
    }
    let decoded = STANDARD.decode(encoded).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    Some((decoded[..colon].to_vec(), decoded[colon + 1..].to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn basic_credentials_are_parsed() {
        let check = |header: &str, expected: Option<(&str, &str)>| {
            let expected = expected.map(|(name, password)| (name.into(), password.into()));
            assert_eq!(credentials(header.as_bytes()), expected, "{header}");
        };
        check("basic cm9vdDphOmI=", Some(("root", "a:b")));
        check("Basic cm9vdA==", None);
        check("Basic ?", None);
        check("Bearer cm9vdDph", None);
        check("", None);
    }

    #[test]
    fn password_hash_has_etcd_format() {
        let hash = bcrypt::hash_with_result("secret", 4).expect("hashing succeeds");
        let text = hash.format_for_version(bcrypt::Version::TwoA);
        assert!(text.starts_with("$2a$04$"), "{text}");
        assert_eq!(bcrypt::verify("secret", &text).ok(), Some(true));
    }
}
