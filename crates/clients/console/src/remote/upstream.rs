//! Forwards the page's JSON gateway calls to one member over gRPC.
//!
//! The member's own JSON gateway is not used: it may be disabled, and it rejects clients whose
//! certificate names a user.
//!
//! Invariant: a call that is in neither [`READS`] nor [`WRITES`] never reaches the cluster.

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use http::header::{AUTHORIZATION, DATE};
use http::uri::PathAndQuery;
use http::{Request, Response, StatusCode};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use quoin_client::v2::{Page, fetch_page_as};
use quoin_client::{Client, Error, ForwardedCall, Options, Tls};
use quoin_json_gateway::{GatewayMethod, Streaming, stream_error_json};
use serde_json::Value;
use tonic::body::Body;
use tonic::{Code, Status};

use super::login::Login;
use super::transcode::{from_json, to_json};
use crate::message::{JSON, TEXT, read_body, respond};

/// Calls that never modify data, regardless of the request.
const READS: [&str; 20] = [
    "/v3/auth/authenticate",
    "/v3/auth/role/get",
    "/v3/auth/role/list",
    "/v3/auth/status",
    "/v3/auth/user/get",
    "/v3/auth/user/list",
    "/v3/cluster/member/list",
    "/v3/kv/range",
    "/v3/lease/leases",
    "/v3/lease/timetolive",
    "/v3/maintenance/status",
    "/v3/quoin/assess",
    "/v3/quoin/authenticate",
    "/v3/quoin/browse",
    "/v3/quoin/clients",
    "/v3/quoin/member-states",
    "/v3/quoin/revision-at",
    "/v3/quoin/revision-times",
    "/v3/quoin/search",
    "/v3/watch",
];
/// Calls that need `--writable`.
const WRITES: [&str; 12] = [
    "/v3/auth/role/add",
    "/v3/auth/role/delete",
    "/v3/auth/role/grant",
    "/v3/auth/role/revoke",
    "/v3/auth/user/add",
    "/v3/auth/user/changepw",
    "/v3/auth/user/delete",
    "/v3/auth/user/grant",
    "/v3/auth/user/revoke",
    "/v3/kv/deleterange",
    "/v3/kv/txn",
    "/v3/lease/revoke",
];
/// Calls that carry a password, and so need no token.
const LOGINS: [&str; 2] = ["/v3/auth/authenticate", "/v3/quoin/authenticate"];
/// Calls that are tried without a token if there is no quorum to issue one. etcd 3.4 serves them.
const STATUS_CALLS: [&str; 2] = ["/v3/cluster/member/list", "/v3/maintenance/status"];

/// Maximum request size. Fits a base64-encoded value of 10 MiB, etcd's recommended maximum.
const REQUEST_BYTES_MAX: usize = 16 << 20;
/// Default limit on the size of a member's response. The client options can override it.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// A member that the console can show.
#[derive(Debug)]
pub struct ConsoleEndpoint {
    /// The member's address, in the client's endpoint syntax.
    pub address: String,
    /// The name that the page displays for the member.
    pub label: String,
    /// The URL of the member's metrics.
    pub metrics_url: String,
}

/// The connection to one member.
pub(super) struct Upstream {
    client: Client,
    login: Login,
    metrics_url: String,
    tls: Tls,
    timeout: Duration,
}

impl Upstream {
    pub(super) fn connect(endpoint: &ConsoleEndpoint, options: &Options) -> Result<Self, Error> {
        let client = Client::connect_for_status(Options {
            endpoints: vec![endpoint.address.clone()],
            max_recv_bytes: options.max_recv_bytes.or(Some(RESPONSE_BYTES_MAX)),
            ..options.clone()
        })?;
        Ok(Self {
            client,
            login: Login::new(options.credentials.clone()),
            metrics_url: endpoint.metrics_url.clone(),
            tls: options.tls.clone().unwrap_or_default(),
            timeout: options.command_timeout.unwrap_or(Duration::MAX),
        })
    }

