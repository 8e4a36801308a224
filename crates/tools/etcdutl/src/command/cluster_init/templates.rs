//! The text of the files that `cluster init` writes, and of its instructions.
//!
//! Names are always quoted, because YAML reads `1` or `no` as other types. They contain no
//! character that needs escaping.

use std::path::Path;

use quoin_gocompat::json_string;
use time::Date;

use super::member::{CA_DIR, CLIENT_DIR, PlannedMember};

pub(super) const CONFIG_FILE: &str = "etcd.yaml";
pub(super) const CONTEXT_FILE: &str = "contexts.yaml";
pub(super) const BACKUP_KEY_FILE: &str = "backup.key";
pub(super) const PASSWORD_FILE: &str = "root-password";
pub(in crate::command) const DATA_DIR: &str = "data";

/// The directories of a member under the systemd unit. The data is not in the unit's default
/// directory, in which the Debian package founds a cluster as soon as it is installed.
const SERVICE_CONFIG_DIR: &str = "/etc/etcd";
const SERVICE_DATA_DIR: &str = "/var/lib/etcd/data";

const SERVICE_SETTINGS: &str = "\
# Without compaction, the history grows until it fills the quota.
auto-compaction-mode: periodic
auto-compaction-retention: \"1h\"

enable-v2: false

";

/// The most voters that autopilot maintains.
const AUTOPILOT_SIZE_MAX: usize = 9;

/// Where a member's files are when it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// In its working directory.
    InPlace,
    /// In the directories of the systemd unit.
    Service,
}

/// The settings that all members share.
pub(super) struct ClusterSettings {
    pub(super) layout: Layout,
    pub(super) token: String,
    pub(super) has_autopilot: bool,
    /// Empty without continuous backups.
    pub(super) backup_url: String,
}

impl ClusterSettings {
    /// Rejects settings with which `members` would not start.
    pub(super) fn check(&self, members: &[PlannedMember]) -> Result<(), String> {
        let has_default_name = members.iter().any(|member| member.name == "default");
        if self.has_autopilot && (members.len() > AUTOPILOT_SIZE_MAX || has_default_name) {
            return Err(format!(
                "--autopilot takes at most {AUTOPILOT_SIZE_MAX} members, and none named default"
            ));
        }

        let shares_host = |(position, member): &(usize, &PlannedMember)| {
            members[..*position].iter().any(|other| other.host == member.host)
        };
        if self.layout == Layout::Service
            && let Some((_, member)) = members.iter().enumerate().find(shares_host)
        {
            return Err(format!(
                "--systemd runs one member on a host, but {} has two",
                member.host
            ));
        }

        let url = &self.backup_url;
        if !(url.is_empty() || url.starts_with("file:///") || url.starts_with("s3://")) {
            return Err(format!("--backup-to {url}: expected file:///PATH or s3://BUCKET/PATH"));
        }
        Ok(())
    }

    /// Returns the paragraphs of the optional settings. `dir` is the prefix of the member's files.
    fn optional(&self, member: &PlannedMember, members: &[PlannedMember], dir: &str) -> String {
        let mut text = String::new();
        if self.layout == Layout::Service {
            text += SERVICE_SETTINGS;
        }

        text += "# A member that refuses clients still serves its probes and metrics here.\n";
        let url = member.listen_url(member.metrics_port);
        text += &format!("listen-metrics-urls: \"{url}\"\n\n");

        if self.has_autopilot {
            let urls: Vec<String> = members.iter().map(|it| it.url(it.peer_port)).collect();
            text += &format!("autopilot-size: {}\n", members.len());
            text += &format!("autopilot-peers: \"{}\"\n\n", urls.join(","));
        }
        if !self.backup_url.is_empty() {
            text += &format!("backup-to: {}\n", json_string(self.backup_url.as_bytes()));
            text += &format!("backup-key-file: {dir}{BACKUP_KEY_FILE}\n\n");
        }
        text
    }
}

