//! The command table of v2 mode: names, flags and help texts.

use quoin_cli::flags::Flag;
use quoin_cli::tree;

/// The action of a v2 command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    /// A command group, which only prints its help.
    Group,
    Help,
    Backup,
    ClusterHealth,
    Mk,
    Mkdir,
    Rm,
    Rmdir,
    Get,
    Ls,
    Set,
    SetDir,
    Update,
    UpdateDir,
    Watch,
    ExecWatch,
    MemberList,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    UserAdd,
    UserGet,
    UserList,
    UserRemove,
    UserGrant,
    UserRevoke,
    UserPasswd,
    RoleAdd,
    RoleGet,
    RoleList,
    RoleRemove,
    RoleGrant,
    RoleRevoke,
    AuthEnable,
    AuthDisable,
}

/// A command of v2 mode.
pub(super) type V2Command = tree::Command<Verb>;

/// The global flags, which precede the command name.
static GLOBALS: &[Flag] = &[
    Flag::bool("debug", "print each request to stderr as a curl command"),
    Flag::bool("no-sync", "use the given endpoints instead of the members' advertised client URLs"),
    Flag::text("output", "output format: simple, extended or json")
        .letter('o')
        .with_default("simple"),
    Flag::text("discovery-srv", "domain to query for the SRV records of the cluster").letter('D'),
    Flag::bool("insecure-discovery", "accept discovered endpoints that do not use TLS"),
    Flag::text("peers", "deprecated; use --endpoints").letter('C'),
    Flag::text("endpoint", "deprecated; use --endpoints"),
    Flag::text(
        "endpoints",
        "comma-separated server URLs (default: \"http://127.0.0.1:2379,http://127.0.0.1:4001\")",
    ),
    Flag::text("cert-file", "TLS client certificate file"),
    Flag::text("key-file", "TLS client private key file"),
    Flag::text("ca-file", "CA bundle used to verify server certificates"),
    Flag::text("username", "name[:password] to authenticate as; prompts for a missing password")
        .letter('u'),
    Flag::duration("timeout", "2s", "timeout for one server to start responding"),
    Flag::duration("total-timeout", "5s", "timeout for the whole command, except watches"),
    Flag::text("cacert", "v3 alias of --ca-file"),
    Flag::text("cert", "v3 alias of --cert-file"),
    Flag::text("key", "v3 alias of --key-file"),
    Flag::text("user", "v3 alias of --username"),
    Flag::text("password", "password for authentication"),
    Flag::text("context", "named context to connect with, or none"),
    Flag::duration("command-timeout", "5s", "v3 alias of --total-timeout"),
    Flag::duration("dial-timeout", "30s", "timeout for one connection attempt"),
    Flag::text("discovery-srv-name", "service name suffix for SRV discovery"),
    Flag::bool("insecure-transport", "use plaintext for endpoints without a scheme")
        .with_default("true"),
    Flag::bool("insecure-skip-tls-verify", "skip server certificate checks (for testing only)"),
];

/// Returns the global flags shared with v3 commands. Each has a matching `ETCDCTL_` environment
/// variable.
pub(super) fn v3_flags() -> impl Iterator<Item = &'static Flag> {
    let shared = GLOBALS.iter().skip_while(|flag| flag.name != "cacert");
    shared.chain(GLOBALS.iter().filter(|flag| flag.name == "endpoints"))
}

/// The `--version` flag, which only the root command accepts.
pub(super) static VERSION: Flag = Flag::bool("version", "show the version").letter('v');

const TTL: Flag = Flag::int("ttl", "time to live in seconds (0 means no expiry)");
const SORT: Flag = Flag::bool("sort", "sort the keys by name");
const QUORUM: Flag = Flag::bool("quorum", "read through a quorum").letter('q');
const AFTER: Flag = Flag::int("after-index", "start watching after this index");
const RECURSIVE_WATCH: Flag =
    Flag::bool("recursive", "also watch the keys under the directory").letter('r');
const PATH: Flag = Flag::text("path", "key path; a trailing * matches a prefix");
const ROLES: Flag = Flag::list("roles", "", "role name; can be repeated");

/// The root command of v2 mode.
pub(super) static ROOT: V2Command = V2Command {
    short: "A command-line client for the etcd v2 API.",
    shared_flags: GLOBALS,
    subcommands: &[
        BACKUP, HEALTH, MK, MKDIR, RM, RMDIR, GET, LS, SET, SETDIR, UPDATE, UPDATEDIR, WATCH,
        EXEC_WATCH, MEMBER, USER, ROLE, AUTH, HELP,
    ],
    ..V2Command::new("etcdctl", Verb::Group)
};

