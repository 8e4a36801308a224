//! The command line of `apiserver`.

use std::process::ExitCode;

use clap::{ArgMatches, Command};
use quoin_bench::Error;
use quoin_bench::kubernetes::ObjectCounts;
use quoin_bench::kubernetes::apiserver::{self, ApiServerOptions};

use super::{
    MAX_LONG_SECONDS, MAX_NODES, MAX_PODS, MAX_RATE, count_u32, generator_arguments, print,
    program, seconds, server_arguments, server_plan,
};
use crate::arguments::{MAX_SECONDS, count, number, value};

pub(crate) fn command() -> Command {
    Command::new("apiserver")
        .about("measure the store under a real kube-apiserver with pod churn and node leases")
        .args(server_arguments())
        .arg(program("kube-apiserver", "the kube-apiserver binary").required(true))
        .arg(number("pods", "20000", 1, MAX_PODS, "pods, about 10 kB each"))
        .arg(number("nodes", "1000", 1, MAX_NODES, "nodes, each with a lease"))
        .args(generator_arguments())
        .arg(number("pod-rate", "20", 1, MAX_RATE, "pod writes per second"))
        .arg(number("renew-every", "10", 1, MAX_SECONDS, "seconds between renewals of a lease"))
        .arg(number("etcd-compaction-interval", "60", 0, MAX_SECONDS, "in seconds; 0 disables it"))
        .arg(number("warm-up", "120", 0, MAX_LONG_SECONDS, "seconds of unmeasured load first"))
        .arg(number("seconds", "600", 1, MAX_LONG_SECONDS, "seconds of measured load"))
}

pub(crate) fn run(arguments: &ArgMatches) -> Result<ExitCode, Error> {
    let [pods, nodes] = ["pods", "nodes"].map(|name| count_u32(arguments, name));
    let options = ApiServerOptions {
        servers: server_plan(arguments),
        program: arguments.get_one("kube-apiserver").cloned().expect("is required"),
        counts: ObjectCounts { pods, nodes, events: 0 },
        applications: count(arguments, "applications"),
        seed: value(arguments, "seed"),
        pod_rate: count_u32(arguments, "pod-rate"),
        renew_interval: seconds(arguments, "renew-every"),
        compaction_interval: seconds(arguments, "etcd-compaction-interval"),
        warm_up: seconds(arguments, "warm-up"),
        duration: seconds(arguments, "seconds"),
    };
    Ok(print(arguments, &apiserver::run(&options, &mut |line| eprintln!("{line}"))?))
}
