//! Tests the parsers, and lookups against a name server on a free port.

use std::net::UdpSocket;
use std::time::Duration;

use simple_dns::rdata::{A, PTR, RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE};
use tokio::time::timeout;

use super::addresses::rank;
use super::*;

const ADDRESS: [u8; 4] = [10, 0, 0, 1];
/// The offset of the count's low byte in the header.
const ADDITIONAL_COUNT_OFFSET: usize = 11;
const OPT_RECORD: [u8; 11] = [0, 0, 41, 4, 0, 0, 0, 0, 0, 0, 0];

/// Returns the response code and the records for a query.
fn zone(name: &str, kind: QTYPE) -> (RCODE, Vec<RData<'static>>) {
    let target = Name::new_unchecked;
    let records = match (name, kind) {
        ("m1.dc1.good" | "m_1.good" | "filtered" | "old" | "sloppy", QTYPE::TYPE(TYPE::A)) => {
            vec![RData::A(A { address: u32::from_be_bytes(ADDRESS) })]
        }
        ("1.0.0.10.in-addr.arpa", _) => {
            vec![RData::PTR(PTR(target("a.good"))), RData::PTR(PTR(target("b.good")))]
        }
        ("_etcd._tcp.dc1.good", _) => {
            vec![RData::SRV(SRV { priority: 1, weight: 2, port: 3, target: target("a.good") })]
        }
        _ if name.ends_with(".failing") => return (RCODE::ServerFailure, Vec::new()),
        _ if name.ends_with(".empty") || name.ends_with(".good") => Vec::new(),
        _ => return (RCODE::NameError, Vec::new()),
    };
    (RCODE::NoError, records)
}

/// Serves [`zone`]. Each response follows one with a wrong ID, and one to another question. The
/// name `filtered` gets no response for IPv6, `old` gets an error for EDNS, and `sloppy` gets two
/// OPT records.
async fn serve(socket: tokio::net::UdpSocket) -> Option<()> {
    let mut query = [0; 512];
    loop {
        let (length, client) = socket.recv_from(&mut query).await.ok()?;
        let query = Packet::parse(&query[..length]).ok()?;
        let question = query.questions.first()?;

        let name = question.qname.to_string();
        if name == "filtered" && question.qtype == QTYPE::TYPE(TYPE::AAAA) {
            continue;
        }

        let mut reply = Packet::new_reply(query.id().wrapping_add(1));
        reply.set_flags(PacketFlag::RECURSION_AVAILABLE);
        reply.questions.push(question.clone());
        socket.send_to(&reply.build_bytes_vec().ok()?, client).await.ok()?;

        reply.set_id(query.id());
        reply.questions[0].qname = Name::new_unchecked("unrelated.good");
        socket.send_to(&reply.build_bytes_vec().ok()?, client).await.ok()?;

        let (code, records) = if name == "old" && query.opt().is_some() {
            (RCODE::FormatError, Vec::new())
        } else {
            zone(&name, question.qtype)
        };
        let answer = |data| ResourceRecord::new(question.qname.clone(), CLASS::IN, 1, data);
        let shouted = name.to_uppercase();
        reply.questions[0].qname = Name::new_unchecked(&shouted);
        *reply.rcode_mut() = code;
        reply.answers = records.into_iter().map(answer).collect();
        let mut bytes = reply.build_bytes_vec().ok()?;
        if name == "sloppy" {
            bytes[ADDITIONAL_COUNT_OFFSET] = 2;
            bytes.extend(OPT_RECORD.repeat(2));
        }
        socket.send_to(&bytes, client).await.ok()?;
    }
}

/// Returns settings whose first server refuses queries, and whose second serves [`zone`].
async fn served_conf() -> ResolvConf {
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let closed = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();

    let mut conf = ResolvConf::parse("search failing empty good\noptions timeout:1", "");
    conf.servers = vec![closed, socket.local_addr().unwrap()];
    tokio::spawn(serve(socket));
    conf
}

