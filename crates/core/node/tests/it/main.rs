//! Tests of a single member without the simulator: crash recovery, corruption and resource use.

mod backlog;
mod crash;
mod machine;
mod size;
