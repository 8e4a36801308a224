//! Obtains one member's token for the command line's credentials, with or without a quorum.

use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use parking_lot::Mutex;
use quoin_client::api::error::Error as EtcdError;
use quoin_client::{Client, Credentials, ForwardedCall};
use quoin_json_gateway::GatewayMethod;
use serde_json::{Value, json};
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Status};

use super::transcode::{from_json, to_json};

/// Timeout of a login through the cluster. A member notices the loss of its leader only after an
/// election timeout, and delays logins until it has had one.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

type Token = Option<MetadataValue<Ascii>>;

/// The command line's credentials, and the token that one member has issued for them.
pub(super) struct Login {
    credentials: Option<Credentials>,
    /// `None` before the first login, so an unreachable member does not prevent a start.
    issued: Mutex<Option<IssuedToken>>,
}

/// The result of a login. It has no token if authentication is disabled.
#[derive(Clone)]
struct IssuedToken(Token);

impl Login {
    pub(super) fn new(credentials: Option<Credentials>) -> Self {
        Self { credentials, issued: Mutex::new(None) }
    }

    /// Returns the current token, and logs in if there is none.
    pub(super) async fn token(&self, client: &Client) -> Result<Token, Status> {
        let issued = self.issued.lock().clone();
        match issued {
            Some(IssuedToken(token)) => Ok(token),
            None => self.renew(client).await,
        }
    }

    /// Logs in and returns the token.
    pub(super) async fn renew(&self, client: &Client) -> Result<Token, Status> {
        let text = match &self.credentials {
            Some(Credentials::Token(token)) => token.clone(),
            // As in etcd, there is no login without a password.
            Some(Credentials::Password { user, password })
                if !user.is_empty() && !password.is_empty() =>
            {
                log_in(client, &json!({"name": user, "password": password})).await?
            }
            Some(Credentials::Password { .. }) | None => String::new(),
        };
        let token = (!text.is_empty()).then(|| text.parse()).transpose();
        let token: Token = token.map_err(|_| Status::unauthenticated("malformed token"))?;
        let issued = Some(IssuedToken(token.clone()));
        *self.issued.lock() = issued;
        Ok(token)
    }
}

/// Returns a token, which is empty if authentication is disabled.
async fn log_in(client: &Client, request: &Value) -> Result<String, Status> {
    let deadline = Some(Instant::now() + QUORUM_TIMEOUT);
    let mut result = authenticate(client, "/v3/auth/authenticate", request, deadline).await;
    if result.as_ref().is_err_and(|status| status.code() == Code::Unavailable) {
        result = authenticate(client, "/v3/quoin/authenticate", request, None).await;
    }
    if result.as_ref().is_err_and(|status| status.code() == Code::Unimplemented) {
        // etcd has no local login. It may only have been slow, so wait for it without a deadline.
        result = authenticate(client, "/v3/auth/authenticate", request, None).await;
    }
    match result {
        Err(status)
            if EtcdError::from_message(status.message()) == Some(EtcdError::AuthNotEnabled) =>
        {
            Ok(String::new())
        }
        other => other,
    }
}

async fn authenticate(
    client: &Client,
    path: &str,
    request: &Value,
    deadline: Option<Instant>,
) -> Result<String, Status> {
    let method = GatewayMethod::at(path.as_bytes()).expect("the gateway has both login routes");
    let call = ForwardedCall {
        path: PathAndQuery::from_static(method.grpc_path()),
        token: None,
        deadline,
        requires_leader: path.starts_with("/v3/auth/"),
        // Avoids retries while there is no leader, and reports a timeout as `Unavailable`.
        is_read: false,
    };
    let message: Bytes = from_json(method, request.to_string().as_bytes())?;
    let response = to_json(method, &client.forward(&call, message).await?)?;
    let response: Value = serde_json::from_slice(&response).unwrap_or_default();
    Ok(response["token"].as_str().unwrap_or_default().to_owned())
}
