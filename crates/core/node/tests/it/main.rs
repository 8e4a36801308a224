//! Tests of a single member without the simulator: crash recovery, corruption and resource use.

mod backlog;
mod crash;
mod long_log;
mod machine;
mod size;
