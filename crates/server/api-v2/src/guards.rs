//! Applies the v3 guards to the v2 API: authentication, alarms, the quota and rate limits.
//!
//! While v3 authentication is enabled, a request requires:
//!
//! | request | by default | with an explicit `--enable-v2` |
//! |---|---|---|
//! | read, watch or write keys | v3 root | v2 permission |
//! | list members, read statistics | a v3 user | nothing |
//! | manage v2 users and roles | v3 root | v3 root, or v2 root if v2 authentication is on |
//! | change members | v3 root | v3 root |
//!
//! All checks run before the proposal, because etcd applies v2 entries unconditionally.

use std::future::Future;
use std::pin::Pin;

use http::Method;
use http::request::Parts;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::{AlarmType, Request};
use quoin_log as log;
use quoin_store::{RequestUser, V2View};

use super::audit;
use super::auth::{authorization, credentials};
use super::service::V2Service;

/// The future that an asynchronous guard returns.
pub type GuardFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'a>>;

/// Bytes that are charged to the quota until this is dropped.
pub type QuotaCharge<'a> = Box<dyn Send + 'a>;

/// Gives the v2 API access to the member's v3 authentication, quota and rate limits.
pub trait RequestGuards: Sync {
    /// Authenticates a request by a user name and password, or else by its token or certificate.
    fn log_in<'a>(
        &'a self,
        request: &'a Parts,
        password: Option<(String, String)>,
    ) -> GuardFuture<'a, RequestUser>;

    /// Counts a request against the rate limit of a v3 user.
    ///
    /// # Errors
    /// Fails if the user is over the limit.
    fn throttle(&self, user: &RequestUser) -> Result<(), Error>;

    /// Charges `bytes` to the quota until the result is dropped.
    fn charge(&self, bytes: i64) -> GuardFuture<'_, QuotaCharge<'_>>;
}

/// The effect of a request on the store, which determines the alarms that block it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum V2Effect {
    /// A read or a TTL refresh. Like a lease renewal, it is exempt from alarms.
    None,
    Delete,
    /// Stores up to this many bytes.
    Store(usize),
}

impl V2Effect {
    pub(crate) fn of(request: &Request) -> Self {
        let only_refreshes = request.refresh == Some(true) && request.prev_exist != Some(false);
        match request.method.as_str() {
            "PUT" if only_refreshes => Self::None,
            "PUT" | "POST" => Self::Store(request.path.len() + request.val.len()),
            "DELETE" => Self::Delete,
            _ => Self::None,
        }
    }
}

/// The reason that a key request is denied.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KeyDenial {
    Credentials,
    Limit(Error),
}

