//! `cluster init`: writes the CAs, certificates and configuration of a cluster with TLS and
//! authentication.
//!
//! ```text
//! DIR/ca/        both CAs with their keys, which no member needs
//! DIR/NAME/      one member: etcd.yaml, its certificates and keys, and the root password
//! DIR/client/    contexts.yaml, a client certificate and the root password
//! ```
//!
//! With `--systemd`, a member's directory is meant for `/etc/etcd`, and has no data directory.
//!
//! See `pki` for the certificates, and `new_files` for how the files are written.

mod member;
mod templates;

use std::path::Path;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_datadir::{DataDir, Marker};
use time::OffsetDateTime;

use super::cluster_history;
use super::tls::shared::{CA_DAYS, CERTIFICATE_DAYS, directory_argument, lifetime};
use crate::action::{UtlAction, UtlCommand, UtlInvocation, group};
use crate::new_files::{NewFile, check_empty, create_all};
use crate::pki::{Authority, AuthorityKind, Lifetime, Profile, check_name, random_hex};
use member::{CA_DIR, CLIENT_DIR, PlannedMember};
use templates::{
    BACKUP_KEY_FILE, CONFIG_FILE, CONTEXT_FILE, ClusterSettings, Layout, PASSWORD_FILE,
};

pub(super) use templates::DATA_DIR;

const HELP: &str = "\
Writes everything that a cluster with TLS and authentication needs to DIR, which must be absent or
empty. The command starts no member and contacts no host.

  DIR/ca       the certificate authorities and their keys; keep them off the members' hosts
  DIR/NAME     one member's etcd.yaml, certificates and keys, and the initial root password
  DIR/client   a context for etcdctl, a client certificate, and the root password

A member is NAME=HOST, or NAME=HOST:CLIENT_PORT:PEER_PORT if its ports are not 2379 and 2380. HOST
is a DNS name, an IPv4 address, or an IPv6 address in brackets. Metrics are served on the first
port after the peer port that no member uses.

The paths in etcd.yaml are relative, so start etcd in the member's directory. The members bootstrap
the cluster once all of them run, and only once. Except on loopback, each needs the permission of
`etcdutl cluster found`.

With --systemd, the files work unchanged under etcd.service: a member's files belong in /etc/etcd,
and its data in /var/lib/etcd/data. The members keep one hour of history, and do not serve the v2
API. The command prints the steps for each host.

Examples:
  etcdutl cluster init prod --member m1=10.0.0.1 --member m2=10.0.0.2 --member m3=10.0.0.3
  etcdutl cluster init prod --systemd --member m1=10.0.0.1,m2=10.0.0.2,m3=10.0.0.3
  etcdutl cluster init test --member a=127.0.0.1:12379:12380 --member b=[::1]:22379:22380
";

static FLAGS: &[Flag] = &[
    Flag::list("member", "", "a member, as NAME=HOST[:CLIENT_PORT:PEER_PORT] (required)"),
    Flag::list("alt-name", "", "another host for a member's certificates, as NAME=HOST"),
    Flag::text("context", "name of the etcdctl context (default: the name of DIR)"),
    Flag::bool("systemd", "write files for the systemd unit, with one member on each host"),
    Flag::bool("autopilot", "let the cluster replace members that have lost their data"),
    Flag::text("backup-to", "URL of continuous backups: file:///PATH or s3://BUCKET/PATH"),
    Flag::int("days", "validity of the certificates, in days").with_default(CERTIFICATE_DAYS),
    Flag::int("ca-days", "validity of the CAs, in days").with_default(CA_DAYS),
];

const INIT: UtlCommand = UtlCommand {
    arguments: "DIR",
    short: "Writes the certificates and configuration of a secure cluster",
    long: HELP,
    flags: FLAGS,
    ..UtlCommand::new("init", UtlAction::ClusterInit)
};

