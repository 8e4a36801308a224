//! The `etcd` process: its settings, start, logs and metrics.

mod check_config;
mod drop_in;
mod errors;
mod flags;
mod idle;
mod log;
mod metrics;
mod observe;
mod settings;
mod side_effects;
mod starts;
mod supervised;
