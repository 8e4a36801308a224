//! Command-line parsing, help and output shared by `etcdctl` and `etcdutl`.
//!
//! - `program` is the entry point. It finds the subcommand with `tree` and parses flags with
//!   `flags`.
//! - `classic` parses flags for the v2 `etcdctl`.
//! - `usage`, `completion` and `manual` generate help, shell completions and man pages.
//! - `exit` defines exit codes, and `progress` draws progress bars.
//!
//! This crate does not use a library such as `clap`, because scripts depend on the exact syntax and
//! error messages of Go's `pflag` and `flag` packages.

pub mod classic;
pub mod completion;
pub mod exit;
pub mod flags;
pub mod manual;
pub mod moment;
pub mod output;
pub mod password_file;
pub mod plural;
pub mod process;
pub mod program;
pub mod progress;
pub mod table;
pub mod tree;
pub mod usage;
