//! The `quoin-bench` command line.

mod arguments;
mod scenarios;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Arg, ArgMatches, Command, value_parser};
use quoin_bench::Error;
use quoin_bench::access::ClientSecurity;
use quoin_bench::compare::{self, Concurrency};
use quoin_bench::expire;
use quoin_bench::load::{self, StopAfter};
use quoin_bench::v2_wait;
use quoin_bench::watch;
use quoin_bench::workload::{KeySequence, RequestMode};

use arguments::{
    MAX_CONNECTIONS, MAX_MEMBERS, MAX_REQUESTS, MAX_ROUNDS, MAX_SECONDS, MAX_STREAMS, MAX_VALUE,
    count, data_arguments, directory, flag, limit, number, parse_load, programs, value,
};

/// Workload names accepted by `compare --workloads`.
const WORKLOADS: [&str; 9] = [
    "put",
    "range-lin",
    "range-ser",
    "txn",
    "page",
    "keep-alive",
    "v2-set",
    "v2-get",
    "v2-get-quorum",
];
/// Watchers stop once no event has arrived for this long.
const DRAIN: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    let matches = command().get_matches();
    let outcome = match matches.subcommand() {
        Some(("compare", arguments)) => run_comparison(arguments),
        Some(("catch-up", arguments)) => scenarios::run_catch_up(arguments),
        Some(("replicas", arguments)) => scenarios::run_replicas(arguments),
        Some(("kubernetes", arguments)) => scenarios::run_kubernetes(arguments),
        Some(("kubernetes-pods", arguments)) => scenarios::run_pods(arguments),
        Some(("kubernetes-fill", arguments)) => scenarios::fill::run(arguments),
        Some(("idle", arguments)) => scenarios::idle::run(arguments),
        Some(("maintenance", arguments)) => scenarios::maintenance::run(arguments),
        Some(("slow-disk", arguments)) => scenarios::slow_disk::run(arguments),
        Some(("suite", arguments)) => scenarios::suite::run(arguments),
        Some(("apiserver", arguments)) => scenarios::apiserver::run(arguments),
        Some(("soak", arguments)) => scenarios::soak::run(arguments),
        Some(("expire", arguments)) => run_expiry(arguments),
        Some(("v2-watchers", arguments)) => run_v2_watchers(arguments),
        Some(("watch", arguments)) => run_watch(arguments),
        Some((name, arguments)) => run_load(name, arguments),
        None => Err(Error::Usage("no command".to_owned())),
    };

    match outcome {
        Ok(code) => code,
        Err(error) => {
            eprintln!("quoin-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

fn command() -> Command {
    let serializable = || flag("serializable", "use serializable reads, which need no quorum");
    Command::new("quoin-bench")
        .about("Load generator for etcd and quoin, at about a microsecond per request")
        .subcommand_required(true)
        .subcommand(load_command("put", "write a random key"))
        .subcommand(load_command("range", "read a random key").arg(serializable()))
        .subcommand(load_command("txn", "compare the version of a random key and write it"))
        .subcommand(
            load_command("page", "read a page of keys, starting at a random key")
                .arg(serializable())
                .arg(limit()),
        )
        .subcommand(load_command("v2-set", "set a random key through the v2 API"))
        .subcommand(
            load_command("v2-get", "read a random key through the v2 API")
                .arg(flag("quorum", "read with a quorum")),
        )
        .subcommand(v2_watchers_command())
        .subcommand(watch_command())
        .subcommand(compare_command())
        .subcommand(expire_command())
        .subcommand(scenarios::kubernetes_command())
        .subcommand(scenarios::pods_command())
        .subcommand(scenarios::fill::command())
        .subcommand(scenarios::catch_up_command())
        .subcommand(scenarios::replicas_command())
        .subcommand(scenarios::idle::command())
        .subcommand(scenarios::maintenance::command())
        .subcommand(scenarios::slow_disk::command())
        .subcommand(scenarios::suite::command())
        .subcommand(scenarios::apiserver::command())
        .subcommand(scenarios::soak::command())
}

fn expire_command() -> Command {
    let programs = Arg::new("programs").long("programs").value_delimiter(',');
    Command::new("expire")
        .about("expire many leases at once while measuring puts")
        .arg(
            programs
                .value_parser(value_parser!(PathBuf))
                .default_value("etcd,target/release/etcd")
                .help("server binaries to measure, separated by commas"),
        )
        .arg(number("members", "1", 1, MAX_MEMBERS, "members per cluster"))
        .arg(number("leases", "100000", 1, MAX_REQUESTS, "number of leases"))
        .arg(number("ttl", "60", 1, MAX_SECONDS, "lease TTL in seconds"))
        .arg(number(
            "connections",
            "10",
            1,
            MAX_CONNECTIONS,
            "number of connections that send puts",
        ))
        .arg(number("value-size", "256", 0, MAX_VALUE, "value size in bytes"))
        .arg(directory())
        .arg(flag("json", "print the results as JSON"))
}

fn v2_watchers_command() -> Command {
    Command::new("v2-watchers")
        .about("compare the cost of idle v2 watchers on two servers")
        .args(programs())
        .arg(number("watchers", "10000", 1, MAX_CONNECTIONS, "number of watchers"))
        .arg(number("rounds", "3", 1, MAX_ROUNDS, "number of runs per server"))
        .arg(directory())
        .arg(flag("json", "print the medians as JSON"))
}

fn watch_command() -> Command {
    load_command("watch", "write random keys while watching all keys")
        .arg(number("watch-streams", "10", 1, MAX_CONNECTIONS, "number of watch streams"))
        .arg(number("watchers", "100", 1, MAX_STREAMS, "watchers per stream"))
        .arg(number(
            "from-revision",
            "0",
            0,
            MAX_REQUESTS,
            "start revision of the watchers; 0 means the current one",
        ))
}

fn load_command(name: &'static str, about: &'static str) -> Command {
    let pids = Arg::new("server-pid").long("server-pid").value_delimiter(',');
    let total = number("total", "0", 0, MAX_REQUESTS, "stop after this many requests");
    Command::new(name)
        .about(about)
        .arg(
            Arg::new("endpoints")
                .long("endpoints")
                .value_delimiter(',')
                .default_value("127.0.0.1:2379")
                .help(
                    "member addresses, separated by commas; connections are assigned round-robin",
                ),
        )
        .arg(number("connections", "1", 1, MAX_CONNECTIONS, "connections"))
        .arg(number("streams", "1", 1, MAX_STREAMS, "requests in flight per connection"))
        .arg(
            number("seconds", "5", 1, MAX_SECONDS, "stop after this many seconds")
                .conflicts_with("total"),
        )
        .arg(total.help("stop after this many requests instead of after --seconds"))
        .arg(
            Arg::new("cacert")
                .long("cacert")
                .value_parser(value_parser!(PathBuf))
                .help("use TLS and trust the certificates in this file"),
        )
        .arg(Arg::new("user").long("user").help("authenticate as NAME:PASSWORD"))
        .arg(pids.value_parser(value_parser!(u32)).help("report the CPU time of these processes"))
        .arg(flag("fill", "first write every key of the key space once"))
        .arg(flag("json", "print the report as JSON"))
        .args(data_arguments())
}

fn compare_command() -> Command {
    Command::new("compare")
        .about("run the same workloads against two servers and print the ratios")
        .args(programs())
        .arg(number("members", "1", 1, MAX_MEMBERS, "members per cluster"))
        .arg(flag("target-leader", "send requests to the leader only"))
        .arg(number("rounds", "3", 1, MAX_ROUNDS, "number of runs per server"))
        .arg(number("seconds", "3", 1, MAX_SECONDS, "duration of each sample in seconds"))
        .arg(
            Arg::new("workloads")
                .long("workloads")
                .value_delimiter(',')
                .value_parser(WORKLOADS)
                .default_value("put,range-lin,range-ser,txn")
                .help("workloads to run, separated by commas"),
        )
        .arg(
            Arg::new("loads")
                .long("loads")
                .value_delimiter(',')
                .value_parser(parse_load)
                .default_value("1x1,100x1,100x10")
                .help("concurrency levels, as CONNECTIONSxSTREAMS"),
        )
        .arg(
            Arg::new("watchers")
                .long("watchers")
                .value_parser(parse_load)
                .help("watch all keys during each workload, as STREAMSxWATCHERS"),
        )
        .arg(limit())
        .arg(flag("threads", "report the CPU time per request of each thread of --ours"))
        .arg(flag("memory", "measure idle memory after writing the keys"))
        .arg(directory())
        .arg(flag("json", "print the medians as JSON"))
        .args(data_arguments())
}

fn run_load(name: &str, arguments: &ArgMatches) -> Result<ExitCode, Error> {
    let options = load_options(name, arguments)?;
    if arguments.get_flag("fill") {
        let fill = load::LoadOptions {
            mode: if options.mode.is_v2() { RequestMode::V2Set } else { RequestMode::Put },
            stop_after: StopAfter::Requests(value(arguments, "key-space")),
            keys: KeySequence::sequential(),
            ..options.clone()
        };
        let report = load::run(&fill)?;
        if report.succeeded() != value::<u64>(arguments, "key-space") {
            return Err(Error::Server(format!("not all keys were written: {report}")));
        }
    }

    let report = load::run(&options)?;
    if arguments.get_flag("json") {
        println!("{}", report.to_json());
    } else {
        println!("{report}");
    }

    let succeeded = report.is_complete && report.failed() == 0;
    Ok(if succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn run_watch(arguments: &ArgMatches) -> Result<ExitCode, Error> {
    let load = load_options("put", arguments)?;
    let options = watch::WatchLoadOptions {
        streams: count(arguments, "watch-streams"),
        watchers: count(arguments, "watchers"),
        from_revision: i64::try_from(value::<u64>(arguments, "from-revision"))
            .expect("the argument is bounded"),
        drain: DRAIN,
    };
    let outcome = watch::run(&options, &load)?;
    let (seconds, writes) = (outcome.elapsed.as_secs_f64(), &outcome.writes);
    println!("{writes}");
    println!(
        "{} events in {seconds:.2} s, {:.0} per second; {} before the last write completed",
        outcome.events,
        outcome.events as f64 / seconds,
        outcome.during,
    );
    let succeeded = writes.is_complete && writes.failed() == 0;
    Ok(if succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn load_options(name: &str, arguments: &ArgMatches) -> Result<load::LoadOptions, Error> {
    let serializable = matches!(name, "range" | "page") && arguments.get_flag("serializable");
    let mode = match name {
        "put" => RequestMode::Put,
        "txn" => RequestMode::Txn,
        "v2-set" => RequestMode::V2Set,
        "v2-get" => RequestMode::V2Get { quorum: arguments.get_flag("quorum") },
        "page" => RequestMode::Page { limit: page_limit(arguments), serializable },
        _ if serializable => RequestMode::RangeSerializable,
        _ => RequestMode::RangeLinearizable,
    };

    let endpoints = arguments.get_many::<String>("endpoints").expect("has a default");
    let endpoints: Result<Vec<_>, Error> = endpoints.map(|text| load::resolve(text)).collect();
    let endpoints = endpoints?;

    let mut access = ClientSecurity::default();
    if let Some(trusted) = arguments.get_one::<PathBuf>("cacert") {
        access = access.with_tls(trusted)?;
    }
    if let Some(user) = arguments.get_one::<String>("user") {
        access = access.with_user(endpoints[0], user)?;
    }

    let stop_after = match value(arguments, "total") {
        0 => StopAfter::Time(Duration::from_secs(value(arguments, "seconds"))),
        total => StopAfter::Requests(total),
    };
    let seed = value(arguments, "seed");
    let pids = arguments.get_many("server-pid").map(|pids| pids.copied().collect());
    Ok(load::LoadOptions {
        endpoints,
        connections: count(arguments, "connections"),
        streams: count(arguments, "streams"),
        stop_after,
        mode,
        keys: KeySequence::random(seed, value(arguments, "key-space")),
        value_size: count(arguments, "value-size"),
        seed,
        server_pids: pids.unwrap_or_default(),
        access,
    })
}

fn page_limit(arguments: &ArgMatches) -> u32 {
    u32::try_from(value::<u64>(arguments, "limit")).expect("the argument is bounded")
}

fn run_comparison(arguments: &ArgMatches) -> Result<ExitCode, Error> {
    let path = |name| arguments.get_one::<PathBuf>(name).cloned();
    let modes = arguments.get_many::<String>("workloads").expect("has a default");
    let options = compare::CompareOptions {
        reference: path("reference").expect("has a default"),
        candidate: path("ours").expect("has a default"),
        members: count(arguments, "members"),
        target_leader: arguments.get_flag("target-leader"),
        rounds: count(arguments, "rounds"),
        sample_time: Duration::from_secs(value(arguments, "seconds")),
        modes: modes.map(|name| mode_of(name, page_limit(arguments))).collect(),
        watchers: arguments.get_one::<Concurrency>("watchers").map(|load| {
            watch::WatchLoadOptions {
                streams: load.connections,
                watchers: load.streams,
                from_revision: 0,
                drain: DRAIN,
            }
        }),
        memory: arguments.get_flag("memory"),
        threads: arguments.get_flag("threads"),
        loads: arguments.get_many("loads").expect("has a default").copied().collect(),
        key_space: value(arguments, "key-space"),
        value_size: count(arguments, "value-size"),
        seed: value(arguments, "seed"),
        directory: path("dir").unwrap_or_else(std::env::temp_dir),
    };

    let table = compare::run(&options, &mut |line| eprintln!("{line}"))?;
    if arguments.get_flag("json") {
        println!("{}", table.to_json());
    } else {
        print!("{table}");
    }
    Ok(ExitCode::SUCCESS)
}

fn run_v2_watchers(arguments: &ArgMatches) -> Result<ExitCode, Error> {
    let path = |name| arguments.get_one::<PathBuf>(name).cloned();
    let options = v2_wait::V2WatcherOptions {
        reference: path("reference").expect("has a default"),
        candidate: path("ours").expect("has a default"),
        watchers: count(arguments, "watchers"),
        rounds: count(arguments, "rounds"),
        directory: path("dir").unwrap_or_else(std::env::temp_dir),
    };
    let table = v2_wait::run(&options, &mut |line| eprintln!("{line}"))?;
    if arguments.get_flag("json") {
        println!("{}", table.to_json());
    } else {
        print!("{table}");
    }
    Ok(ExitCode::SUCCESS)
}

fn run_expiry(arguments: &ArgMatches) -> Result<ExitCode, Error> {
    let programs = arguments.get_many::<PathBuf>("programs").expect("has a default");
    let directory = arguments.get_one::<PathBuf>("dir").cloned();
    let options = expire::ExpiryOptions {
        programs: programs.cloned().collect(),
        members: count(arguments, "members"),
        leases: value(arguments, "leases"),
        ttl_s: u32::try_from(value::<u64>(arguments, "ttl")).expect("the argument is bounded"),
        slice: Duration::from_secs(1),
        connections: count(arguments, "connections"),
        value_size: count(arguments, "value-size"),
        directory: directory.unwrap_or_else(std::env::temp_dir),
    };

    let outcomes = expire::run(&options, &mut |line| eprintln!("{line}"))?;
    for outcome in outcomes {
        if arguments.get_flag("json") {
            println!("{}", outcome.to_json());
        } else {
            println!("{outcome}");
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Converts a workload name, already validated by the parser, to its mode.
fn mode_of(name: &str, limit: u32) -> RequestMode {
    match name {
        "put" => RequestMode::Put,
        "range-lin" => RequestMode::RangeLinearizable,
        "range-ser" => RequestMode::RangeSerializable,
        "page" => RequestMode::Page { limit, serializable: false },
        "keep-alive" => RequestMode::KeepAlive,
        "v2-set" => RequestMode::V2Set,
        "v2-get" => RequestMode::V2Get { quorum: false },
        "v2-get-quorum" => RequestMode::V2Get { quorum: true },
        _ => RequestMode::Txn,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_definition_is_valid() {
        command().debug_assert();
    }

    fn parse(line: &str) -> Result<load::LoadOptions, String> {
        let words = line.split_whitespace();
        let matches = command().try_get_matches_from(words).map_err(|error| error.to_string())?;
        let (name, arguments) = matches.subcommand().ok_or("no command")?;
        load_options(name, arguments).map_err(|error| error.to_string())
    }

    #[test]
    fn load_options_are_parsed() {
        let line = "quoin-bench range --serializable --endpoints 127.0.0.1:1,http://127.0.0.1:2 \
            --connections 7 --streams 3 --total 99 --server-pid 5,6";
        let options = parse(line).unwrap();
        assert_eq!(options.mode, RequestMode::RangeSerializable);
        assert_eq!(options.endpoints.len(), 2);
        assert_eq!((options.connections, options.streams), (7, 3));
        assert_eq!(options.stop_after, StopAfter::Requests(99));
        assert_eq!(options.server_pids, [5, 6]);
        let page = parse("quoin-bench page --limit 20 --seconds 2").unwrap();
        assert_eq!(page.mode, RequestMode::Page { limit: 20, serializable: false });
        let get = parse("quoin-bench v2-get --quorum --connections 9").unwrap();
        assert_eq!((get.mode, get.streams), (RequestMode::V2Get { quorum: true }, 1));
        assert_eq!(page.stop_after, StopAfter::Time(Duration::from_secs(2)));
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for line in [
            "quoin-bench",
            "quoin-bench put --connections 0",
            "quoin-bench put --seconds 100000",
            "quoin-bench put --total 5 --seconds 5",
            "quoin-bench put --limit 5",
            "quoin-bench put --endpoints nowhere",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
        assert_eq!(parse_load("100x10"), Ok(Concurrency { connections: 100, streams: 10 }));
        for text in ["", "100", "0x1", "1x0", "axb", "1x99999"] {
            assert!(parse_load(text).is_err(), "{text}");
        }
    }
}
