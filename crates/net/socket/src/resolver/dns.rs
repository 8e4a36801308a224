//! Queries the name servers. `simple-dns` encodes and parses the messages.
//!
//! A lookup tries each candidate name until one has records, whatever error the others give. A
//! query asks a server only after the earlier ones have failed, because those may know private
//! names.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use quoin_gocompat::system_error;
use simple_dns::rdata::{OPT, RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QCLASS, QTYPE, Question, RCODE, TYPE};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::addresses::any_address;
use super::conf::ResolvConf;
use super::error::{LookupError, NO_SUCH_HOST};

/// The time for which IPv4 addresses wait for those of IPv6.
const IPV6_WAIT: Duration = Duration::from_millis(500);

/// The size of the UDP responses that a query asks for, which no network fragments.
const ADVERTISED_BYTES: u16 = 1232;
/// The size of the receive buffer. A response that fills it is fetched again over TCP.
const DATAGRAM_BYTES: usize = 4096;
/// The DNS header has the ID, a byte of flags, a byte with the response code, and four counts.
const HEADER_BYTES: usize = 12;
const FLAGS_OFFSET: usize = 2;
const RESPONSE_FLAG: u8 = 0x80;
const TRUNCATED_FLAG: u8 = 0x02;
const CODE_MASK: u8 = 0x0f;
const QUESTION_COUNT: std::ops::Range<usize> = 4..6;
const AUTHORITY_AND_ADDITIONAL_COUNTS: std::ops::Range<usize> = 8..12;
/// The size of the fields that follow the name of a question.
const TYPE_AND_CLASS_BYTES: usize = 4;

const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// An SRV record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceRecord {
    /// The fully qualified host name, with a final dot.
    pub host: String,
    /// The port.
    pub port: u16,
    /// Lower values are preferred.
    pub priority: u16,
    /// The relative share of connections among the records of equal priority.
    pub weight: u16,
}

