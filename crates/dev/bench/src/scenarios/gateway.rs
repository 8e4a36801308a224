//! The command line of `gateway`.

use std::process::ExitCode;

use clap::{Arg, ArgMatches, Command};
use quoin_bench::Error;
use quoin_bench::gateway::{self, GatewayCase, GatewayOptions};

use super::{MAX_CLIENTS, MAX_MEGABYTES, print, server_arguments, server_plan};
use crate::arguments::{MAX_REQUESTS, MAX_VALUE, count, number};

pub(crate) fn command() -> Command {
    let names = ["put", "range", "watch"];
    let workloads =
        Arg::new("workloads").long("workloads").value_delimiter(',').value_parser(names);
    let sizes = number("value-sizes", "256,10000,500000", 1, MAX_VALUE, "bytes per put");
    Command::new("gateway")
        .about("measure the server's CPU time per request through the JSON gateway")
        .args(server_arguments())
        .arg(workloads.default_values(names).help("workloads to run, separated by commas"))
        .arg(sizes.value_delimiter(','))
        .arg(number("connections", "16", 1, MAX_CLIENTS, "connections that send requests"))
        .arg(number("watchers", "20", 1, MAX_CLIENTS, "watchers, one per connection"))
        .arg(number("requests", "10000", 1, MAX_REQUESTS, "maximum requests per case"))
        .arg(number("megabytes", "200", 1, MAX_MEGABYTES, "maximum size of the values per case"))
}

pub(crate) fn run(arguments: &ArgMatches) -> Result<ExitCode, Error> {
    let sizes = arguments.get_many::<u64>("value-sizes").expect("has a default");
    let mut cases = Vec::new();
    for workload in arguments.get_many::<String>("workloads").expect("has a default") {
        match workload.as_str() {
            "put" => cases.extend(sizes.clone().map(|size| GatewayCase::Put(*size as usize))),
            "range" => cases.extend([GatewayCase::Get, GatewayCase::Range]),
            _ => cases.push(GatewayCase::Watch(count(arguments, "watchers"))),
        }
    }

    let options = GatewayOptions {
        servers: server_plan(arguments),
        cases,
        connections: count(arguments, "connections"),
        requests: count(arguments, "requests"),
        bytes: count(arguments, "megabytes") * 1_000_000,
    };
    Ok(print(arguments, &gateway::run(&options, &mut |line| eprintln!("{line}"))?))
}
