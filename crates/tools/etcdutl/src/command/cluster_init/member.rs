//! Parses `--member` and `--alt-name`.

use std::net::Ipv6Addr;

use crate::pki::{Host, check_name};

/// The directories next to those of the members, whose names no member can have.
pub(super) const CA_DIR: &str = "ca";
pub(super) const CLIENT_DIR: &str = "client";

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
const UNPRIVILEGED_PORT_MIN: u16 = 1024;
const SYNTAX: &str = "expected NAME=HOST or NAME=HOST:CLIENT_PORT:PEER_PORT, with an IPv6 address \
                      in brackets";

/// A member of the cluster to set up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PlannedMember {
    pub(super) name: String,
    pub(super) host: Host,
    pub(super) client_port: u16,
    pub(super) peer_port: u16,
    /// Zero until all members are known.
    pub(super) metrics_port: u16,
    /// Further hosts for the certificates.
    alt_names: Vec<Host>,
}

impl PlannedMember {
    fn parse(text: &str) -> Result<Self, String> {
        let (name, address) = text.split_once('=').ok_or(SYNTAX)?;
        check_name(name)?;
        if [CA_DIR, CLIENT_DIR].iter().any(|dir| name.eq_ignore_ascii_case(dir)) {
            return Err(format!("the name {name} is reserved for another directory"));
        }

        // Without brackets, `fd00::1:2379:2380` would be a valid address with the default ports.
        if address.parse::<Ipv6Addr>().is_ok() || address.contains('/') {
            return Err(SYNTAX.to_owned());
        }
        let host_end = address.find(']').map(|at| at + 1).or_else(|| address.find(':'));
        let (host, ports) = address.split_at(host_end.unwrap_or(address.len()));
        let (client_port, peer_port) = Self::parse_ports(ports)?;

        if host.starts_with('*') {
            return Err("a wildcard is valid only in --alt-name".to_owned());
        }
        let host = Host::parse(host)?;
        let name = name.to_owned();
        Ok(Self { name, host, client_port, peer_port, metrics_port: 0, alt_names: Vec::new() })
    }

    /// Parses the text after the host, which is empty or `:CLIENT_PORT:PEER_PORT`.
    fn parse_ports(ports: &str) -> Result<(u16, u16), String> {
        let port = |text: &str| {
            let port = text.parse().ok().filter(|port| *port != 0);
            port.ok_or_else(|| format!("{text:?} is not a port from 1 to 65535"))
        };
        let (client_port, peer_port) = match ports.split(':').collect::<Vec<_>>().as_slice() {
            [""] => (CLIENT_PORT, PEER_PORT),
            ["", client, peer] => (port(client)?, port(peer)?),
            _ => return Err(SYNTAX.to_owned()),
        };

        if client_port == peer_port {
            return Err("the client port and the peer port must differ".to_owned());
        }
        Ok((client_port, peer_port))
    }

    /// Returns the hosts for the member's certificates.
    pub(super) fn hosts(&self) -> Vec<Host> {
        [&self.host].into_iter().chain(&self.alt_names).cloned().collect()
    }

    /// Returns the first port after the peer port that none of `members` could use on this host.
    ///
    /// Different names can lead to one host, so only an equal peer port shows another address.
    fn free_port(&self, members: &[Self]) -> Option<u16> {
        let is_taken = |port: u16| {
            members.iter().any(|it| {
                [it.client_port, it.peer_port].contains(&port)
                    || it.metrics_port == port && it.peer_port != self.peer_port
            })
        };
        let mut ports = (self.peer_port..=u16::MAX).chain(UNPRIVILEGED_PORT_MIN..self.peer_port);
        ports.find(|port| !is_taken(*port))
    }

    /// Returns the URL at which others reach `port`.
    pub(super) fn url(&self, port: u16) -> String {
        format!("https://{}:{port}", self.host)
    }

    /// Returns the URL to bind `port` to. etcd binds to no DNS name but `localhost`.
    pub(super) fn listen_url(&self, port: u16) -> String {
        match &self.host {
            Host::Name(_) if !self.host.is_loopback() => format!("https://0.0.0.0:{port}"),
            Host::Name(_) | Host::Address(_) => self.url(port),
        }
    }

