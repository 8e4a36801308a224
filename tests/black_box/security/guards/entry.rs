//! Makes calls through each entry point (gRPC, JSON gateway, WebSocket, and so on). A call returns
//! its first response or its error as text.

use std::time::{Duration, Instant};

use prost::bytes::Bytes;
use quoin_api::BytesCodec;
use quoin_tests::http;
use quoin_tests::http::{Connection, Framing, Request};
use tokio_stream::StreamExt as _;
use tonic::client::Grpc;
use tonic::transport::Channel;

use super::table::Row;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
/// The result of a stream that closes without a message or an error.
pub(crate) const EMPTY_STREAM: &str = "";

/// The proxy serves `MemberList` itself, and does not implement the others.
const NOT_PROXIED: [&str; 5] =
    ["Cluster/MemberList", "KV/RangeStream", "Health/", "Inspect/", "Witness/"];
const CONSOLE_METHODS: [&str; 32] = [
    "Auth/AuthStatus",
    "Auth/Authenticate",
    "Auth/RoleAdd",
    "Auth/RoleDelete",
    "Auth/RoleGet",
    "Auth/RoleGrantPermission",
    "Auth/RoleList",
    "Auth/RoleRevokePermission",
    "Auth/UserAdd",
    "Auth/UserChangePassword",
    "Auth/UserDelete",
    "Auth/UserGet",
    "Auth/UserGrantRole",
    "Auth/UserList",
    "Auth/UserRevokeRole",
    "Cluster/MemberList",
    "Inspect/AuthenticateLocally",
    "Inspect/Browse",
    "Inspect/Clients",
    "Inspect/MemberStates",
    "Redundancy/Assess",
    "Inspect/RevisionAt",
    "Inspect/RevisionTimes",
    "Inspect/Search",
    "KV/DeleteRange",
    "KV/Range",
    "KV/Txn",
    "Lease/LeaseLeases",
    "Lease/LeaseRevoke",
    "Lease/LeaseTimeToLive",
    "Maintenance/Status",
    "Watch/Watch",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    Grpc,
    Json,
    WebSocket,
    GrpcProxy,
    /// `etcdctl console`. The page that a member serves uses the JSON gateway.
    Console,
    /// The v2 API and the other plain HTTP routes.
    Http,
}

impl Entry {
    pub(crate) const ALL: [Self; 6] =
        [Self::Grpc, Self::Json, Self::WebSocket, Self::GrpcProxy, Self::Console, Self::Http];

    pub(crate) fn offering(row: &Row) -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(|entry| entry.offers(row))
    }

    pub(crate) fn offers(self, row: &Row) -> bool {
        match self {
            Self::Grpc => row.grpc_path.is_some(),
            Self::Json | Self::WebSocket => row.gateway_path().is_some(),
            Self::GrpcProxy => {
                row.grpc_path.is_some() && !NOT_PROXIED.iter().any(|it| row.name.starts_with(it))
            }
            Self::Console => CONSOLE_METHODS.contains(&row.name),
            Self::Http => row.grpc_path.is_none(),
        }
    }
}

pub(crate) async fn grpc(channel: &Channel, row: &Row, json: &str, token: Option<&str>) -> String {
    let request = Bytes::from(row.encode(json));
    // Keep the request stream open for client-streaming methods.
    let rest = tokio_stream::pending().take(usize::from(row.is_client_streaming()));
    let mut request = tonic::Request::new(tokio_stream::once(request).chain(rest));
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().expect("plain text"));
    }
    let path = row.grpc_path.expect("a gRPC method").parse().expect("a path");
    let response = async {
        let mut client = Grpc::new(channel.clone());
        client.ready().await.expect("the channel is open");
        client.streaming(request, path, BytesCodec).await?.into_inner().message().await
    };
    match tokio::time::timeout(TIMEOUT, response).await {
        Ok(Ok(Some(message))) => format!("OK: {}", String::from_utf8_lossy(&message)),
        Ok(Ok(None)) => EMPTY_STREAM.to_owned(),
        Ok(Err(status)) => format!("{:?}: {}", status.code(), status.message()),
        Err(_) => panic!("{}: no response", row.name),
    }
}

pub(crate) fn http(url: &str, request: Request, token: Option<&str>) -> String {
    let request = match token {
        Some(token) => request.header("Authorization", token),
        None => request,
    };
    let (mut connection, deadline) = (Connection::new(url), Instant::now() + TIMEOUT);
    let mut first_line = || -> Result<String, String> {
        let head = connection.open(&request, deadline)?;
        let mut body = Vec::new();
        if head.framing == Framing::Chunked {
            while !connection.take_chunks(&mut body)? && !body.contains(&b'\n') {
                if !connection.poll()? || Instant::now() > deadline {
                    return Err("no response".to_owned());
                }
            }
        } else {
            body = connection.read_body(&head, deadline)?;
        }
        if body.is_empty() && request.target.ends_with("/observe") {
            return Ok(EMPTY_STREAM.to_owned());
        }
        Ok(format!("{}: {}", head.status, String::from_utf8_lossy(&body)))
    };
    first_line().unwrap_or_else(|error| panic!("{request:?}: {error}"))
}

pub(crate) fn websocket(url: &str, path: &str, json: &str, token: Option<&str>) -> String {
    let mut request = Request::new("GET", path).header("Connection", "Upgrade");
    if let Some(token) = token {
        request = request.header("Cookie", &format!("token={token}"));
    }

    let mut socket = http::websocket(url, request);
    socket.send(tungstenite::Message::text(json)).expect("the socket is open");
    match socket.read().unwrap_or_else(|error| panic!("{path}: {error}")) {
        tungstenite::Message::Close(_) => EMPTY_STREAM.to_owned(),
        message => message.to_string(),
    }
}
