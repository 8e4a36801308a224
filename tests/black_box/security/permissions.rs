//! Tests authorization: every method, called by every kind of user, over gRPC, the JSON gateway and
//! the gRPC proxy.
//!
//! `rights/table.txt` records the responses of etcd 3.7.1. `RIGHTS_TABLE=write` regenerates it from
//! the reference etcd, which must be that version. A `*` marks a row that differs before etcd 3.7,
//! and is not checked against an older reference.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use quoin_api::etcdserverpb::WatchCreateRequest;
use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::Member;
use quoin_tests::permissions::{Call, Client, PEER_URL, every_call, leases};
use quoin_tests::ports::free_port;
use quoin_tests::programs::{self, Version};
use quoin_tests::server::{Launch, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::tunnel::Tunnel;
use quoin_tests::users::Script;
use quoin_tests::watch::WatchStream;
use quoin_tests::{load, rpc};

const PATIENCE: Duration = Duration::from_secs(20);
const TABLE: &str = include_str!("permissions/table.txt");
/// The oldest etcd version that matches every row of the table.
const ALL_SINCE: Version = Version { major: 3, minor: 7 };

/// Each server's name and its callers, in the table's column order. `root` comes last on each
/// server, because it may disable authentication.
const CALLERS: [(&str, &[&str]); 4] = [
    ("off", &["nobody"]),
    ("simple", &["nobody", "forged", "reader", "writer", "both", "revoked", "deleted", "root"]),
    ("jwt", &["nobody", "forged", "reader", "writer", "both", "revoked", "deleted", "root"]),
    ("cert", &["stranger", "both", "token", "json", "root"]),
];

/// Authentication and authorization errors, with their symbols in the table. Any other response
/// means that the caller was allowed.
const REFUSALS: [(char, &str); 15] = [
    ('-', "PermissionDenied: etcdserver: permission denied"),
    ('-', "canceled: rpc error: code = PermissionDenied desc = etcdserver: permission denied"),
    ('d', "Unknown: etcdserver: permission denied"),
    ('e', "InvalidArgument: etcdserver: user name is empty"),
    ('e', "canceled: rpc error: code = InvalidArgument desc = etcdserver: user name is empty"),
    ('E', "Unknown: etcdserver: user name is empty"),
    ('t', "Unauthenticated: etcdserver: invalid auth token"),
    ('t', "canceled: rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"),
    ('T', "Unknown: etcdserver: invalid auth token"),
    ('o', "InvalidArgument: etcdserver: revision of auth store is old"),
    (
        'o',
        "canceled: rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is \
         old",
    ),
    ('O', "Unknown: etcdserver: revision of auth store is old"),
    ('n', "FailedPrecondition: etcdserver: user name not found"),
    ('.', "no message"),
    (
        'g',
        "400: CommonName of client sending a request against gateway will be ignored and not used \
         as expected",
    ),
];

/// Rows where quoin differs from etcd on purpose. See `differences.txt`.
const INTENDED: [(&str, &str); 1] =
    [("observe ke", "observe ke                   + ET+d+dT+ ET+d+OO+ d++g+ OK")];

/// Script that creates the users, their roles and the roles' permissions.
const USERS: &str = "
- user-add root secret
- grant-role root root
- role-add reader
- role-add writer
- role-add both
- allow reader READ k m
- allow writer WRITE k m
- allow both READWRITE k l
- allow both READWRITE l m
- user-add reader secret
- user-add writer secret
- user-add both secret
- user-add revoked secret
- user-add deleted secret
- grant-role reader reader
- grant-role writer writer
- grant-role both both
- grant-role revoked both
- grant-role deleted both
- put x 1
- put k 1";

/// The transport through which a caller reaches the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallerTransport {
    Grpc,
    Json,
    Proxy,
}

impl CallerTransport {
    /// Returns true if `call` reaches the member over this transport. Like etcd's proxy, quoin's
    /// handles some methods itself.
    fn has(self, call: &Call) -> bool {
        match self {
            Self::Grpc => true,
            Self::Json => call.has_path(),
            Self::Proxy => {
                !matches!(call.method, "KV/RangeStream" | "Cluster/MemberList")
                    && !call.method.starts_with("Health/")
            }
        }
    }
}

/// One user on one transport.
struct Caller {
    name: &'static str,
    transport: CallerTransport,
    client: Client,
    token: Option<String>,
}

