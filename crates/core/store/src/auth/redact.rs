//! Removes the secrets from a log entry, for a copy that leaves the member.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::Message;
use quoin_api::etcdserverpb::InternalRaftRequest;

use super::change::password_hash;

/// The fields of an `InternalRaftRequest` that can hold a secret. Decoding skips all others.
#[derive(Message)]
struct SecretFields {
    #[prost(bytes = "bytes", optional, tag = "1012")]
    authenticate: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "1100")]
    user_add: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "1103")]
    change_password: Option<Bytes>,
}

/// Returns the data of the normal entry at `index` without its token, and with a hash in place of
/// its password. Applying either leads to the same state.
#[must_use]
pub fn without_secrets(index: u64, data: &Bytes) -> Bytes {
    let has_secret = SecretFields::decode(data.clone())
        .is_ok_and(|it| it.authenticate.or(it.user_add).or(it.change_password).is_some());
    let decoded = has_secret.then(|| InternalRaftRequest::decode(data.clone()).ok());
    let Some(mut request) = decoded.flatten() else { return data.clone() };

    if let Some(login) = &mut request.authenticate {
        login.simple_token.clear();
        login.password.clear();
    }
    if let Some(user) = &mut request.auth_user_add {
        hash_password(index, &user.name, &mut user.password, &mut user.hashed_password);
    }
    if let Some(user) = &mut request.auth_user_change_password {
        hash_password(index, &user.name, &mut user.password, &mut user.hashed_password);
    }
    request.encode_to_vec().into()
}

/// Replaces `password` with the hash that applying the entry stores.
fn hash_password(index: u64, name: &str, password: &mut String, hashed: &mut String) {
    let password = std::mem::take(password);
    if hashed.is_empty() && !password.is_empty() {
        // Like a password that cannot be hashed, invalid base64 makes the entry fail.
        let hash = password_hash(index, name, &password, "");
        *hashed = hash.map_or_else(|_| "-".to_owned(), |hash| STANDARD.encode(hash));
    }
}
