//! Bootstraps a cluster through a v3 discovery service, which is another etcd cluster.
//!
//! The operator writes the expected member count to `_config/size` under a token. Each member
//! registers as `members/ID` under the same token and waits until that many have registered. Keys,
//! values and log lines match etcd's, so etcd members can take part.
//!
//! Invariants:
//! - All members agree on the cluster: it consists of the earliest registrations. Later members are
//!   rejected.
//! - Failed requests to the service are retried indefinitely, with backoff.
//!
//! `bootstrap` derives the member IDs from the result.

use std::time::Duration;

use bytes::Bytes;
use quoin_api::{etcdserverpb as pb, mvccpb};
use quoin_client::{Client, Credentials, Options, Tls, prefix_end};
use quoin_config::{Config, InitialCluster};
use quoin_log::{self as log, LogRecord, LogValue, record};
use tokio::time::sleep;

use super::error::DiscoveryError;

/// The key prefix of all discovery tokens, as in etcd.
const REGISTRY: &str = "_etcd/registry";
/// The maximum size of a discovery response. One registration takes a few hundred bytes.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// The maximum exponent of the retry backoff, which grows from 2 s to 256 s.
const BACKOFF_EXPONENT_MAX: u32 = 8;

/// Registers member `id` and waits for the other members. `own` is an initial cluster that contains
/// only this member.
///
/// # Errors
/// Fails if the cluster is full, the service rejects this member, or the token is unknown.
pub(super) async fn join(
    config: &Config,
    id: u64,
    own: &InitialCluster,
) -> Result<InitialCluster, DiscoveryError> {
    let mut discovery = Discovery::connect(config, id).await?;
    let joined = discovery.join(&own.to_string()).await;

    if let Err(error) = &joined {
        discovery.log_record(record!(Error, "discovery failed to join cluster",
            "cluster" => "", "error" => error.to_string()));
    }
    joined
}

/// One member's session with the discovery service.
struct Discovery {
    client: Client,
    token: String,
    endpoints: String,
    size_key: String,
    members_prefix: String,
    own_key: String,
    /// The number of consecutive failed requests.
    failures: u32,
}

/// An error from reading the registry.
enum RegistryReadError {
    /// The registry's content is invalid, for the given reason.
    Invalid(DiscoveryError),
    /// The request failed and can be retried. The error has already been logged.
    Unavailable,
}

impl Discovery {
    async fn connect(config: &Config, id: u64) -> Result<Self, DiscoveryError> {
        let client = Client::connect(options(config))?;
        client.authenticate().await?;

        let token = config.discovery_token.clone();
        let endpoints: Vec<&str> = config.discovery_endpoints.iter().map(String::as_str).collect();
        Ok(Self {
            client,
            endpoints: endpoints.join(","),
            size_key: key_of(&token, "_config/size"),
            members_prefix: key_of(&token, "members"),
            own_key: key_of(&token, &format!("members/{id:x}")),
            token,
            failures: 0,
        })
    }

    async fn join(&mut self, own: &str) -> Result<InitialCluster, DiscoveryError> {
        // Check first, to avoid registering in a cluster that is already full.
        self.check().await?;
        self.register(own).await;

        let mut registry = self.check().await?;
        while !registry.is_complete() {
            if let Err(error) = self.wait_for_peers(&mut registry).await {
                // Events may have been missed, so the registry is read again.
                self.back_off(&error.to_string()).await;
                registry = self.check().await?;
            }
        }

        let initial_members = registry.initial_members();
        let cluster =
            InitialCluster::parse(&initial_members).map_err(|_| DiscoveryError::InvalidUrl)?;
        self.log_record(
            record!(Info, "discovery joined cluster successfully", "cluster" => initial_members),
        );
        Ok(cluster)
    }