/// The names and descriptions of the v2-only commands, which work without `ETCDCTL_API=2`.
pub(crate) static V2_ONLY_COMMANDS: &[(&str, &str)] = &[
    line(BACKUP),
    line(HEALTH),
    line(MK),
    line(MKDIR),
    line(RM),
    line(RMDIR),
    line(SET),
    line(SETDIR),
    line(UPDATE),
    line(UPDATEDIR),
    line(EXEC_WATCH),
];

const fn line(command: V2Command) -> (&'static str, &'static str) {
    (command.name, command.short)
}

const BACKUP: V2Command = V2Command {
    arguments: " ",
    short: "Backs up a data directory (runs etcdutl)",
    flags: &[
        Flag::text("data-dir", "data directory to back up"),
        Flag::text("wal-dir", "WAL directory to back up, if it is outside the data directory"),
        Flag::text("backup-dir", "destination directory for the backup"),
        Flag::text("backup-wal-dir", "destination directory for the WAL, if it is separate"),
        Flag::bool("with-v3", "also back up the v3 data"),
    ],
    ..V2Command::new("backup", Verb::Backup)
};

const HEALTH: V2Command = V2Command {
    arguments: " ",
    short: "Checks the health of each member",
    flags: &[Flag::bool("forever", "check every 10 seconds until interrupted").letter('f')],
    ..V2Command::new("cluster-health", Verb::ClusterHealth)
};

const MK: V2Command = V2Command {
    arguments: "<key> <value>",
    short: "Creates a key; fails if it already exists",
    flags: &[Flag::bool("in-order", "create a sequentially named key in the directory <key>"), TTL],
    ..V2Command::new("mk", Verb::Mk)
};

const MKDIR: V2Command = V2Command {
    arguments: "<key>",
    short: "Creates a directory; fails if it already exists",
    flags: &[TTL],
    ..V2Command::new("mkdir", Verb::Mkdir)
};

const RM: V2Command = V2Command {
    arguments: "<key>",
    short: "Removes a key or a directory",
    flags: &[
        Flag::bool("dir", "allow removing an empty directory"),
        Flag::bool("recursive", "remove a directory and all of its contents").letter('r'),
        Flag::text("with-value", "remove only if the key has this value"),
        Flag::int("with-index", "remove only if the key has this modified index"),
    ],
    ..V2Command::new("rm", Verb::Rm)
};

const RMDIR: V2Command = V2Command {
    arguments: "<key>",
    short: "Removes a key or an empty directory",
    ..V2Command::new("rmdir", Verb::Rmdir)
};

const GET: V2Command = V2Command {
    arguments: "<key>",
    short: "Shows the value of a key",
    flags: &[SORT, QUORUM],
    ..V2Command::new("get", Verb::Get)
};

const LS: V2Command = V2Command {
    arguments: "[key]",
    short: "Lists a directory",
    flags: &[
        SORT,
        Flag::bool("recursive", "list subdirectories recursively").letter('r'),
        Flag::bool("p", "append a slash to directory names"),
        QUORUM,
    ],
    ..V2Command::new("ls", Verb::Ls)
};

const SET: V2Command = V2Command {
    arguments: "<key> <value>",
    short: "Sets the value of a key",
    long: "Sets the value of a key. If <value> is omitted, it is read from standard input.\n   \
           Put -- before a value that starts with a dash:\n\n   $ etcdctl set <key> -- -1",
    flags: &[
        TTL,
        Flag::text("swap-with-value", "set only if the key has this value"),
        Flag::int("swap-with-index", "set only if the key has this modified index"),
    ],
    ..V2Command::new("set", Verb::Set)
};

const SETDIR: V2Command = V2Command {
    arguments: "<key>",
    short: "Creates a directory or updates its TTL",
    flags: &[TTL],
    ..V2Command::new("setdir", Verb::SetDir)
};

const UPDATE: V2Command = V2Command {
    arguments: "<key> <value>",
    short: "Updates the value of an existing key",
    flags: &[TTL],
    ..V2Command::new("update", Verb::Update)
};

const UPDATEDIR: V2Command = V2Command {
    arguments: "<key>",
    short: "Updates the TTL of an existing directory",
    flags: &[TTL],
    ..V2Command::new("updatedir", Verb::UpdateDir)
};

