//! Parses `/etc/resolv.conf`, and completes a name from its search list.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use super::addresses::parse_address;

const DNS_PORT: u16 = 53;
/// The limits that `resolv.conf(5)` documents.
const SERVERS_MAX: usize = 3;
const NDOTS_MAX: usize = 15;
const TIMEOUT_MAX_S: usize = 30;
const ATTEMPTS_MAX: usize = 5;

/// The settings of DNS lookups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ResolvConf {
    /// The name servers. There is at least one.
    pub(super) servers: Vec<SocketAddr>,
    /// The domains that complete a name, without a final dot.
    search: Vec<String>,
    /// A name with at least this many dots is first tried as it is.
    ndots: usize,
    /// The timeout of one query to one server.
    pub(super) timeout: Duration,
    /// The number of rounds over the servers.
    pub(super) attempts: usize,
    /// Whether queries start at a random server.
    pub(super) rotates: bool,
    /// Whether the query for IPv6 addresses waits for the response to that for IPv4.
    pub(super) is_sequential: bool,
    pub(super) uses_tcp: bool,
}

impl ResolvConf {
    /// Parses the file's `text`, and ignores the lines and options that it does not know. Without a
    /// search list, the domain of this machine's `host_name` completes names.
    pub(super) fn parse(text: &str, host_name: &str) -> Self {
        let mut conf = Self {
            servers: Vec::new(),
            search: Vec::new(),
            ndots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            rotates: false,
            is_sequential: false,
            uses_tcp: false,
        };
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    conf.servers.extend(words.next().and_then(|it| parse_address(it, DNS_PORT)));
                }
                Some("domain") => conf.search = domains(words.take(1)),
                Some("search") => conf.search = domains(words),
                Some("options") => words.for_each(|option| conf.set_option(option)),
                Some(_) | None => {}
            }
        }

        conf.servers.truncate(SERVERS_MAX);
        if conf.servers.is_empty() {
            conf.servers.push((Ipv4Addr::LOCALHOST, DNS_PORT).into());
            conf.servers.push((Ipv6Addr::LOCALHOST, DNS_PORT).into());
        }
        if conf.search.is_empty() {
            conf.search = domains(host_name.split_once('.').map(|(_, domain)| domain).into_iter());
        }
        conf
    }

    /// Returns the full names to try for `name`, in order and without a final dot.
    pub(super) fn candidates(&self, name: &str) -> Vec<String> {
        if let Some(full) = name.strip_suffix('.') {
            return vec![full.to_owned()];
        }

        let mut names: Vec<_> = self.search.iter().map(|it| format!("{name}.{it}")).collect();
        let has_enough_dots = name.matches('.').count() >= self.ndots;
        let position = if has_enough_dots { 0 } else { names.len() };
        names.insert(position, name.to_owned());
        names
    }

    fn set_option(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        let number: usize = value.parse().unwrap_or(0);
        match name {
            "ndots" => self.ndots = number.min(NDOTS_MAX),
            "timeout" => self.timeout = Duration::from_secs(number.clamp(1, TIMEOUT_MAX_S) as u64),
            "attempts" => self.attempts = number.clamp(1, ATTEMPTS_MAX),
            "rotate" => self.rotates = true,
            "single-request" | "single-request-reopen" => self.is_sequential = true,
            "use-vc" | "usevc" | "tcp" => self.uses_tcp = true,
            _ => {}
        }
    }
}

fn domains<'a>(words: impl Iterator<Item = &'a str>) -> Vec<String> {
    let domains = words.map(|domain| domain.trim_end_matches('.'));
    domains.filter(|domain| !domain.is_empty()).map(str::to_owned).collect()
}
