//! Fuzzes simple and JWT auth tokens. Only HS256 is covered, since other signing methods differ
//! only in the library that verifies the signature.

use std::sync::LazyLock;
use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quoin_auth::{AuthSettings, Authenticator};
use quoin_store::{Auth, AuthChange, RequestUser, Store};

/// The prefix of the only simple token that has been issued.
const PREFIX: &str = "abcdefghABCDEFGH";
const SECRET: &[u8] = include_bytes!("../samples/secret");
const SECRET_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/samples/secret");
const HEADER: &str = r#"{"alg":"HS256","typ":"JWT"}"#;
const CLAIMS: &str = r#"{"exp":1e11,"nbf":1.5,"revision":4,"username":"alice"}"#;

static SIMPLE: LazyLock<Authenticator> = LazyLock::new(|| authenticator("simple"));
static SIGNED: LazyLock<Authenticator> = LazyLock::new(|| {
    authenticator(&format!("jwt,sign-method=HS256,ttl=24h,priv-key={SECRET_FILE}"))
});

/// Validates the input as an auth token. The first byte selects whether the rest is a simple token,
/// a JWT, or the header or claims of a JWT that the target signs.
pub fn token(data: &[u8]) {
    let [kind, bytes @ ..] = data else { return };
    match kind % 4 {
        0 => simple(&String::from_utf8_lossy(bytes)),
        1 => jwt(&String::from_utf8_lossy(bytes)),
        2 => jwt(&signed([bytes, CLAIMS.as_bytes()])),
        _ => jwt(&signed([HEADER.as_bytes(), bytes])),
    }
}

/// Checks that a simple token is accepted if and only if it has the issued prefix and a log index.
fn simple(token: &str) {
    let (user, token_prefix) = ("alice".to_owned(), PREFIX.to_owned());
    SIMPLE.on_change(AuthChange::Authenticated { user, token_prefix, index: 9 });
    let names_entry = SIMPLE.issuing_index(token).is_some();
    let is_given = token.starts_with(&format!("{PREFIX}."));
    assert_eq!(user_of(&SIMPLE, token).is_some(), is_given && names_entry);
    assert_eq!(SIMPLE.can_validate(token), is_given || !names_entry);
}

/// Checks that an accepted JWT has a valid signature, and that a token reissued for its user
/// identifies the same user.
fn jwt(token: &str) {
    let Some(user) = user_of(&SIGNED, token) else { return };
    let (content, _) = token.rsplit_once('.').expect("an accepted token has a signature");
    assert_eq!(token, with_signature(content));
    let made = SIGNED.token(&user.name, "", 0, &Auth::default()).expect("there is a signing key");
    assert_eq!(user_of(&SIGNED, &made).map(|it| it.name), Some(user.name));
}

fn user_of(authenticator: &Authenticator, token: &str) -> Option<RequestUser> {
    thread_local! { static STORE: Store = Store::new(); }
    STORE.with(|store| authenticator.user_of(token, store.auth()).ok().map(|(user, _)| user))
}

fn authenticator(tokens: &str) -> Authenticator {
    let settings = AuthSettings { tokens, token_ttl: Duration::from_hours(24), bcrypt_cost: 4 };
    Authenticator::new(settings).expect("the settings are valid")
}

fn signed(parts: [&[u8]; 2]) -> String {
    with_signature(&parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join("."))
}

fn with_signature(content: &str) -> String {
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET), content.as_bytes());
    format!("{content}.{}", URL_SAFE_NO_PAD.encode(signature))
}

/// Returns the seed corpus.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let (simple, jwt) = (format!("{PREFIX}.8"), signed([HEADER, CLAIMS].map(str::as_bytes)));
    assert!(user_of(&SIGNED, &jwt).is_some(), "the seed passes every check");
    let seeds = [(0, simple.as_str()), (1, &jwt), (2, HEADER), (3, CLAIMS)];
    seeds.map(|(kind, text)| [&[kind], text.as_bytes()].concat()).into()
}
