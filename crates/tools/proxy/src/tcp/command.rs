//! The commands below `etcd gateway`, with etcd's flags.
//!
//! Not here: what the flags do (`start`).

use quoin_cli::flags::Flag;
use quoin_cli::program::ServerAction;
use quoin_cli::tree;

type Command = tree::Command<ServerAction>;

/// The program, as far as it is read here.
pub static ROOT: Command =
    Command { subcommands: &[GATEWAY], ..Command::new("etcd", ServerAction::ShowHelp) };

const GATEWAY: Command = Command {
    short: "Forwards connections of clients to the servers of a cluster",
    subcommands: &[START],
    ..Command::new("gateway", ServerAction::ShowHelp)
};

const START: Command = Command {
    short: "Starts the gateway",
    flags: &[
        Flag::text("listen-addr", "address to which clients connect").or("127.0.0.1:23790"),
        Flag::list("endpoints", "127.0.0.1:2379", "servers of the cluster"),
        Flag::text("discovery-srv", "domain whose SRV records name the servers"),
        Flag::text("discovery-srv-name", "service to look for in the SRV records"),
        Flag::bool("insecure-discovery", "take servers without TLS from SRV records, too"),
        Flag::duration("retry-delay", "1m0s", "time until a server that failed is tried again"),
        Flag::text("trusted-ca-file", "accepted and not read: clients check certificates"),
    ],
    ..Command::new("start", ServerAction::Start)
};