    /// Fetches the member's metrics. Keeps the member's `Date` header, which the page uses to
    /// compute ages.
    pub(super) async fn metrics(&self) -> Result<Response<Body>, Status> {
        let page = self.fetch(&self.metrics_url, None).await?;
        let mut response = respond(TEXT, page.body);
        if let Ok(date) = page.date.parse() {
            response.headers_mut().insert(DATE, date);
        }
        Ok(response)
    }

    /// Fetches a JSON document from the member's HTTP API.
    pub(super) async fn json_page(
        &self,
        target: &str,
        token: Option<&str>,
    ) -> Result<Response<Body>, Status> {
        let origin = self.metrics_url.strip_suffix("/metrics").unwrap_or(&self.metrics_url);
        let page = self.fetch(&format!("{origin}{target}"), token).await?;
        let status = status_of(&page.body);
        let mut response = respond(JSON, page.body);
        *response.status_mut() = status;
        Ok(response)
    }

    /// Reads v2 keys with the page's token, or else with the command line's credentials.
    pub(super) async fn v2_page(
        &self,
        target: &str,
        token: Option<&str>,
    ) -> Result<Response<Body>, Status> {
        // A member that needs no login would take a token for a malformed v2 password.
        let response = self.json_page(target, None).await?;
        if response.status() != StatusCode::UNAUTHORIZED {
            return Ok(response);
        }

        if token.is_some() {
            return self.json_page(target, token).await;
        }
        let own = self.with_timeout(self.login.renew(&self.client)).await??;
        self.json_page(target, own.as_ref().and_then(|own| own.to_str().ok())).await
    }

    async fn fetch(&self, url: &str, token: Option<&str>) -> Result<Page, Status> {
        let page = self.with_timeout(fetch_page_as(token, url, &self.tls, self.timeout)).await?;
        page.map_err(|error| Status::unavailable(error.to_string()))
    }

    /// Handles a JSON gateway request by forwarding it as an RPC.
    pub(super) async fn call(
        &self,
        request: Request<Incoming>,
        writable: bool,
    ) -> Result<Response<Body>, Status> {
        let (head, body) = request.into_parts();
        let path = head.uri.path();
        let method = admit(path, writable)?;
        let message = from_json(method, &read_body(body, REQUEST_BYTES_MAX).await?)?;
        let token = head.headers.get(AUTHORIZATION).map(|token| token.as_bytes().try_into());
        let call = ForwardedCall {
            path: PathAndQuery::from_static(method.grpc_path()),
            token: token.transpose().map_err(|_| Status::unauthenticated("malformed token"))?,
            deadline: None,
            requires_leader: method.streaming() != Streaming::Unary,
            is_read: READS.contains(&path),
        };
        if call.token.is_some() || LOGINS.contains(&path) {
            return self.with_timeout(self.forward(method, &call, message)).await?;
        }
        let is_status = STATUS_CALLS.contains(&path);
        self.with_timeout(self.forward_with_cli_credentials(method, call, message, is_status))
            .await?
    }

    /// Forwards a call with the command line's credentials. Retries once with a new token if the
    /// token has expired.
    async fn forward_with_cli_credentials(
        &self,
        method: &'static GatewayMethod,
        mut call: ForwardedCall,
        message: Bytes,
        is_status: bool,
    ) -> Result<Response<Body>, Status> {
        call.token = match self.login.token(&self.client).await {
            Err(status) if is_status && status.code() == Code::Unavailable => None,
            token => token?,
        };
        // A token that was issued without a quorum cannot watch, and a stream reports that too late
        // for a retry.
        let is_local = call.token.as_ref().is_some_and(|it| it.as_bytes().starts_with(b"local."));
        if is_local && method.streaming() != Streaming::Unary {
            call.token = self.login.renew(&self.client).await?;
        }
        match self.forward(method, &call, message.clone()).await {
            Err(status) if self.client.needs_token(&status.clone().into()) => {
                call.token = self.login.renew(&self.client).await?;
                self.forward(method, &call, message).await
            }
            response => response,
        }
    }