    fn check_distinct(&self, other: &Self) -> Result<(), String> {
        // The names are directories, and some file systems ignore case.
        if self.name.eq_ignore_ascii_case(&other.name) {
            return Err(format!("there is already a member {}", other.name));
        }
        let ports = [self.client_port, self.peer_port];
        match ports.iter().find(|port| [other.client_port, other.peer_port].contains(port)) {
            Some(port) if self.host == other.host => Err(format!(
                "{} also uses {}:{port}; choose ports with NAME=HOST:CLIENT_PORT:PEER_PORT",
                other.name, self.host
            )),
            Some(_) | None => Ok(()),
        }
    }
}

pub(super) fn parse_all(
    texts: &[String],
    alt_names: &[String],
) -> Result<Vec<PlannedMember>, String> {
    let mut members: Vec<PlannedMember> = Vec::new();
    for text in texts {
        let invalid = |reason| format!("--member {text}: {reason}");
        let member = PlannedMember::parse(text.trim()).map_err(invalid)?;
        members.iter().try_for_each(|other| member.check_distinct(other)).map_err(invalid)?;
        members.push(member);
    }
    if members.is_empty() {
        return Err(format!("--member is empty: {SYNTAX}"));
    }

    for position in 0..members.len() {
        let port = members[position].free_port(&members);
        members[position].metrics_port = port.ok_or("no port is left for metrics")?;
    }

    for text in alt_names {
        let invalid = |reason: &str| format!("--alt-name {text}: {reason}");
        let (name, host) =
            text.trim().split_once('=').ok_or_else(|| invalid("expected NAME=HOST"))?;
        let member = members.iter_mut().find(|member| member.name == name);
        let member = member.ok_or_else(|| invalid("no --member has that name"))?;
        member.alt_names.push(Host::parse(host).map_err(|reason| invalid(&reason))?);
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(members: &str) -> Result<Vec<PlannedMember>, String> {
        parse_all(&members.split(',').map(str::to_owned).collect::<Vec<_>>(), &[])
    }

    #[test]
    fn hosts_become_urls() {
        for (text, url, listen) in [
            ("m=10.0.0.1", "10.0.0.1:2379", "10.0.0.1:2380"),
            ("m=[FD00:0::1]", "[fd00::1]:2379", "[fd00::1]:2380"),
            ("m=[::1]:1:2", "[::1]:1", "[::1]:2"),
            ("m=Etcd.Example.com:1:2", "etcd.example.com:1", "0.0.0.0:2"),
            ("m=localhost", "localhost:2379", "localhost:2380"),
        ] {
            let member = &parse(text).unwrap()[0];
            assert_eq!(member.url(member.client_port), format!("https://{url}"));
            assert_eq!(member.listen_url(member.peer_port), format!("https://{listen}"));
        }
    }

    #[test]
    fn metrics_ports_follow_the_peer_ports_and_never_collide() {
        for (text, expected) in [
            ("m=10.0.0.1,n=10.0.0.2", [2381, 2381]),
            ("m=localhost:12379:12380,n=localhost:22379:22380", [12381, 22381]),
            ("m=localhost:2379:2380,n=127.0.0.1:2381:2382", [2383, 2384]),
            ("m=a:65534:65535,n=a:1:2", [1024, 3]),
        ] {
            let members = parse(text).unwrap();
            assert_eq!([members[0].metrics_port, members[1].metrics_port], expected, "{text}");
        }
    }

    #[test]
    fn ambiguous_or_conflicting_members_are_rejected() {
        for (text, reason) in [
            ("10.0.0.1", "expected NAME=HOST"),
            ("m=10.0.0.1:2379", "expected NAME=HOST"),
            ("m=https://a:2380", "expected NAME=HOST"),
            ("m=fd00::1:2379:2380", "in brackets"),
            ("m=[::1]x:1:2", "expected NAME=HOST"),
            ("m=", "not an IP address"),
            ("m=10.0.0.256", "not an IP address"),
            ("m=0.0.0.0", "not the address of one host"),
            ("m=*.example.com", "wildcard"),
            ("m=a:0:1", "not a port"),
            ("m=a:1:65536", "not a port"),
            ("m=a:1:1", "must differ"),
            ("../m=a", "invalid name"),
            ("CA=a", "reserved"),
            ("m=a,M=b", "already a member m"),
            ("m=a,n=A:2380:2381", "m also uses a:2380"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
