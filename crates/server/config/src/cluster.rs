//! The initial cluster membership, and settings derived from other settings.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quoin_gocompat::{GoDuration, Scheme, Url, quote};
use quoin_log::{LogRecord, record};

use super::settings::Config;
use super::validate::url_strings;

/// The retention policy for automatic compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Automatic compaction is disabled.
    Off,
    /// Keep the revisions created within this period.
    Periodic(Duration),
    /// Keep this many of the most recent revisions.
    Revisions(i64),
}

/// This machine has no default route, and so no default host to advertise.
#[derive(Debug, thiserror::Error)]
#[error("could not find default route")]
pub struct NoDefaultRoute;

/// The initial members of a cluster: a map from name to peer URLs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitialCluster(pub BTreeMap<String, Vec<Url>>);

impl InitialCluster {
    /// Parses `name=url,name=url`. A repeated name gives that member several URLs.
    ///
    /// # Errors
    ///
    /// Returns the parse error for the first invalid URL.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut members: BTreeMap<String, Vec<Url>> = BTreeMap::new();
        for pair in text.split(',').filter(|pair| !pair.is_empty()) {
            let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
            members.entry(name.to_owned()).or_default().push(Url::parse(url)?);
        }
        for urls in members.values_mut() {
            urls.sort();
        }
        Ok(Self(members))
    }

    /// Returns the name of the member with these peer URLs. `resolve` maps a URL's host to an
    /// address, and is called only if the URLs differ textually.
    ///
    /// # Errors
    ///
    /// Fails if a URL is malformed or no member matches. In the latter case, the message describes
    /// the last mismatch.
    pub fn name_at<E: Display>(
        &self,
        peer_urls: &[String],
        mut resolve: impl FnMut(&Url) -> Result<String, E>,
    ) -> Result<&str, String> {
        let urls: Result<Vec<Url>, String> = peer_urls.iter().map(|url| Url::parse(url)).collect();
        let mut urls = urls?;
        urls.sort();
        // Try exact matches first, so that they never wait for DNS lookups of other members.
        if let Some((name, _)) = self.0.iter().find(|(_, known)| **known == urls) {
            return Ok(name);
        }
        let mut last = "there is no member".to_owned();
        for (name, known) in &self.0 {
            match check_same_endpoints(&urls, known, &mut resolve) {
                Ok(()) => return Ok(name),
                Err(reason) => last = reason,
            }
        }
        Err(last)
    }

    /// Returns true if any peer URL occurs more than once.
    pub fn has_duplicate(&self) -> bool {
        let mut urls: Vec<&Url> = self.0.values().flatten().collect();
        urls.sort();
        urls.windows(2).any(|pair| pair[0] == pair[1])
    }
}

impl Display for InitialCluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let member = |(name, urls): (&String, &Vec<Url>)| -> Vec<String> {
            urls.iter().map(|url| format!("{name}={url}")).collect()
        };
        let mut pairs: Vec<String> = self.0.iter().flat_map(member).collect();
        pairs.sort();
        f.write_str(&pairs.join(","))
    }
}

impl Config {
    /// Parses `--initial-cluster`.
    ///
    /// # Errors
    ///
    /// Returns etcd's error message if the value is malformed.
    pub fn initial_cluster(&self) -> Result<InitialCluster, String> {
        InitialCluster::parse(&self.initial_cluster)
            .map_err(|reason| format!("error setting up initial cluster: {reason}"))
    }

    /// Checks that this member can bootstrap a new cluster: `--initial-cluster` lists it with its
    /// advertised peer URLs, and contains no duplicate URL. `resolve` maps a URL's host to an
    /// address, and is called only if the URLs differ textually.
    ///
    /// # Errors
    ///
    /// Returns etcd's error message for the failed check.
    pub fn check_bootstrap<E: Display>(
        &self,
        resolve: impl FnMut(&Url) -> Result<String, E>,
    ) -> Result<InitialCluster, String> {
        let cluster = self.initial_cluster()?;
        let own = self.own_urls(&cluster)?;
        self.check_advertised(own, resolve)?;
        self.check_duplicates(cluster)
    }

