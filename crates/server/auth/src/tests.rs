use bytes::Bytes;
use prost::Message as _;
use quoin_api::authpb::UserAddOptions;
use quoin_api::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, InternalRaftRequest,
};
use quoin_store::{EntryData, Store};

use super::*;

pub(crate) const SIMPLE: AuthSettings<'_> =
    AuthSettings { tokens: "simple", token_ttl: Duration::from_hours(1), bcrypt_cost: 4 };

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.unwrap().block_on(future)
}

/// Returns a store with auth enabled, two users with the password `secret`, and one user without a
/// password.
pub(crate) fn store(authenticator: &Authenticator) -> Store {
    let mut store = Store::new();
    let mut apply = |request: InternalRaftRequest| {
        let entry = Bytes::from(request.encode_to_vec());
        let index = store.applied().index + 1;
        store.apply(index, 1, EntryData::Normal(&entry)).unwrap().result.unwrap();
    };
    let hashed_password = block_on(authenticator.hash("secret")).unwrap();
    for (name, no_password) in [("root", false), ("alice", false), ("carol", true)] {
        let auth_user_add = Some(AuthUserAddRequest {
            name: name.to_owned(),
            hashed_password: hashed_password.clone(),
            options: Some(UserAddOptions { no_password }),
            ..Default::default()
        });
        apply(InternalRaftRequest { auth_user_add, ..Default::default() });
    }
    let (user, role) = ("root".to_owned(), "root".to_owned());
    let auth_user_grant_role = Some(AuthUserGrantRoleRequest { user, role });
    apply(InternalRaftRequest { auth_user_grant_role, ..Default::default() });
    let auth_enable = Some(AuthEnableRequest {});
    apply(InternalRaftRequest { auth_enable, ..Default::default() });
    store
}

#[test]
fn only_correct_password_is_accepted() {
    let authenticator = Authenticator::new(SIMPLE).unwrap();
    let store = store(&authenticator);
    let check =
        |name, password| block_on(authenticator.check_password(store.auth(), name, password));
    // The second round hits the password cache, which must still reject wrong passwords.
    for _ in 0..2 {
        assert_eq!(check("alice", "secret"), Ok(store.auth().revision()));
        assert_eq!(check("alice", "secret "), Err(Error::AuthFailed));
        assert_eq!(check("alice", ""), Err(Error::AuthFailed));
        assert_eq!(check("nobody", "secret"), Err(Error::AuthFailed));
        assert_eq!(check("carol", "secret"), Err(Error::NoPasswordUser));
    }
    let off = Store::new();
    let refused = block_on(authenticator.check_password(off.auth(), "alice", "secret"));
    assert_eq!(refused, Err(Error::AuthNotEnabled));
    let long = block_on(authenticator.hash(&"x".repeat(73)));
    assert_eq!(long, Err(Error::PasswordTooLong));
}

#[test]
fn simple_token_is_valid_until_revoked() {
    let authenticator = Authenticator::new(SIMPLE).unwrap();
    let store = store(&authenticator);
    let prefix = authenticator.new_prefix().unwrap();
    assert!(prefix.len() == 16 && prefix.bytes().all(|byte| byte.is_ascii_alphabetic()));
    assert_ne!(authenticator.new_prefix().unwrap(), prefix);
    let token = authenticator.token("alice", &prefix, 9, store.auth()).unwrap();
    assert_eq!(token, format!("{prefix}.8"));
    assert_eq!(authenticator.issuing_index(&token), Some(9));
    assert!(!authenticator.can_validate(&token));
    let user_of = |token: &str| authenticator.user_of(token, store.auth()).map(|it| it.0.name);
    assert_eq!(user_of(&token), Err(Error::InvalidAuthToken));
    let issue = || {
        let (user, token_prefix) = ("alice".to_owned(), prefix.clone());
        authenticator.on_change(AuthChange::Authenticated { user, token_prefix, index: 9 });
    };
    // A member that issues JWTs proposes an empty prefix. `.8` must not authenticate as that user.
    let (user, token_prefix) = ("root".to_owned(), String::new());
    authenticator.on_change(AuthChange::Authenticated { user, token_prefix, index: 9 });
    issue();
    assert!(authenticator.can_validate(&token));
    assert_eq!(user_of(&token), Ok("alice".to_owned()));
    assert_eq!(user_of(&format!("{prefix}.9")), Ok("alice".to_owned()));
    for bad in ["", ".8", &prefix, &format!("{prefix}."), &format!("{token}.1"), "x.8"] {
        assert_eq!(user_of(bad), Err(Error::InvalidAuthToken), "{bad:?}");
    }
    authenticator.on_change(AuthChange::PasswordChanged("bob".to_owned(), Vec::new()));
    assert!(user_of(&token).is_ok());
    authenticator.on_change(AuthChange::PasswordChanged("alice".to_owned(), Vec::new()));
    assert!(user_of(&token).is_err());
}

