//! Resolves names through a name server with a search list, as quoin and etcd must do alike.

use std::net::UdpSocket;

use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Member;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs::{reference_etcd, reference_etcdctl, subject_etcd, subject_etcdctl};
use quoin_tests::temp_dir::TempDir;
use simple_dns::rdata::{A, PTR, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE};

use super::{bash, isolated};

const RESOLV_CONF: &str = "nameserver 127.0.0.1\nsearch failing.test good.test\n";
/// The names of a pod that is behind two services. Only the first matches its certificate.
const MATCHING: &str = "m1.headless.test";
const OTHER: &str = "m1.clients.test";

fn zone(name: &str, kind: QTYPE) -> (RCODE, Vec<RData<'static>>) {
    let pointers = |names: &[&'static str]| {
        names.iter().map(|name| RData::PTR(PTR(Name::new_unchecked(name)))).collect()
    };
    let records = match name {
        "m1.dc1.good.test" if kind == QTYPE::TYPE(TYPE::A) => {
            vec![RData::A(A { address: u32::from_be_bytes([127, 0, 0, 1]) })]
        }
        "m1.dc1.good.test" => Vec::new(),
        "2.1.0.127.in-addr.arpa" => pointers(&[MATCHING, OTHER]),
        "3.1.0.127.in-addr.arpa" => pointers(&[OTHER, MATCHING]),
        "4.1.0.127.in-addr.arpa" => pointers(&[OTHER]),
        _ if name.ends_with(".failing.test") => return (RCODE::ServerFailure, Vec::new()),
        _ => return (RCODE::NameError, Vec::new()),
    };
    (RCODE::NoError, records)
}

/// Serves [`zone`] until the test's process exits.
fn serve_names(socket: &UdpSocket) {
    let mut query = [0; 512];
    while let Ok((length, client)) = socket.recv_from(&mut query) {
        let query = Packet::parse(&query[..length]).unwrap();
        let question = &query.questions[0];
        let (code, records) = zone(&question.qname.to_string(), question.qtype);

        let mut reply = Packet::new_reply(query.id());
        reply.set_flags(PacketFlag::RECURSION_AVAILABLE);
        *reply.rcode_mut() = code;
        reply.questions.push(question.clone());
        let answer = |data| ResourceRecord::new(question.qname.clone(), CLASS::IN, 1, data);
        reply.answers = records.into_iter().map(answer).collect();
        socket.send_to(&reply.build_bytes_vec().unwrap(), client).unwrap();
    }
}

#[test]
fn partial_names_resolve_and_any_reverse_name_admits_a_peer() {
    isolated(|| {
        let dir = TempDir::new("names");
        std::fs::write(dir.join("resolv.conf"), RESOLV_CONF).unwrap();
        bash(dir.path(), "mount --bind resolv.conf /etc/resolv.conf");
        let socket = UdpSocket::bind("127.0.0.1:53").unwrap();
        std::thread::spawn(move || serve_names(&socket));

        let authority = CertificateAuthority::new(&dir.join("pki"));
        authority.sign("peer", "DNS:*.headless.test");
        let [certificate, key] = authority.files("peer");

        for (name, etcd, etcdctl) in [
            ("quoin", subject_etcd(), subject_etcdctl()),
            ("etcd", reference_etcd(), reference_etcdctl()),
        ] {
            let mut member = Member::single_member(dir.path(), name);
            member.secure_peers(&authority, "peer");
            let _server = member.launch_by_flags(&etcd, dir.path()).start();

            let endpoint = member.client_url.replace("127.0.0.1", "m1.dc1");
            Etcdctl::new(&etcdctl, &[endpoint]).ok(&["put", "k", "v"]);

            let is_admitted = |host: u8| {
                let client = format!(
                    "--http1.1 --interface 127.0.1.{host} --cert {certificate} --key {key}"
                );
                let request =
                    format!("curl -sk --noproxy '*' {client} {}/version", member.peer_url);
                bash(dir.path(), &format!("{request} || true")).contains("etcdserver")
            };
            assert_eq!([2, 3, 4].map(is_admitted), [true, true, false], "{name}");
        }
    });
}
