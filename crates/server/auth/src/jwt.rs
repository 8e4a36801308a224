//! JWT auth tokens (RFC 7519) that carry a user name and an auth revision.
//!
//! | part | content, as unpadded base64url |
//! |---|---|
//! | 1 | header, `{"alg":"ES256","typ":"JWT"}` |
//! | 2 | claims: `exp` (Unix time in seconds), `revision`, `username`, `quoin_credential` |
//! | 3 | signature over the first two parts and the dot between them |
//!
//! Invariant: only the configured signing method is accepted, regardless of the token's `alg`.
//!
//! `quoin_credential` is a digest of the user's salted password hash. It keeps a token valid while
//! other users and roles change, until that password changes or its user is deleted.
//!
//! Tokens from etcd or another issuer are accepted if they are signed with the configured key. They
//! lack `quoin_credential`, so any change invalidates them, as in etcd.
//!
//! The `jsonwebtoken` crate lacks ES512, which etcd supports, so `aws-lc-rs` is used directly.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use quoin_api::error::Error;
use quoin_gocompat::GoDuration;
use quoin_gocompat::{JsonLimits, JsonReader};
use quoin_log as log;
use quoin_store::{Auth, Password, RequestUser};
use serde_json::{Map, Value, json};

use crate::keys::JwtKey;

/// etcd's error message for an invalid `--auth-token` value.
pub(crate) const INVALID_OPTIONS: &str = "auth: invalid auth options";

/// Token lifetime if the `ttl` option is not set, as in etcd.
const TTL_DEFAULT: Duration = Duration::from_mins(5);
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;
/// Capacity of the cache of verified tokens. Clients send the same token with every request.
const CACHED_TOKENS_MAX: usize = 4096;
const OPTIONS: [&str; 4] = ["priv-key", "pub-key", "sign-method", "ttl"];

#[derive(Debug)]
pub(crate) struct JwtTokens {
    method: String,
    key: JwtKey,
    pub(crate) ttl: Duration,
    /// Cache of verified tokens, keyed by the token's SHA-256.
    cache: Mutex<HashMap<[u8; 32], Claims>>,
}

/// The claims of a verified token.
#[derive(Clone, Debug)]
struct Claims {
    user: RequestUser,
    credential: Option<String>,
    /// The `exp` claim as Unix time in seconds, if present.
    expires_at: Option<f64>,
    not_before: Option<f64>,
}

impl JwtTokens {
    pub(crate) fn new(options: &BTreeMap<&str, &str>) -> Result<Self, String> {
        let option = |name: &str| options.get(name).copied().filter(|value| !value.is_empty());
        let invalid = |reason: String| {
            log::error!("problem loading JWT options", "error" => reason);
            INVALID_OPTIONS.to_owned()
        };

        let ttl = option("ttl").map(GoDuration::parse).transpose().map_err(invalid)?;
        let read = |name: &str| {
            let read = |path| {
                let read = quoin_gocompat::read_file(path, KEY_FILE_BYTES_MAX);
                read.map_err(|error| format!("open {path}: {error}"))
            };
            option(name).map(read).transpose().map_err(invalid)
        };
        let public = read("pub-key")?;
        let private = read("priv-key")?;

        let unknown: Vec<_> = options.keys().filter(|name| !OPTIONS.contains(name)).collect();
        if !unknown.is_empty() {
            let names: Vec<String> = unknown.iter().map(|name| (**name).to_owned()).collect();
            log::warn!("unknown JWT options", "keys" => names);
        }

        let method = option("sign-method").unwrap_or_default().to_owned();
        let key = match JwtKey::new(&method, private.as_deref(), public.as_deref()) {
            Some(key) => key?,
            None => return Err(invalid("auth: invalid auth signature method".to_owned())),
        };

        let ttl = ttl.map_or(TTL_DEFAULT, |ttl| ttl.std());
        Ok(Self { method, key, ttl, cache: Mutex::default() })
    }

