//! Founding a cluster with the help of another one, the discovery service.
//!
//! The operator writes there how many members there will be: `_config/size` below a token. Each
//! member registers below the same token, as `members/ID`, and waits until so many have. Keys,
//! values and log lines are etcd's, so members of etcd can be among them.
//!
//! Invariants:
//! - All members find the same cluster: those who registered first. Whoever comes later is refused.
//! - A service that does not answer is asked again after a pause, for as long as it takes.
//!
//! Not here: the IDs of the members, which follow from what is found (`bootstrap`).

use std::time::Duration;

use bytes::Bytes;
use quoin_api::{etcdserverpb as pb, mvccpb};
use quoin_client::{Client, Credentials, Options, Tls, prefix_end};
use quoin_config::{Config, InitialCluster};
use quoin_log::{self as log, Record, Value, record};
use tokio::time::sleep;

/// Where members of etcd register.
const REGISTRY: &str = "_etcd/registry";
/// The largest response of the service, in bytes. A member takes some hundred.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// How often the pause between attempts doubles: it grows from 2 s to more than 4 min.
const DOUBLINGS_MAX: u32 = 8;

const BAD_SIZE: &str = "discovery: size key is bad";
const NO_SIZE: &str = "discovery: size key not found";
const FULL: &str = "discovery: cluster is full";
const INVALID_URL: &str = "discovery: invalid peer URL";

/// Registers the member with this ID, and waits for the others. `own` is the cluster of this member
/// alone.
///
/// # Errors
/// Returns etcd's text if the cluster has its members already, or if the service refuses this one
/// or knows no such cluster.
pub(super) async fn join(
    config: &Config,
    id: u64,
    own: &InitialCluster,
) -> Result<InitialCluster, String> {
    let mut discovery = Discovery::connect(config, id).await?;
    let joined = discovery.join(&own.to_string()).await;
    joined.inspect_err(|reason| {
        discovery.say(record!(Error, "discovery failed to join cluster",
            "cluster" => "", "error" => reason));
    })
}

/// The service as one member uses it.
struct Discovery {
    client: Client,
    token: String,
    endpoints: String,
    size_key: String,
    members_prefix: String,
    own_key: String,
    /// How many requests have failed since the last one that did not.
    failures: u32,
}

