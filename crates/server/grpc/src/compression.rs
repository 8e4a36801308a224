//! Per-message gzip compression of gRPC requests and responses.
//!
//! A client that compresses its requests gets compressed responses, as with grpc-go.
//!
//! Invariants:
//! - The size limit applies after decompression, so a gzip bomb is never fully expanded.
//! - A message is decompressed within one poll. Each thread therefore expands one message at a
//!   time, however many streams send messages that expand to just below the limit.
//! - A response may be large, so it is compressed [`SLICE_BYTES`] at a time, and the thread serves
//!   its other connections in between.
//!
//! See `messages` for the size limit on the wire, and `rpc_metrics` for response metrics.

use std::io::{ErrorKind, Read, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{BufMut as _, Bytes, BytesMut};
use flate2::Compression;
use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use hyper::body::{Body as HttpBody, Frame};
use quoin_metrics::ReceivedCounter;
use tonic::Status;
use tonic::body::Body;

use super::encoded::WINDOW_BYTES;
use super::framing::{COMPRESSED, PREFIX_BYTES, message_bytes};
use super::yielding::yield_to_sockets;

#[cfg(test)]
mod tests;

/// The header that specifies how the messages of a request or response are compressed.
pub(super) const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
/// The maximum number of bytes compressed per poll.
const SLICE_BYTES: usize = 64 << 10;
/// The first bytes of every gzip stream: the magic number and the deflate method.
const GZIP_MAGIC: [u8; 3] = [0x1f, 0x8b, 8];
/// The minimum length of a gzip header.
const GZIP_HEADER_BYTES: usize = 10;

type BoxedError = Box<dyn std::error::Error + Send + Sync>;

/// The compression used for an RPC's messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Identity,
    Gzip,
}

impl Encoding {
    /// Parses the `grpc-encoding` header. Fails with `Unimplemented` for an unknown encoding.
    pub(super) fn of(headers: &HeaderMap) -> Result<Self, Status> {
        let Some(name) = headers.get(&ENCODING) else { return Ok(Self::Identity) };
        match name.as_bytes() {
            b"" | b"identity" => Ok(Self::Identity),
            b"gzip" => Ok(Self::Gzip),
            other => {
                let name = String::from_utf8_lossy(other);
                let text =
                    format!("grpc: Decompressor is not installed for grpc-encoding {name:?}");
                Err(Status::unimplemented(text))
            }
        }
    }
}

/// A body adapter that decompresses each message of a request.
pub(crate) struct Inflated<M> {
    messages: M,
    encoding: Encoding,
    limit: usize,
    /// Received bytes that have not been yielded yet.
    buffered: BytesMut,
    received: Option<ReceivedCounter>,
}

impl<M> Inflated<M> {
    /// Wraps `messages`, limiting each to `limit` bytes after decompression. Compressed messages
    /// are recorded in `received`.
    pub(super) fn new(
        messages: M,
        encoding: Encoding,
        limit: usize,
        received: Option<ReceivedCounter>,
    ) -> Self {
        Self { messages, encoding, limit, buffered: BytesMut::new(), received }
    }

    /// Removes the next message, including its prefix, from the buffer if it is complete.
    fn next_buffered(&mut self) -> Option<BytesMut> {
        let whole = message_bytes(&self.buffered)?;
        if self.buffered.len() >= whole { Some(self.buffered.split_to(whole)) } else { None }
    }

    /// Decompresses a prefixed message if it is compressed, and returns it with a matching prefix.
    fn decompress(&self, message: BytesMut) -> Result<Bytes, Status> {
        if message.first() != Some(&COMPRESSED) {
            return Ok(message.freeze());
        }

        let mut message = inflate(&message[PREFIX_BYTES..], self.limit)?;
        if let Some(received) = &self.received {
            received.message(message.len() - PREFIX_BYTES);
        }
        write_prefix(&mut message, 0)?;
        Ok(message.into())
    }
}

/// Decompresses a gzip stream of at most `limit` output bytes. The result starts with
/// `PREFIX_BYTES` zeros, reserved for the length prefix.
fn inflate(compressed: &[u8], limit: usize) -> Result<Vec<u8>, Status> {
    let decompress_error = |reason: &str| {
        Status::internal(format!("grpc: failed to decompress the message: {reason}"))
    };
    if compressed.is_empty() {
        return Err(decompress_error("EOF"));
    }
    if compressed.len() < GZIP_HEADER_BYTES {
        return Err(decompress_error("unexpected EOF"));
    }
    if !compressed.starts_with(&GZIP_MAGIC) {
        return Err(decompress_error("gzip: invalid header"));
    }

    let mut message = vec![0; PREFIX_BYTES];
    // Read one extra byte to distinguish an oversized message from one that fits exactly.
    let read_limit = u64::try_from(limit).unwrap_or(u64::MAX).saturating_add(1);
    let read = MultiGzDecoder::new(compressed).take(read_limit).read_to_end(&mut message);
    let bytes = read.map_err(|error| {
        let reason = reason(&error);
        Status::internal(format!("grpc: failed to read decompressed data: {reason}"))
    })?;

    if bytes > limit {
        let text = format!("grpc: received message after decompression larger than max {limit}");
        return Err(Status::resource_exhausted(text));
    }
    Ok(message)
}

/// Returns the error message that Go's gzip reader gives for the same corruption.
fn reason(error: &std::io::Error) -> &'static str {
    let text = error.to_string();
    if error.kind() == ErrorKind::UnexpectedEof {
        "unexpected EOF"
    } else if text.contains("checksum") {
        "gzip: invalid checksum"
    } else if text.contains("header") {
        "gzip: invalid header"
    } else {
        "flate: corrupt input"
    }
}