    /// Issues a signed token for `user` in the state in which the password was verified.
    pub(crate) fn token(&self, user: &str, auth: &Auth) -> Result<String, Error> {
        let expires_at = seconds_since_epoch() + self.ttl.as_secs_f64();
        let header = json!({ "alg": self.method, "typ": "JWT" });
        let claims = json!({
            "quoin_credential": credential_of(user, auth),
            "exp": expires_at as u64,
            "revision": auth.revision(),
            "username": user,
        });
        let parts = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let content = parts.join(".");
        let signature = self.key.sign(content.as_bytes()).ok_or(Error::AuthVerifyOnly)?;
        Ok(format!("{content}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// Returns the token's user, with the auth revision at which the token is known to be valid.
    pub(crate) fn user_of(&self, token: &str, auth: &Auth) -> Result<RequestUser, Error> {
        let Claims { user, credential, .. } =
            self.claims_of(token).ok_or(Error::InvalidAuthToken)?;
        if credential.is_none() {
            return Ok(user);
        }
        if credential != credential_of(&user.name, auth) {
            return Err(Error::AuthOldRevision);
        }
        Ok(RequestUser { auth_revision: user.auth_revision.max(auth.revision()), ..user })
    }

    /// Returns whether the token's password may have been set in an entry that `auth` lacks.
    pub(crate) fn is_ahead(&self, token: &str, auth: &Auth) -> bool {
        let Some(Claims { user, credential, .. }) = self.claims_of(token) else { return false };
        user.auth_revision > auth.revision()
            && credential.is_some()
            && credential != credential_of(&user.name, auth)
    }

    /// Returns the claims if the signature is valid and the current time is within `nbf` and `exp`.
    fn claims_of(&self, token: &str) -> Option<Claims> {
        let token_hash: [u8; 32] = digest(&SHA256, token.as_bytes()).as_ref().try_into().ok()?;
        let lock = || self.cache.lock();
        let cache = lock().get(&token_hash).cloned();
        let claims = match cache {
            Some(claims) => claims,
            None => {
                let claims = self.verify(token)?;
                let mut cache = lock();
                if cache.len() >= CACHED_TOKENS_MAX {
                    cache.clear();
                }
                cache.insert(token_hash, claims.clone());
                claims
            }
        };
        let now = seconds_since_epoch();
        let is_valid_now = claims.expires_at.is_none_or(|end| now < end)
            && claims.not_before.is_none_or(|begin| now >= begin);
        is_valid_now.then_some(claims)
    }

    fn verify(&self, token: &str) -> Option<Claims> {
        let (content, signature) = token.rsplit_once('.')?;
        let (header, claims) = content.split_once('.').filter(|(_, it)| !it.contains('.'))?;
        if object(header)?.get("alg")?.as_str()? != self.method {
            return None;
        }

        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        if !self.key.verify(content.as_bytes(), &signature) {
            return None;
        }

        let claims = object(claims)?;
        let revision = claims.get("revision")?.as_f64().filter(|it| *it >= 0.0)?;
        let name = claims.get("username")?.as_str()?.to_owned();
        // The issuer for a member with only a public key may be another cluster, with other salts.
        let credential = if self.key.can_sign() {
            claims.get("quoin_credential").and_then(Value::as_str)
        } else {
            None
        };

        Some(Claims {
            user: RequestUser { name, auth_revision: revision as u64 },
            credential: credential.map(str::to_owned),
            expires_at: time_claim(&claims, "exp")?,
            not_before: time_claim(&claims, "nbf")?,
        })
    }
}

fn credential_of(user: &str, auth: &Auth) -> Option<String> {
    const DIGEST_BYTES: usize = 12;
    match auth.password(user)? {
        Password::None => None,
        Password::Hash(hash) => {
            Some(URL_SAFE_NO_PAD.encode(&digest(&SHA256, &hash).as_ref()[..DIGEST_BYTES]))
        }
    }
}

fn object(part: &str) -> Option<Map<String, Value>> {
    /// The header is decoded before the signature is checked. Claims may list a user's groups.
    const LIMITS: JsonLimits = JsonLimits { depth: 100, values: 10_000 };
    let json = URL_SAFE_NO_PAD.decode(part).ok()?;
    JsonReader::new(&json, LIMITS).ok()?;
    serde_json::from_slice(&json).ok()
}

/// Reads a time claim. Returns `Some(None)` if it is absent and `None` if it is not a number.
fn time_claim(claims: &Map<String, Value>, name: &str) -> Option<Option<f64>> {
    match claims.get(name) {
        None => Some(None),
        // As in etcd, zero means absent.
        Some(value) => value
            .as_f64()
            .map(|time_claim| Some(time_claim).filter(|time_claim| *time_claim != 0.0)),
    }
}

fn seconds_since_epoch() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}