    async fn forward(
        &self,
        method: &'static GatewayMethod,
        call: &ForwardedCall,
        message: Bytes,
    ) -> Result<Response<Body>, Status> {
        if method.streaming() == Streaming::Unary {
            let response = self.client.forward(call, message).await?;
            return Ok(respond(JSON, to_json(method, &response)?));
        }
        // A watch stays open after its request stream closes. Responses are read at the browser's
        // pace, and the watch is canceled when the browser disconnects.
        let responses = self.client.forward_stream(call, stream::iter([message])).await?;
        let lines = responses.map(move |response| {
            let line = response.and_then(|response| to_json(method, &response));
            let last = |end: Status| stream_error_json(end.code().into(), end.message()).into();
            Ok::<_, Status>(Frame::data(line.unwrap_or_else(last)))
        });
        Ok(respond(JSON, "").map(|_| Body::new(StreamBody::new(lines))))
    }

    async fn with_timeout<T>(&self, work: impl Future<Output = T>) -> Result<T, Status> {
        let late = |_| Status::deadline_exceeded("no response within --command-timeout");
        tokio::time::timeout(self.timeout, work).await.map_err(late)
    }
}

/// Infers a response's HTTP status from its body, since [`fetch_page_as`] does not return it.
fn status_of(body: &[u8]) -> StatusCode {
    const V2_KEY_NOT_FOUND: u64 = 100;
    const V2_UNAUTHORIZED: u64 = 110;
    // A member responds with plain text to a path that it does not serve.
    let Ok(Value::Object(fields)) = serde_json::from_slice(body) else {
        return StatusCode::NOT_FOUND;
    };
    match fields.get("errorCode").and_then(Value::as_u64) {
        Some(V2_KEY_NOT_FOUND) => StatusCode::NOT_FOUND,
        Some(V2_UNAUTHORIZED) => StatusCode::UNAUTHORIZED,
        None if !fields.contains_key("message") => StatusCode::OK,
        _ => StatusCode::BAD_REQUEST,
    }
}

/// Returns the RPC for `path`, or an error if the console does not allow it.
fn admit(path: &str, writable: bool) -> Result<&'static GatewayMethod, Status> {
    let is_write = WRITES.contains(&path);
    if is_write && !writable {
        let message = "this console is read-only; start it with --writable to make changes";
        return Err(Status::permission_denied(message));
    }
    let method = GatewayMethod::at(path.as_bytes()).filter(|_| is_write || READS.contains(&path));
    method.ok_or_else(|| Status::permission_denied("the console does not forward this call"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reads_are_forwarded_unless_writable() {
        let admitted = |writable| {
            let methods = GatewayMethod::all().filter_map(|(path, _)| admit(&path, writable).ok());
            let names = methods.filter_map(|method| method.grpc_path().rsplit('/').next());
            names.collect::<Vec<_>>()
        };
        let reads = admitted(false);
        let expected = "Authenticate RoleGet RoleList AuthStatus UserGet UserList MemberList Range \
                        LeaseLeases LeaseTimeToLive Status Assess AuthenticateLocally Browse \
                        Clients MemberStates RevisionAt RevisionTimes Search Watch";
        assert_eq!(reads.join(" "), expected);
        let mut writes = admitted(true);
        writes.retain(|name| !reads.contains(name));
        let expected = "RoleAdd RoleDelete RoleGrantPermission RoleRevokePermission UserAdd \
                        UserChangePassword UserDelete UserGrantRole UserRevokeRole DeleteRange \
                        Txn LeaseRevoke";
        assert_eq!(writes.join(" "), expected);
    }

    #[test]
    fn status_is_inferred_from_the_body() {
        for (body, status) in [
            (r#"{"action":"get","node":{}}"#, 200),
            (r#"{"errorCode":100,"message":"Key not found"}"#, 404),
            (r#"{"errorCode":110,"message":"The request requires user authentication"}"#, 401),
            ("404 page not found", 404),
        ] {
            assert_eq!(status_of(body.as_bytes()), status, "{body}");
        }
    }
}
