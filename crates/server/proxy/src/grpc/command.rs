//! The `etcd grpc-proxy` command tree, with etcd's flags. See `settings` for how they are used.

use quoin_cli::flags::Flag;
use quoin_cli::program::ServerAction;
use quoin_cli::tree;

type GrpcProxyCommand = tree::Command<ServerAction>;

/// The `etcd` root command, with `grpc-proxy` as its only subcommand.
pub static ROOT: GrpcProxyCommand = GrpcProxyCommand {
    subcommands: &[PROXY],
    ..GrpcProxyCommand::new("etcd", ServerAction::ShowHelp)
};

const PROXY: GrpcProxyCommand = GrpcProxyCommand {
    short: "Runs a gRPC proxy that coalesces client requests to a cluster",
    subcommands: &[START],
    ..GrpcProxyCommand::new("grpc-proxy", ServerAction::ShowHelp)
};

const START: GrpcProxyCommand = GrpcProxyCommand {
    short: "Starts the proxy",
    flags: &[
        Flag::text("listen-addr", "address to listen on for clients")
            .with_default("127.0.0.1:23790"),
        Flag::text("metrics-addr", "additional URL that serves metrics and health"),
        Flag::list("endpoints", "127.0.0.1:2379", "cluster endpoints"),
        Flag::duration(
            "endpoints-auto-sync-interval",
            "0s",
            "interval between endpoint syncs with the member list; 0 disables syncing",
        ),
        Flag::text("discovery-srv", "domain whose SRV records list the cluster endpoints"),
        Flag::text("discovery-srv-name", "service name to query in SRV discovery"),
        Flag::bool("insecure-discovery", "accept non-TLS endpoints from SRV records"),
        Flag::duration(
            "dial-keepalive-time",
            "0s",
            "idle time before a keepalive ping to a server; 0 disables pings",
        ),
        Flag::duration("dial-keepalive-timeout", "20s", "timeout for a keepalive ping to a server"),
        Flag::bool(
            "permit-without-stream",
            "ignored: servers are pinged only while RPCs are active",
        ),
        Flag::text(
            "advertise-client-url",
            "address to advertise to clients; if empty, the members' addresses are advertised",
        )
        .with_default("127.0.0.1:23790"),
        Flag::text(
            "resolver-prefix",
            "key prefix under which proxies register; must be the same for all proxies",
        ),
        Flag::int("resolver-ttl", "TTL of the proxy's registration, in seconds"),
        Flag::text("namespace", "prefix added to all keys and hidden from clients"),
        Flag::bool("enable-pprof", "serve profiles at /debug/pprof/"),
        Flag::text("data-dir", "directory for generated certificates")
            .with_default("default.proxy"),
        Flag::int("max-send-bytes", "maximum request size in bytes").with_default("1572864"),
        Flag::int("max-recv-bytes", "maximum response size in bytes").with_default("2147483647"),
        Flag::duration(
            "grpc-keepalive-min-time",
            "5s",
            "ignored: clients may send keepalive pings at any rate",
        ),
        Flag::duration(
            "grpc-keepalive-interval",
            "2h0m0s",
            "idle time before a keepalive ping to a client; 0 disables pings",
        ),
        Flag::duration("grpc-keepalive-timeout", "20s", "timeout for a keepalive ping to a client"),
        Flag::text("cert", "TLS certificate to present to servers; must have no common name"),
        Flag::text("key", "private key for --cert"),
        Flag::text("cacert", "CA bundle to verify server certificates"),
        Flag::bool(
            "insecure-skip-tls-verify",
            "skip verification of server certificates; for testing only",
        ),
        Flag::text("cert-file", "TLS certificate to present to clients"),
        Flag::text("key-file", "private key for --cert-file"),
        Flag::text("trusted-ca-file", "CA bundle to verify client certificates"),
        Flag::list("listen-cipher-suites", "", "TLS cipher suites allowed for clients"),
        Flag::bool("auto-tls", "generate a self-signed certificate to present to clients"),
        Flag::text("client-crl-file", "certificate revocation list for client certificates"),
        Flag::int("self-signed-cert-validity", "validity of a generated certificate, in years")
            .with_default("1"),
        Flag::text("tls-min-version", "minimum TLS version: TLS1.2 or TLS1.3")
            .with_default("TLS1.2"),
        Flag::text("tls-max-version", "maximum TLS version; empty for the newest supported"),
        Flag::bool(
            "experimental-serializable-ordering",
            "ensure that serializable reads never return an older revision than earlier reads",
        ),
        Flag::text(
            "experimental-leasing-prefix",
            "ignored: the cluster confirms every linearizable read",
        ),
        Flag::bool("experimental-enable-grpc-logging", "log every RPC"),
        Flag::bool("debug", "enable debug logging"),
        Flag::int(
            "max-concurrent-streams",
            "maximum number of concurrent streams per client connection",
        )
        .with_default("4294967295"),
    ],
    ..GrpcProxyCommand::new("start", ServerAction::Start)
};