    /// Checks that this member can join an existing cluster: `--initial-cluster` lists it and
    /// contains no duplicate URL.
    ///
    /// # Errors
    ///
    /// Returns etcd's error message for the failed check.
    pub fn check_join(&self) -> Result<InitialCluster, String> {
        let cluster = self.initial_cluster()?;
        self.own_urls(&cluster)?;
        self.check_duplicates(cluster)
    }

    fn own_urls<'a>(&self, cluster: &'a InitialCluster) -> Result<&'a [Url], String> {
        let own = cluster.0.get(&self.name).map(Vec::as_slice);
        own.ok_or_else(|| {
            let name = quote(&self.name);
            format!("couldn't find local name {name} in the initial cluster configuration")
        })
    }

    fn check_duplicates(&self, cluster: InitialCluster) -> Result<InitialCluster, String> {
        if cluster.has_duplicate() {
            return Err(format!("initial cluster {cluster} has duplicate url"));
        }
        Ok(cluster)
    }

    fn check_advertised<E: Display>(
        &self,
        own: &[Url],
        resolve: impl FnMut(&Url) -> Result<String, E>,
    ) -> Result<(), String> {
        let mut advertised = self.initial_advertise_peer_urls.clone();
        advertised.sort();
        let Err(reason) = check_same_endpoints(&advertised, own, resolve) else { return Ok(()) };

        let listed = url_strings(&advertised).join(",");
        let missing = own.iter().filter(|url| !advertised.contains(url));
        let missing: Vec<String> = missing.map(|url| format!("{}={url}", self.name)).collect();
        if !missing.is_empty() {
            let missing = missing.join(",");
            return Err(format!(
                "--initial-cluster has {missing} but missing from \
                 --initial-advertise-peer-urls={listed} ({reason})"
            ));
        }

        let pairs: Vec<String> =
            advertised.iter().map(|url| format!("{}={url}", self.name)).collect();
        let pairs = pairs.join(",");
        let missing = advertised.iter().filter(|url| !own.contains(url));
        let missing: Vec<String> = missing.map(Url::to_string).collect();
        if !missing.is_empty() {
            let missing = missing.join(",");
            return Err(format!(
                "--initial-advertise-peer-urls has {missing} but missing from \
                 --initial-cluster={pairs}"
            ));
        }

        Err(format!("failed to resolve {listed} to match --initial-cluster={pairs} ({reason})"))
    }

    /// Returns the first IP address in the advertised peer URLs that is neither loopback nor
    /// unspecified.
    pub fn local_address(&self) -> Option<IpAddr> {
        let addresses =
            self.initial_advertise_peer_urls.iter().filter_map(|url| url.host().parse().ok());
        let mut addresses =
            addresses.filter(|it: &IpAddr| !it.is_loopback() && !it.is_unspecified());
        addresses.next()
    }

    /// Returns warnings about flags that the operator may have forgotten, to log when bootstrap
    /// fails. Older etcd releases print these hints, but etcd 3.7 does not.
    pub fn bootstrap_hints(&self) -> Vec<LogRecord> {
        let mut hints = Vec::new();
        if self.initial_cluster == self.single_member_cluster(&self.name) {
            hints.push(record!(Warn, "forgot to set --initial-cluster?"));
        }
        let default = Self::default().initial_advertise_peer_urls;
        if self.initial_advertise_peer_urls == default {
            hints.push(record!(Warn, "forgot to set --initial-advertise-peer-urls?"));
        }
        hints
    }

    /// Returns an `--initial-cluster` value that contains only this member, under `name`.
    pub fn single_member_cluster(&self, name: &str) -> String {
        let urls = self.initial_advertise_peer_urls.iter();
        let pairs: Vec<String> = urls.map(|url| format!("{name}={url}")).collect();
        pairs.join(",")
    }

    /// Returns true if the initial members come from a v3 discovery service. Until discovery
    /// completes, `--initial-cluster` contains only this member.
    pub fn uses_v3_discovery(&self) -> bool {
        !self.discovery_endpoints.is_empty()
    }

    /// Returns true if the initial members come from DNS or from a v3 discovery service.
    pub(super) fn uses_discovery(&self) -> bool {
        !self.discovery_srv.is_empty() || self.uses_v3_discovery()
    }

    /// Adjusts the defaults that depend on other keys of a configuration file.
    pub(super) fn apply_file_defaults(&mut self) {
        if self.uses_discovery() && self.initial_cluster == Self::default().initial_cluster {
            self.initial_cluster.clear();
        }
        if self.self_signed_cert_validity == 0 {
            self.self_signed_cert_validity = 1;
        }
    }

    /// Derives the settings whose meaning depends on whether the user has given them.
    pub(crate) fn apply_given(&mut self, is_given: impl Fn(&'static str) -> bool) {
        self.v2_is_explicit = self.enable_v2 && is_given("enable-v2");
        self.found_once |= self.autopilot_size > 0 && !is_given("found-once");
    }

    /// Fills in derived defaults and returns the records to log.
    ///
    /// - An advertised URL left at its default uses `default_host` if the listener binds `0.0.0.0`.
    /// - A member with a name but no `--initial-cluster` forms a single-member cluster.
    /// - An empty data directory defaults to `<name>.etcd`.
    pub fn apply_derived_defaults(
        &mut self,
        default_host: Result<String, NoDefaultRoute>,
    ) -> Vec<LogRecord> {
        let mut notes = Vec::new();
        let default = Self::default();
        let is_single_member =
            self.name != default.name && self.initial_cluster == default.initial_cluster;

        let host = default_host.as_deref().ok().filter(|host| !host.is_empty());
        let mut used = false;
        if let Some(host) = host
            && self.initial_advertise_peer_urls == default.initial_advertise_peer_urls
        {
            used |= advertise_default_host(
                &mut self.initial_advertise_peer_urls,
                &self.listen_peer_urls,
                host,
            );
        }

        if is_single_member || self.uses_v3_discovery() {
            self.initial_cluster = self.single_member_cluster(&self.name);
        }
        if self.uses_v3_discovery() {
            // Member IDs are derived from the cluster token, so all members must use the same one.
            self.initial_cluster_token.clone_from(&self.discovery_token);
        }

        if let Some(host) = host
            && self.advertise_client_urls == default.advertise_client_urls
        {
            used |= advertise_default_host(
                &mut self.advertise_client_urls,
                &self.listen_client_urls,
                host,
            );
        }

        if let Some(host) = host.filter(|_| used) {
            let host = host.to_owned();
            notes.push(record!(Info, "detected default host for advertise", "host" => host));
        }
        if let Err(error) = default_host {
            let reason = error.to_string();
            notes.push(record!(Info, "failed to detect default host", "error" => reason));
        }

        if self.data_dir.is_empty() {
            self.data_dir = format!("{}.etcd", self.name);
            let message = "'data-dir' was empty; using default";
            notes.push(record!(Warn, message, "data-dir" => &self.data_dir));
        }
        notes
    }

    /// Returns the heartbeat interval, which is also the duration of one Raft tick.
    pub fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.heartbeat_interval as u64)
    }

    /// Returns the election timeout.
    pub fn election(&self) -> Duration {
        Duration::from_millis(self.election_timeout as u64)
    }

    /// Returns the election timeout in ticks.
    pub fn election_ticks(&self) -> usize {
        self.election_timeout / self.heartbeat_interval.max(1)
    }

    /// Returns the `member` subdirectory of the data directory.
    pub fn member_dir(&self) -> PathBuf {
        Path::new(&self.data_dir).join("member")
    }

    /// Returns the directory of the write-ahead log.
    pub fn wal_path(&self) -> PathBuf {
        if self.wal_dir.is_empty() {
            return self.member_dir().join("wal");
        }
        PathBuf::from(&self.wal_dir)
    }

    /// Returns the retention policy for automatic compaction.
    ///
    /// # Errors
    ///
    /// Returns etcd's error message if the retention is neither a number nor a duration.
    pub fn auto_compaction(&self) -> Result<AutoCompaction, String> {
        let nanos = self.auto_compaction_nanos()?;
        Ok(match nanos {
            ..=0 => AutoCompaction::Off,
            _ if self.auto_compaction_mode == "revision" => AutoCompaction::Revisions(nanos),
            _ => AutoCompaction::Periodic(GoDuration::from_nanos(nanos).std()),
        })
    }

    /// Returns the retention in nanoseconds, or in revisions in revision mode. etcd stores both in
    /// one duration field.
    pub(super) fn auto_compaction_nanos(&self) -> Result<i64, String> {
        const HOUR_NANOS: i64 = 3_600_000_000_000;
        let text = match self.auto_compaction_retention.as_str() {
            "" => "0",
            text => text,
        };
        let wrong = |reason: String| format!("error parsing CompactionRetention: {reason}");
        match text.parse::<i64>() {
            Ok(number) if number >= 0 && self.auto_compaction_mode == "revision" => Ok(number),
            Ok(hours) if hours >= 0 => {
                let overflow = || wrong(format!("time: invalid duration {}", quote(text)));
                hours.checked_mul(HOUR_NANOS).ok_or_else(overflow)
            }
            _ => GoDuration::parse(text).map(GoDuration::nanos).map_err(wrong),
        }
    }
}

