//! The command lines of `kubernetes`, `kubernetes-pods`, `catch-up` and `replicas`, and the
//! arguments that they share with the scenarios in the submodules.

pub(crate) mod apiserver;
pub(crate) mod fill;
pub(crate) mod idle;
pub(crate) mod maintenance;
pub(crate) mod slow_disk;
pub(crate) mod soak;
pub(crate) mod suite;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use quoin_bench::Error;
use quoin_bench::catch_up::{self, CatchUpOptions};
use quoin_bench::figures::{FigureTable, ServerPlan};
use quoin_bench::kubernetes::{
    self, KubernetesOptions, ListOptions, ObjectCounts, SampleOptions, TrafficOptions, WriteOptions,
};
use quoin_bench::replicas::{self, ReplicaOptions};

use crate::arguments::{
    MAX_MEMBERS, MAX_REQUESTS, MAX_ROUNDS, MAX_SECONDS, count, data_arguments, directory, flag,
    number, parse_load, programs, value,
};

/// Pod names are unique up to 14 million pods, including those created during a run.
const MAX_PODS: u64 = 10_000_000;
/// Node names are unique up to 3.7 million nodes.
const MAX_NODES: u64 = 3_000_000;
/// Limit for the phases that must span several rounds of periodic background work.
const MAX_LONG_SECONDS: u64 = 24 * 3600;
const MAX_RATE: u64 = 1_000_000;
const MAX_MEGABYTES: u64 = 100_000;
const MAX_CLIENTS: u64 = 100;
const MAX_APPLICATIONS: u64 = 10_000;

pub(crate) fn kubernetes_command() -> Command {
    workload_command("kubernetes")
        .about("run the open-loop load of a Kubernetes cluster against one or two servers")
        .args(server_arguments())
        .arg(number("warm-up", "0", 0, MAX_LONG_SECONDS, "seconds of unmeasured load first"))
        .arg(number("seconds", "60", 1, MAX_SECONDS, "duration of the load in seconds"))
        .arg(number("settle", "0", 0, MAX_SECONDS, "idle seconds after the preload and the load"))
        .arg(flag("no-tls", "use plaintext instead of mutual TLS"))
        .arg(flag("no-compaction", "keep all history instead of compacting halfway through"))
        .arg(flag("replace", "then kill, wipe and add a follower again, under load"))
        .arg(flag("restart", "then kill a member and time its restart"))
}

pub(crate) fn pods_command() -> Command {
    let out = Arg::new("out").long("out").required(true).value_parser(value_parser!(PathBuf));
    Command::new("kubernetes-pods")
        .about("write the pods of the Kubernetes workload to files, in write order")
        .arg(out.help("the output directory"))
        .arg(number("count", "3000", 1, MAX_PODS, "number of values"))
        .arg(number("pods", "1000", 1, MAX_PODS, "number of pods; further values are revisions"))
        .args(generator_arguments())
}

pub(crate) fn catch_up_command() -> Command {
    let load = |name: &'static str, default: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_parser(parse_load).default_value(default).help(help)
    };
    Command::new("catch-up")
        .about("measure puts alone and while watchers catch up from the first revision")
        .args(server_arguments())
        .arg(number("history", "200000", 1, MAX_REQUESTS, "revisions to write first"))
        .arg(load("writers", "100x1", "concurrency of the puts, as CONNECTIONSxSTREAMS"))
        .arg(load("watchers", "10x100", "watchers of all keys, as STREAMSxWATCHERS"))
        .arg(number("seconds", "5", 1, MAX_SECONDS, "duration of each sample in seconds"))
        .args(data_arguments())
}

