//! The `etcd gateway` command tree, with etcd's flags. See `start` for how they are used.

use quoin_cli::flags::Flag;
use quoin_cli::program::ServerAction;
use quoin_cli::tree;

type TcpProxyCommand = tree::Command<ServerAction>;

/// The `etcd` root command, with `gateway` as its only subcommand.
pub static ROOT: TcpProxyCommand = TcpProxyCommand {
    subcommands: &[GATEWAY],
    ..TcpProxyCommand::new("etcd", ServerAction::ShowHelp)
};

const GATEWAY: TcpProxyCommand = TcpProxyCommand {
    short: "Runs a TCP proxy that forwards client connections to a cluster",
    subcommands: &[START],
    ..TcpProxyCommand::new("gateway", ServerAction::ShowHelp)
};

const START: TcpProxyCommand = TcpProxyCommand {
    short: "Starts the gateway",
    flags: &[
        Flag::text("listen-addr", "address to listen on for clients")
            .with_default("127.0.0.1:23790"),
        Flag::list("endpoints", "127.0.0.1:2379", "cluster endpoints"),
        Flag::text("discovery-srv", "domain whose SRV records list the cluster endpoints"),
        Flag::text("discovery-srv-name", "service name to query in SRV discovery"),
        Flag::bool("insecure-discovery", "accept non-TLS endpoints from SRV records"),
        Flag::duration("retry-delay", "1m0s", "delay before retrying a failed endpoint"),
        Flag::text("trusted-ca-file", "ignored: clients verify the server certificates"),
    ],
    ..TcpProxyCommand::new("start", ServerAction::Start)
};
