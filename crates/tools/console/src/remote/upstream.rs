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
use http::{Request, Response};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use quoin_client::v2::fetch_page;
use quoin_client::{Client, Error, ForwardedCall, Options, Tls};
use quoin_json_gateway::{
    GatewayMethod, PREFIX_BYTES, RequestReader, ResponseWriter, Streaming, stream_error_json,
};
use tokio::sync::OnceCell;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::message::{JSON, TEXT, read_body, respond};

/// Calls that never modify data, regardless of the request.
const READS: [&str; 11] = [
    "/v3/auth/authenticate",
    "/v3/auth/role/get",
    "/v3/auth/role/list",
    "/v3/auth/user/get",
    "/v3/auth/user/list",
    "/v3/cluster/member/list",
    "/v3/kv/range",
    "/v3/lease/leases",
    "/v3/lease/timetolive",
    "/v3/maintenance/status",
    "/v3/watch",
];
/// Calls that need `--writable`.
const WRITES: [&str; 2] = ["/v3/kv/txn", "/v3/lease/revoke"];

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
    /// Set on first use, so an unreachable member does not prevent `etcdctl console` from starting.
    authenticated: OnceCell<()>,
    metrics_url: String,
    tls: Tls,
    timeout: Duration,
}

impl Upstream {
    pub(super) fn connect(endpoint: &ConsoleEndpoint, options: &Options) -> Result<Self, Error> {
        let client = Client::connect(Options {
            endpoints: vec![endpoint.address.clone()],
            max_recv_bytes: options.max_recv_bytes.or(Some(RESPONSE_BYTES_MAX)),
            ..options.clone()
        })?;
        Ok(Self {
            client,
            authenticated: OnceCell::new(),
            metrics_url: endpoint.metrics_url.clone(),
            tls: options.tls.clone().unwrap_or_default(),
            timeout: options.command_timeout.unwrap_or(Duration::MAX),
        })
    }

    /// Fetches the member's metrics. Keeps the member's `Date` header, which the page uses to
    /// compute ages.
    pub(super) async fn metrics(&self) -> Result<Response<Body>, Status> {
        let page =
            self.with_timeout(fetch_page(&self.metrics_url, &self.tls, self.timeout)).await?;
        let page = page.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut response = respond(TEXT, page.body);
        if let Ok(date) = page.date.parse() {
            response.headers_mut().insert(DATE, date);
        }
        Ok(response)
    }

    /// Handles a JSON gateway request by forwarding it as an RPC.
    pub(super) async fn call(
        &self,
        request: Request<Incoming>,
        writable: bool,
    ) -> Result<Response<Body>, Status> {
        let (head, body) = request.into_parts();
        let method = admit(head.uri.path(), writable)?;
        let message = from_json(method, &read_body(body, REQUEST_BYTES_MAX).await?)?;
        let token = head.headers.get(AUTHORIZATION).map(|token| token.as_bytes().try_into());
        let call = ForwardedCall {
            path: PathAndQuery::from_static(method.grpc_path()),
            token: token.transpose().map_err(|_| Status::unauthenticated("malformed token"))?,
            deadline: None,
            requires_leader: method.streaming() != Streaming::Unary,
            is_read: READS.contains(&head.uri.path()),
        };
        match call.token {
            Some(_) => self.with_timeout(self.forward(method, &call, message)).await?,
            None => {
                self.with_timeout(self.forward_with_cli_credentials(method, call, message)).await?
            }
        }
    }

    /// Forwards a call with the command line's credentials. Retries once with a new token if the
    /// token has expired.
    async fn forward_with_cli_credentials(
        &self,
        method: &'static GatewayMethod,
        mut call: ForwardedCall,
        message: Bytes,
    ) -> Result<Response<Body>, Status> {
        self.authenticated.get_or_try_init(|| self.authenticate()).await?;
        call.token = self.client.token();
        match self.forward(method, &call, message.clone()).await {
            Err(status) if self.client.needs_token(&status.clone().into()) => {
                self.authenticate().await?;
                call.token = self.client.token();
                self.forward(method, &call, message).await
            }
            response => response,
        }
    }

    async fn authenticate(&self) -> Result<(), Status> {
        let done = self.client.authenticate().await;
        done.map_err(|error| Status::new(error.code().unwrap_or(Code::Unknown), error.to_string()))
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

fn from_json(method: &'static GatewayMethod, json: &[u8]) -> Result<Bytes, Status> {
    let mut reader = RequestReader::new(method);
    reader.push(json);
    match reader.next_request() {
        Ok(Some(message)) => Ok(Bytes::from(message).slice(PREFIX_BYTES..)),
        Ok(None) => Err(Status::invalid_argument("the request is not a complete JSON object")),
        Err(error) => Err(Status::invalid_argument(error.to_string())),
    }
}

fn to_json(method: &GatewayMethod, message: &[u8]) -> Result<Bytes, Status> {
    let length = u32::try_from(message.len()).expect("a gRPC message length fits in 32 bits");
    let (mut writer, mut json) = (ResponseWriter::new(method), Vec::new());
    for part in [&[0], length.to_be_bytes().as_slice(), message] {
        writer.write(part, &mut json).map_err(|error| Status::internal(error.to_string()))?;
    }
    Ok(json.into())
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
        let expected = "Authenticate RoleGet RoleList UserGet UserList MemberList Range \
                        LeaseLeases LeaseTimeToLive Status Watch";
        assert_eq!(reads.join(" "), expected);
        let mut writes = admitted(true);
        writes.retain(|name| !reads.contains(name));
        assert_eq!(writes, ["Txn", "LeaseRevoke"]);
    }
}