#[test]
fn idle_simple_token_expires() {
    let token_ttl = Duration::from_millis(50);
    let authenticator = Authenticator::new(AuthSettings { token_ttl, ..SIMPLE }).unwrap();
    let store = store(&authenticator);
    let token_prefix = authenticator.new_prefix().unwrap();
    let token = authenticator.token("alice", &token_prefix, 9, store.auth()).unwrap();
    let user = "alice".to_owned();
    authenticator.on_change(AuthChange::Authenticated { user, token_prefix, index: 9 });

    std::thread::sleep(2 * token_ttl);
    assert_eq!(authenticator.user_of(&token, store.auth()), Err(Error::InvalidAuthToken));
}

#[test]
fn local_token_is_bound_to_its_member_and_password() {
    let [issuer, other] = [(); 2].map(|()| Authenticator::new(SIMPLE).unwrap());
    // The two stores have different salts, like the states before and after a password change.
    let (before, after) = (store(&issuer), store(&issuer));
    let scope = TokenScope::LocalReads;
    let log_in =
        |password| block_on(issuer.log_in_locally(before.auth(), "alice", password, scope));
    assert_eq!(log_in("wrong"), Err(Error::AuthFailed));
    let token = log_in("secret").unwrap();
    let alice = RequestUser { name: "alice".to_owned(), auth_revision: before.auth().revision() };
    assert_eq!(issuer.user_of(&token, before.auth()), Ok((alice, scope)));
    assert_eq!(issuer.user_of(&token, after.auth()), Err(Error::InvalidAuthToken));
    assert!(other.can_validate(&token), "other members must not wait for the token");
    assert_eq!(other.user_of(&token, before.auth()), Err(Error::InvalidAuthToken));
    let deleted = AuthChange::UserDeleted("alice".to_owned(), Vec::new());
    for change in [deleted, AuthChange::Disabled, AuthChange::Replaced] {
        let token = log_in("secret").unwrap();
        issuer.on_change(change);
        assert_eq!(issuer.user_of(&token, before.auth()), Err(Error::InvalidAuthToken));
    }
}

#[test]
fn settings_are_checked_as_in_etcd() {
    let check = |tokens| Authenticator::new(AuthSettings { tokens, ..SIMPLE }).map(|_| ());
    let refused = || Err(INVALID_OPTIONS.to_owned());
    assert_eq!(check(""), Ok(()));
    assert_eq!(check("simple,a=1"), Ok(()));
    for bad in ["foo", "simple,x", "simple,a=1,a=2", "simple,a=b=c", "jwt", "jwt,sign-method=none"]
    {
        assert_eq!(check(bad), refused(), "{bad}");
    }
    assert_eq!(check("jwt,sign-method=HS256"), Err("auth: missing key data".to_owned()));
}

/// Some JWT libraries accept a token whose `alg` is `none` or differs from the configured method.
#[test]
fn jwt_must_use_configured_signing_method() {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    let path = std::env::temp_dir().join(format!("quoin-auth-{}", std::process::id()));
    std::fs::write(&path, "nobody knows this").unwrap();
    let with_ttl = |ttl| {
        let tokens = format!("jwt,sign-method=HS256,priv-key={},ttl={ttl}", path.display());
        Authenticator::new(AuthSettings { tokens: &tokens, ..SIMPLE })
    };
    let [authenticator, short_lived] = ["1h", "1s"].map(with_ttl);
    std::fs::remove_file(&path).unwrap();
    let authenticator = authenticator.unwrap();
    let store = store(&authenticator);
    let token = authenticator.token("alice", "", 9, store.auth()).unwrap();
    let user_of = |token: &str| authenticator.user_of(token, store.auth());
    let alice = RequestUser { name: "alice".to_owned(), auth_revision: store.auth().revision() };
    assert_eq!(user_of(&token), Ok((alice, TokenScope::Full)));

    // After a restore, the password can differ at the same auth revision, or at an earlier one.
    for (other, is_ahead) in [(self::store(&authenticator), false), (Store::new(), true)] {
        assert_eq!(authenticator.user_of(&token, other.auth()), Err(Error::AuthOldRevision));
        assert_eq!(authenticator.is_ahead(&token, other.auth()), is_ahead);
    }

    let parts: Vec<&str> = token.split('.').collect();
    for header in [r#"{"alg":"none"}"#, r#"{"alg":"HS512"}"#, "{}", "x"] {
        let header = URL_SAFE_NO_PAD.encode(header);
        for signature in [parts[2], ""] {
            let forged = format!("{header}.{}.{signature}", parts[1]);
            assert_eq!(user_of(&forged), Err(Error::InvalidAuthToken));
        }
    }

    let token = short_lived.unwrap().token("alice", "", 9, store.auth()).unwrap();
    std::thread::sleep(Duration::from_millis(2000));
    assert_eq!(user_of(&token), Err(Error::InvalidAuthToken), "the token must have expired");
}