/// Fills in the length prefix reserved at the start of `message`.
fn write_prefix(message: &mut [u8], flag: u8) -> Result<(), Status> {
    let bytes = message.len() - PREFIX_BYTES;
    let length = u32::try_from(bytes)
        .map_err(|_| Status::resource_exhausted("grpc: message too large to be sent"))?;
    message[0] = flag;
    message[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

impl<M> HttpBody for Inflated<M>
where
    M: HttpBody<Data = Bytes, Error = BoxedError> + Unpin,
{
    type Data = Bytes;
    type Error = BoxedError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxedError>>> {
        let this = &mut *self;
        if this.encoding == Encoding::Identity {
            return Pin::new(&mut this.messages).poll_frame(context);
        }

        loop {
            if let Some(message) = this.next_buffered() {
                let decompress =
                    this.decompress(message).map(Frame::data).map_err(BoxedError::from);
                return Poll::Ready(Some(decompress));
            }

            match ready!(Pin::new(&mut this.messages).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => this.buffered.extend_from_slice(&data),
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                end => return Poll::Ready(end),
            }
        }
    }
}

/// Compresses a response's messages if the client compressed its request. A trailers-only response
/// is returned unchanged.
pub(super) fn deflate(encoding: Encoding, mut response: Response<Body>) -> Response<Body> {
    if encoding == Encoding::Identity || response.headers().contains_key("grpc-status") {
        return response;
    }

    response.headers_mut().insert(ENCODING, HeaderValue::from_static("gzip"));
    response.map(|body| {
        Body::new(Deflated {
            body,
            input: Bytes::new(),
            state: DeflateState::default(),
            plain_bytes: 0,
        })
    })
}

/// A body adapter that compresses each message of a response.
struct Deflated {
    body: Body,
    /// Bytes taken from `body` that have not been compressed yet.
    input: Bytes,
    state: DeflateState,
    /// The remaining bytes of a message that is too large to compress.
    plain_bytes: usize,
}

/// The compression state of the current message.
struct DeflateState {
    prefix: BytesMut,
    /// The bytes of the message that remain to be compressed.
    remaining: usize,
    encoder: GzEncoder<Vec<u8>>,
}

impl Default for DeflateState {
    fn default() -> Self {
        let prefix = BytesMut::with_capacity(PREFIX_BYTES);
        // Prefer speed over ratio, because this thread serves many connections.
        let encoder = GzEncoder::new(vec![0; PREFIX_BYTES], Compression::fast());
        Self { prefix, remaining: 0, encoder }
    }
}

impl DeflateState {
    /// Moves prefix bytes out of `input`. Returns whether the prefix is complete.
    fn take_prefix(&mut self, input: &mut Bytes) -> bool {
        let wanted = (PREFIX_BYTES - self.prefix.len()).min(input.len());
        if wanted > 0 {
            self.prefix.put(input.split_to(wanted));
            if let Some([_, length @ ..]) = self.prefix.first_chunk::<PREFIX_BYTES>() {
                self.remaining = u32::from_be_bytes(*length) as usize;
            }
        }
        self.prefix.len() == PREFIX_BYTES
    }

    /// Compresses up to `SLICE_BYTES` of `input`. Returns the compressed message once it is
    /// complete.
    fn step(&mut self, input: &mut Bytes) -> Result<Option<Bytes>, Status> {
        let length = self.remaining.min(input.len()).min(SLICE_BYTES);
        let failed = |error: std::io::Error| Status::internal(format!("grpc: gzip: {error}"));
        self.encoder.write_all(&input.split_to(length)).map_err(failed)?;
        self.remaining -= length;
        if self.remaining > 0 {
            return Ok(None);
        }

        let mut message = std::mem::take(self).encoder.finish().map_err(failed)?;
        write_prefix(&mut message, COMPRESSED)?;
        Ok(Some(message.into()))
    }
}

impl HttpBody for Deflated {
    type Data = Bytes;
    type Error = Status;

    /// Yields each message compressed, in slices between which other connections run. A message
    /// above `WINDOW_BYTES` passes through uncompressed; `plain_bytes` counts its remainder.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        loop {
            if this.plain_bytes > 0 && !this.input.is_empty() {
                let plain = this.input.split_to(this.plain_bytes.min(this.input.len()));
                this.plain_bytes -= plain.len();
                return Poll::Ready(Some(Ok(Frame::data(plain))));
            }

            let has_prefix = this.state.take_prefix(&mut this.input);
            // The length prefix precedes a compressed message, which must therefore be buffered.
            // gRPC lets each message choose, so one that is not all in memory is sent as it is.
            if has_prefix && this.state.remaining > WINDOW_BYTES {
                this.plain_bytes = std::mem::take(&mut this.state.remaining);
                return Poll::Ready(Some(Ok(Frame::data(this.state.prefix.split().freeze()))));
            }

            // An empty message is complete as soon as its prefix has been read.
            if has_prefix && (this.state.remaining == 0 || !this.input.is_empty()) {
                return match this.state.step(&mut this.input) {
                    Ok(Some(message)) => Poll::Ready(Some(Ok(Frame::data(message)))),
                    Ok(None) => yield_to_sockets(context),
                    Err(status) => Poll::Ready(Some(Err(status))),
                };
            }

            match ready!(Pin::new(&mut this.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => this.input = data,
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                end => return Poll::Ready(end),
            }
        }
    }
}
