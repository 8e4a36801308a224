//! The v3 API's responses and guarantees, compared with etcd.

mod browse;
mod concurrency;
mod consistency;
mod differential;
mod every_rpc;
mod inspect;
mod large_responses;
mod lease;
mod one_member;
mod quota;
mod ranges;
mod watch;