/// Why the registry is not known.
enum Unread {
    /// It was read and makes no sense, for this reason.
    Wrong(&'static str),
    /// The service did not answer. That has been logged.
    Unanswered,
}

impl Discovery {
    async fn connect(config: &Config, id: u64) -> Result<Self, String> {
        let client = Client::connect(options(config)).map_err(|error| error.to_string())?;
        client.authenticate().await.map_err(|error| error.to_string())?;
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

    async fn join(&mut self, own: &str) -> Result<InitialCluster, String> {
        // Before this member takes a place that is none.
        self.check().await?;
        self.register(own).await;
        let mut registry = self.check().await?;
        while !registry.is_complete() {
            if let Err(reason) = self.wait_for_others(&mut registry).await {
                // Events may have been missed, so the registry is read again.
                self.pause(&reason).await;
                registry = self.check().await?;
            }
        }
        let founders = registry.founders();
        let cluster = InitialCluster::parse(&founders).map_err(|_| INVALID_URL)?;
        self.say(record!(Info, "discovery joined cluster successfully", "cluster" => founders));
        Ok(cluster)
    }

    /// Reads the registry until it is known, and refuses it if it has no place for this member.
    async fn check(&mut self) -> Result<Registry, String> {
        loop {
            match self.read().await {
                Ok(registry) => {
                    self.failures = 0;
                    let has_place = registry.has_place_for(&self.own_key);
                    return if has_place { Ok(registry) } else { Err(FULL.to_owned()) };
                }
                Err(Unread::Wrong(reason)) => return Err(reason.to_owned()),
                Err(Unread::Unanswered) => self.pause("cluster status check").await,
            }
        }
    }

    async fn read(&self) -> Result<Registry, Unread> {
        let key = self.size_key.clone().into();
        let answer = self.client.range(pb::RangeRequest { key, ..pb::RangeRequest::default() });
        let answer = answer.await.map_err(|error| {
            self.say(record!(Warn, "failed to get cluster size from discovery service",
                "clusterSizeKey" => &self.size_key, "error" => error.to_string()));
            Unread::Unanswered
        })?;
        let size = answer.kvs.first().ok_or(Unread::Wrong(NO_SIZE))?;
        let size = size_of(&size.value).ok_or(Unread::Wrong(BAD_SIZE))?;

        let (key, range_end) = self.members_range();
        let request = pb::RangeRequest { key, range_end, ..pb::RangeRequest::default() };
        let answer = self.client.range(request).await.map_err(|error| {
            self.say(record!(Warn, "failed to get cluster members from discovery service",
                "membersKeyPrefix" => &self.members_prefix, "error" => error.to_string()));
            Unread::Unanswered
        })?;
        let revision = answer.header.map_or(0, |header| header.revision);
        let mut registry = Registry { size, members: Vec::new(), revision };
        for kv in &answer.kvs {
            self.add(&mut registry, kv);
        }
        Ok(registry)
    }

    /// Returns the keys of all members: the first one, and where they end.
    fn members_range(&self) -> (Bytes, Bytes) {
        let prefix = self.members_prefix.as_bytes();
        (Bytes::copy_from_slice(prefix), prefix_end(prefix))
    }

    /// Adds what stands under a key, and says what that was.
    fn add(&self, registry: &mut Registry, kv: &mvccpb::KeyValue) {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        let member = Registered {
            key: text(&kv.key),
            cluster: text(&kv.value),
            created: kv.create_revision,
        };
        let (key, cluster) = (member.key.clone(), member.cluster.clone());
        let said = match registry.add(member) {
            Ok(()) => record!(Info, "found peer from discovery service"),
            Err(reason) => record!(Warn, reason),
        };
        self.say(said.with("memberKey", key).with("memberInfo", cluster));
    }

    async fn register(&mut self, own: &str) {
        loop {
            let (key, value) = (self.own_key.clone().into(), own.to_owned().into());
            let put = self.client.put(pb::PutRequest { key, value, ..pb::PutRequest::default() });
            let Err(error) = put.await else { break };
            self.say(record!(Warn, "failed to register members itself to the discovery service",
                "memberKey" => &self.own_key, "error" => error.to_string()));
            self.pause("register member itself").await;
        }
        self.failures = 0;
        self.say(record!(Info, "register member itself successfully",
            "memberKey" => &self.own_key, "memberInfo" => own.to_owned()));
    }

    /// Watches the registry until it is complete. The error is why it cannot be watched any more.
    async fn wait_for_others(&self, registry: &mut Registry) -> Result<(), String> {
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
        self.say(record!(Info, "waiting for peers from discovery service",
            "clusterSize" => registry.size, "found-peers" => registry.members.len()));
        while !registry.is_complete() {
            let update = watch.next().await.ok_or("the watch has ended")?;
            for kv in update.response.events.iter().filter_map(|event| event.kv.as_ref()) {
                self.add(registry, kv);
            }
            if let Some(error) = update.error {
                return Err(error.to_string());
            }
        }
        self.say(record!(Info, "found all needed peers from discovery service",
            "clusterSize" => registry.size, "found-peers" => registry.members.len()));
        Ok(())
    }

    /// Waits before the next attempt, longer each time.
    async fn pause(&mut self, reason: &str) {
        self.failures = self.failures.saturating_add(1);
        let backoff = Duration::from_secs(1 << self.failures.min(DOUBLINGS_MAX));
        self.say(record!(Warn, "retry connecting to discovery service",
            "reason" => reason.to_owned(), "backoff" => backoff));
        sleep(backoff).await;
    }

    /// Writes a line that begins with what was asked whom.
    fn say(&self, mut record: Record) {
        let service = [
            ("discovery-token", Value::from(&self.token)),
            ("discovery-endpoints", Value::from(&self.endpoints)),
        ];
        drop(record.fields.splice(0..0, service));
        log::write(&record);
    }
}

/// What stands below a token.
struct Registry {
    /// How many members found the cluster.
    size: usize,
    /// In the order in which they have registered.
    members: Vec<Registered>,
    /// The revision of the service that was read.
    revision: i64,
}

struct Registered {
    key: String,
    /// The cluster of this member alone, as `name=url`.
    cluster: String,
    /// The revision at which it has registered.
    created: i64,
}

impl Registry {
    fn add(&mut self, member: Registered) -> Result<(), &'static str> {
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