/// If the first listener binds `0.0.0.0`, rewrites the first advertised URL to `host` and that
/// listener's port. Returns whether the URL was rewritten.
fn advertise_default_host(advertised: &mut [Url], listening: &[Url], host: &str) -> bool {
    match (advertised.first_mut(), listening.first()) {
        (Some(first), Some(listener)) if listener.host() == "0.0.0.0" => {
            *first = first.with_authority(format!("{host}:{}", listener.port_text()));
            true
        }
        _ => false,
    }
}

/// Checks that two sorted URL lists refer to the same endpoints, resolving host names if needed.
fn check_same_endpoints<E: Display>(
    left: &[Url],
    right: &[Url],
    mut resolve: impl FnMut(&Url) -> Result<String, E>,
) -> Result<(), String> {
    if left.len() != right.len() {
        let quoted = |urls: &[Url]| {
            let urls: Vec<String> = urls.iter().map(|url| quote(url.as_str())).collect();
            urls.join(" ")
        };
        return Err(format!("len([{}]) != len([{}])", quoted(left), quoted(right)));
    }

    let differs = |(a, b): &(&Url, &Url)| endpoint_key(a) != endpoint_key(b);
    if !left.iter().zip(right).any(|pair| differs(&pair)) {
        return Ok(());
    }

    let mut resolved = |urls: &[Url]| -> Result<Vec<Url>, String> {
        let mut resolved = Vec::new();
        for url in urls {
            if url.is_unix() || url.host() == "localhost" {
                resolved.push(url.clone());
                continue;
            }
            let address = resolve(url).map_err(|reason| {
                let url = quote(url.as_str());
                format!("failed to resolve {url} ({reason})")
            })?;
            resolved.push(url.with_authority(address));
        }
        resolved.sort();
        Ok(resolved)
    };

    let left = resolved(left)?;
    let right = resolved(right)?;
    match left.iter().zip(&right).find(differs) {
        Some((a, b)) => {
            let (a, b) = (quote(a.as_str()), quote(b.as_str()));
            Err(format!("resolved urls: {a} != {b}"))
        }
        None => Ok(()),
    }
}

/// Returns a comparison key for a URL: scheme, canonical host and port, and socket path.
fn endpoint_key(url: &Url) -> (Scheme, String, String) {
    let host = match url.host().parse::<IpAddr>() {
        Ok(address) => address.to_canonical().to_string(),
        Err(_) => url.host().to_owned(),
    };
    let path = if url.is_unix() { url.socket_path() } else { String::new() };
    (url.scheme(), format!("{host} {}", url.port_text()), path)
}
