//! The arguments, limits and accessors that all commands share.

use std::path::PathBuf;

use clap::builder::RangedU64ValueParser;
use clap::{Arg, ArgAction, ArgMatches, value_parser};
use quoin_bench::compare::Concurrency;
use quoin_bench::workload::MAX_KEYS;

/// Argument limits, so that a typo cannot overload the target.
pub(crate) const MAX_CONNECTIONS: u64 = 20_000;
pub(crate) const MAX_STREAMS: u64 = 10_000;
pub(crate) const MAX_SECONDS: u64 = 600;
pub(crate) const MAX_REQUESTS: u64 = 1_000_000_000;
pub(crate) const MAX_VALUE: u64 = 16 << 20;
pub(crate) const MAX_ROUNDS: u64 = 25;
pub(crate) const MAX_MEMBERS: u64 = 7;

/// Returns the arguments that select the two server binaries.
pub(crate) fn programs() -> [Arg; 2] {
    let path = |name: &'static str, default: &'static str, help: &'static str| {
        let path = Arg::new(name).long(name).value_parser(value_parser!(PathBuf));
        path.default_value(default).help(help)
    };
    [
        path("reference", "etcd", "the reference server binary"),
        path("ours", "target/release/etcd", "the server binary under test"),
    ]
}

pub(crate) fn limit() -> Arg {
    number("limit", "500", 1, u64::from(u32::MAX), "keys per page")
}

pub(crate) fn directory() -> Arg {
    let directory = Arg::new("dir").long("dir").value_parser(value_parser!(PathBuf));
    directory
        .help("parent of the data directories; use a real disk [default: the temporary directory]")
}

pub(crate) fn data_arguments() -> [Arg; 3] {
    [
        number("key-space", "10000", 1, MAX_KEYS, "number of distinct keys"),
        number("value-size", "256", 0, MAX_VALUE, "value size in bytes"),
        number("seed", "1", 0, u64::MAX, "seed for keys and values"),
    ]
}

pub(crate) fn number(
    name: &'static str,
    default: &'static str,
    min: u64,
    max: u64,
    help: &'static str,
) -> Arg {
    let parser = RangedU64ValueParser::<u64>::new().range(min..=max);
    Arg::new(name).long(name).value_parser(parser).default_value(default).help(help)
}

pub(crate) fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

pub(crate) fn parse_load(text: &str) -> Result<Concurrency, String> {
    let bounded = |text: &str, max| text.parse().ok().filter(|count| (1..=max).contains(count));
    let (connections, streams) = text.split_once('x').ok_or("expected a value such as 100x10")?;
    let connections: Option<u64> = bounded(connections, MAX_CONNECTIONS);
    match (connections, bounded(streams, MAX_STREAMS)) {
        (Some(connections), Some(streams)) => {
            Ok(Concurrency { connections: connections as usize, streams: streams as usize })
        }
        _ => Err("expected a value such as 100x10".to_owned()),
    }
}

/// Returns the value of an argument that has a default.
pub(crate) fn value<T: Copy + Send + Sync + 'static>(arguments: &ArgMatches, name: &str) -> T {
    *arguments.get_one(name).expect("the argument has a default")
}

pub(crate) fn count(arguments: &ArgMatches, name: &str) -> usize {
    usize::try_from(value::<u64>(arguments, name)).expect("the argument is bounded")
}