    /// Reads the registry, retrying on request failures. Fails if the cluster is full without this
    /// member.
    async fn check(&mut self) -> Result<DiscoveryRegistry, DiscoveryError> {
        let registry = loop {
            match self.read().await {
                Ok(registry) => break registry,
                Err(RegistryReadError::Invalid(error)) => return Err(error),
                Err(RegistryReadError::Unavailable) => self.back_off("cluster status check").await,
            }
        };
        self.failures = 0;

        if !registry.admits(&self.own_key) {
            return Err(DiscoveryError::Full);
        }
        Ok(registry)
    }

    /// Reads the expected number of members.
    async fn read_size(&self) -> Result<usize, RegistryReadError> {
        let key = self.size_key.clone().into();
        let request = pb::RangeRequest { key, ..pb::RangeRequest::default() };
        let response = self.client.range(request).await.map_err(|error| {
            self.log_record(record!(Warn, "failed to get cluster size from discovery service",
                "clusterSizeKey" => &self.size_key, "error" => error.to_string()));
            RegistryReadError::Unavailable
        })?;

        let size =
            response.kvs.first().ok_or(RegistryReadError::Invalid(DiscoveryError::NoSize))?;
        size_of(&size.value).ok_or(RegistryReadError::Invalid(DiscoveryError::BadSize))
    }

    /// Reads the expected number of members, and the registrations.
    async fn read(&self) -> Result<DiscoveryRegistry, RegistryReadError> {
        let size = self.read_size().await?;

        let (key, range_end) = self.members_range();
        let request = pb::RangeRequest { key, range_end, ..pb::RangeRequest::default() };
        let response = self.client.range(request).await.map_err(|error| {
            self.log_record(record!(Warn, "failed to get cluster members from discovery service",
                "membersKeyPrefix" => &self.members_prefix, "error" => error.to_string()));
            RegistryReadError::Unavailable
        })?;

        let revision = response.header.map_or(0, |header| header.revision);
        let mut registry = DiscoveryRegistry { size, members: Vec::new(), revision };
        for kv in &response.kvs {
            self.add(&mut registry, kv);
        }
        Ok(registry)
    }

    /// Returns the key and range end that cover all registrations.
    fn members_range(&self) -> (Bytes, Bytes) {
        let prefix = self.members_prefix.as_bytes();
        (Bytes::copy_from_slice(prefix), prefix_end(prefix))
    }

    /// Adds a registration to `registry` and logs the result.
    fn add(&self, registry: &mut DiscoveryRegistry, kv: &mvccpb::KeyValue) {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        let key = text(&kv.key);
        let cluster = text(&kv.value);

        let created = kv.create_revision;
        let member = Registration { key: key.clone(), cluster: cluster.clone(), created };
        let line = match registry.add(member) {
            Ok(()) => record!(Info, "found peer from discovery service"),
            Err(reason) => record!(Warn, reason),
        };
        self.log_record(line.with("memberKey", key).with("memberInfo", cluster));
    }

    /// Writes this member's registration, retrying on request failures.
    async fn register(&mut self, own: &str) {
        loop {
            let request = pb::PutRequest {
                key: self.own_key.clone().into(),
                value: own.to_owned().into(),
                ..pb::PutRequest::default()
            };
            let Err(error) = self.client.put(request).await else { break };

            let line = record!(Warn, "failed to register members itself to the discovery service",
                "memberKey" => &self.own_key, "error" => error.to_string());
            self.log_record(line);
            self.back_off("register member itself").await;
        }

        self.failures = 0;
        self.log_record(record!(Info, "register member itself successfully",
            "memberKey" => &self.own_key, "memberInfo" => own.to_owned()));
    }

    /// Watches the registry until enough members have registered. Fails if the watch is
    /// interrupted.
    async fn wait_for_peers(&self, registry: &mut DiscoveryRegistry) -> Result<(), DiscoveryError> {
        let (key, range_end) = self.members_range();
        let start_revision = registry.revision + 1;
        let watcher = self.client.watcher();
        let request = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision,
            ..pb::WatchCreateRequest::default()
        };
        let mut watch = watcher.watch(request).await;
        self.log_record(record!(Info, "waiting for peers from discovery service",
            "clusterSize" => registry.size, "found-peers" => registry.members.len()));

