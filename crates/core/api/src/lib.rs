//! Wire and persisted messages of etcd, gRPC service traits, the error table.
//!
//! The messages are generated from `proto/` by `cargo xtask codegen` and committed. Packages,
//! services, field names and numbers are etcd's, so that clients, peers and files of etcd
//! interoperate. The feature `grpc` adds the service traits and clients.
//!
//! Not here: any rule about what a message means.

#[cfg(feature = "client")]
mod bytes_codec;
#[cfg(feature = "client")]
mod codec;
mod generated;

pub mod error;
pub mod keys;
pub mod metadata;
pub mod rpc;
pub mod varint;

#[cfg(feature = "client")]
pub use bytes_codec::BytesCodec;

/// The descriptors of everything that clients call, as the compiler of protocol files writes them.
pub static SERVICES: &[u8] = include_bytes!("generated/services.bin");

pub use generated::{
    authpb, etcdserverpb, healthpb, leasepb, membershippb, mvccpb, quoinpb, raftpb, snappb,
    v3electionpb, v3lockpb, walpb,
};
