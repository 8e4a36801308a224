//! The command line of `soak`.

use std::process::ExitCode;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use quoin_bench::Error;
use quoin_bench::kubernetes::ObjectCounts;
use quoin_bench::kubernetes::soak::{self, SoakOptions};

use super::{
    MAX_LONG_SECONDS, count_u32, etcdctl, etcdctl_argument, seconds, server_arguments, server_plan,
    traffic_options, workload_command,
};
use crate::arguments::{MAX_SECONDS, count, number, value};

/// The shared server arguments that do not apply to a single run.
const COMPARISON_FLAGS: [&str; 4] = ["reference", "reference-flag", "rounds", "json"];

pub(crate) fn command() -> Command {
    let interval = |name, default, help| number(name, default, 0, MAX_LONG_SECONDS, help);
    let duration = number("seconds", "1", 1, MAX_LONG_SECONDS, "the same in seconds");
    let command = workload_command("soak")
        .about("run the Kubernetes workload with restarts, and fail if a resource keeps growing")
        .after_help("An interval of 0 disables its task. etcd needs --backup-every 0.")
        .args(server_arguments())
        .mut_arg("members", |members| members.default_value("3"))
        .mut_arg("pods", |pods| pods.default_value("10000"))
        .mut_arg("pod-rate", |rate| rate.default_value("100"))
        .mut_arg("lease-rate", |rate| rate.default_value("1000"))
        .arg(etcdctl_argument())
        .arg(number("minutes", "60", 1, MAX_LONG_SECONDS / 60, "duration of the load"))
        .arg(duration.default_value(None).conflicts_with("minutes"))
        .arg(number("sample-every", "30", 1, MAX_SECONDS, "seconds between samples"))
        .arg(interval("compact-every", "300", "seconds between compactions"))
        .arg(interval("backup-every", "300", "seconds between snapshots of the continuous backup"))
        .arg(interval("snapshot-every", "300", "seconds between snapshot saves"))
        .arg(interval("restart-every", "600", "seconds between restarts"));
    COMPARISON_FLAGS.iter().fold(command, |command, name| command.mut_arg(name, |it| it.hide(true)))
}

pub(crate) fn run(arguments: &ArgMatches) -> Result<ExitCode, Error> {
    for name in COMPARISON_FLAGS {
        if arguments.value_source(name) == Some(ValueSource::CommandLine) {
            return Err(Error::Usage(format!("soak does not compare servers: remove --{name}")));
        }
    }

    let [pods, nodes, events] = ["pods", "nodes", "events"].map(|name| count_u32(arguments, name));
    let minutes: u64 = value(arguments, "minutes");
    let duration_s = arguments.get_one("seconds").copied().unwrap_or(minutes * 60);
    let options = SoakOptions {
        servers: server_plan(arguments),
        etcdctl: etcdctl(arguments),
        counts: ObjectCounts { pods, nodes, events },
        applications: count(arguments, "applications"),
        seed: value(arguments, "seed"),
        traffic: traffic_options(arguments),
        duration: Duration::from_secs(duration_s),
        sample_interval: seconds(arguments, "sample-every"),
        compaction_interval: seconds(arguments, "compact-every"),
        backup_interval: seconds(arguments, "backup-every"),
        snapshot_interval: seconds(arguments, "snapshot-every"),
        restart_interval: seconds(arguments, "restart-every"),
    };

    let series = soak::run(&options, &mut |line| eprintln!("{line}"))?;
    print!("{series}");
    Ok(if series.is_flat() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