/// Extracts a result from a record, or skips the record.
type Select<T> = fn(&RData<'_>) -> Option<T>;

/// Returns the addresses of `host`, with port 0.
pub(super) async fn addresses(
    conf: &ResolvConf,
    host: &str,
) -> Result<Vec<SocketAddr>, LookupError> {
    let select: Select<SocketAddr> = |record| match record {
        RData::A(it) => Some((it.address.to_be_bytes(), 0).into()),
        RData::AAAA(it) => Some((it.address.to_be_bytes(), 0).into()),
        _ => None,
    };

    let mut errors = Vec::new();
    for name in conf.candidates(host) {
        let v4 = query(conf, &name, TYPE::A, select);
        let v6 = query(conf, &name, TYPE::AAAA, select);
        let found = if conf.is_sequential {
            merge(v4.await, v6.await)
        } else {
            both_families(v4, v6).await
        };
        match found {
            Ok(addresses) => return Ok(addresses),
            Err(error) => errors.push(error),
        }
    }
    Err(error_for(host, errors))
}

type FoundAddresses = Result<Vec<SocketAddr>, LookupError>;

/// Runs the queries for both families. Some firewalls drop those for IPv6.
async fn both_families(
    v4: impl Future<Output = FoundAddresses>,
    v6: impl Future<Output = FoundAddresses>,
) -> FoundAddresses {
    let mut v4 = pin!(v4);
    let mut v6 = pin!(v6);
    let first = tokio::select! {
        first = &mut v4 => first,
        first = &mut v6 => return merge(v4.await, first),
    };

    if first.is_err() {
        return merge(first, v6.await);
    }
    match timeout(IPV6_WAIT, v6).await {
        Ok(other) => merge(first, other),
        Err(_) => first,
    }
}

fn merge(one: FoundAddresses, other: FoundAddresses) -> FoundAddresses {
    match (one, other) {
        (Err(error), Err(_)) => Err(error),
        (one, other) => Ok([one, other].into_iter().flatten().flatten().collect()),
    }
}

/// Returns the targets of all PTR records of `address`.
pub(super) async fn names(conf: &ResolvConf, address: IpAddr) -> Result<Vec<String>, LookupError> {
    let select: Select<String> = |record| match record {
        RData::PTR(name) => Some(name.0.to_string()),
        _ => None,
    };
    query(conf, &reverse_name(address), TYPE::PTR, select).await
}

/// Returns the SRV records of `service`.
pub(super) async fn services(
    conf: &ResolvConf,
    service: &str,
) -> Result<Vec<ServiceRecord>, LookupError> {
    let select: Select<ServiceRecord> = |record| {
        let &RData::SRV(SRV { priority, weight, port, ref target }) = record else { return None };
        Some(ServiceRecord { host: format!("{target}."), port, priority, weight })
    };

    let mut errors = Vec::new();
    for name in conf.candidates(service) {
        match query(conf, &name, TYPE::SRV, select).await {
            Ok(records) => return Ok(records),
            Err(error) => errors.push(error),
        }
    }
    Err(error_for(service, errors))
}

/// Returns the error of the candidate that is `name` itself, among the `errors` of all candidates.
fn error_for(name: &str, errors: Vec<LookupError>) -> LookupError {
    let own = errors.into_iter().find(|error| error.name == name.trim_end_matches('.'));
    LookupError { name: name.to_owned(), ..own.unwrap_or_else(|| LookupError::unknown(name)) }
}

/// Returns the name under which DNS lists the names of `address`.
pub(super) fn reverse_name(address: IpAddr) -> String {
    let (labels, zone): (Vec<String>, _) = match address {
        IpAddr::V4(it) => (it.octets().iter().rev().map(u8::to_string).collect(), "in-addr.arpa"),
        IpAddr::V6(it) => {
            let nibbles = |byte: &u8| format!("{:x}.{:x}", byte & 0xf, byte >> 4);
            (it.octets().iter().rev().map(nibbles).collect(), "ip6.arpa")
        }
    };
    format!("{}.{zone}", labels.join("."))
}

/// Returns the records of a full `name`. There is at least one.
async fn query<T>(
    conf: &ResolvConf,
    name: &str,
    kind: TYPE,
    select: Select<T>,
) -> Result<Vec<T>, LookupError> {
    let mut error = LookupError::unknown(name);
    let is_label = |label: &str| (1..=LABEL_BYTES_MAX).contains(&label.len());
    if name.len() > NAME_BYTES_MAX || !name.split('.').all(is_label) {
        return Err(error);
    }

    let mut servers = conf.servers.clone();
    if conf.rotates {
        servers.rotate_left(usize::from(random_id()) % conf.servers.len());
    }

    for server in servers.repeat(conf.attempts) {
        error.server = Some(server);
        match ask(conf, server, name, kind, select).await {
            Ok(records) if records.is_empty() => {
                return Err(LookupError { reason: NO_SUCH_HOST.to_owned(), ..error });
            }
            Ok(records) => return Ok(records),
            Err(reason) => error.reason = reason,
        }
    }
    Err(error)
}

/// Asks one server. An old one rejects EDNS, and is then asked without it.
async fn ask<T>(
    conf: &ResolvConf,
    server: SocketAddr,
    name: &str,
    kind: TYPE,
    select: Select<T>,
) -> Result<Vec<T>, String> {
    let asked = async {
        let mut response = exchange(conf, server, name, kind, true).await?;
        if Packet::parse(&response).is_ok_and(|it| it.rcode() == RCODE::FormatError) {
            response = exchange(conf, server, name, kind, false).await?;
        }
        parse_records(&response, select)
    };

    let records = timeout(conf.timeout, asked).await.map_err(|_| "i/o timeout")?;
    records.map_err(|error| system_error(&error))
}

/// Returns the records in a response, or nothing if the name has none. Fails if another server may
/// know better.
fn parse_records<T>(response: &[u8], select: Select<T>) -> io::Result<Vec<T>> {
    let unreadable = |_| io::Error::other("cannot unmarshal DNS message");
    let packet = Packet::parse(response).map_err(unreadable)?;

    let knows_name = packet.has_flags(PacketFlag::AUTHORITATIVE_ANSWER)
        || packet.has_flags(PacketFlag::RECURSION_AVAILABLE)
        || !packet.answers.is_empty();
    match packet.rcode() {
        RCODE::NameError => Ok(Vec::new()),
        RCODE::NoError if knows_name => {
            Ok(packet.answers.iter().filter_map(|answer| select(&answer.rdata)).collect())
        }
        RCODE::NoError => Err(io::Error::other("lame referral")),
        _ => Err(io::Error::other("server misbehaving")),
    }
}

/// Sends one query, and returns the whole response.
async fn exchange(
    conf: &ResolvConf,
    server: SocketAddr,
    name: &str,
    kind: TYPE,
    has_edns: bool,
) -> io::Result<Vec<u8>> {
    let mut query = Packet::new_query(random_id());
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    let name = Name::new_unchecked(name);
    query.questions.push(Question::new(name, QTYPE::TYPE(kind), QCLASS::CLASS(CLASS::IN), false));
    let edns =
        OPT { opt_codes: Vec::new(), udp_packet_size: ADVERTISED_BYTES, version: 0, flags: 0 };
    *query.opt_mut() = has_edns.then_some(edns);
    let query = query.build_bytes_vec().map_err(io::Error::other)?;

    if !conf.uses_tcp
        && let Some(response) = exchange_udp(server, &query).await?
    {
        return Ok(without_malformed_extras(response));
    }
    exchange_tcp(server, &query).await.map(without_malformed_extras)
}

/// Hides the authority and additional sections, if the response cannot be parsed with them. Go
/// accepts malformed records there, such as a repeated OPT record.
fn without_malformed_extras(mut response: Vec<u8>) -> Vec<u8> {
    assert!(response.len() >= HEADER_BYTES, "the header was compared with the query's");
    if Packet::parse(&response).is_err() {
        response[AUTHORITY_AND_ADDITIONAL_COUNTS].fill(0);
    }
    response
}

/// Returns `None` if the response is truncated. The caller's timeout bounds the loop.
async fn exchange_udp(server: SocketAddr, query: &[u8]) -> io::Result<Option<Vec<u8>>> {
    let socket = UdpSocket::bind(any_address(server)).await?;
    socket.connect(server).await?;
    socket.send(query).await?;

    let mut response = vec![0; DATAGRAM_BYTES];
    loop {
        let length = socket.recv(&mut response).await?;
        // Ignore other datagrams, so that a spoofed response has to guess the ID and the question.
        if !is_response_to(query, &response[..length]) {
            continue;
        }

        response.truncate(length);
        let is_whole = response[FLAGS_OFFSET] & TRUNCATED_FLAG == 0 && length < DATAGRAM_BYTES;
        return Ok(is_whole.then_some(response));
    }
}

/// Over TCP, each message has a two-byte length prefix.
async fn exchange_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(query.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), query].concat()).await?;

    let mut response = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut response).await?;
    if !is_response_to(query, &response) {
        return Err(io::Error::other("invalid DNS response"));
    }
    Ok(response)
}