/// A server with one authentication setup, and all of its callers.
struct Scene {
    name: &'static str,
    /// Runs administrative requests.
    script: Script,
    root: Client,
    callers: Vec<Caller>,
    _servers: Vec<Server>,
}

impl Scene {
    async fn open(
        name: &'static str,
        names: &[&'static str],
        program: &Path,
        dir: &TempDir,
    ) -> Self {
        let home = dir.join(name);
        std::fs::create_dir(&home).expect("a new directory");
        let mut member = Member::single_member(&home, "m");
        member.advertised_peer_url = PEER_URL.to_owned();
        member.initial_cluster = format!("m={PEER_URL}");
        member.set("bcrypt-cost", "4");
        if name == "jwt" {
            std::fs::write(home.join("key"), "nobody knows this").expect("a new file");
            let key = home.join("key").display().to_string();
            let method = format!("jwt,sign-method=HS256,priv-key={key},ttl=1h");
            member.settings.push(("auth-token", method));
        }
        let authority = (name == "cert").then(|| with_certificates(&mut member, &home, names));
        let start = Server::start(&member.launch_by_flags(program, &home));
        let mut servers = vec![start.unwrap_or_else(|error| panic!("{name}: {error}"))];
        let tunnel = |who: &str, protocol| {
            let authority = authority.as_ref().expect("a server with certificates");
            let certificate = [format!("{who}.pem"), format!("{who}.key")];
            let server = member.client_url.replace("https://", "");
            let certificate = certificate.map(|file| authority.path(&file));
            Tunnel { server, ca_file: authority.path("ca.pem"), certificate, protocol }.open()
        };
        let root_url =
            if authority.is_some() { tunnel("root", "h2") } else { member.client_url.clone() };
        let mut script = Script::new(&root_url);
        prepare(&mut script, name).await;
        let has_proxy = !programs::is_upstream(program) && matches!(name, "off" | "simple" | "jwt");
        let proxy = has_proxy.then(|| start_proxy(program, &home, &member.client_url));
        let mut callers = Vec::new();
        for &who in names {
            let mut add = |transport, client, token| {
                callers.push(Caller { name: who, transport, client, token })
            };
            if authority.is_some() {
                // A certificate's common name authenticates only gRPC calls, and only those without
                // a token.
                let reader = script.token("reader").map(str::to_owned);
                match who {
                    "token" => add(CallerTransport::Grpc, Client::grpc(&root_url), reader),
                    "json" => {
                        add(CallerTransport::Json, Client::json(&tunnel("root", "http/1.1")), None)
                    }
                    _ => add(CallerTransport::Grpc, Client::grpc(&tunnel(who, "h2")), None),
                }
                continue;
            }
            let token = match who {
                "forged" => Some("forged.1".to_owned()),
                _ => script.token(who).map(str::to_owned),
            };
            add(CallerTransport::Grpc, Client::grpc(&member.client_url), token.clone());
            add(CallerTransport::Json, Client::json(&member.client_url), token.clone());
            if let Some((_, url)) = &proxy {
                add(CallerTransport::Proxy, Client::grpc(url), token);
            }
        }
        servers.extend(proxy.map(|(server, _)| server));
        Self { name, script, root: Client::grpc(&root_url), callers, _servers: servers }
    }

    /// Makes `call` as every caller. Returns the responses by caller name, one per transport.
    async fn ask(&mut self, call: &Call) -> BTreeMap<&'static str, Vec<String>> {
        let mut responses_by_caller: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for position in 0..self.callers.len() {
            let caller = &mut self.callers[position];
            if !caller.transport.has(call) {
                continue;
            }
            // Re-create the leases at the start and before each revoke. The only other caller that
            // changes them is `root`, which comes last.
            let is_first = position == 0 && call.name.contains("lease");
            if is_first || call.method == "Lease/LeaseRevoke" {
                for call in leases() {
                    self.root.call(&call, self.script.token("root")).await;
                }
            }
            let answer = caller.client.call(call, caller.token.as_deref()).await;
            responses_by_caller.entry(caller.name).or_default().push(answer);
            if matches!(call.method, "Auth/AuthEnable" | "Auth/AuthDisable") {
                self.restore().await;
            }
        }
        responses_by_caller
    }

    /// Restores this server's authentication state after a call that may have toggled it.
    async fn restore(&mut self) {
        let lines: &[&str] = match self.name {
            "off" => &["- login root secret", "root disable"],
            _ => &["- enable", "- login root secret"],
        };
        for line in lines {
            self.script.run(line).await;
        }
        let token = self.script.token("root").map(str::to_owned);
        let roots = self.callers.iter_mut().filter(|caller| caller.name == "root");
        roots.filter(|caller| caller.token.is_some()).for_each(|it| it.token = token.clone());
    }
}

