//! The commands below `etcd grpc-proxy`, with etcd's flags.
//!
//! Not here: what the flags do (`settings`).

use quoin_cli::flags::Flag;
use quoin_cli::program::ServerAction;
use quoin_cli::tree;

type Command = tree::Command<ServerAction>;

/// The program, as far as it is read here.
pub static ROOT: Command =
    Command { subcommands: &[PROXY], ..Command::new("etcd", ServerAction::ShowHelp) };

const PROXY: Command = Command {
    short: "Brings calls of many clients together for a cluster",
    subcommands: &[START],
    ..Command::new("grpc-proxy", ServerAction::ShowHelp)
};

const START: Command = Command {
    short: "Starts the proxy",
    flags: &[
        Flag::text("listen-addr", "address to which clients connect").or("127.0.0.1:23790"),
        Flag::text("metrics-addr", "another URL for metrics and health"),
        Flag::list("endpoints", "127.0.0.1:2379", "servers of the cluster"),
        Flag::duration(
            "endpoints-auto-sync-interval",
            "0s",
            "time between two looks at who the \
            members are; 0 for never",
        ),
        Flag::text("discovery-srv", "domain whose SRV records name the servers"),
        Flag::text("discovery-srv-name", "service to look for in the SRV records"),
        Flag::bool("insecure-discovery", "take servers without TLS from SRV records, too"),
        Flag::duration(
            "dial-keepalive-time",
            "0s",
            "silence after which a server is asked for a \
            sign of life; 0 for never",
        ),
        Flag::duration("dial-keepalive-timeout", "20s", "time that it has for that"),
        Flag::bool("permit-without-stream", "accepted: servers are asked only during calls"),
        Flag::text(
            "advertise-client-url",
            "address that clients are told; empty for those of the \
            members",
        )
        .or("127.0.0.1:23790"),
        Flag::text("resolver-prefix", "keys below which proxies register, the same for all"),
        Flag::int("resolver-ttl", "seconds after which a lost proxy is forgotten"),
        Flag::text("namespace", "prefix before all keys, which clients do not see"),
        Flag::bool("enable-pprof", "serve profiles below /debug/pprof/"),
        Flag::text("data-dir", "directory for certificates that are made").or("default.proxy"),
        Flag::int("max-send-bytes", "bytes of the largest request").or("1572864"),
        Flag::int("max-recv-bytes", "bytes of the largest response").or("2147483647"),
        Flag::duration(
            "grpc-keepalive-min-time",
            "5s",
            "accepted: clients may ask for signs of \
            life as often as they like",
        ),
        Flag::duration(
            "grpc-keepalive-interval",
            "2h0m0s",
            "silence after which a client is \
            asked for a sign of life; 0 for never",
        ),
        Flag::duration("grpc-keepalive-timeout", "20s", "time that it has for that"),
        Flag::text("cert", "certificate that servers see; without a common name"),
        Flag::text("key", "key of that certificate"),
        Flag::text("cacert", "authorities that may sign certificates of servers"),
        Flag::bool("insecure-skip-tls-verify", "take every certificate of a server; for tests"),
        Flag::text("cert-file", "certificate that clients see"),
        Flag::text("key-file", "key of that certificate"),
        Flag::text("trusted-ca-file", "authorities that may sign certificates of clients"),
        Flag::list("listen-cipher-suites", "", "cipher suites that clients may choose"),
        Flag::bool("auto-tls", "make the certificate that clients see"),
        Flag::text("client-crl-file", "certificates of clients that are revoked"),
        Flag::int("self-signed-cert-validity", "years for which a made certificate is valid")
            .or("1"),
        Flag::text("tls-min-version", "oldest version of TLS: TLS1.2 or TLS1.3").or("TLS1.2"),
        Flag::text("tls-max-version", "newest version of TLS; empty for the newest there is"),
        Flag::bool(
            "experimental-serializable-ordering",
            "no serializable read sees less than the \
            reads before it",
        ),
        Flag::text(
            "experimental-leasing-prefix",
            "accepted: the cluster confirms each \
            linearizable read",
        ),
        Flag::bool("experimental-enable-grpc-logging", "log each call"),
        Flag::bool("debug", "log what only developers want to know"),
        Flag::int("max-concurrent-streams", "calls that a client may have under way at a time")
            .or("4294967295"),
    ],
    ..Command::new("start", ServerAction::Start)
};
