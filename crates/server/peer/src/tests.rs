//! Transport tests over loopback, between transports and with handcrafted requests.
//!
//! No test sleeps or measures time. Each waits for an expected event, with a timeout only as a
//! guard against hangs.

mod exchange;
mod faults;
mod harness;
mod leases;
mod requests;
mod resend;
mod snapshots;
