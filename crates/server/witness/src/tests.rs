//! Tests that span the client, the server and its files.

mod crash;
mod loopback;
mod mock;
