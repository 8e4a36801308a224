//! Serves the JSON gateway over a WebSocket, for browsers, which cannot stream a request while they
//! read its response. Each client message is a chunk of the request body, and each response line is
//! sent as one message.
//!
//! Invariants:
//! - Backpressure applies in both directions: a client cannot send faster than its RPC reads, and
//!   an RPC cannot send faster than its client reads.
//! - A message's bytes are charged to the connection's budget until the RPC consumes them
//!   (`partial_message`).
//!
//! `tungstenite` handles the framing.

mod partial_message;

use std::future::poll_fn;
use std::io::{self};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::{SinkExt as _, StreamExt as _};
use http::header::{
    AUTHORIZATION, CONNECTION, COOKIE, HOST, HeaderName, HeaderValue, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{HeaderMap, Method as HttpMethod, Request, StatusCode};
use http_body_util::StreamBody;
use hyper::body::{Body as HttpBody, Frame};
use quoin_grpc::partial_requests::RequestCharge;
use quoin_http_codec::http1::RequestHead;
use quoin_json_gateway::{GatewayMethod, Streaming};
use sha1::{Digest as _, Sha1};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::{
    self,
    coding::{Data, OpCode},
};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tonic::body::Body;

use self::partial_message::{ChargedStream, next_message};
use super::Http1Connection;
use crate::gateway::GatewayFuture;
use crate::http::{plain_error, reject_common_name, reject_host, reject_origin, without_beta};
use crate::serve::client_socket::{ClientSocket, with_read};

/// The size of each connection's read buffer.
const READ_BYTES: usize = 16 << 10;
/// The number of received messages that may be queued for the RPC.
const QUEUED_MESSAGES_MAX: usize = 16;
/// The length above which a response line is sent in several frames instead of being buffered.
const FRAME_BYTES_MAX: usize = 8 << 20;
/// The GUID that RFC 6455 appends to the client's key to compute `Sec-WebSocket-Accept`.
const WEBSOCKET_GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
/// The subprotocol name that precedes the auth token in `Sec-WebSocket-Protocol`.
const BEARER: &str = "Bearer";

/// Returns whether the headers request a WebSocket upgrade.
fn is_upgrade(headers: &HeaderMap) -> bool {
    let has = |name: &HeaderName, token: &str| {
        let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).any(|it| it.trim().eq_ignore_ascii_case(token))
    };
    has(&CONNECTION, "upgrade") && has(&UPGRADE, "websocket")
}