/// Enables TLS with client certificates on `member`, and signs a certificate for each of `names`.
fn with_certificates(member: &mut Member, home: &Path, names: &[&str]) -> CertificateAuthority {
    let authority = CertificateAuthority::new(&home.join("ca"));
    authority.sign("server", "IP:127.0.0.1");
    names.iter().for_each(|name| authority.sign(name, &format!("DNS:{name}.test")));
    member.client_url = member.client_url.replace("http:", "https:");
    for (flag, file) in
        [("cert-file", "server.pem"), ("key-file", "server.key"), ("trusted-ca-file", "ca.pem")]
    {
        member.settings.push((flag, authority.path(file)));
    }
    member.set("client-cert-auth", "true");
    authority
}

async fn prepare(script: &mut Script, name: &str) {
    let must = async |script: &mut Script, line: &str| {
        let answer = script.run(line).await;
        assert!(answer.contains("header"), "{line}: {answer}");
    };
    for line in USERS.lines().skip(1) {
        must(script, line).await;
    }
    if name == "off" {
        return;
    }
    for line in [
        "- enable",
        "- login root secret",
        "- login revoked secret",
        "- login deleted secret",
        "root revoke-role revoked both",
        "root user-delete deleted",
        "- login root secret",
        "- login reader secret",
        "- login writer secret",
        "- login both secret",
    ] {
        must(script, line).await;
    }
}

fn start_proxy(program: &Path, dir: &Path, endpoint: &str) -> (Server, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let flags = [format!("--endpoints={endpoint}"), format!("--listen-addr={address}")];
    let launch = Launch::new(program, dir, "proxy").args(&["grpc-proxy", "start"]);
    let mut server = Server::spawn(&launch.args(&[&flags[0], &flags[1]]));
    server.expect_log("started gRPC proxy");
    (server, format!("http://{address}"))
}

/// Formats the table row for a call: one symbol per caller, then the responses that allowed callers
/// got. An allowed caller's symbol is `+` for the first distinct response, and otherwise the
/// response's index.
fn row(call: &Call, responses_by_caller: &[BTreeMap<&str, Vec<String>>]) -> String {
    let mut row = format!("{:<28}", call.name);
    let mut responses: Vec<&str> = Vec::new();
    let mut mixed = String::new();
    for ((server, names), responses_by_caller) in CALLERS.iter().zip(responses_by_caller) {
        row.push(' ');
        for name in *names {
            let answers = responses_by_caller.get(name).map(Vec::as_slice).unwrap_or_default();
            let mut signs: Vec<char> = Vec::new();
            for answer in answers {
                if let Some((sign, _)) = REFUSALS.iter().find(|(_, text)| text == answer) {
                    signs.push(*sign);
                    continue;
                }
                let known = responses.iter().position(|text| text == answer);
                let number = known.unwrap_or(responses.len());
                if known.is_none() {
                    responses.push(answer);
                }
                signs.push(char::from_digit(number as u32, 36).unwrap_or('?'));
            }
            signs.dedup();
            match signs[..] {
                [] => row.push(' '),
                ['0'] => row.push('+'),
                [sign] => row.push(sign),
                // The transports disagree.
                _ => {
                    row.push('!');
                    mixed.push_str(&format!("\n    {server} {name}: {answers:?}"));
                }
            }
        }
    }
    format!("{row} {}{mixed}", responses.join(" | ")).trim_end().to_owned()
}

/// A row of the checked-in table.
struct Row {
    text: String,
    /// The row also holds for etcd versions before 3.7.
    is_old: bool,
}

fn rows(table: &str) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    for line in table.lines() {
        match (line.starts_with("    "), rows.last_mut()) {
            (true, Some(row)) => row.text.push_str(&format!("\n{line}")),
            _ => {
                let is_old = !line.starts_with('*');
                rows.push(Row { text: line.trim_start_matches('*').to_owned(), is_old });
            }
        }
    }
    rows
}

async fn table_of(program: &Path) -> Vec<String> {
    let dir = TempDir::new("rights");
    let mut scenes = Vec::new();
    for (name, names) in CALLERS {
        scenes.push(Scene::open(name, names, program, &dir).await);
    }
    let mut rows = Vec::new();
    for call in every_call() {
        let mut responses_by_caller = Vec::new();
        for scene in &mut scenes {
            responses_by_caller.push(scene.ask(&call).await);
        }
        rows.push(row(&call, &responses_by_caller));
    }
    rows
}

