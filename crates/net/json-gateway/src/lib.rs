//! etcd's JSON gateway without I/O: converts paths and JSON to gRPC messages, and responses back to
//! JSON.
//!
//! Accepted spellings, ignored input and error messages match Go's `protojson` and grpc-gateway,
//! which etcd uses. The caller handles connections and headers.
//!
//! In reading order: [`GatewayMethod`] (routes), `schema` (fields), `request` and `json` (JSON to
//! protobuf), `response` (protobuf to JSON), `status` (errors).
//!
//! Invariants:
//! - A request is converted in one pass, regardless of content, and needs about as much memory as
//!   its JSON text.
//! - A response is converted as its bytes arrive. At most one incomplete value is buffered.

mod bytes_field;
mod json;
mod method;
mod request;
mod response;
mod schema;
mod status;

pub use method::GatewayMethod;
pub use quoin_api::rpc::Streaming;
pub use request::{InvalidJsonRequest, RequestReader, read_response};
pub use response::{MalformedResponse, ResponseWriter};
pub use status::{http_status, status_json, stream_error_json};

/// Maximum nesting depth of messages; the same as in the gRPC request decoder.
const DEPTH_MAX: usize = 100;
/// Size of the gRPC message prefix: a compression flag and a length.
pub const PREFIX_BYTES: usize = 5;

#[cfg(test)]
mod tests;