const WATCH: V2Command = V2Command {
    arguments: "<key>",
    short: "Watches a key for changes",
    flags: &[
        Flag::bool("forever", "keep watching until interrupted").letter('f'),
        AFTER,
        RECURSIVE_WATCH,
    ],
    ..V2Command::new("watch", Verb::Watch)
};

const EXEC_WATCH: V2Command = V2Command {
    arguments: "<key> -- <command> [args...]",
    short: "Runs a command each time a key changes",
    flags: &[AFTER, RECURSIVE_WATCH],
    ..V2Command::new("exec-watch", Verb::ExecWatch)
};

const MEMBER: V2Command = V2Command {
    short: "Manages cluster members",
    subcommands: &[
        V2Command {
            arguments: " ",
            short: "Lists the members",
            ..V2Command::new("list", Verb::MemberList)
        },
        V2Command {
            arguments: "<name> <peerURL>",
            short: "Adds a member to the cluster",
            ..V2Command::new("add", Verb::MemberAdd)
        },
        V2Command {
            arguments: "<memberID>",
            short: "Removes a member from the cluster",
            ..V2Command::new("remove", Verb::MemberRemove)
        },
        V2Command {
            arguments: "<memberID> <peerURLs>",
            short: "Updates a member's peer URLs",
            ..V2Command::new("update", Verb::MemberUpdate)
        },
        HELP,
    ],
    ..V2Command::new("member", Verb::Group)
};

const USER: V2Command = V2Command {
    short: "Manages users",
    subcommands: &[
        V2Command {
            arguments: "<user>[:<password>]",
            short: "Adds a user",
            ..V2Command::new("add", Verb::UserAdd)
        },
        V2Command {
            arguments: "<user>",
            short: "Shows a user's roles",
            ..V2Command::new("get", Verb::UserGet)
        },
        V2Command {
            arguments: " ",
            short: "Lists the users",
            ..V2Command::new("list", Verb::UserList)
        },
        V2Command {
            arguments: "<user>",
            short: "Removes a user",
            ..V2Command::new("remove", Verb::UserRemove)
        },
        V2Command {
            arguments: "<user>",
            short: "Grants roles to a user",
            flags: &[ROLES],
            ..V2Command::new("grant", Verb::UserGrant)
        },
        V2Command {
            arguments: "<user>",
            short: "Revokes roles from a user",
            flags: &[ROLES],
            ..V2Command::new("revoke", Verb::UserRevoke)
        },
        V2Command {
            arguments: "<user>",
            short: "Changes a user's password",
            ..V2Command::new("passwd", Verb::UserPasswd)
        },
        HELP,
    ],
    ..V2Command::new("user", Verb::Group)
};

const ROLE: V2Command = V2Command {
    short: "Manages roles",
    subcommands: &[
        V2Command {
            arguments: "<role>",
            short: "Adds a role",
            ..V2Command::new("add", Verb::RoleAdd)
        },
        V2Command {
            arguments: "<role>",
            short: "Shows a role's permissions",
            ..V2Command::new("get", Verb::RoleGet)
        },
        V2Command {
            arguments: " ",
            short: "Lists the roles",
            ..V2Command::new("list", Verb::RoleList)
        },
        V2Command {
            arguments: "<role>",
            short: "Removes a role",
            ..V2Command::new("remove", Verb::RoleRemove)
        },
        V2Command {
            arguments: "<role>",
            short: "Grants a role access to a path",
            flags: ACCESS,
            ..V2Command::new("grant", Verb::RoleGrant)
        },
        V2Command {
            arguments: "<role>",
            short: "Revokes a role's access to a path",
            flags: ACCESS,
            ..V2Command::new("revoke", Verb::RoleRevoke)
        },
        HELP,
    ],
    ..V2Command::new("role", Verb::Group)
};

const ACCESS: &[Flag] = &[
    PATH,
    Flag::bool("read", "read access"),
    Flag::bool("write", "write access"),
    Flag::bool("readwrite", "read and write access").alias("rw"),
];

const AUTH: V2Command = V2Command {
    short: "Enables or disables authentication",
    subcommands: &[
        V2Command {
            arguments: " ",
            short: "Enables authentication",
            ..V2Command::new("enable", Verb::AuthEnable)
        },
        V2Command {
            arguments: " ",
            short: "Disables authentication",
            ..V2Command::new("disable", Verb::AuthDisable)
        },
        HELP,
    ],
    ..V2Command::new("auth", Verb::Group)
};

const HELP: V2Command = V2Command {
    arguments: "[command]",
    short: "Shows the list of commands, or the help for one command",
    ..V2Command::new("help", Verb::Help)
};
