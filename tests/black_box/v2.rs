//! etcd's v2 API, compared with etcd 3.4.

mod ctl;
mod key_spaces;
mod kills;
mod members;
mod mixed;
mod python;
mod requests;
mod walkthrough;