        while !registry.is_complete() {
            let update = watch.next().await.ok_or(DiscoveryError::WatchClosed)?;
            for kv in update.response.events.iter().filter_map(|event| event.kv.as_ref()) {
                self.add(registry, kv);
            }
            if let Some(error) = update.error {
                return Err(error.into());
            }
        }

        self.log_record(record!(Info, "found all needed peers from discovery service",
            "clusterSize" => registry.size, "found-peers" => registry.members.len()));
        Ok(())
    }

    /// Sleeps before the next attempt, with exponential backoff.
    async fn back_off(&mut self, reason: &str) {
        self.failures = self.failures.saturating_add(1);
        let backoff = Duration::from_secs(1 << self.failures.min(BACKOFF_EXPONENT_MAX));
        self.log_record(record!(Warn, "retry connecting to discovery service",
            "reason" => reason.to_owned(), "backoff" => backoff));
        sleep(backoff).await;
    }

    /// Logs `record` with the discovery token and endpoints as its first fields.
    fn log_record(&self, mut record: LogRecord) {
        let service = [
            ("discovery-token", LogValue::from(&self.token)),
            ("discovery-endpoints", LogValue::from(&self.endpoints)),
        ];
        drop(record.fields.splice(0..0, service));
        log::write(&record);
    }
}

/// The cluster size and registrations stored under one discovery token.
struct DiscoveryRegistry {
    /// The expected number of initial members.
    size: usize,
    /// The registrations, oldest first.
    members: Vec<Registration>,
    /// The discovery service's revision at the time of the read.
    revision: i64,
}

struct Registration {
    key: String,
    /// The member's part of the initial cluster, as `name=url`.
    cluster: String,
    /// The create revision of the registration key.
    created: i64,
}

impl DiscoveryRegistry {
    fn add(&mut self, member: Registration) -> Result<(), &'static str> {
        if !member.cluster.contains('=') {
            return Err("invalid peer info returned from discovery service");
        }
        if self.members.iter().any(|known| known.key == member.key) {
            return Err("found duplicate peer from discovery service");
        }

        self.members.push(member);
        self.members.sort_by_key(|member| member.created);
        Ok(())
    }

    fn is_complete(&self) -> bool {
        self.members.len() >= self.size
    }

    /// Returns whether the member with `key` is one of the initial members or can still become one.
    fn admits(&self, key: &str) -> bool {
        let position = self.members.iter().position(|member| member.key == key);
        position.unwrap_or(self.members.len()) < self.size
    }

    /// Returns the initial members in the format of `--initial-cluster`.
    fn initial_members(&self) -> String {
        let earliest = self.members.iter().take(self.size);
        let entries: Vec<&str> = earliest.map(|member| member.cluster.as_str()).collect();
        entries.join(",")
    }
}

/// Parses the expected cluster size, which must be positive.
fn size_of(value: &[u8]) -> Option<usize> {
    let size = std::str::from_utf8(value).ok()?.parse::<i64>().ok()?;
    usize::try_from(size).ok().filter(|size| *size > 0)
}

