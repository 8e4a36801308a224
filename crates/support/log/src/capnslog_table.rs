//! The table that maps log messages to their etcd 3.4 equivalents, in order of a member's life
//! cycle.
//!
//! A line is emitted only if the record has every field that its template names. The texts,
//! packages and levels were captured from a running etcd 3.4.23.
//!
//! Raft's messages are the same in both formats and need no entry. See `capnslog` for the
//! formatting.

/// Maps one log message to its etcd 3.4 lines.
pub(super) struct CapnslogMapping {
    pub(super) message: &'static str,
    lines: &'static [CapnslogTemplate],
}

/// A template for one etcd 3.4 log line.
pub(super) struct CapnslogTemplate {
    /// The level letter, if it differs from the record's level.
    pub(super) letter: Option<char>,
    pub(super) package: &'static str,
    /// The message, with field placeholders: `{key}` or `{key:form}`. The forms are `q` (quoted),
    /// `,` (comma-separated list), `ms` (whole milliseconds) and `base` (URL without its last path
    /// segment).
    pub(super) text: &'static str,
    pub(super) when: When,
}

/// An additional condition on the record's fields for emitting a line.
pub(super) enum When {
    Always,
    Has(&'static str),
    HasText(&'static str),
    IsTrue(&'static str),
    Lacks(&'static str),
}

/// Returns the etcd 3.4 line templates for a message, in output order.
pub(super) fn lines_of(message: &str) -> &'static [CapnslogTemplate] {
    TABLE.iter().find(|mapping| mapping.message == message).map_or(&[], |mapping| mapping.lines)
}

const fn mapping(message: &'static str, lines: &'static [CapnslogTemplate]) -> CapnslogMapping {
    CapnslogMapping { message, lines }
}

const fn line(package: &'static str, text: &'static str) -> CapnslogTemplate {
    CapnslogTemplate { letter: None, package, text, when: When::Always }
}

impl CapnslogTemplate {
    const fn at(self, letter: char) -> Self {
        Self { letter: Some(letter), ..self }
    }

    const fn when(self, when: When) -> Self {
        Self { when, ..self }
    }
}

const API: &str = "etcdserver/api";
const COMPACTOR: &str = "compactor";
const EMBED: &str = "embed";
const FILES: &str = "pkg/fileutil";
const HEALTH: &str = "etcdserver/api/etcdhttp";
const MAIN: &str = "etcdmain";
const MVCC: &str = "mvcc";
const MEMBERS: &str = "etcdserver/membership";
const PEERS: &str = "rafthttp";
const RPC: &str = "etcdserver/api/v3rpc";
const SERVER: &str = "etcdserver";
const SIGNALS: &str = "pkg/osutil";
const WAL: &str = "wal";

/// The mappings for all messages that have an etcd 3.4 equivalent.
pub(super) const TABLE: &[CapnslogMapping] = &[
    // Configuration.
    mapping("initialized peer connections; fast-forwarding election ticks", &[line(
        SERVER,
        "{local-member-id} initialized peer connection; fast-forwarding {forward-ticks} ticks \
         (election ticks {election-ticks}) with {active-remote-members} active peer(s)",
    )]),
    mapping("failed to list data directory", &[line(MAIN, "error listing data dir: {dir}")]),
    mapping("found invalid file under data directory", &[line(
        MAIN,
        "found invalid file/dir {filename} under data dir {data-dir} (Ignore this if you are \
         upgrading etcd)",
    )]),
    mapping("file descriptor limit of etcd process is too low; please set higher", &[line(
        EMBED,
        "file descriptor limit[{limit}] of etcd process is too low, and should be set higher than \
         {recommended-limit} to ensure internal usage",
    )]),
    mapping("check file permission", &[line(FILES, "check file permission: {error}")]),
    mapping("failed to notify systemd for readiness", &[line(
        MAIN,
        "failed to notify systemd for readiness: {error}",
    )]),
    mapping("failed to verify flags", &[line(
        MAIN,
        "error verifying flags, {error}. See 'etcd --help'.",
    )
    .at('E')]),
    mapping("advertise client URLs are not set", &[line(
        MAIN,
        "When listening on specific address(es), this etcd process must advertise accessible \
         url(s) to each connected client.",
    )
    .at('E')]),
    mapping("deprecated logger is set; use zap instead", &[line(
        EMBED,
        "Deprecated '--logger={logger}' flag is set; use '--logger=zap' flag instead",
    )]),
    mapping(
        "loaded server configuration, other configuration command line flags and environment \
         variables will be ignored if provided",
        &[line(
            MAIN,
            "Loading server configuration from {path:q}. Other configuration command line flags \
             and environment variables will be ignored if provided.",
        )],
    ),
    mapping("detected default host for advertise", &[line(
        MAIN,
        "advertising using detected default host {host:q}",
    )]),
    mapping("failed to detect default host", &[line(
        MAIN,
        "failed to detect default host ({error})",
    )
    .at('N')]),
    mapping("'data-dir' was empty; using default", &[line(
        MAIN,
        "no data-dir provided, using default data-dir ./{data-dir}",
    )
    .at('W')]),
    mapping("server has already been initialized", &[line(
        MAIN,
        "the server is already initialized as {dir-type} before, starting as etcd {dir-type}...",
    )
    .at('N')]),
    mapping("starting an etcd server", STARTING),
    mapping("forgot to set --initial-cluster?", &[line(
        MAIN,
        "forgot to set --initial-cluster flag?",
    )
    .at('I')]),
    mapping("forgot to set --initial-advertise-peer-urls?", &[line(
        MAIN,
        "forgot to set --initial-advertise-peer-urls flag?",
    )
    .at('I')]),
    mapping("discovery failed", &[line(MAIN, "{error}")]),
    mapping("invalid TLS configuration", &[line(MAIN, "{error}")]),
    // Startup.
    mapping("starting local member", &[line(
        SERVER,
        "starting member {local-member-id} in cluster {cluster-id}",
    )]),
    mapping("restarting local member", &[line(
        SERVER,
        "restarting member {local-member-id} in cluster {cluster-id} at commit index \
         {commit-index}",
    )]),
    mapping("starting etcd server", &[line(
        SERVER,
        "starting server... [version: {local-server-version}, cluster version: {cluster-version}]",
    )]),
    mapping("serving peer traffic", &[line(EMBED, "listening for peers on {address}")]),
    mapping("serving metrics", &[line(EMBED, "listening for metrics on {address}")]),
    mapping("ready to serve client requests", &[line(EMBED, "ready to serve client requests")]),
    mapping("serving client traffic insecurely; this is strongly discouraged!", &[line(
        EMBED,
        "serving insecure client requests on {address}, this is strongly discouraged!",
    )
    .at('N')]),
    mapping(
        "serving client traffic securely",
        &[line(EMBED, "serving client requests on {address}")],
    ),
    mapping("starting with client TLS", &[line(EMBED, "ClientTLS: {tls-info}")]),
    mapping(
        "scheme is http or unix while key and cert files are present; ignoring key and cert files",
        &[line(
            EMBED,
            "The scheme of client url {client-url} is HTTP while peer key/cert files are \
             presented. Ignored key/cert files.",
        )],
    ),
    mapping("rejected connection on client endpoint", &[line(
        EMBED,
        "rejected connection from {remote-addr:q} (error {error:q}, ServerName {server-name:q})",
    )
    .at('I')]),
    mapping("published local member to cluster through raft", &[line(
        SERVER,
        "published {local-member-attributes} to cluster {cluster-id}",
    )]),
    mapping("server error", &[line(SERVER, "{error}").at('E')]),
    mapping("data-dir used by this member must be removed", &[line(
        SERVER,
        "the data-dir used by this member must be removed.",
    )
    .at('I')]),
    mapping("failed to publish local member to cluster through raft", &[line(
        SERVER,
        "publish error: {error}",
    )
    .at('E')]),
    // Membership and cluster version.
    mapping("recovered/added member from store", &[line(
        MEMBERS,
        "added member {recovered-remote-peer-id} {recovered-remote-peer-urls} to cluster \
         {cluster-id} from store",
    )]),
    mapping("set cluster version from store", &[line(
        MEMBERS,
        "set the cluster version to {cluster-version} from store",
    )]),
    mapping("added member", &[line(
        MEMBERS,
        "added member {added-peer-id} {added-peer-peer-urls} to cluster {cluster-id}",
    )]),
    mapping("removed member", &[line(
        MEMBERS,
        "removed member {removed-remote-peer-id} from cluster {cluster-id}",
    )]),
    mapping("promote member", &[line(
        MEMBERS,
        "promote member {promoted-member-id} in cluster {cluster-id}",
    )
    .at('N')]),
    mapping("updated member", &[line(
        MEMBERS,
        "updated member {updated-remote-peer-id} {updated-remote-peer-urls} in cluster \
         {cluster-id}",
    )
    .at('N')]),
    mapping("setting up initial cluster version using v2 API", &[line(
        SERVER,
        "setting up the initial cluster version to {cluster-version}",
    )]),
    mapping("updating cluster version using v2 API", &[line(
        SERVER,
        "updating the cluster version from {from} to {to}",
    )]),
    mapping("setting up initial cluster version using v3 API", &[line(
        SERVER,
        "setting up the initial cluster version to {cluster-version}",
    )]),
    mapping("updating cluster version using v3 API", &[line(
        SERVER,
        "updating the cluster version from {from} to {to}",
    )]),
    mapping("failed to update cluster version", &[line(
        SERVER,
        "error updating cluster version ({error})",
    )
    .at('E')]),
    mapping("set initial cluster version", &[line(
        MEMBERS,
        "set the initial cluster version to {cluster-version}",
    )
    .at('N')]),
    mapping("updated cluster version", &[line(
        MEMBERS,
        "updated the cluster version from {from} to {to}",
    )
    .at('N')]),
    mapping("enabled capabilities for version", &[line(
        API,
        "enabled capabilities for version {cluster-version}",
    )]),
    mapping("failed to reach the peer URL", &[line(
        SERVER,
        "failed to reach the peerURL({address:base}) of member {remote-member-id} ({error})",
    )]),
    mapping("failed to get version", &[line(
        SERVER,
        "cannot get the version of member {remote-member-id} ({error})",
    )]),
    // Peer transport.
    mapping("starting remote peer", &[line(PEERS, "starting peer {remote-peer-id}...")]),
    mapping("started HTTP pipelining with remote peer", &[line(
        PEERS,
        "started HTTP pipelining with peer {remote-peer-id}",
    )]),
    mapping("started stream writer with remote peer", &[line(
        PEERS,
        "started streaming with peer {remote-peer-id} (writer)",
    )]),
    mapping("started stream reader with remote peer", &[line(
        PEERS,
        "started streaming with peer {remote-peer-id} ({stream-reader-type} reader)",
    )]),
    mapping("started remote peer", &[line(PEERS, "started peer {remote-peer-id}")]),
    mapping("added remote peer", &[line(PEERS, "added peer {remote-peer-id}")]),
    mapping("removed remote peer", &[line(PEERS, "removed peer {removed-remote-peer-id}")]),
    mapping("updated remote peer", &[line(PEERS, "updated peer {updated-remote-peer-id}")]),
    mapping("peer became active", &[line(PEERS, "peer {peer-id} became active")]),
    mapping("peer became inactive (message send to peer failed)", &[
        line(PEERS, "{error}").at('E'),
        line(PEERS, "peer {peer-id} became inactive (message send to peer failed)").at('I'),
    ]),
    mapping("established TCP streaming connection with remote peer", &[
        line(
            PEERS,
            "established a TCP streaming connection with peer {remote-peer-id} \
             ({stream-reader-type} reader)",
        ),
        line(
            PEERS,
            "established a TCP streaming connection with peer {remote-peer-id} \
             ({stream-writer-type} writer)",
        ),
    ]),
    mapping("lost TCP streaming connection with remote peer", &[
        line(
            PEERS,
            "lost the TCP streaming connection with peer {remote-peer-id} ({stream-reader-type} \
             reader)",
        ),
        line(
            PEERS,
            "lost the TCP streaming connection with peer {remote-peer-id} ({stream-writer-type} \
             writer)",
        ),
    ]),
    mapping("closed TCP streaming connection with remote peer", &[
        line(
            PEERS,
            "closed an existing TCP streaming connection with peer {remote-peer-id} \
             ({stream-writer-type} writer)",
        )
        .when(When::Has("local-member-id")),
        line(
            PEERS,
            "closed the TCP streaming connection with peer {remote-peer-id} \
             ({stream-writer-type} writer)",
        )
        .at('I')
        .when(When::Lacks("local-member-id")),
    ]),
    mapping("prober detected unhealthy status", &[line(
        PEERS,
        "health check for peer {remote-peer-id} could not connect: {error}",
    )]),
    mapping("prober found high clock drift", &[line(
        PEERS,
        "the clock difference against peer {remote-peer-id} is too high [{clock-drift} > 1s]",
    )]),
    mapping("failed to find remote peer in cluster", &[line(
        PEERS,
        "failed to find member {remote-peer-id-from} in cluster {cluster-id}",
    )
    .at('E')]),
    mapping("rejected stream from remote peer because it was removed", &[line(
        PEERS,
        "rejected the stream from peer {remote-peer-id-from} since it was removed",
    )]),
    mapping("rejected Raft message from removed member", &[line(
        SERVER,
        "reject message from removed member {remote-peer-id-from}",
    )]),
    mapping("request cluster ID mismatch", &[line(
        PEERS,
        "request cluster ID mismatch (got {remote-peer-cluster-id} want \
         {local-member-cluster-id})",
    )
    .at('E')]),
    mapping("failed version compatibility check", &[line(
        PEERS,
        "request version incompatibility ({error})",
    )
    .at('E')]),
    mapping("request sent was ignored by remote peer due to server version incompatibility", &[line(
        PEERS,
        "request sent was ignored by peer {remote-peer-id} (server version incompatible)",
    )
    .at('E')]),
    mapping("request sent was ignored by remote peer due to cluster ID mismatch", &[line(
        PEERS,
        "request sent was ignored (cluster ID mismatch: \
         peer[{remote-peer-id}]={remote-peer-cluster-id}, local={local-member-cluster-id})",
    )
    .at('E')]),
    mapping("request sent was ignored by peer", &[line(
        PEERS,
        "request sent was ignored by peer {remote-peer-id} (server version incompatible)",
    )]),
    mapping("request sent was ignored due to cluster ID mismatch", &[line(
        PEERS,
        "request sent was ignored (cluster ID mismatch: \
         remote[{remote-peer-id}]={remote-peer-cluster-id}, local={local-member-cluster-id})",
    )]),
    mapping("dropped internal Raft message since sending buffer is full", &[line(
        PEERS,
        "dropped internal raft message to {remote-peer-id} since {remote-peer-name}'s sending \
         buffer is full (bad/overloaded network)",
    )]),
    mapping("dropped internal Raft message since receiving buffer is full (overloaded network)", &[
        line(
            PEERS,
            "dropped internal raft message from {from} since receiving buffer is full (overloaded \
             network)",
        ),
    ]),
    mapping("failed to process Raft message", &[line(
        PEERS,
        "failed to process raft message ({error})",
    )]),
    mapping("failed to read Raft message", &[line(
        PEERS,
        "failed to read raft message ({error})",
    )
    .at('E')]),
    mapping("failed to unmarshal Raft message", &[line(
        PEERS,
        "failed to unmarshal raft message ({error})",
    )
    .at('E')]),
    mapping("sending database snapshot", &[line(
        PEERS,
        "start to send database snapshot [index: {snapshot-index}, to {remote-peer-id}]...",
    )]),
    mapping("sent database snapshot", &[line(
        PEERS,
        "database snapshot [index: {snapshot-index}, to: {remote-peer-id}] sent out successfully",
    )]),
    mapping("failed to send database snapshot", &[line(
        PEERS,
        "database snapshot [index: {snapshot-index}, to: {remote-peer-id}] failed to be sent out \
         ({error})",
    )]),
    mapping("receiving database snapshot", &[line(
        PEERS,
        "receiving database snapshot [index: {incoming-snapshot-index}, from: \
         {remote-snapshot-sender-id}]",
    )]),
    mapping("received and saved database snapshot", &[line(
        PEERS,
        "successfully received and saved database snapshot [index: {incoming-snapshot-index}, \
         from: {remote-snapshot-sender-id}]",
    )]),
    // Normal operation.
    mapping("apply request took too long", &[
        line(
            SERVER,
            "{prefix}request {request:q} with result {response:q} took too long ({took}) to \
             execute",
        )
        .when(When::Lacks("error")),
        line(
            SERVER,
            "{prefix}request {request:q} with result \"error:{error}\" took too long ({took}) to \
             execute",
        ),
    ]),
    mapping("finished scheduled compaction", &[line(
        MVCC,
        "finished scheduled compaction at {compact-revision} (took {took})",
    )]),
    mapping("request stats", &[line(
        RPC,
        "start time = {start time}, time spent = {time spent}, remote = {remote}, response type = \
         {response type}, request count = {request count}, request size = {request size}, response \
         count = {response count}, response size = {response size}, request content = {request \
         content}",
    )]),
    mapping("saved snapshot", &[line(SERVER, "saved snapshot at index {snapshot-index}")]),
    mapping("starting auto revision compaction", &[line(
        COMPACTOR,
        "Starting auto-compaction at revision {revision} \
         (retention: {revision-compaction-retention} revisions)",
    )
    .at('N')]),
    mapping("starting auto periodic compaction", &[line(
        COMPACTOR,
        "Starting auto-compaction at revision {revision} (retention: {compact-period})",
    )
    .at('N')]),
    mapping("completed auto revision compaction", &[line(
        COMPACTOR,
        "Finished auto-compaction at revision {revision}",
    )
    .at('N')]),
    mapping("completed auto periodic compaction", &[line(
        COMPACTOR,
        "Finished auto-compaction at revision {revision}",
    )
    .at('N')]),
    mapping("failed auto revision compaction", &[line(
        COMPACTOR,
        "Failed auto-compaction at revision {revision} ({error})",
    )
    .at('N')]),
    mapping("failed auto periodic compaction", &[line(
        COMPACTOR,
        "Failed auto-compaction at revision {revision} ({error})",
    )
    .at('N')]),
    mapping("sending database snapshot to client", &[line(
        RPC,
        "sending database snapshot to client [{total-bytes} bytes]",
    )]),
    mapping("successfully sent database snapshot to client", &[line(
        RPC,
        "successfully sent database snapshot to client [{total-bytes} bytes]",
    )]),
    mapping("disabled backend quota", &[line(SERVER, "disabling backend quota").at('W')]),
    mapping("quota exceeds the maximum value", &[line(
        SERVER,
        "backend quota {quota-size-bytes} exceeds maximum recommended quota \
         {quota-maximum-size-bytes}",
    )]),
    mapping("/health error", &[
        line(HEALTH, "/health error (status code {status-code})").when(When::Lacks("output")),
        line(HEALTH, "/health error due to {output} (status code {status-code})"),
    ]),
    mapping("cut off the unsynced end of the log", &[line(WAL, "repairing {file}").at('N')]),
    // Shutdown.
    mapping("received signal; shutting down", &[line(
        SIGNALS,
        "received {signal} signal, shutting down...",
    )
    .at('N')]),
    mapping("skipped leadership transfer; local server is not leader", &[line(
        SERVER,
        "skipped leadership transfer for stopping non-leader member",
    )]),
    mapping("skipped leadership transfer for single voting member cluster", &[line(
        SERVER,
        "skipped leadership transfer for single voting member cluster",
    )]),
    mapping("leadership transfer starting", &[line(
        SERVER,
        "{local-member-id} starts leadership transfer from {current-leader-member-id} to \
         {transferee-member-id}",
    )]),
    mapping("leadership transfer finished", &[line(
        SERVER,
        "{local-member-id} finished leadership transfer from {old-leader-member-id} to \
         {new-leader-member-id} (took {took})",
    )]),
    mapping("leadership transfer failed", &[line(
        SERVER,
        "{local-member-id} failed to transfer leadership ({error})",
    )]),
    mapping("stopping remote peer", &[line(PEERS, "stopping peer {remote-peer-id}...")]),
    mapping("stopped TCP streaming connection with remote peer", &[line(
        PEERS,
        "stopped streaming with peer {remote-peer-id} (writer)",
    )]),
    mapping("stopped HTTP pipelining with remote peer", &[line(
        PEERS,
        "stopped HTTP pipelining with peer {remote-peer-id}",
    )]),
    mapping("stopped stream reader with remote peer", &[line(
        PEERS,
        "stopped streaming with peer {remote-peer-id} ({stream-reader-type} reader)",
    )]),
    mapping("stopped remote peer", &[line(PEERS, "stopped peer {remote-peer-id}")]),
];

const STARTING: &[CapnslogTemplate] = &[
    line(MAIN, "etcd Version: {etcd-version}"),
    line(MAIN, "Git SHA: {git-sha}"),
    line(MAIN, "Go Version: {go-version}"),
    line(MAIN, "Go OS/Arch: {go-os}/{go-arch}"),
    line(
        MAIN,
        "setting maximum number of CPUs to {max-cpu-set}, total number of available CPUs is \
         {max-cpu-available}",
    ),
    line(EMBED, "name = {name}"),
    line(EMBED, "force new cluster").when(When::IsTrue("force-new-cluster")),
    line(EMBED, "data dir = {data-dir}"),
    line(EMBED, "member dir = {member-dir}"),
    line(EMBED, "dedicated WAL dir = {wal-dir}").when(When::HasText("wal-dir")),
    line(EMBED, "heartbeat = {heartbeat-interval:ms}"),
    line(EMBED, "election = {election-timeout:ms}"),
    line(EMBED, "snapshot count = {snapshot-count}"),
    line(EMBED, "advertise client URLs = {advertise-client-urls:,}"),
    line(EMBED, "initial advertise peer URLs = {initial-advertise-peer-urls:,}")
        .when(When::IsTrue("member-initialized")),
    line(EMBED, "initial cluster = {initial-cluster}").when(When::IsTrue("member-initialized")),
];
