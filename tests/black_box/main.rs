//! The black-box tests, in one binary. `tests/run` builds the programs and runs them.

mod accidents;
mod api;
mod applications;
mod cluster;
mod load;
mod migration;
mod process;
mod protocols;
mod restore;
mod security;
mod shipping;
mod storage;
mod tools;
mod v2;
