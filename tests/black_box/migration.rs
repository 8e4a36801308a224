//! Moving from etcd to quoin and back.

mod round_trip;
mod takeover;
mod trial;