    /// Whether a member is among the founders, or can become one.
    fn has_place_for(&self, key: &str) -> bool {
        let place = self.members.iter().position(|member| member.key == key);
        place.unwrap_or(self.members.len()) < self.size
    }

    fn founders(&self) -> String {
        let founders = self.members.iter().take(self.size);
        founders.map(|member| member.cluster.as_str()).collect::<Vec<_>>().join(",")
    }
}

/// Returns how many members there will be.
fn size_of(value: &[u8]) -> Option<usize> {
    let size = std::str::from_utf8(value).ok()?.parse::<i64>().ok()?;
    usize::try_from(size).ok().filter(|size| *size > 0)
}

/// Returns a key below a token. It is a path without empty parts, as Go puts paths together.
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

/// Returns how the service is reached.
fn options(config: &Config) -> Options {
    let tls = Tls {
        cert_file: config.discovery_cert.clone(),
        key_file: config.discovery_key.clone(),
        trusted_ca_file: config.discovery_cacert.clone(),
        server_name: String::new(),
        trusts_all: config.discovery_insecure_skip_tls_verify,
    };
    // TLS is spoken if it is wanted, or if anything is said about it.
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

/// Returns a user with its password, which may stand behind the name.
fn credentials(user: &str, password: &str) -> Option<Credentials> {
    let (user, password) = match user.split_once(':') {
        Some(both) if password.is_empty() => both,
        _ => (user, password),
    };
    let (user, password) = (user.to_owned(), password.to_owned());
    (!user.is_empty()).then_some(Credentials::Password { user, password })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quoin_gocompat::GoDuration;

    use super::*;

    #[test]
    fn keys_are_those_of_etcd() {
        assert_eq!(key_of("a", "_config/size"), "/_etcd/registry/a/_config/size");
        assert_eq!(key_of("/a//b/", "members"), "/_etcd/registry/a/b/members");
        assert_eq!(key_of("../a", "members"), "/_etcd/a/members");
    }

    #[test]
    fn sizes_are_numbers_above_zero() {
        assert_eq!(size_of(b"3"), Some(3));
        for wrong in ["", "0", "-1", "a", " 3", "99999999999999999999"] {
            assert_eq!(size_of(wrong.as_bytes()), None, "{wrong}");
        }
    }

    #[test]
    fn those_who_register_first_found_the_cluster() {
        let mut registry = Registry { size: 2, members: Vec::new(), revision: 1 };
        let mut add = |key: &str, cluster: &str, created| {
            let (key, cluster) = (key.to_owned(), cluster.to_owned());
            registry.add(Registered { key, cluster, created })
        };
        assert_eq!(add("c", "c=http://c:1", 9), Ok(()));
        assert!(add("c", "c=http://c:1", 9).is_err_and(|reason| reason.contains("duplicate")));
        assert!(add("d", "", 1).is_err_and(|reason| reason.contains("invalid peer info")));
        assert!(registry.has_place_for("a") && !registry.is_complete());
        let mut add = |key: &str, created| {
            let (key, cluster) = (key.to_owned(), format!("{key}=http://{key}:1"));
            registry.add(Registered { key, cluster, created })
        };
        assert_eq!((add("b", 7), add("a", 8)), (Ok(()), Ok(())));
        assert_eq!(registry.founders(), "b=http://b:1,a=http://a:1");
        assert!(registry.is_complete() && registry.has_place_for("a"));
        assert!(!registry.has_place_for("c") && !registry.has_place_for("d"));
    }

    #[test]
    fn the_client_does_what_the_flags_say() {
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
        assert_eq!((options.tls, options.credentials), (None, None));
    }

    #[test]
    fn a_password_may_stand_behind_the_name() {
        let user = |user: &str, password: &str| {
            let (user, password) = (user.to_owned(), password.to_owned());
            Some(Credentials::Password { user, password })
        };
        assert_eq!(credentials("a:b", ""), user("a", "b"));
        assert_eq!(credentials("a:b", "c"), user("a:b", "c"));
        assert_eq!(credentials("", "c"), None);
    }
}
