//! Sample requests for every RPC, and clients that send them over gRPC or the JSON gateway, for
//! authorization tests.
//!
//! Each request is defined both as a protobuf message and as JSON, so that both entry points
//! receive the same request. The requests are repeatable: every authorized caller gets the same
//! response as the previous one.

use std::time::{Duration, Instant};

use prost::Message;
use prost::bytes::Bytes;
use quoin_api::BytesCodec;
use quoin_api::etcdserverpb::WatchResponse;
use serde_json::Value;
use tokio_stream::Stream;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::http::{Connection, Request as HttpRequest};
use crate::rpc;
use crate::v2::auth::base64;

mod calls;

pub use calls::{PEER_URL, every_call, leases};

/// Timeout for one response.
const TIMEOUT: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(1);

/// A request to one RPC method.
#[derive(Clone, Debug)]
pub struct Call {
    /// Short description of the request.
    pub name: &'static str,
    /// The service and method, e.g. `KV/Range`.
    pub method: &'static str,
    message: Bytes,
    /// The gateway path under `/v3/` and the JSON body, or `None` if the gateway lacks this method.
    json: Option<(&'static str, String)>,
}

impl Call {
    /// In `json`, text in angle brackets is replaced with its quoted base64 encoding.
    fn new(
        name: &'static str,
        method: &'static str,
        message: &impl Message,
        path: &'static str,
        json: &str,
    ) -> Self {
        let json = (!path.is_empty()).then(|| (path, with_base64(json)));
        Self { name, method, message: message.encode_to_vec().into(), json }
    }

    /// Returns whether the JSON gateway exposes this method.
    pub fn has_path(&self) -> bool {
        self.json.is_some()
    }

    fn path(&self) -> PathAndQuery {
        let package = match self.method.split_once('/').expect("a service and a method").0 {
            "Health" => "grpc.health.v1",
            "Lock" => "v3lockpb",
            "Election" => "v3electionpb",
            _ => "etcdserverpb",
        };
        format!("/{package}.{}", self.method).parse().expect("a path")
    }
}

fn with_base64(json: &str) -> String {
    let mut parts = json.split(['<', '>']);
    let mut text = parts.next().unwrap_or_default().to_owned();
    while let Some(bytes) = parts.next() {
        text.push_str(&format!("\"{}\"", base64(bytes.as_bytes())));
        text.push_str(parts.next().unwrap_or_default());
    }
    text
}

/// A client connected to one member or proxy.
#[derive(Debug)]
pub enum Client {
    /// Uses gRPC.
    Grpc(Channel),
    /// Uses the JSON gateway.
    Json(Connection),
}

impl Client {
    /// Creates a gRPC client.
    pub fn grpc(url: &str) -> Self {
        Self::Grpc(rpc::channel(url, TIMEOUT))
    }

    /// Creates a JSON gateway client.
    pub fn json(url: &str) -> Self {
        Self::Json(Connection::new(url))
    }

    /// Sends `call` with an optional auth token. Returns `OK`, or the error's code and message. For
    /// a stream, only the first response is considered.
    pub async fn call(&mut self, call: &Call, token: Option<&str>) -> String {
        match self {
            Self::Grpc(channel) => call_grpc(channel.clone(), call, token).await,
            Self::Json(connection) => {
                let outcome = call_json(connection, call, token);
                outcome.unwrap_or_else(|error| format!("no response: {error}"))
            }
        }
    }
}

async fn call_grpc(channel: Channel, call: &Call, token: Option<&str>) -> String {
    // Keep a watch's request stream open, because closing it would end the watch.
    let is_watch = call.method == "Watch/Watch";
    let requests = tokio_stream::iter([call.message.clone()]);
    let requests: Box<dyn Stream<Item = Bytes> + Send + Unpin> = if is_watch {
        Box::new(tokio_stream::StreamExt::chain(requests, tokio_stream::pending()))
    } else {
        Box::new(requests)
    };
    let mut request = Request::new(requests);
    if let Some(token) = token {
        let token = token.parse().expect("a token is plain text");
        request.metadata_mut().insert("token", token);
    }
    let response = tokio::time::timeout(TIMEOUT, async {
        let mut client = Grpc::new(channel);
        client.ready().await.map_err(|error| Status::unknown(error.to_string()))?;
        let opened = client.streaming(request, call.path(), BytesCodec).await?;
        opened.into_inner().message().await
    });
    match response.await {
        Err(_) => "no response in time".to_owned(),
        Ok(Err(status)) => rejection(status.code(), status.message()),
        Ok(Ok(None)) => "no message".to_owned(),
        Ok(Ok(Some(message))) if is_watch => {
            let response = WatchResponse::decode(message).expect("a response to a watch");
            watched(response.canceled, &response.cancel_reason)
        }
        Ok(Ok(Some(_))) => "OK".to_owned(),
    }
}

fn call_json(
    connection: &mut Connection,
    call: &Call,
    token: Option<&str>,
) -> Result<String, String> {
    let (path, body) = call.json.as_ref().expect("the gateway exposes this method");
    let request = HttpRequest::new("POST", &format!("/v3/{path}")).body("application/json", body);
    let request = match token {
        Some(token) => request.header("Authorization", token),
        None => request,
    };
    let deadline = Instant::now() + TIMEOUT;
    let head = connection.open(&request, deadline)?;
    let text = if head.header("Transfer-Encoding").is_some() {
        let line = first_line(connection, deadline);
        // Discard the rest of the stream.
        connection.close();
        line?
    } else {
        connection.read_body(&head, deadline)?
    };
    // Report an empty stream the same way as over gRPC.
    if text.is_empty() {
        return Ok("no message".to_owned());
    }
    let Ok(value) = serde_json::from_slice::<Value>(&text) else {
        return Ok(format!("{}: {}", head.status, String::from_utf8_lossy(&text).trim_end()));
    };
    let error = if value["error"].is_object() { &value["error"] } else { &value };
    if let Some(code) = error["code"].as_i64().or(error["grpc_code"].as_i64()) {
        let code = Code::from(i32::try_from(code).unwrap_or_default());
        return Ok(rejection(code, error["message"].as_str().unwrap_or_default()));
    }
    let result = &value["result"];
    let is_canceled = result["canceled"].as_bool().unwrap_or_default();
    Ok(watched(is_canceled, result["cancel_reason"].as_str().unwrap_or_default()))
}

fn first_line(connection: &mut Connection, deadline: Instant) -> Result<Vec<u8>, String> {
    let mut body = Vec::new();
    loop {
        let is_whole = connection.take_chunks(&mut body)?;
        if let Some(end) = body.iter().position(|&byte| byte == b'\n') {
            body.truncate(end);
            return Ok(body);
        }
        if is_whole {
            return Ok(body);
        }
        if Instant::now() > deadline || !connection.poll()? {
            return Err(format!("the stream ends in {:?}", String::from_utf8_lossy(&body)));
        }
        std::thread::sleep(PAUSE);
    }
}

fn watched(is_canceled: bool, reason: &str) -> String {
    if is_canceled { format!("canceled: {reason}") } else { "OK".to_owned() }
}

fn rejection(code: Code, text: &str) -> String {
    format!("{code:?}: {text}")
}