/// Validates an upgrade request and returns the `Sec-WebSocket-Accept` value.
fn accept(method: &HttpMethod, headers: &HeaderMap) -> Result<String, StatusCode> {
    if *method != HttpMethod::GET {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    let key = headers.get(SEC_WEBSOCKET_KEY).ok_or(StatusCode::BAD_REQUEST)?;
    let is_key = BASE64_STANDARD.decode(key).is_ok_and(|key| key.len() == 16);
    let has_version = headers.get(SEC_WEBSOCKET_VERSION).is_some_and(|version| version == "13");
    if !is_key || !has_version {
        return Err(StatusCode::BAD_REQUEST);
    }

    let hash = Sha1::new().chain_update(key).chain_update(WEBSOCKET_GUID).finalize();
    Ok(BASE64_STANDARD.encode(hash))
}

/// Builds an `Authorization` value from the client's token, which a browser can send only as a
/// subprotocol or a cookie.
fn authorization(headers: &HeaderMap) -> Option<HeaderValue> {
    // A browser also sends the cookies of other applications on this host, in any encoding.
    let lines = headers.get_all(COOKIE).iter();
    let cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let mut cookies = cookies.filter_map(|cookie| str::from_utf8(cookie).ok());
    let cookie = cookies.find_map(|cookie| cookie.trim().strip_prefix("token="));

    let protocols = headers.get(SEC_WEBSOCKET_PROTOCOL).and_then(|value| value.to_str().ok());
    let offered = || protocols?.split_once("Bearer,").map(|(_, token)| token);

    let token = cookie.or_else(offered)?.trim();
    HeaderValue::from_str(&format!("{BEARER} {token}")).ok()
}

impl Http1Connection {
    /// Returns whether a request is a WebSocket upgrade for the gateway.
    pub(super) fn is_for_websocket(&self, head: &RequestHead) -> bool {
        let path = head.target.path();
        let is_call = path.starts_with("/v3/") || path.starts_with("/v3beta/");
        is_call && self.router.config.enable_grpc_gateway && is_upgrade(&head.headers)
    }

    /// Upgrades the connection and serves the WebSocket until either side closes it. Returns false,
    /// because the connection cannot be reused.
    pub(super) async fn serve_websocket(&mut self, head: RequestHead) -> io::Result<bool> {
        let exporter = &self.router.exporter;
        let rejection = reject_host(exporter, &head.target, &head.headers)
            .or_else(|| reject_origin(&exporter.config, &head.target, &head.headers))
            .or_else(|| reject_common_name(exporter, Some(&self.caller)));
        if let Some(rejection) = rejection {
            return self.respond(rejection.map(Body::new), &head.method, head.version, false).await;
        }

        let accepted = match accept(&head.method, &head.headers) {
            Ok(accepted) => accepted,
            Err(status) => {
                let mut rejection = plain_error(status).map(Body::new);
                let version = HeaderValue::from_static("13");
                rejection.headers_mut().insert(SEC_WEBSOCKET_VERSION, version);
                return self.respond(rejection, &head.method, head.version, false).await;
            }
        };

        let protocols = head.headers.get(SEC_WEBSOCKET_PROTOCOL);
        let is_bearer = protocols.is_some_and(|it| it.as_bytes().starts_with(BEARER.as_bytes()));
        let protocol = if is_bearer { "Sec-WebSocket-Protocol: Bearer\r\n" } else { "" };
        self.output.extend_from_slice(
            format!(
                "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                 Sec-WebSocket-Accept: {accepted}\r\n{protocol}\r\n"
            )
            .as_bytes(),
        );
        self.flush().await?;

        let (chunks, received) = mpsc::channel(QUEUED_MESSAGES_MAX);
        let request = self.websocket_request(&head, received);
        let response = self.router.dispatch(request);

        // JSON is larger than the gRPC message, because of base64 and whitespace.
        let bytes_max = self.router.message_bytes * 2;
        let config = WebSocketConfig::default().read_buffer_size(READ_BYTES);
        let config = config.max_message_size(Some(bytes_max)).max_frame_size(Some(bytes_max));
        let stream = UpgradedStream { socket: &mut self.socket, input: &mut self.input };
        let stream = ChargedStream::new(stream, &self.request_budget);
        let socket = WebSocketStream::from_raw_socket(stream, Role::Server, Some(config)).await;

        let method = GatewayMethod::at(&without_beta(head.target.path().as_bytes().to_vec()));
        let is_bidirectional = method.is_some_and(|method| method.streaming() == Streaming::Bidi);
        // A disconnect or protocol error drops the response future, which cancels the RPC.
        relay(socket, chunks, is_bidirectional, ResponseLines::new(response)).await?;
        Ok(false)
    }

    /// Builds the gateway request whose body consists of the received messages.
    fn websocket_request(
        &self,
        head: &RequestHead,
        chunks: mpsc::Receiver<ChargedChunk>,
    ) -> Request<impl HttpBody<Data = Bytes, Error = !> + Send + Sync + Unpin + use<>> {
        let frame = |(part, _): ChargedChunk| Ok::<_, !>(Frame::data(part));
        let mut request = Request::new(StreamBody::new(ReceiverStream::new(chunks).map(frame)));
        *request.method_mut() = HttpMethod::POST;
        *request.uri_mut() = head.target.clone();

        // The handshake has passed the origin check, so the request carries no `Origin`.
        let host = head.headers.get(HOST).map(|host| (HOST, host.clone()));
        let token = authorization(&head.headers).map(|token| (AUTHORIZATION, token));
        request.headers_mut().extend(host.into_iter().chain(token));

        request.extensions_mut().insert(self.caller.clone());
        // Charge partial requests to the connection's budget, as for plain HTTP.
        request.extensions_mut().insert(Arc::clone(&self.request_budget));
        request
    }
}

/// A chunk of the request body, with the charge that it holds until the RPC consumes it.
type ChargedChunk = (Bytes, RequestCharge);

/// Relays messages in both directions until either side closes. Unless `is_bidirectional` is set,
/// the request body is closed after the first message.
async fn relay(
    mut socket: WebSocketStream<ChargedStream<UpgradedStream<'_>>>,
    chunks: mpsc::Sender<ChargedChunk>,
    is_bidirectional: bool,
    mut lines: ResponseLines,
) -> io::Result<()> {
    let mut chunks = Some(chunks);
    let mut has_request = false;
    loop {
        if has_request && !is_bidirectional {
            chunks = None;
        }
        let next = async {
            // Reserve queue space before reading, so that a slow RPC applies backpressure.
            let slot = match &chunks {
                Some(chunks) => chunks.reserve().await.ok(),
                None => None,
            };
            (slot, next_message(&mut socket).await)
        };

        tokio::select! {
            line = poll_fn(|context| lines.poll(context)) => match line? {
                Some(line) => socket.send(line).await.map_err(io::Error::other)?,
                None => return socket.close(None).await.map_err(io::Error::other),
            },
            (slot, message) = next => match message? {
                Some((message @ (Message::Text(_) | Message::Binary(_)), charge)) => {
                    if let Some(slot) = slot {
                        slot.send((message.into_data(), charge));
                    }
                    has_request = true;
                }
                // Flush the pong before reading on. Otherwise a client that never reads could fill
                // memory.
                Some((Message::Ping(_), _)) => socket.flush().await.map_err(io::Error::other)?,
                Some((Message::Pong(_) | Message::Frame(_), _)) => {}
                Some((Message::Close(_), _)) | None => return Ok(()),
            },
        }
    }
}

/// Splits a gateway response into lines.
struct ResponseLines {
    /// The pending response; `None` once it has resolved.
    response: Option<GatewayFuture>,
    /// The response body; `None` before the response resolves and after the body finishes.
    body: Option<Body>,
    text: BytesMut,
    /// The length of the prefix of `text` that is known to contain no newline.
    searched: usize,
    /// Whether a part of the current line has been sent.
    is_in_line: bool,
}

impl ResponseLines {
    fn new(response: GatewayFuture) -> Self {
        Self {
            response: Some(response),
            body: None,
            text: BytesMut::new(),
            searched: 0,
            is_in_line: false,
        }
    }

    /// Polls for the next WebSocket frame. Each response line is one message, without its newline,
    /// and a long one is fragmented. Returns `None` after the last line.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Option<Message>>> {
        loop {
            if let Some(response) = &mut self.response {
                self.body = Some(ready!(response.as_mut().poll(context)).into_body());
                self.response = None;
            }

            if let Some(length) = memchr::memchr(b'\n', &self.text[self.searched..]) {
                let frame = self.take_frame(self.searched + length, true);
                self.text.advance(1);
                return Poll::Ready(Ok(Some(frame)));
            }
            self.searched = self.text.len();
            if self.searched > FRAME_BYTES_MAX {
                return Poll::Ready(Ok(Some(self.take_frame(self.searched, false))));
            }

            let Some(body) = &mut self.body else {
                if self.text.is_empty() && !self.is_in_line {
                    return Poll::Ready(Ok(None));
                }
                return Poll::Ready(Ok(Some(self.take_frame(self.searched, true))));
            };
            match ready!(Pin::new(body).poll_frame(context)) {
                Some(frame) => {
                    if let Ok(data) = frame.map_err(io::Error::other)?.into_data() {
                        self.text.extend_from_slice(&data);
                    }
                }
                None => self.body = None,
            }
        }
    }

    /// Takes the first `length` bytes of the text as the next frame of the current line.
    fn take_frame(&mut self, length: usize, ends_line: bool) -> Message {
        let kind = if self.is_in_line { Data::Continue } else { Data::Text };
        let text = self.text.split_to(length).freeze();
        self.searched = 0;
        self.is_in_line = !ends_line;
        Message::Frame(frame::Frame::message(text, OpCode::Data(kind), ends_line))
    }
}

/// The byte stream of a connection after the HTTP upgrade.
struct UpgradedStream<'a> {
    socket: &'a mut ClientSocket,
    /// Bytes that were read from the socket but not consumed yet.
    input: &'a mut Vec<u8>,
}

impl AsyncRead for UpgradedStream<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.input.is_empty() {
            let length = ready!(this.socket.poll_read(context))?;
            with_read(length, |bytes| this.input.extend_from_slice(bytes));
        }

        let length = this.input.len().min(buffer.remaining());
        buffer.put_slice(&this.input[..length]);
        this.input.drain(..length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for UpgradedStream<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_found_among_cookies_in_any_encoding() {
        let cases: [&[&[u8]]; 4] = [
            &[b"token=T"],
            &["name=Jos\u{e9}; token=T".as_bytes()],
            &[b"token=T; name=Jos\xe9"],
            &[b"name=Jose", b"token=T"],
        ];
        for lines in cases {
            let fields = lines.iter().map(|line| (COOKIE, HeaderValue::from_bytes(line).unwrap()));
            assert_eq!(authorization(&fields.collect()).unwrap(), "Bearer T", "{lines:?}");
        }
    }
}
