//! etcd's protobuf messages (wire and on-disk), gRPC clients, RPC table and error table.
//!
//! `cargo xtask codegen` generates the messages from `proto/`, and the output is committed. Package
//! names, services, field names and field numbers match etcd's, so quoin interoperates with etcd
//! clients, peers and files. The `client` feature adds the gRPC clients, and `grpc` also adds the
//! server traits.
//!
//! Where to look:
//! - `rpc`: the facts about each RPC. `error` and `status`: error messages, codes and their
//!   headers.
//! - `encodings`: quoin's data in etcd's messages. `history` and `replica`: its kinds of IDs.
//! - `peer_extensions` and `resend`: retrying a forwarded write, and resending a peer message.

#[cfg(feature = "client")]
mod bytes_codec;
#[cfg(feature = "client")]
mod codec;
mod generated;

pub mod encodings;
pub mod error;
pub mod history;
pub mod keys;
pub mod metadata;
#[doc(hidden)]
pub mod namespace;
pub mod peer_extensions;
pub mod replica;
pub mod resend;
pub mod rpc;
#[cfg(feature = "client")]
#[doc(hidden)]
pub mod status;
pub mod varint;

#[cfg(feature = "client")]
pub use bytes_codec::BytesCodec;

/// The encoded protobuf `FileDescriptorSet` of all client-facing services.
pub static SERVICES: &[u8] = include_bytes!("generated/services.bin");

pub use generated::{
    authpb, etcdserverpb, healthpb, leasepb, membershippb, mvccpb, quoinpb, raftpb, snappb,
    v3electionpb, v3lockpb, walpb,
};
