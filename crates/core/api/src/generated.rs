//! Generated code, with one module per package in `proto/`.

#![expect(missing_docs, reason = "messages are documented, a field often says all by its name")]
#![expect(clippy::use_self, reason = "the generator names a recursive message in full")]
#![cfg_attr(
    feature = "client",
    expect(unused_qualifications, reason = "the generator qualifies what the prelude has")
)]
#![cfg_attr(
    feature = "grpc",
    expect(clippy::too_many_lines, reason = "the dispatch of a service is one generated match")
)]

/// Users, roles and permissions.
#[rustfmt::skip]
pub mod authpb;
/// The v3 API, Raft entry payloads, the v2 request and WAL metadata.
#[rustfmt::skip]
pub mod etcdserverpb;
/// The standard gRPC health service.
#[path = "generated/grpc.health.v1.rs"]
#[rustfmt::skip]
pub mod healthpb;
/// Persisted leases, and the lease requests that members forward to the leader.
#[rustfmt::skip]
pub mod leasepb;
/// Membership updates that are replicated through the Raft log.
#[rustfmt::skip]
pub mod membershippb;
/// Versioned key-value pairs and watch events.
#[rustfmt::skip]
pub mod mvccpb;
/// quoin's own services, which etcd does not have.
#[rustfmt::skip]
pub mod quoinpb;
/// Raft messages and state, as sent between peers and stored in the WAL.
#[rustfmt::skip]
pub mod raftpb;
/// The envelope of a snapshot file.
#[rustfmt::skip]
pub mod snappb;
/// The election service.
#[rustfmt::skip]
pub mod v3electionpb;
/// The lock service.
#[rustfmt::skip]
pub mod v3lockpb;
/// Records of the write-ahead log.
#[rustfmt::skip]
pub mod walpb;