pub(super) const COMMAND: UtlCommand = UtlCommand {
    short: "Sets up a cluster with TLS and authentication",
    subcommands: &[INIT, cluster_history::FOUND, cluster_history::KEEP],
    exact_match_only: true,
    group: group::SETUP,
    ..UtlCommand::new("cluster", UtlAction::Group)
};

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    invocation.require(&["member"])?;
    let dir = directory_argument(invocation)?;
    let flags = &invocation.flags;
    let members = member::parse_all(&flags.list("member"), &flags.list("alt-name"));
    let members = members.map_err(Exit::bad_arguments)?;
    let context = context_name(&flags.text("context"), &dir).map_err(Exit::bad_arguments)?;

    let now = OffsetDateTime::now_utc();
    let of_ca = lifetime(invocation, "ca-days", now)?;
    let of_certificates = lifetime(invocation, "days", now)?;
    if of_certificates.end() > of_ca.end() {
        let days = flags.int("days");
        return Err(Exit::bad_arguments(format!("--ca-days must be at least --days ({days})")));
    }

    let settings = ClusterSettings {
        token: format!("{context}-{}", random_hex::<16>().map_err(Exit::failure)?),
        layout: if flags.bool("systemd") { Layout::Service } else { Layout::InPlace },
        has_autopilot: flags.bool("autopilot"),
        backup_url: flags.text("backup-to"),
    };
    settings.check(&members).map_err(Exit::bad_arguments)?;

    check_empty(&dir).map_err(Exit::failure)?;
    let files =
        generate(&members, &settings, &context, of_ca, of_certificates).map_err(Exit::failure)?;
    create_all(&dir, &files).map_err(Exit::failure)?;

    let expiry = of_certificates.end().date();
    output::print(&templates::next_steps(&dir, &context, &members, settings.layout, expiry))
}

fn context_name(flag: &str, dir: &Path) -> Result<String, String> {
    if !flag.is_empty() {
        return check_name(flag).map(|()| flag.to_owned());
    }
    let name = dir.file_name().and_then(|name| name.to_str());
    Ok(name.filter(|name| check_name(name).is_ok()).unwrap_or("default").to_owned())
}

fn generate(
    members: &[PlannedMember],
    settings: &ClusterSettings,
    context: &str,
    of_ca: Lifetime,
    lifetime: Lifetime,
) -> Result<Vec<NewFile>, String> {
    let ca = Authority::create(AuthorityKind::Client, of_ca)?;
    let peer_ca = Authority::create(AuthorityKind::Peer, of_ca)?;
    let permission = NewFile::new(Marker::Founding.path(&DataDir::new(Path::new(DATA_DIR))), "");
    let password = NewFile::new(PASSWORD_FILE, random_hex::<16>()? + "\n");
    let backup_key = NewFile::new(BACKUP_KEY_FILE, random_hex::<32>()? + "\n");
    let backup_key = (!settings.backup_url.is_empty()).then_some(backup_key);

    let mut files = Vec::new();
    let mut add = |dir: &str, added: &[NewFile]| {
        files.extend(added.iter().cloned().map(|file| file.inside(dir)));
    };
    add(CA_DIR, &[ca.files(), peer_ca.files()].concat());

    for member in members {
        let name = member.name.as_str();
        let hosts = &member.hosts();
        let config = NewFile::new(CONFIG_FILE, templates::config(member, members, settings));
        add(name, &[config, password.clone()]);
        add(name, backup_key.as_slice());
        if templates::runs_where_generated(members, settings.layout) {
            add(name, std::slice::from_ref(&permission));
        }
        add(name, &ca.issue(Profile::Server { name, hosts }, lifetime)?);
        add(name, &peer_ca.issue(Profile::Peer { name, hosts }, lifetime)?);
    }

    // The certificate names no user. It would otherwise grant root without the password, and the
    // JSON gateway would reject it.
    add(CLIENT_DIR, &ca.issue(Profile::Client { name: "admin", user: None }, lifetime)?);
    add(CLIENT_DIR, &[NewFile::new(CONTEXT_FILE, templates::context(context, members)), password]);
    add(CLIENT_DIR, backup_key.as_slice());
    Ok(files)
}
