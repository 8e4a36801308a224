//! Command lines, help and outputs in the manner of etcd's tools: what `etcdctl` and `etcdutl`
//! have in common.
//!
//! `program` reads a command line: `tree` finds the command among its words, `flags` reads the
//! flags, `usage` writes help; `completion` makes scripts for shells and `manual` pages for `man`;
//! `classic` reads flags as etcd's v2 tool does; `exit` says how a program ends, and `progress`
//! how far it is.
//!
//! No library such as `clap` reads these command lines, because scripts rely on what Go's `pflag`
//! and `flag` take and say, to the last error text
//! (`docs/decisions/0008-one-crate-for-command-lines.md`).
//!
//! Not here: any command, servers, files, how Go writes values (the crate `quoin-gotext`).

pub mod classic;
pub mod completion;
pub mod exit;
pub mod flags;
pub mod manual;
pub mod output;
pub mod process;
pub mod program;
pub mod progress;
pub mod table;
pub mod tree;
pub mod usage;
