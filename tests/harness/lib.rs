//! Harness for the black-box tests, which use real processes, sockets and files.
//!
//! A test starts the programs under test (the *subject*) and, to compare responses, etcd's programs
//! (the *reference*). It acts as an ordinary client and observes only responses, exit codes, logs
//! and files; the harness does not link the server. Processes are killed by PID and directories are
//! removed on drop, even when a test panics. A test fails if a program that it needs is missing.
//!
//! | environment variable | effect |
//! |---|---|
//! | `QUOIN_ETCD`, `QUOIN_ETCDCTL` | paths of the subject |
//! | `QUOIN_REFERENCE_ETCD`, `QUOIN_REFERENCE_ETCDCTL` | paths of the reference |
//! | `QUOIN_OLDER_ETCD` | path of an older release of quoin, for mixed clusters and upgrades |
//! | `QUOIN_CACHE` | directory for the installed reference programs and client libraries |
//! | `QUOIN_SEED` | seed that reproduces a random run; `new` picks a fresh one |
//! | `QUOIN_KEEP=1` | keeps the temporary directories |
//! | `SLOW_TESTS=1` | runs the long variants |

pub mod background;
pub mod blocking;
pub mod busy_cpu;
pub mod certificates;
pub mod cgroup;
pub mod checker;
pub mod cluster;
pub mod compare;
pub mod ctl;
pub mod ctl_pair;
pub mod deployment;
pub mod fields;
pub mod flood;
pub mod frames;
pub mod generate;
pub mod go_client;
pub mod grpc_proxy;
pub mod history;
pub mod host;
pub mod http;
pub mod hung_disk;
pub mod indicators;
pub mod install;
pub mod ledger;
pub mod links;
pub mod load;
pub mod lockers;
pub mod loop_disk;
pub mod managed;
pub mod manager_socket;
pub mod member_files;
pub mod metrics;
pub mod pages;
pub mod permissions;
pub mod ports;
pub mod programs;
pub mod prometheus;
pub mod relay;
pub mod restores;
pub mod rng;
pub mod rpc;
pub mod search;
pub mod seeds;
pub mod server;
pub mod small_disk;
pub mod temp_dir;
pub mod tenants;
pub mod tunnel;
pub mod users;
pub mod v2;
pub mod wait;
pub mod watch;
pub mod watch_recorder;
pub mod witness;
