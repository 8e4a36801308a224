//! The two proxies: `etcd gateway` forwards TCP connections, and `etcd grpc-proxy` forwards and
//! coalesces RPCs.

pub mod grpc;
pub mod tcp;