/// Returns a member's configuration file.
pub(super) fn config(
    member: &PlannedMember,
    members: &[PlannedMember],
    settings: &ClusterSettings,
) -> String {
    let token = &settings.token;
    let entry = |it: &PlannedMember| format!("{}={}", it.name, it.url(it.peer_port));
    let cluster = members.iter().map(entry).collect::<Vec<_>>().join(",");
    let PlannedMember { name, client_port, peer_port, .. } = member;
    let (client_url, listen_client) = (member.url(*client_port), member.listen_url(*client_port));
    let (peer_url, listen_peer) = (member.url(*peer_port), member.listen_url(*peer_port));

    let (usage, dir, data_dir) = match settings.layout {
        Layout::InPlace => (
            format!(
                "Paths are relative to the working directory. Start the member in this \
                 directory:\n#   etcd --config-file {CONFIG_FILE}"
            ),
            String::new(),
            DATA_DIR,
        ),
        Layout::Service => (
            format!(
                "The user etcd must own the files in {SERVICE_CONFIG_DIR}, and /etc/default/etcd \
                 must have:\n#   ETCD_CONFIG_FILE={SERVICE_CONFIG_DIR}/{CONFIG_FILE}"
            ),
            format!("{SERVICE_CONFIG_DIR}/"),
            SERVICE_DATA_DIR,
        ),
    };
    let optional = settings.optional(member, members, &dir);
    format!(
        r#"# {usage}
name: "{name}"
data-dir: {data_dir}

listen-client-urls: "{listen_client}"
advertise-client-urls: "{client_url}"
listen-peer-urls: "{listen_peer}"
initial-advertise-peer-urls: "{peer_url}"

# These settings apply only when the cluster first starts.
initial-cluster: "{cluster}"
initial-cluster-token: "{token}"
initial-cluster-state: new
initial-root-password-file: {dir}{PASSWORD_FILE}

# A member that has lost its data joins the others. A bootstrap needs the permission in the data
# directory of every member, which `etcdutl cluster found` gives for one start.
found-once: true

# A peer certificate speaks only for the members on its own host.
peer-verify-sender: true

{optional}client-transport-security:
  cert-file: {dir}server.crt
  key-file: {dir}server.key
  trusted-ca-file: {dir}ca.crt
  client-cert-auth: true

# Peers have their own CA, so that a client certificate cannot act as a member.
peer-transport-security:
  cert-file: {dir}peer.crt
  key-file: {dir}peer.key
  trusted-ca-file: {dir}peer-ca.crt
  client-cert-auth: true
"#
    )
}

/// Returns the context file for etcdctl.
pub(super) fn context(name: &str, members: &[PlannedMember]) -> String {
    let endpoint = |it: &PlannedMember| format!("      - \"{}\"\n", it.url(it.client_port));
    let endpoints: String = members.iter().map(endpoint).collect();
    format!(
        r#"# Paths are relative to this file.
current-context: "{name}"
contexts:
  "{name}":
    endpoints:
{endpoints}    cacert: ca.crt
    cert: client.crt
    key: client.key
    user: root
    password-file: {PASSWORD_FILE}
"#
    )
}

/// Returns whether the members start in the generated directories. Only then do those have the
/// permission to bootstrap, which a directory that is copied would pass on each time.
pub(super) fn runs_where_generated(members: &[PlannedMember], layout: Layout) -> bool {
    layout == Layout::InPlace && members.iter().all(|member| member.host.is_loopback())
}

/// Returns the commands that start and use the cluster.
pub(super) fn next_steps(
    dir: &Path,
    context: &str,
    members: &[PlannedMember],
    layout: Layout,
    expiry: Date,
) -> String {
    let inside = |name: &str| shell_word(&dir.join(name));
    let mut text = format!("Created {}\n\n", dir.display());

    if runs_where_generated(members, layout) {
        text.push_str("Start each member in its directory:\n");
        for member in members {
            let dir = inside(&member.name);
            text.push_str(&format!("  (cd {dir} && exec etcd --config-file {CONFIG_FILE}) &\n"));
        }
    } else {
        text.push_str("Copy each member's directory to its host:\n");
        for member in members {
            let target = shell_word(Path::new(&format!("{}:", member.host)));
            text.push_str(&format!("  scp -rp {} {target}\n", inside(&member.name)));
        }
        text.push_str(&steps_on_host(layout));
    }

    let contexts = dir.join(CLIENT_DIR).join(CONTEXT_FILE);
    let contexts = shell_word(&std::path::absolute(&contexts).unwrap_or(contexts));
    let ca = inside(CA_DIR);
    let all = shell_word(dir);
    text.push_str(&format!(
        "\nConnect as root:\n  export ETCDCTL_CONTEXT_FILE={contexts}\n  \
         etcdctl --context={context} status\n\n\
         The certificates expire on {expiry}. Renew them before then:\n  \
         etcdutl tls renew --ca {ca} {all}\n\n\
         Keep {ca} private: its keys can sign a certificate for any member or user.\n"
    ));

    if members.len().is_multiple_of(2) {
        text.push_str("An even number of members tolerates no more failures than one fewer.\n");
    }
    text
}

/// Returns the commands that start a member from a copy of its directory.
fn steps_on_host(layout: Layout) -> String {
    match layout {
        Layout::InPlace => format!(
            "\nOn each host, start the member in its directory:\n  \
             cd NAME && etcdutl cluster found --data-dir={DATA_DIR}\n  \
             etcd --config-file {CONFIG_FILE}\n"
        ),
        // The member is ready only once all of them run, so the restart must not wait for it.
        Layout::Service => format!(
            "\nOn each host, install the files and start the member, as root:\n  \
             install -D -o etcd -g etcd -m 600 -t {SERVICE_CONFIG_DIR} NAME/* && rm -r NAME\n  \
             echo ETCD_CONFIG_FILE={SERVICE_CONFIG_DIR}/{CONFIG_FILE} >> /etc/default/etcd\n  \
             etcdutl cluster found --data-dir={SERVICE_DATA_DIR}\n  \
             systemctl restart --no-block etcd\n"
        ),
    }
}

/// Quotes a path for a POSIX shell, if necessary.
fn shell_word(path: &Path) -> String {
    shlex::try_quote(&path.to_string_lossy()).expect("an argument has no NUL").into_owned()
}
