//! The command line of `maintenance`.

use std::process::ExitCode;

use clap::{Arg, ArgMatches, Command};
use quoin_bench::Error;
use quoin_bench::maintenance::{self, MaintenanceOptions, RepeatedList};

use super::{
    MAX_MEGABYTES, MAX_PODS, MAX_RATE, count_u32, etcdctl, etcdctl_argument, print, seconds,
    server_arguments, server_plan,
};
use crate::arguments::{MAX_ROUNDS, MAX_SECONDS, count, number, value};

pub(crate) fn command() -> Command {
    let names = ["compact", "snapshot", "list"];
    let phases = Arg::new("phases").long("phases").value_delimiter(',').value_parser(names);
    let megabytes = number("megabytes", "1", 1, MAX_MEGABYTES, "the same in megabytes");
    Command::new("maintenance")
        .about("measure a compaction, a snapshot save and lists on a large store")
        .args(server_arguments())
        .arg(phases.default_values(names).help("phases to run, separated by commas"))
        .arg(number("gigabytes", "2", 1, MAX_MEGABYTES / 1000, "size of the 10 kB values to load"))
        .arg(megabytes.default_value(None).conflicts_with("gigabytes"))
        .arg(etcdctl_argument())
        .arg(number("put-rate", "200", 1, MAX_RATE, "small puts per second"))
        .arg(number("get-rate", "200", 0, MAX_RATE, "gets of random keys per second"))
        .arg(number("window", "20", 1, MAX_SECONDS, "seconds that the fixed-window p99 covers"))
        .arg(number("settle", "10", 0, MAX_SECONDS, "idle seconds after a preload"))
        .arg(number("list-mb", "400", 1, MAX_MEGABYTES, "size of the store that is listed"))
        .arg(number("limit", "10000", 1, MAX_PODS, "keys per page"))
        .arg(number("lists", "5", 1, MAX_ROUNDS, "number of measured lists"))
}

pub(crate) fn run(arguments: &ArgMatches) -> Result<ExitCode, Error> {
    let phases = arguments.get_many::<String>("phases").expect("has a default");
    let phases: Vec<&str> = phases.map(String::as_str).collect();
    let gigabytes: u64 = value(arguments, "gigabytes");
    let list = RepeatedList {
        size_mb: value(arguments, "list-mb"),
        page: value(arguments, "limit"),
        repeats: count(arguments, "lists"),
    };

    let options = MaintenanceOptions {
        servers: server_plan(arguments),
        preload_mb: arguments.get_one("megabytes").copied().unwrap_or(gigabytes * 1000),
        compact: phases.contains(&"compact"),
        etcdctl: phases.contains(&"snapshot").then(|| etcdctl(arguments)),
        lists: phases.contains(&"list").then_some(list),
        put_rate: count_u32(arguments, "put-rate"),
        get_rate: count_u32(arguments, "get-rate"),
        settle: seconds(arguments, "settle"),
        window: seconds(arguments, "window"),
    };
    Ok(print(arguments, &maintenance::run(&options, &mut |line| eprintln!("{line}"))?))
}
