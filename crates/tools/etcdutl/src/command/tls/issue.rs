//! `tls issue`: generates the key and certificate of a member or a client.

use std::fs;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use time::OffsetDateTime;

use super::shared::{CA_FLAG, CERTIFICATE_DAYS, create_and_list, lifetime, load_authority};
use crate::action::{UtlAction, UtlCommand, UtlInvocation};
use crate::files::path_of;
use crate::pki::{AuthorityKind, Host, Profile, check_name};

const HELP: &str = "\
Writes a key, its certificate and the CA's certificate to a directory. No file is replaced.

  member   both the server and the peer certificate
  server   server.crt and server.key, for a member's client port
  peer     peer.crt and peer.key, for connections between members
  client   client.crt and client.key

A client certificate without --user only allows a connection, and the client still needs a
password. With --user, the certificate alone authenticates as that user.

Examples:
  etcdutl tls issue member m4 --ca prod/ca --host 10.0.0.4
  etcdutl tls issue client billing --ca prod/ca --user billing
";

static FLAGS: &[Flag] = &[
    CA_FLAG,
    Flag::list("host", "", "IP addresses and DNS names of the member (required for a member)"),
    Flag::text("user", "user that a client certificate authenticates as"),
    Flag::text("output-dir", "directory for the files (default: NAME)"),
    Flag::int("days", "validity of the certificate, in days").with_default(CERTIFICATE_DAYS),
];

pub(super) const COMMAND: UtlCommand = UtlCommand {
    arguments: "member|server|peer|client NAME",
    short: "Issues the certificate of a member or a client",
    long: HELP,
    flags: FLAGS,
    ..UtlCommand::new("issue", UtlAction::TlsIssue)
};

pub(in crate::command) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    let [kind, name] = invocation.arguments.as_slice() else {
        return Err(Exit::bad_arguments("expected member, server, peer or client, and a name"));
    };
    let (flags, name) = (&invocation.flags, &*String::from_utf8_lossy(name));
    check_name(name).map_err(Exit::bad_arguments)?;
    let hosts: Result<Vec<Host>, _> = flags.list("host").iter().map(|it| Host::parse(it)).collect();
    let hosts = hosts.map_err(|error| Exit::bad_arguments(format!("--host: {error}")))?;
    let user = flags.is_set("user").then(|| flags.text("user"));
    let profiles = profiles(kind, name, &hosts, user.as_deref()).map_err(Exit::bad_arguments)?;
    let lifetime = lifetime(invocation, "days", OffsetDateTime::now_utc())?;
    let dir = flags.text("output-dir");
    let dir = path_of(if dir.is_empty() { name } else { &dir }.as_bytes());
    let mut files = Vec::new();
    for profile in profiles {
        let kind = match profile {
            Profile::Server { .. } | Profile::Client { .. } => AuthorityKind::Client,
            Profile::Peer { .. } => AuthorityKind::Peer,
        };
        let ca = load_authority(invocation, kind)?;
        if !ca.path.ends_with(kind.file()) {
            output::eprint(&format!(
                "Warning: there is no peer-ca.crt, so {} signs the peer certificate. Its clients \
                 can act as members unless --peer-cert-allowed-hostname excludes them.\n",
                ca.path.display()
            ));
        }
        let [certificate, key, trusted] = ca.issue(profile, lifetime).map_err(Exit::failure)?;
        files.extend([certificate, key]);
        // An earlier certificate in this directory may have brought the same CA.
        if !fs::read_to_string(dir.join(&trusted.path)).is_ok_and(|it| it.contains(&trusted.text)) {
            files.push(trusted);
        }
    }
    create_and_list(&dir, &files)
}

fn profiles<'a>(
    kind: &[u8],
    name: &'a str,
    hosts: &'a [Host],
    user: Option<&'a str>,
) -> Result<Vec<Profile<'a>>, String> {
    let server = Profile::Server { name, hosts };
    let peer = Profile::Peer { name, hosts };
    let profiles = match kind {
        b"member" => vec![server, peer],
        b"server" => vec![server],
        b"peer" => vec![peer],
        b"client" if !hosts.is_empty() => return Err("a client takes no --host".to_owned()),
        b"client" if user == Some("") => return Err("--user is empty".to_owned()),
        b"client" => return Ok(vec![Profile::Client { name, user }]),
        other => {
            let other = String::from_utf8_lossy(other);
            return Err(format!("unknown kind {other:?}: use member, server, peer or client"));
        }
    };

    if user.is_some() {
        return Err("--user applies only to a client certificate".to_owned());
    }
    if hosts.is_empty() {
        return Err("--host is required: list the member's addresses and DNS names".to_owned());
    }
    Ok(profiles)
}
