//! Discovers endpoints through DNS SRV records.
//!
//! A domain advertises TLS client endpoints as the service `etcd-client-ssl`, and plaintext ones as
//! `etcd-client`. The system resolver only looks up hosts, so this module queries the name servers
//! in `/etc/resolv.conf` directly.
//!
//! The number of attempts, their duration and the response size are all bounded.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use quoin_gocompat::system_error;
use simple_dns::rdata::{RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QCLASS, QTYPE, Question, RCODE, TYPE};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

const RESOLV_CONF: &str = "/etc/resolv.conf";
const DNS_PORT: u16 = 53;
/// Flags in the third byte of the DNS header.
const RESPONSE_FLAG: u8 = 0x80;
const TRUNCATED_FLAG: u8 = 0x02;
/// The timeout per query and the attempts per name server. Both match the system resolver's
/// defaults.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
const ATTEMPTS: usize = 2;
/// The maximum size of a UDP response. Truncated responses are fetched again over TCP.
const DATAGRAM_BYTES: usize = 4096;

/// An endpoint found in an SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discovered {
    /// The URL of the endpoint.
    pub url: String,
    /// The SRV priority. Lower values are preferred.
    pub priority: u16,
    /// The SRV weight: the relative share of connections among endpoints of equal priority.
    pub weight: u16,
}

/// The target of an SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The fully qualified host name, with a trailing dot.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The SRV priority. Lower values are preferred.
    pub priority: u16,
    /// The SRV weight: the relative share of connections among targets of equal priority.
    pub weight: u16,
}

/// Looks up the SRV records of `_<service>._tcp.<domain>`, most preferred first.
///
/// # Errors
/// Returns Go's error message if there are no records or no name server responds.
pub async fn look_up_service(service: &str, domain: &str) -> Result<Vec<Target>, String> {
    let servers = name_servers(&std::fs::read_to_string(RESOLV_CONF).unwrap_or_default());
    let record = format!("_{service}._tcp.{}", domain.trim_end_matches('.'));
    look_up(&servers, &record).await
}

/// Returns the client URLs that `domain` advertises, TLS endpoints first. A non-empty `name` is
/// appended to the service names as `-<name>`.
///
/// # Errors
/// Returns Go's error message if the lookups of both services fail.
pub async fn discover(domain: &str, name: &str) -> Result<Vec<String>, String> {
    let found = discover_records(domain, name).await?;
    Ok(found.into_iter().map(|endpoint| endpoint.url).collect())
}

/// Like `discover`, but also returns each record's priority and weight.
///
/// # Errors
/// Returns Go's error message if the lookups of both services fail.
pub async fn discover_records(domain: &str, name: &str) -> Result<Vec<Discovered>, String> {
    let suffix = if name.is_empty() { String::new() } else { format!("-{name}") };
    let urls = |targets: Vec<Target>, scheme: &str| -> Vec<Discovered> {
        let endpoint = |target: Target| {
            let Target { host, port, priority, weight } = target;
            Discovered { url: format!("{scheme}://{host}:{port}"), priority, weight }
        };
        targets.into_iter().map(endpoint).collect()
    };
    let secure = look_up_service(&format!("etcd-client-ssl{suffix}"), domain).await;
    let plain = look_up_service(&format!("etcd-client{suffix}"), domain).await;
    let secure = secure.map(|targets| urls(targets, "https"));
    let plain = plain.map(|targets| urls(targets, "http"));
    match (secure, plain) {
        (Err(secure), Err(plain)) => Err(format!("dns lookup errors: {secure} and {plain}")),
        (secure, plain) => {
            Ok([secure, plain].into_iter().flat_map(Result::unwrap_or_default).collect())
        }
    }
}

fn name_servers(resolv_conf: &str) -> Vec<SocketAddr> {
    let addresses = resolv_conf.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        (words.next() == Some("nameserver")).then(|| words.next())?
    });
    let servers = addresses.filter_map(|address| address.parse::<IpAddr>().ok());
    let servers: Vec<SocketAddr> = servers.map(|ip| SocketAddr::new(ip, DNS_PORT)).collect();
    if servers.is_empty() { vec![(Ipv4Addr::LOCALHOST, DNS_PORT).into()] } else { servers }
}

/// Queries each name server in turn for the SRV records of `service`.
async fn look_up(servers: &[SocketAddr], service: &str) -> Result<Vec<Target>, String> {
    let mut failure = String::new();
    for server in (0..ATTEMPTS).flat_map(|_| servers) {
        let failed = |reason: &str| format!("lookup {service} on {server}: {reason}");
        match timeout(QUERY_TIMEOUT, query_udp(*server, service)).await {
            Ok(Ok(Some(targets))) => return Ok(targets),
            // The name does not exist, so asking other name servers would not help.
            Ok(Ok(None)) => return Err(failed("no such host")),
            Ok(Err(error)) => failure = failed(&system_error(&error)),
            Err(_) => failure = failed("i/o timeout"),
        }
    }
    Err(failure)
}

