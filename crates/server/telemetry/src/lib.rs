//! OpenTelemetry traces of RPCs, and pprof profiles of the process.

pub mod profile;
pub mod trace;