/// Returns whether `response` has the ID and the question of `query`. Reads no further, because a
/// truncated response can stop in the middle of a record.
fn is_response_to(query: &[u8], response: &[u8]) -> bool {
    let Some((header, body)) = response.split_first_chunk::<HEADER_BYTES>() else { return false };
    let has_question = header[QUESTION_COUNT] != [0, 0];
    if header[..FLAGS_OFFSET] != query[..FLAGS_OFFSET] || header[FLAGS_OFFSET] & RESPONSE_FLAG == 0
    {
        return false;
    }
    // A server may omit the question from an error that does not concern the name.
    if !has_question {
        let code = RCODE::from(u16::from(header[FLAGS_OFFSET + 1] & CODE_MASK));
        return !matches!(code, RCODE::NoError | RCODE::NameError);
    }

    // The first name of a message is never compressed, and a zero byte terminates it.
    let question = &query[HEADER_BYTES..];
    let name_bytes = question.iter().take_while(|byte| **byte != 0).count() + 1;
    let (name, rest) = question.split_at(name_bytes);
    body.split_at_checked(name_bytes).is_some_and(|(other_name, other_rest)| {
        other_name.eq_ignore_ascii_case(name)
            && other_rest.starts_with(&rest[..TYPE_AND_CLASS_BYTES])
    })
}

fn random_id() -> u16 {
    let mut bytes = [0; 2];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system provides random bytes");
    u16::from_be_bytes(bytes)
}
