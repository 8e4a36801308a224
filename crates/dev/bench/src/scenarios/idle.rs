//! The command line of `idle`.

use std::process::ExitCode;

use clap::builder::ArgPredicate;
use clap::{ArgMatches, Command};
use quoin_bench::Error;
use quoin_bench::idle::{self, IdleOptions};

use super::{
    MAX_LONG_SECONDS, MAX_MEGABYTES, MAX_RATE, count_u32, print, seconds, server_arguments,
    server_plan,
};
use crate::arguments::{MAX_VALUE, count, number, value};

pub(crate) fn command() -> Command {
    // With writes, the window must span a checkpoint.
    let window = number("seconds", "60", 1, MAX_LONG_SECONDS, "measured seconds; 600 with writes");
    Command::new("idle")
        .about("measure the CPU time, memory and disk writes of idle or nearly idle members")
        .args(server_arguments())
        .arg(number("preload-mb", "0", 0, MAX_MEGABYTES, "incompressible values to write first"))
        .arg(number("write-rate", "0", 1, MAX_RATE, "puts per second").default_value(None))
        .arg(number("value-size", "256", 0, MAX_VALUE, "value size of those puts in bytes"))
        .arg(number("settle", "30", 0, MAX_LONG_SECONDS, "unmeasured seconds after the preload"))
        .arg(window.default_value_if("write-rate", ArgPredicate::IsPresent, "600"))
}

pub(crate) fn run(arguments: &ArgMatches) -> Result<ExitCode, Error> {
    let has_writes = arguments.contains_id("write-rate");
    let options = IdleOptions {
        servers: server_plan(arguments),
        preload_mb: value(arguments, "preload-mb"),
        write_rate: if has_writes { count_u32(arguments, "write-rate") } else { 0 },
        value_size: count(arguments, "value-size"),
        settle: seconds(arguments, "settle"),
        window: seconds(arguments, "seconds"),
    };
    Ok(print(arguments, &idle::run(&options, &mut |line| eprintln!("{line}"))?))
}