impl V2Service {
    /// Checks a write against the alarms and the quota. The caller must hold the returned charge
    /// until the write is applied.
    pub(crate) async fn admit<'a>(
        &self,
        guards: &'a dyn RequestGuards,
        effect: V2Effect,
    ) -> Result<Option<QuotaCharge<'a>>, Error> {
        let bytes = match effect {
            V2Effect::None => return Ok(None),
            _ if self.is_raised(AlarmType::Corrupt) => return Err(Error::Corrupt),
            V2Effect::Delete => return Ok(None),
            V2Effect::Store(_) if self.is_raised(AlarmType::Nospace) => return Err(Error::NoSpace),
            V2Effect::Store(bytes) => bytes + V2View::NODE_BYTES,
        };
        guards.charge(i64::try_from(bytes).unwrap_or(i64::MAX)).await.map(Some)
    }

    fn is_raised(&self, alarm: AlarmType) -> bool {
        self.member.alarms().iter().any(|raised| raised.alarm() == alarm)
    }

    /// Returns whether v3 authentication applies to v2 keys, member lists and statistics. Warns
    /// once if an explicit `--enable-v2` exempts them.
    pub(crate) fn requires_v3_login(&self) -> bool {
        let is_enabled = self.has_v3_auth();
        if is_enabled && self.config.v2_is_explicit {
            self.exemption_warning.call_once(|| {
                log::warn!(
                    "--enable-v2 exempts v2 keys from v3 authentication; enable v2 \
                     authentication, or remove the flag"
                );
            });
            return false;
        }
        is_enabled
    }

    /// Returns whether the member serves the v2 API. etcd's is off by default, so its data may have
    /// v2 keys that its operator has closed.
    pub(crate) fn is_enabled(&self) -> bool {
        self.config.v2_is_explicit || (self.config.enable_v2 && !self.member.is_from_etcd())
    }

    fn has_v3_auth(&self) -> bool {
        self.member.peek().auth().is_enabled()
    }

    /// Returns the v3 user, if the request needs one.
    pub(crate) async fn authorize_key(
        &self,
        guards: &dyn RequestGuards,
        parts: &Parts,
        key: &[u8],
        recursive: bool,
    ) -> Result<Option<RequestUser>, KeyDenial> {
        if self.requires_v3_login() {
            let root = self.require_root(guards, parts).await.ok_or(KeyDenial::Credentials)?;
            if !matches!(parts.method, Method::GET | Method::HEAD) {
                guards.throttle(&root).map_err(KeyDenial::Limit)?;
            }
            return Ok(Some(root));
        }
        let is_allowed = self.may_access_key(parts, key, recursive).await;
        if is_allowed { Ok(None) } else { Err(KeyDenial::Credentials) }
    }

    /// Returns whether v3 authentication still allows a watch that `user` has started.
    pub(crate) fn may_keep_watching(&self, user: Option<&RequestUser>) -> bool {
        !self.requires_v3_login() || user.is_some_and(|user| self.is_root(user))
    }

    /// Returns whether the request may list members and read statistics.
    pub(crate) async fn may_inspect(&self, guards: &dyn RequestGuards, parts: &Parts) -> bool {
        !self.requires_v3_login() || self.require_user(guards, parts).await.is_some()
    }

    pub(crate) async fn may_change_members(
        &self,
        guards: &dyn RequestGuards,
        parts: &Parts,
    ) -> bool {
        if self.has_v3_auth() {
            return self.require_root(guards, parts).await.is_some();
        }
        self.has_root_access(parts).await
    }

    pub(crate) async fn may_manage_users(&self, guards: &dyn RequestGuards, parts: &Parts) -> bool {
        if !self.has_v3_auth() {
            return self.has_root_access(parts).await;
        }
        // Without v2 authentication, `has_root_access` admits every client.
        if !self.requires_v3_login() && self.auth_setting() == Some(true) {
            return self.try_root(guards, parts).await || self.has_root_access(parts).await;
        }
        self.require_root(guards, parts).await.is_some()
    }

    async fn require_user(&self, guards: &dyn RequestGuards, parts: &Parts) -> Option<RequestUser> {
        let user = log_in(guards, parts).await;
        record(parts, user.as_ref());
        // A certificate or a JWT can name a user that does not exist.
        user.filter(|user| self.member.peek().auth().password(&user.name).is_some())
    }

    async fn require_root(&self, guards: &dyn RequestGuards, parts: &Parts) -> Option<RequestUser> {
        self.require_user(guards, parts).await.filter(|user| self.is_root(user))
    }

    /// Returns whether the request is from v3 root. If not, the caller falls back to the v2 users.
    async fn try_root(&self, guards: &dyn RequestGuards, parts: &Parts) -> bool {
        // Skip the v3 login for non-root names, so that a v2 user's password is hashed only once.
        if let Some((name, _)) = password(parts)
            && !self.is_root(&RequestUser { name, auth_revision: 0 })
        {
            return false;
        }
        let root = log_in(guards, parts).await.filter(|user| self.is_root(user));
        root.inspect(|root| record(parts, Some(root))).is_some()
    }

    fn is_root(&self, user: &RequestUser) -> bool {
        self.member.peek().access(user).check_root().is_ok()
    }
}

async fn log_in(guards: &dyn RequestGuards, parts: &Parts) -> Option<RequestUser> {
    guards.log_in(parts, password(parts)).await.ok()
}

fn password(parts: &Parts) -> Option<(String, String)> {
    let (name, password) = credentials(authorization(parts))?;
    Some((String::from_utf8(name).ok()?, String::from_utf8(password).ok()?))
}

/// Adds the claimed name and the authenticated user to the audit record.
fn record(parts: &Parts, user: Option<&RequestUser>) {
    let claimed = password(parts).map(|(name, _)| name).unwrap_or_default();
    let user = user.map_or("", |user| &user.name);
    audit::update(|record| record.text("name", &claimed).user(user));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refresh_is_exempt_only_if_it_cannot_create_a_node() {
        let refresh = |method: &str, prev_exist| {
            let (method, path) = (method.to_owned(), "/1/a".into());
            let refresh = Some(true);
            V2Effect::of(&Request { method, path, refresh, prev_exist, ..Request::default() })
        };
        assert_eq!(refresh("PUT", None), V2Effect::None);
        assert_eq!(refresh("PUT", Some(true)), V2Effect::None);
        assert_eq!(refresh("PUT", Some(false)), V2Effect::Store(4));
        assert_eq!(refresh("POST", None), V2Effect::Store(4));
        assert_eq!(refresh("DELETE", None), V2Effect::Delete);
    }
}