/// Queries one name server for SRV records. Returns `None` if there are none.
async fn query_udp(server: SocketAddr, service: &str) -> io::Result<Option<Vec<Target>>> {
    let id = fastrand::u16(..);
    let mut query = Packet::new_query(id);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    let name = Name::new(service).map_err(io::Error::other)?;
    let question = Question::new(name, QTYPE::TYPE(TYPE::SRV), QCLASS::CLASS(CLASS::IN), false);
    query.questions.push(question);
    let query = query.build_bytes_vec().map_err(io::Error::other)?;
    let local: IpAddr = if server.is_ipv4() { [0; 4].into() } else { [0_u16; 8].into() };
    let socket = UdpSocket::bind((local, 0)).await?;
    socket.connect(server).await?;
    socket.send(&query).await?;
    let mut answer = vec![0; DATAGRAM_BYTES];
    loop {
        let length = socket.recv(&mut answer).await?;
        // Only the header is read first: a truncated response can end in the middle of a record.
        let Some(&[high, low, flags]) = answer[..length].first_chunk() else { continue };
        // Ignore datagrams with the wrong ID, so that a spoofed response has to guess it.
        if u16::from_be_bytes([high, low]) != id || flags & RESPONSE_FLAG == 0 {
            continue;
        }
        if flags & TRUNCATED_FLAG == 0 && length < DATAGRAM_BYTES {
            let Ok(packet) = Packet::parse(&answer[..length]) else { continue };
            return targets(&packet);
        }
        let whole = query_tcp(server, &query).await?;
        return targets(&Packet::parse(&whole).map_err(io::Error::other)?);
    }
}

/// Sends a query over TCP, where each DNS message has a two-byte length prefix.
async fn query_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(query.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), query].concat()).await?;
    let mut answer = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}

/// Extracts the SRV targets from a response, most preferred first.
fn targets(packet: &Packet<'_>) -> io::Result<Option<Vec<Target>>> {
    match packet.rcode() {
        RCODE::NoError => {}
        RCODE::NameError => return Ok(None),
        _ => return Err(io::Error::other("server misbehaving")),
    }
    let record = |answer: &simple_dns::ResourceRecord<'_>| match &answer.rdata {
        RData::SRV(SRV { priority, weight, port, target }) => {
            let host = format!("{target}.");
            Some(Target { host, port: *port, priority: *priority, weight: *weight })
        }
        _ => None,
    };
    let mut targets: Vec<_> = packet.answers.iter().filter_map(record).collect();
    targets.sort_by_cached_key(|it| (it.priority, u16::MAX - it.weight, it.host.clone(), it.port));
    Ok(Some(targets).filter(|targets| !targets.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_servers_are_parsed_from_resolv_conf() {
        let text = "search x\nnameserver 10.0.0.1\n# nameserver 1.1.1.1\nnameserver ::1\n";
        let servers = name_servers(text).into_iter().map(|server| server.to_string());
        assert_eq!(servers.collect::<Vec<_>>(), ["10.0.0.1:53", "[::1]:53"]);
        assert_eq!(name_servers("nameserver x"), [(Ipv4Addr::LOCALHOST, 53).into()]);
    }

    /// Starts a UDP name server that responds to one query: first with a wrong ID, then with
    /// `records`.
    async fn server(code: RCODE, records: &'static [(u16, u16, &'static str)]) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut query = vec![0; 512];
            let (length, client) = socket.recv_from(&mut query).await.unwrap();
            let query = Packet::parse(&query[..length]).unwrap();
            let question = &query.questions[0];
            assert_eq!(question.qname.to_string(), "_etcd-client._tcp.example.com");
            let mut reply = Packet::new_reply(query.id().wrapping_add(1));
            let wrong = reply.build_bytes_vec().unwrap();
            socket.send_to(&wrong, client).await.unwrap();
            reply.set_id(query.id());
            *reply.rcode_mut() = code;
            for &(priority, port, target) in records {
                let target = Name::new_unchecked(target);
                let rdata = RData::SRV(SRV { priority, weight: 0, port, target });
                let name = question.qname.clone();
                let record = simple_dns::ResourceRecord::new(name, CLASS::IN, 1, rdata);
                reply.answers.push(record);
            }
            socket.send_to(&reply.build_bytes_vec().unwrap(), client).await.unwrap();
        });
        address
    }

    #[tokio::test]
    async fn targets_are_sorted_by_priority() {
        let service = "_etcd-client._tcp.example.com";
        let records = &[(2, 2379, "b.example.com"), (1, 2381, "a.example.com")];
        let found = look_up(&[server(RCODE::NoError, records).await], service).await;
        let target = |host: &str, port, priority| Target {
            host: host.to_owned(),
            port,
            priority,
            weight: 0,
        };
        let targets = [target("a.example.com.", 2381, 1), target("b.example.com.", 2379, 2)];
        assert_eq!(found.unwrap(), targets);
        for code in [RCODE::NameError, RCODE::NoError] {
            let server = server(code, &[]).await;
            let error = format!("lookup {service} on {server}: no such host");
            assert_eq!(look_up(&[server], service).await, Err(error));
        }
    }
}
