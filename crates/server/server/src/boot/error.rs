//! Startup errors.

use std::io;
use std::path::PathBuf;

use quoin_cluster::InitialCheckError;
use quoin_cluster::join::JoinClusterError;
use quoin_config::Url;
use quoin_datadir::RecoverError;
use quoin_datadir::etcd_db::EtcdDbError;
use quoin_gocompat::{quote, system_error};
use quoin_socket::resolver::LookupError;
use thiserror::Error;
use tokio::task::JoinError;

const OTHER_NAMES: &str = " (ETCD_ROOT_PASSWORD and ETCD_ROOT_PASSWORD_FILE also set the password)";

/// An error that prevents a member from starting. Its message is meant for the operator.
#[derive(Debug, Error)]
pub enum BootError {
    /// Bootstrapping failed, for example because the initial cluster does not match this member.
    #[error("{0}")]
    Bootstrap(String),
    /// A setting is invalid or unsafe.
    #[error(transparent)]
    Setting(#[from] SettingError),
    /// The DNS SRV records give no initial cluster with this member.
    #[error("error setting up initial cluster: {0}")]
    Srv(#[from] SrvError),
    /// This member cannot join the existing cluster.
    #[error(transparent)]
    Join(#[from] JoinClusterError),
    /// The initial corruption check failed.
    #[error(transparent)]
    InitialCheck(#[from] InitialCheckError),
    /// The user root cannot be added with the initial password.
    #[error(transparent)]
    InitialRoot(#[from] InitialRootError),
    /// A directory cannot be created or written. The message includes Go's `PathError`.
    #[error(
        "cannot access {role} directory: {operation} {}: {}", .path.display(), system_error(.source)
    )]
    Directory {
        /// The directory's role: `data` or `member`.
        role: &'static str,
        /// Go's name of the failed operation.
        operation: &'static str,
        /// The path on which the operation failed.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The data directory has the file `member/conceded`.
    #[error(
        "this member was forced while its cluster worked; to rejoin that cluster, move the data \
         directory and any --wal-dir aside, and start with --initial-cluster-state=existing and \
         without --force-new-cluster; to serve this member's data instead, which stops that \
         cluster, delete member/conceded"
    )]
    Conceded,
    /// The discovery service rejected this member.
    #[error("failed to join discovery cluster ({0})")]
    Discovery(#[from] DiscoveryError),
    /// A listener cannot be bound.
    #[error("listen {network} {address}: bind: {reason}")]
    Listen {
        /// The network type: `tcp` or `unix`.
        network: &'static str,
        /// The address that could not be bound.
        address: String,
        /// The operating system's error message.
        reason: String,
    },
    /// The data directory is corrupt or in use.
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// Another process uses the data directory, or its database cannot be created.
    #[error(transparent)]
    Database(#[from] EtcdDbError),
    /// A certificate, a key or another TLS setting is unusable.
    #[error("{0}")]
    Tls(String),
    /// An HTTPS metrics URL has no certificate.
    #[error(
        "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
    )]
    MetricsWithoutTls,
    /// The backup configuration is invalid.
    #[error(transparent)]
    Backup(#[from] quoin_backup::Error),
    /// The failure has already been logged in full.
    #[error("the reason is in the server's log")]
    Logged,
    /// The operating system failed to create a directory, thread, socket or signal handler.
    #[error("{0}")]
    System(#[from] io::Error),
}

/// A setting with which a member cannot start.
#[derive(Debug, Error)]
pub enum SettingError {
    /// The flag needs the Cargo feature, which this build lacks.
    #[error("--{0} needs a build with the Cargo feature `{1}`")]
    MissingFeature(&'static str, &'static str),
    /// `--witness` is malformed.
    #[error("invalid --witness: {0}")]
    Witness(#[source] quoin_witness::Error),
    /// The audit log at this path cannot be opened.
    #[error("cannot open --audit-log {0}: {1}")]
    AuditLog(String, #[source] io::Error),
    /// Autopilot is enabled, and the peer listener at this URL does not authenticate peers.
    #[error(
        "autopilot would let any host that reaches {0} join and read all data; use https with \
         --peer-trusted-ca-file, or set --autopilot-insecure"
    )]
    OpenPeerPort(Url),
    /// A read replica would bootstrap a cluster.
    #[error(
        "a read replica cannot bootstrap a cluster; run 'etcdctl member add --read-replica' and \
         use the settings that it prints"
    )]
    ReplicaBootstrap,
}

/// An error from bootstrapping through a discovery service, in etcd's wording.
#[derive(Debug, Error)]
pub enum DiscoveryError {
    /// The connection, the login or the watch failed.
    #[error(transparent)]
    Client(#[from] quoin_client::Error),
    /// The token has no cluster size.
    #[error("discovery: size key not found")]
    NoSize,
    /// The cluster size is not a positive number.
    #[error("discovery: size key is bad")]
    BadSize,
    /// Enough other members have registered earlier.
    #[error("discovery: cluster is full")]
    Full,
    /// A registration is malformed.
    #[error("discovery: invalid peer URL")]
    InvalidUrl,
    /// The watch closed before enough members had registered.
    #[error("the watch was closed")]
    WatchClosed,
}

/// An error from discovering the initial cluster in DNS SRV records, in etcd's wording.
#[derive(Debug, Error)]
pub enum SrvError {
    /// The failures of all services, one per line.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Services(Vec<Self>),
    /// The service with this name lists no usable member.
    #[error("error querying DNS SRV records for _{0} {1}")]
    Service(String, #[source] Box<Self>),
    /// `quoin-client` cannot look up the records, for this reason.
    #[error("{0}")]
    Query(String),
    /// The URL parser rejects a target, for this reason.
    #[error("{0}")]
    Target(String),
    /// A target or an advertised peer URL does not resolve.
    #[error(transparent)]
    Resolve(#[from] LookupError),
    /// A target has the address of an advertised peer URL, but another scheme.
    #[error("bootstrap at {0} from DNS for etcd-server has scheme mismatch with expected peer {1}")]
    SchemeMismatch(Box<Url>, Box<Url>),
    /// No record belongs to the member with this name.
    #[error("cannot find local etcd member {} in SRV records", quote(.0))]
    NotListed(String),
}

/// An error from adding the user root with the initial password. It never includes the password.
#[derive(Debug, Error)]
pub enum InitialRootError {
    /// `quoin-cli` rejects the file at this path, for this reason.
    #[error("cannot use --initial-root-password-file {0}: {1}{OTHER_NAMES}")]
    File(String, String),
    /// The password in the file at this path exceeds bcrypt's limit.
    #[error(
        "cannot use --initial-root-password-file {0}: the password is longer than 72 \
         bytes{OTHER_NAMES}"
    )]
    TooLong(String),
    /// The cluster version allows members with etcd 3.4.
    #[error(
        "--initial-root-password-file needs etcd 3.5 or later on all members; if they have it, \
         run `etcdctl downgrade cancel`{OTHER_NAMES}"
    )]
    OldCluster,
    /// The random number generator failed.
    #[error("cannot generate a random salt")]
    Salt,
    /// bcrypt failed.
    #[error(transparent)]
    Hash(#[from] bcrypt::BcryptError),
    /// The task that hashes the password did not finish.
    #[error(transparent)]
    Task(#[from] JoinError),
}