/// Builds a key under `token`, normalized like Go's `path.Join`.
fn key_of(token: &str, rest: &str) -> String {
    let mut parts = Vec::new();
    for part in [REGISTRY, token, rest].into_iter().flat_map(|path| path.split('/')) {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

/// Builds the client options for the discovery service from the configuration.
fn options(config: &Config) -> Options {
    let tls = Tls {
        cert_file: config.discovery_cert.clone(),
        key_file: config.discovery_key.clone(),
        trusted_ca_file: config.discovery_cacert.clone(),
        server_name: String::new(),
        trusts_all: config.discovery_insecure_skip_tls_verify,
    };
    // Use TLS if insecure transport is disabled or any TLS option is set.
    let is_secure = !config.discovery_insecure_transport || tls != Tls::default();

    Options {
        endpoints: config.discovery_endpoints.iter().cloned().collect(),
        tls: is_secure.then_some(tls),
        credentials: credentials(&config.discovery_user, &config.discovery_password),
        dial_timeout: config.discovery_dial_timeout.std(),
        command_timeout: Some(config.discovery_request_timeout.std()),
        keepalive_time: config.discovery_keepalive_time.std(),
        keepalive_timeout: config.discovery_keepalive_timeout.std(),
        max_recv_bytes: Some(RESPONSE_BYTES_MAX),
        ..Options::default()
    }
}

/// Builds the credentials. If `password` is empty, `user` may have the form `name:password`.
fn credentials(user: &str, password: &str) -> Option<Credentials> {
    let (user, password) = match user.split_once(':') {
        Some(both) if password.is_empty() => both,
        _ => (user, password),
    };
    if user.is_empty() {
        return None;
    }

    Some(Credentials::Password { user: user.to_owned(), password: password.to_owned() })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quoin_gocompat::GoDuration;

    use super::*;

    #[test]
    fn keys_match_etcd() {
        assert_eq!(key_of("a", "_config/size"), "/_etcd/registry/a/_config/size");
        assert_eq!(key_of("/a//b/", "members"), "/_etcd/registry/a/b/members");
        assert_eq!(key_of("../a", "members"), "/_etcd/a/members");
    }

    #[test]
    fn size_must_be_a_positive_number() {
        assert_eq!(size_of(b"3"), Some(3));
        for wrong in ["", "0", "-1", "a", " 3", "99999999999999999999"] {
            assert_eq!(size_of(wrong.as_bytes()), None, "{wrong}");
        }
    }

    #[test]
    fn earliest_registrations_form_the_cluster() {
        let mut registry = DiscoveryRegistry { size: 2, members: Vec::new(), revision: 1 };
        let mut add = |key: &str, cluster: &str, created| {
            registry.add(Registration { key: key.to_owned(), cluster: cluster.to_owned(), created })
        };
        assert_eq!(add("c", "c=http://c:1", 9), Ok(()));
        assert!(add("c", "c=http://c:1", 9).is_err_and(|reason| reason.contains("duplicate")));
        assert!(add("d", "", 1).is_err_and(|reason| reason.contains("invalid peer info")));
        assert!(registry.admits("a") && !registry.is_complete());

        let mut add = |key: &str, created| {
            let cluster = format!("{key}=http://{key}:1");
            registry.add(Registration { key: key.to_owned(), cluster, created })
        };
        assert_eq!(add("b", 7), Ok(()));
        assert_eq!(add("a", 8), Ok(()));
        assert_eq!(registry.initial_members(), "b=http://b:1,a=http://a:1");
        assert!(registry.is_complete() && registry.admits("a"));
        assert!(!registry.admits("c") && !registry.admits("d"));
    }

    #[test]
    fn client_options_follow_the_flags() {
        let given = Config {
            discovery_endpoints: BTreeSet::from(["a:1".to_owned()]),
            discovery_dial_timeout: GoDuration::from_secs(1),
            discovery_request_timeout: GoDuration::from_secs(2),
            discovery_keepalive_time: GoDuration::from_secs(3),
            discovery_keepalive_timeout: GoDuration::from_secs(4),
            ..Config::default()
        };
        let options = options(&given);
        assert_eq!(options.endpoints, ["a:1"]);
        let times = [options.dial_timeout, options.keepalive_time, options.keepalive_timeout];
        assert_eq!(times, [1, 3, 4].map(Duration::from_secs));
        assert_eq!(options.command_timeout, Some(Duration::from_secs(2)));
        assert_eq!(options.tls, None);
        assert_eq!(options.credentials, None);
    }

    #[test]
    fn password_may_follow_the_user_name() {
        let user = |user: &str, password: &str| {
            Some(Credentials::Password { user: user.to_owned(), password: password.to_owned() })
        };
        assert_eq!(credentials("a:b", ""), user("a", "b"));
        assert_eq!(credentials("a:b", "c"), user("a:b", "c"));
        assert_eq!(credentials("", "c"), None);
    }
}
