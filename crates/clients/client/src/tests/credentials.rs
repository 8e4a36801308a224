//! Tests authentication and token renewal.

use super::*;
use crate::Credentials;

fn token(text: &str) -> MockAction {
    MockAction::message(&pb::AuthenticateResponse { token: text.to_owned(), ..Default::default() })
}

fn client(server: &Server, credentials: Credentials) -> Client {
    let options = options(&[&server.endpoint]);
    Client::connect(Options { credentials: Some(credentials), ..options }).unwrap()
}

fn password() -> Credentials {
    Credentials::Password { user: "root".to_owned(), password: "secret".to_owned() }
}

fn put_response() -> MockAction {
    MockAction::message(&pb::PutResponse::default())
}

#[tokio::test]
async fn invalid_token_is_renewed_and_the_write_retried() {
    for forgotten in [EtcdError::InvalidAuthToken, EtcdError::AuthOldRevision, EtcdError::UserEmpty]
    {
        let script = vec![
            token("one"),
            put_response(),
            MockAction::Reject(forgotten),
            token("two"),
            put_response(),
        ];
        let server = Server::start(script).await;
        let client = client(&server, password());
        client.authenticate().await.unwrap();
        client.put(put()).await.unwrap();
        client.put(put()).await.unwrap();
        let expected = [
            "/etcdserverpb.Auth/Authenticate 3.7",
            "/etcdserverpb.KV/Put 3.7 one",
            "/etcdserverpb.KV/Put 3.7 one",
            "/etcdserverpb.Auth/Authenticate 3.7",
            "/etcdserverpb.KV/Put 3.7 two",
        ];
        assert_eq!(server.requests(), expected);
    }
}

#[tokio::test]
async fn a_server_without_authentication_needs_no_token() {
    let server =
        Server::start(vec![MockAction::Reject(EtcdError::AuthNotEnabled), put_response()]).await;
    let client = client(&server, password());
    client.authenticate().await.unwrap();
    client.put(put()).await.unwrap();
    assert_eq!(server.requests()[1], "/etcdserverpb.KV/Put 3.7");
}

#[tokio::test]
async fn wrong_password_is_not_retried() {
    let server = Server::start(vec![MockAction::Reject(EtcdError::AuthFailed)]).await;
    let refused = client(&server, password()).authenticate().await;
    assert_eq!(refused, Err(Error::Server(EtcdError::AuthFailed)));
}

#[tokio::test]
async fn external_token_is_never_renewed() {
    let server = Server::start(vec![MockAction::Reject(EtcdError::InvalidAuthToken)]).await;
    let client = client(&server, Credentials::Token("given".to_owned()));
    client.authenticate().await.unwrap();
    assert_eq!(client.put(put()).await, Err(Error::Server(EtcdError::InvalidAuthToken)));
    assert_eq!(server.requests(), ["/etcdserverpb.KV/Put 3.7 given"]);
}

#[test]
fn debug_output_omits_secrets() {
    let shown = format!("{:?} {:?}", password(), Credentials::Token("secret".to_owned()));
    assert!(shown.contains("root") && !shown.contains("secret"), "{shown}");
}