#[test]
fn permissions_match_etcd() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let reference = programs::reference_etcd();
    let version = programs::etcd_version(&reference);
    if std::env::var("RIGHTS_TABLE").is_ok_and(|value| value == "write") {
        assert!(version >= ALL_SINCE, "the table requires etcd 3.7");
        let seen = runtime.block_on(table_of(&reference));
        let file =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("black_box/security/permissions/table.txt");
        std::fs::write(file, seen.join("\n") + "\n").expect("the table is writable");
        return;
    }
    let rows = rows(TABLE);
    let ours = runtime.block_on(table_of(&programs::subject_etcd()));
    let expected = rows.iter().map(|row| {
        let intended = INTENDED.iter().find(|(name, _)| row.text.starts_with(name));
        with_lasting_jwts(intended.map_or(row.text.as_str(), |(_, text)| text))
    });
    let expected: Vec<String> = expected.collect();
    let mut different = differences("quoin", expected.iter().map(String::as_str).zip(&ours));
    let theirs = runtime.block_on(table_of(&reference));
    let asked = rows.iter().zip(&theirs).filter(|(row, _)| row.is_old || version >= ALL_SINCE);
    different.extend(differences("etcd", asked.map(|(row, seen)| (row.text.as_str(), seen))));
    assert!(different.is_empty(), "{}", different.join("\n"));
    assert_eq!([ours.len(), theirs.len()], [rows.len(); 2], "a call has no row in the table");
}

/// Adapts a row of etcd to quoin, where a JWT is valid exactly as long as a simple token. Only the
/// error for an invalid one differs.
fn with_lasting_jwts(row: &str) -> String {
    let mut columns = row.match_indices(' ').map(|(at, _)| at + 1).filter(|at| *at > 28);
    let simple = columns.find(|at| row[*at..].find(' ') == Some(8)).expect("the simple tokens");
    let jwt = simple + 14..simple + 16;
    let simple = simple + 5..simple + 7;

    let mut adapted = row.to_owned();
    adapted.replace_range(jwt, &row[simple].replace('t', "o").replace('T', "O"));
    adapted
}

fn differences<'a>(whose: &str, rows: impl Iterator<Item = (&'a str, &'a String)>) -> Vec<String> {
    let different = rows.filter(|(expected, seen)| expected != seen);
    different.map(|(expected, seen)| format!("  table: {expected}\n{whose:>7}: {seen}")).collect()
}

/// etcd checks the permission only when a watch is created. The other responses are the same.
#[test]
fn watch_is_canceled_when_its_role_is_revoked() {
    let dir = TempDir::new("rights-watch");
    let seen = [programs::reference_etcd(), programs::subject_etcd()].map(|program| {
        let original = programs::is_upstream(&program);
        let home = dir.join(if original { "reference" } else { "subject" });
        std::fs::create_dir(&home).expect("a new directory");
        let mut member = Member::single_member(&home, "m");
        member.set("bcrypt-cost", "4");
        let server = member.launch_by_flags(&program, &home).start();
        let seen = load::runtime().block_on(async {
            let mut script = Script::new(&member.client_url);
            prepare(&mut script, "simple").await;
            let token = script.token("both").expect("the password is right").to_owned();
            let create = WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() };
            let channel = rpc::streams(&member.client_url);
            let headers = [("token", token.as_str())];
            let stream = WatchStream::open_with(channel, create.clone(), &headers).await;
            let mut stream = stream.expect("a stream");
            stream.receive().await;
            let mut seen = Vec::new();
            for line in ["root revoke-role both both", "root put k 2", "both get k"] {
                seen.push(script.run(line).await);
            }
            let event = stream.next(PATIENCE).await.expect("the stream stays open");
            seen.push(format!("{:?}", event.map(|event| (event.events.len(), event.canceled))));
            stream.create(create).await;
            let second = stream.next(PATIENCE).await.expect("the stream stays open");
            seen.push(format!("{:?}", second.map(|it| (it.canceled, it.cancel_reason))));
            seen
        });
        drop(server);
        seen
    });
    let [mut etcd, mut quoin] = seen;
    assert_eq!([etcd.remove(3), quoin.remove(3)], ["Some((1, false))", "Some((0, true))"]);
    assert_eq!(etcd, quoin);
}
