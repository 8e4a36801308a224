//! The command line of `kubernetes-fill`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Arg, ArgMatches, Command, value_parser};
use quoin_bench::access::ClientSecurity;
use quoin_bench::kubernetes::{self, FillOptions};
use quoin_bench::{Error, load};

use super::{MAX_PODS, count_u32, generator_arguments};
use crate::arguments::{count, number, value};

pub(crate) fn command() -> Command {
    let required = |name, help| Arg::new(name).long(name).required(true).help(help);
    let file = |name, help| required(name, help).value_parser(value_parser!(PathBuf));
    Command::new("kubernetes-fill")
        .about("write the pods of the Kubernetes workload to a running server, over mutual TLS")
        .arg(required("endpoint", "the address of a member"))
        .arg(file("cacert", "the certificates to trust"))
        .arg(file("cert", "the client's certificate"))
        .arg(file("key", "the client's key"))
        .arg(Arg::new("prefix").long("prefix").default_value("").help("precedes each key"))
        .arg(number("pods", "20000", 1, MAX_PODS, "number of pods"))
        .args(generator_arguments())
}

pub(crate) fn run(arguments: &ArgMatches) -> Result<ExitCode, Error> {
    let text = |name| arguments.get_one::<String>(name).expect("is required or has a default");
    let file = |name| arguments.get_one::<PathBuf>(name).expect("is required");
    let access = ClientSecurity::default();
    let options = FillOptions {
        endpoint: load::resolve(text("endpoint"))?,
        access: access.with_mutual_tls(file("cacert"), file("cert"), file("key"))?,
        prefix: text("prefix").clone(),
        pods: count_u32(arguments, "pods"),
        applications: count(arguments, "applications"),
        seed: value(arguments, "seed"),
    };

    println!("{} bytes", kubernetes::fill(&options)?);
    Ok(ExitCode::SUCCESS)
}
