//! The command line of `slow-disk`.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Arg, ArgMatches, Command};
use quoin_bench::Error;
use quoin_bench::slow_disk::{self, DiskFault, SlowDiskOptions};

use super::{MAX_RATE, count_u32, print, seconds, server_arguments, server_plan};
use crate::arguments::{MAX_MEMBERS, MAX_SECONDS, number};

/// Half the default election timeout, so that the slow member can still become the leader.
const MAX_DELAY_MS: u64 = 500;

pub(crate) fn command() -> Command {
    let faults = Arg::new("faults").long("faults").value_delimiter(',').value_parser(parse_fault);
    let faults = faults.default_value("10,100,500,stalls");
    Command::new("slow-disk")
        .about("measure the latency at each member while one member's disk is slow")
        .after_help("Needs root, strace, mkfs.ext4 and fsfreeze.")
        .args(server_arguments())
        .mut_arg("members", |_| number("members", "3", 3, MAX_MEMBERS, "members per cluster"))
        .mut_arg("rounds", |rounds| rounds.default_value("3"))
        .arg(faults.help("milliseconds added to each sync, or `stalls` of 2 s in every 10 s"))
        .arg(number("rate", "100", 1, MAX_RATE, "puts per second and member, and as many gets"))
        .arg(number("seconds", "8", 1, MAX_SECONDS, "seconds per case; stalls round up to tens"))
}

pub(crate) fn run(arguments: &ArgMatches) -> Result<ExitCode, Error> {
    let options = SlowDiskOptions {
        servers: server_plan(arguments),
        faults: arguments.get_many("faults").expect("has a default").copied().collect(),
        rate: count_u32(arguments, "rate"),
        window: seconds(arguments, "seconds"),
    };
    Ok(print(arguments, &slow_disk::run(&options, &mut |line| eprintln!("{line}"))?))
}

fn parse_fault(text: &str) -> Result<DiskFault, String> {
    match text.parse() {
        Ok(delay_ms @ 1..=MAX_DELAY_MS) => Ok(DiskFault::Delay(Duration::from_millis(delay_ms))),
        _ if text == "stalls" => Ok(DiskFault::Stalls),
        _ => Err(format!("expected `stalls`, or 1 to {MAX_DELAY_MS} milliseconds")),
    }
}