pub(crate) fn replicas_command() -> Command {
    let loads = Arg::new("loads").long("loads").value_delimiter(',').value_parser(parse_load);
    let loads = loads.default_value("1x1,10x1,100x10");
    Command::new("replicas")
        .about("measure the leader's CPU time per put with and without read replicas")
        .after_help("Needs etcdctl in the directory of --ours.")
        .args(server_arguments())
        .mut_arg("members", |members| members.default_value("3"))
        .arg(number("replicas", "10", 2, MAX_CLIENTS, "replicas; one is stopped, one is distant"))
        .arg(number("round-trip", "100", 0, 1000, "milliseconds to the distant replica and back"))
        .arg(loads.help("concurrency levels, as CONNECTIONSxSTREAMS"))
        .arg(number("seconds", "5", 1, MAX_SECONDS, "duration of each sample in seconds"))
        .args(data_arguments())
}

pub(crate) fn run_kubernetes(arguments: &ArgMatches) -> Result<ExitCode, Error> {
    let [pods, nodes, events] = ["pods", "nodes", "events"].map(|name| count_u32(arguments, name));
    let options = KubernetesOptions {
        servers: server_plan(arguments),
        tls: !arguments.get_flag("no-tls"),
        counts: ObjectCounts { pods, nodes, events },
        applications: count(arguments, "applications"),
        seed: value(arguments, "seed"),
        traffic: traffic_options(arguments),
        warm_up: seconds(arguments, "warm-up"),
        duration: seconds(arguments, "seconds"),
        settle: seconds(arguments, "settle"),
        compact: !arguments.get_flag("no-compaction"),
        replace: arguments.get_flag("replace"),
        restart: arguments.get_flag("restart"),
    };
    Ok(print(arguments, &kubernetes::run(&options, &mut |line| eprintln!("{line}"))?))
}

pub(crate) fn run_pods(arguments: &ArgMatches) -> Result<ExitCode, Error> {
    let options = SampleOptions {
        applications: count(arguments, "applications"),
        pods: count_u32(arguments, "pods"),
        count: count(arguments, "count"),
        seed: value(arguments, "seed"),
    };
    let directory = arguments.get_one::<PathBuf>("out").expect("is required");
    kubernetes::write_samples(&options, directory).map(|()| ExitCode::SUCCESS)
}

pub(crate) fn run_catch_up(arguments: &ArgMatches) -> Result<ExitCode, Error> {
    let options = CatchUpOptions {
        servers: server_plan(arguments),
        history: value(arguments, "history"),
        writers: value(arguments, "writers"),
        watchers: value(arguments, "watchers"),
        sample_time: seconds(arguments, "seconds"),
        key_space: value(arguments, "key-space"),
        value_size: count(arguments, "value-size"),
        seed: value(arguments, "seed"),
    };
    Ok(print(arguments, &catch_up::run(&options, &mut |line| eprintln!("{line}"))?))
}

pub(crate) fn run_replicas(arguments: &ArgMatches) -> Result<ExitCode, Error> {
    let servers = server_plan(arguments);
    let options = ReplicaOptions {
        etcdctl: servers.candidate.with_file_name("etcdctl"),
        servers,
        replicas: count(arguments, "replicas"),
        round_trip: Duration::from_millis(value(arguments, "round-trip")),
        loads: arguments.get_many("loads").expect("has a default").copied().collect(),
        sample_time: seconds(arguments, "seconds"),
        key_space: value(arguments, "key-space"),
        value_size: count(arguments, "value-size"),
        seed: value(arguments, "seed"),
    };
    Ok(print(arguments, &replicas::run(&options, &mut |line| eprintln!("{line}"))?))
}

