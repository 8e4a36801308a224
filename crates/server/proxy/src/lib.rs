//! The two proxies: `etcd gateway` forwards TCP connections, and `etcd grpc-proxy` forwards and
//! coalesces RPCs.
//!
//! Where to look:
//! - `tcp::servers` chooses a member. `grpc::broadcasts` shares watches, and `grpc::cache` keeps
//!   serializable reads.

pub mod grpc;
pub mod tcp;