#[tokio::test]
async fn search_continues_after_any_error_and_despite_dots() {
    let conf = served_conf().await;
    for host in ["m1.dc1", "m1.dc1.good.", "m_1"] {
        assert_eq!(dns::addresses(&conf, host).await, Ok(vec![(ADDRESS, 0).into()]), "{host}");
    }

    let record = ServiceRecord { host: "a.good.".to_owned(), port: 3, priority: 1, weight: 2 };
    assert_eq!(dns::services(&conf, "_etcd._tcp.dc1").await, Ok(vec![record]));
}

#[tokio::test]
async fn malformed_records_after_the_answers_are_ignored() {
    let found = dns::addresses(&served_conf().await, "sloppy.").await;
    assert_eq!(found, Ok(vec![(ADDRESS, 0).into()]));
}

#[tokio::test]
async fn error_is_that_of_the_given_name() {
    let conf = served_conf().await;
    let server = conf.servers[1];
    for (host, expected) in [
        ("m1.dc1.", format!("lookup m1.dc1. on {server}: no such host")),
        ("m2", format!("lookup m2 on {server}: no such host")),
        ("m2.failing", format!("lookup m2.failing on {server}: server misbehaving")),
        ("a..b", "lookup a..b: no such host".to_owned()),
    ] {
        assert_eq!(dns::addresses(&conf, host).await.unwrap_err().to_string(), expected);
    }
}

/// No query times out here, so a lookup that waits for one never completes.
#[tokio::test]
async fn records_wait_for_no_silent_family() {
    let mut conf = served_conf().await;
    conf.timeout = Duration::MAX;

    for host in ["m1.dc1.good.", "filtered.", "old."] {
        let found = timeout(Duration::from_mins(2), dns::addresses(&conf, host)).await;
        assert_eq!(found.unwrap(), Ok(vec![(ADDRESS, 0).into()]), "{host}");
    }
}

/// A slow first server may know a private name, for which the second has another address.
#[tokio::test]
async fn second_server_is_asked_only_after_the_first_has_failed() {
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut conf = served_conf().await;
    conf.servers[0] = silent.local_addr().unwrap();

    conf.timeout = Duration::MAX;
    let waited = timeout(Duration::from_secs(1), dns::addresses(&conf, "m1.dc1.good.")).await;
    assert!(waited.is_err(), "{waited:?}");

    conf.timeout = Duration::from_secs(2);
    assert_eq!(dns::addresses(&conf, "m1.dc1.good.").await, Ok(vec![(ADDRESS, 0).into()]));
}

/// The server responds only to the query of a caller that has left.
#[tokio::test]
async fn later_caller_joins_the_lookup_of_an_earlier_one() {
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut conf = ResolvConf::parse("options single-request timeout:30 attempts:1", "");
    conf.servers = vec![socket.local_addr().unwrap()];

    let mut query = [0; 512];
    let (length, client) = tokio::select! {
        found = shared::addresses(conf.clone(), "a.") => panic!("{found:?}"),
        received = socket.recv_from(&mut query) => received.unwrap(),
    };

    let query = Packet::parse(&query[..length]).unwrap();
    let mut reply = Packet::new_reply(query.id());
    reply.questions.clone_from(&query.questions);
    let record = RData::A(A { address: u32::from_be_bytes(ADDRESS) });
    reply.answers.push(ResourceRecord::new(query.questions[0].qname.clone(), CLASS::IN, 1, record));
    socket.send_to(&reply.build_bytes_vec().unwrap(), client).await.unwrap();

    tokio::spawn(serve(socket));
    assert_eq!(shared::addresses(conf, "a.").await, Ok(vec![(ADDRESS, 0).into()]));
}

