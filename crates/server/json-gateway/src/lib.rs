//! The JSON gateway of etcd as a value: paths and JSON in, messages of gRPC out, and back.
//!
//! The rules are those of Go's `protojson` and of grpc-gateway, with which etcd is built: which
//! spellings count, what is passed over, and the words for what is not.
//!
//! In reading order: [`Method`] (which path is which call), `request` with `json` (JSON into
//! messages), `response` (messages into JSON), `status` (how a call failed).
//!
//! Invariants:
//! - A request is read once from front to end, whatever it says, and takes about as many bytes as
//!   its text.
//! - A response is written as it comes; a value that is not whole is all that is held of it.
//!
//! Not here: connections, headers, what a call means.

mod json;
mod method;
mod request;
mod response;
mod status;

pub use method::Method;
pub use quoin_api::rpc::Streaming;
pub use request::{Refused, RequestReader};
pub use response::{MalformedResponse, ResponseWriter};
pub use status::{http_status, status_json, stream_error_json};

/// How deep messages may be nested, as in the decoder of gRPC requests.
const DEPTH_MAX: usize = 100;
/// Bytes of the prefix that gRPC has before each message: whether it is compressed, and its length.
pub const PREFIX_BYTES: usize = 5;

#[cfg(test)]
mod tests;
