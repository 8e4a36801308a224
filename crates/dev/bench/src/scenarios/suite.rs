//! The command line of `suite`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Arg, ArgMatches, Command, value_parser};
use quoin_bench::Error;
use quoin_bench::suite::{self, SuiteOptions};

use crate::arguments::{MAX_ROUNDS, count, directory, flag, number, value};

/// With fewer keys, some operations would have no work.
const MIN_KEYS: u64 = 100;
/// Ten times as many keys must fit into one response.
const MAX_KEYS: u64 = 200_000;

pub(crate) fn command() -> Command {
    let programs = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_parser(value_parser!(PathBuf)).help(help)
    };
    let stages = Arg::new("stages").long("stages").value_delimiter(',');
    let stages = stages.value_parser(suite::stage_names()).default_values(suite::stage_names());
    Command::new("suite")
        .about("time every feature through each interface, next to etcd, at two sizes")
        .arg(programs("reference", "directory of etcd, etcdctl and etcdutl").required(true))
        .arg(programs("reference-v2", "the same for the v2 API").default_value("/usr/bin"))
        .arg(programs("ours", "directory of the programs to test").default_value("target/release"))
        .arg(stages.help("stages to run, separated by commas"))
        .arg(number("keys", "20000", MIN_KEYS, MAX_KEYS, "usual size; the large one is tenfold"))
        .arg(number("rounds", "3", 1, MAX_ROUNDS, "number of runs per server and size"))
        .arg(number("seed", "1", 0, u64::MAX, "seed for keys and values"))
        .arg(directory())
        .arg(flag("json", "print every round's figures as JSON"))
}

pub(crate) fn run(arguments: &ArgMatches) -> Result<ExitCode, Error> {
    let path = |name| arguments.get_one::<PathBuf>(name).cloned();
    let options = SuiteOptions {
        reference: path("reference").expect("is required"),
        reference_v2: path("reference-v2").expect("has a default"),
        candidate: path("ours").expect("has a default"),
        stages: arguments.get_many("stages").expect("has a default").cloned().collect(),
        keys: value(arguments, "keys"),
        rounds: count(arguments, "rounds"),
        seed: value(arguments, "seed"),
        directory: path("dir").unwrap_or_else(std::env::temp_dir),
    };

    let table = suite::run(&options, &mut |line| eprintln!("{line}"))?;
    if arguments.get_flag("json") {
        println!("{}", table.to_json());
    } else {
        print!("{table}");
    }
    Ok(ExitCode::SUCCESS)
}
