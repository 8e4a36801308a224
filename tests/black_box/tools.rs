//! `etcdctl`, `etcdutl` and the console.

mod clients;
mod cluster_init;
mod console;
mod contexts;
mod ctl;
mod ctl_forms;
mod ctl_tls;
mod diagnose;
mod grammar;
mod mirror;
mod status;
mod targets;
mod terminal;
mod utl;