/// Returns a command with the arguments that describe the Kubernetes workload.
fn workload_command(name: &'static str) -> Command {
    let prefixes = Arg::new("watch-prefixes").long("watch-prefixes").value_delimiter(',');
    let prefixes = prefixes.default_value("/registry/");
    Command::new(name)
        .arg(number("pods", "50000", 1, MAX_PODS, "pods to preload, about 10 kB each"))
        .arg(number("nodes", "10000", 1, MAX_NODES, "node leases to preload"))
        .arg(number("events", "0", 0, MAX_REQUESTS, "events to preload, as small objects"))
        .args(generator_arguments())
        .arg(number("pod-rate", "1000", 0, MAX_RATE, "pod writes per second"))
        .arg(number("lease-rate", "13000", 0, MAX_RATE, "lease updates per second"))
        .arg(number("connections", "3", 1, MAX_CLIENTS, "connections that send writes"))
        .arg(number("watchers", "5", 0, MAX_CLIENTS, "watchers with prev_kv, one per connection"))
        .arg(prefixes.help("key prefixes, separated by commas and assigned to watchers in turn"))
        .arg(number("list-every", "10", 0, MAX_SECONDS, "seconds between lists; 0 disables them"))
        .arg(number("list-pods", "10000", 1, MAX_PODS, "maximum pods per list"))
        .arg(number("limit", "500", 1, MAX_PODS, "pods per page"))
}

fn traffic_options(arguments: &ArgMatches) -> TrafficOptions {
    let prefixes = arguments.get_many::<String>("watch-prefixes").expect("has a default");
    TrafficOptions {
        writes: WriteOptions {
            pod_rate: value(arguments, "pod-rate"),
            lease_rate: value(arguments, "lease-rate"),
            connections: count(arguments, "connections"),
        },
        watch_prefixes: prefixes.cycle().take(count(arguments, "watchers")).cloned().collect(),
        lists: ListOptions {
            interval: seconds(arguments, "list-every"),
            pods: value(arguments, "list-pods"),
            page: value(arguments, "limit"),
        },
    }
}

fn program(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_parser(value_parser!(PathBuf)).help(help)
}

fn etcdctl_argument() -> Arg {
    program("etcdctl", "the program that saves snapshots [default: etcdctl next to --ours]")
}

fn etcdctl(arguments: &ArgMatches) -> PathBuf {
    let chosen = arguments.get_one::<PathBuf>("etcdctl").cloned();
    chosen.unwrap_or_else(|| server_plan(arguments).candidate.with_file_name("etcdctl"))
}

fn server_arguments() -> [Arg; 8] {
    let extra = |name: &'static str, help: &'static str| {
        Arg::new(name).long(name).action(ArgAction::Append).allow_hyphen_values(true).help(help)
    };
    let [reference, ours] = programs();
    [
        reference.default_value(None).help("a server binary to compare with"),
        ours,
        extra("reference-flag", "an extra flag for the reference server; may be repeated"),
        extra("ours-flag", "an extra flag for the server under test; may be repeated"),
        number("members", "1", 1, MAX_MEMBERS, "members per cluster"),
        number("rounds", "1", 1, MAX_ROUNDS, "number of runs per server"),
        directory(),
        flag("json", "print the figures of all rounds as JSON"),
    ]
}

fn generator_arguments() -> [Arg; 2] {
    [
        number("applications", "400", 1, MAX_APPLICATIONS, "number of distinct pod templates"),
        number("seed", "1", 0, u64::MAX, "seed for the objects and the order of writes"),
    ]
}

fn server_plan(arguments: &ArgMatches) -> ServerPlan {
    let path = |name| arguments.get_one::<PathBuf>(name).cloned();
    let flags = |name| arguments.get_many::<String>(name).into_iter().flatten().cloned().collect();
    ServerPlan {
        reference: path("reference"),
        candidate: path("ours").expect("has a default"),
        reference_flags: flags("reference-flag"),
        candidate_flags: flags("ours-flag"),
        members: count(arguments, "members"),
        rounds: count(arguments, "rounds"),
        directory: path("dir").unwrap_or_else(std::env::temp_dir),
    }
}

fn count_u32(arguments: &ArgMatches, name: &str) -> u32 {
    u32::try_from(count(arguments, name)).expect("the argument is bounded")
}

fn seconds(arguments: &ArgMatches, name: &str) -> Duration {
    Duration::from_secs(value(arguments, name))
}

fn print(arguments: &ArgMatches, table: &FigureTable) -> ExitCode {
    if arguments.get_flag("json") {
        println!("{}", table.to_json());
    } else {
        print!("{table}");
    }
    ExitCode::SUCCESS
}