/// A dial may give up just before the lookup gets past a silent server, and the next start after.
#[tokio::test]
async fn slow_result_is_kept_for_the_next_caller() {
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    silent.set_nonblocking(true).unwrap();
    let mut conf = served_conf().await;
    conf.servers[0] = silent.local_addr().unwrap();
    conf.timeout = Duration::from_secs(2);
    let queries = || std::iter::from_fn(|| silent.recv(&mut [0; 512]).ok()).count();

    for is_first in [true, false] {
        let found = shared::addresses(conf.clone(), "m1.dc1.good.").await;
        assert_eq!(found, Ok(vec![(ADDRESS, 0).into()]));
        assert_eq!(queries() > 0, is_first);
    }
}

#[tokio::test]
async fn address_has_all_of_its_names() {
    let names = dns::names(&served_conf().await, ADDRESS.into()).await;
    assert_eq!(names.unwrap(), ["a.good", "b.good"]);

    let name = dns::reverse_name("2001:db8::a1".parse().unwrap());
    assert_eq!(name, format!("1.a.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(22)));
}

#[test]
fn dots_decide_the_order_of_the_candidates() {
    let conf = ResolvConf::parse("domain old\r\nsearch a. . b\noptions edns0 ndots:2\n", "m.own");
    assert_eq!(conf.candidates("x.y"), ["x.y.a", "x.y.b", "x.y"]);
    assert_eq!(conf.candidates("x.y.z"), ["x.y.z", "x.y.z.a", "x.y.z.b"]);
    assert_eq!(conf.candidates("x."), ["x"]);
    assert_eq!(ResolvConf::parse("", "m.own").candidates("x"), ["x.own", "x"]);
}

#[test]
fn invalid_lines_are_skipped() {
    let servers =
        |text| Vec::from_iter(ResolvConf::parse(text, "").servers.iter().map(|it| it.ip()));
    let [v4, v6]: [IpAddr; 2] = ["127.0.0.1", "::1"].map(|it| it.parse().unwrap());

    let text = "# nameserver 1.1.1.1\nnameserver x\nnameserver\nnameserver ::1 # local\n";
    assert_eq!(servers(text), [v6]);
    assert_eq!(servers("unknown"), [v4, v6]);
}

#[test]
fn hosts_file_ignores_case_and_has_all_lines() {
    let hosts = HostsFile("10.0.0.1 a.dc1 A # b\n#10.0.0.2 a\nx a\n\n::1\ta\r\n10.0.0.1 c\n");
    let found = Vec::from_iter(hosts.addresses("a.").iter().map(|it| it.ip().to_string()));
    assert_eq!(found, ["10.0.0.1", "::1"]);
    assert_eq!(hosts.addresses("b"), []);
    assert_eq!(hosts.names(ADDRESS.into()), ["a.dc1", "A", "c"]);
}

#[cfg(target_env = "gnu")]
#[test]
fn other_modules_keep_their_position() {
    use NameSource::{Dns, Files, System};

    assert_eq!(sources::listed(""), [Files, Dns]);
    assert_eq!(sources::listed("hosts: dns files # ldap"), [Dns, Files]);
    assert_eq!(
        sources::listed("hosts: files mdns [NOTFOUND=return] dns ldap"),
        [Files, System, Dns]
    );
    assert_eq!(sources::listed("hosts: resolve [ !UNAVAIL=return ]"), [System, Files, Dns]);
}

#[test]
fn short_and_scoped_addresses_resolve() {
    assert_eq!(look_up_one("127.1", 7), Ok(([127, 0, 0, 1], 7).into()));
    let scoped = look_up_one("fe80::1%1", 7).map(|address| address.to_string());
    assert_eq!(scoped.as_deref(), Ok("[fe80::1%1]:7"));
}

#[test]
fn ipv6_is_preferred_only_between_global_addresses() {
    let rank = |to: &str, from: &str| rank(to.parse().unwrap(), from.parse().ok());
    let ipv4 = rank("10.0.0.1", "10.0.0.2");
    assert!(rank("2001:db8::1", "2001:db8::2") < ipv4);
    assert!(ipv4 < rank("2001:db8::1", "fe80::2") && ipv4 < rank("fd00::1", "fd00::2"));
    assert!(rank("fd00::1", "fd00::2") < rank("10.0.0.1", "no route"));
}
