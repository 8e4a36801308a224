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
pub(super) const PASSWORD_FILE: &str = "root-password";
pub(in crate::command) const DATA_DIR: &str = "data";

/// The most voters that autopilot maintains.
const AUTOPILOT_SIZE_MAX: usize = 9;

/// The settings that all members share.
pub(super) struct ClusterSettings {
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
        let url = &self.backup_url;
        if !(url.is_empty() || url.starts_with("file:///") || url.starts_with("s3://")) {
            return Err(format!("--backup-to {url}: expected file:///PATH or s3://BUCKET/PATH"));
        }
        Ok(())
    }

    /// Returns the paragraphs of the optional settings.
    fn optional(&self, members: &[PlannedMember]) -> String {
        let mut text = String::new();
        if self.has_autopilot {
            let urls: Vec<String> = members.iter().map(|it| it.url(it.peer_port)).collect();
            text += &format!("autopilot-size: {}\n", members.len());
            text += &format!("autopilot-peers: \"{}\"\n\n", urls.join(","));
        }
        if !self.backup_url.is_empty() {
            text += &format!("backup-to: {}\n\n", json_string(self.backup_url.as_bytes()));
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
    let optional = settings.optional(members);
    let entry = |it: &PlannedMember| format!("{}={}", it.name, it.url(it.peer_port));
    let cluster = members.iter().map(entry).collect::<Vec<_>>().join(",");
    let PlannedMember { name, client_port, peer_port, .. } = member;
    let (client_url, listen_client) = (member.url(*client_port), member.listen_url(*client_port));
    let (peer_url, listen_peer) = (member.url(*peer_port), member.listen_url(*peer_port));
    format!(
        r#"# Paths are relative to the working directory. Start the member in this directory:
#   etcd --config-file {CONFIG_FILE}
name: "{name}"
data-dir: {DATA_DIR}

listen-client-urls: "{listen_client}"
advertise-client-urls: "{client_url}"
listen-peer-urls: "{listen_peer}"
initial-advertise-peer-urls: "{peer_url}"

# These settings apply only when the cluster first starts.
initial-cluster: "{cluster}"
initial-cluster-token: "{token}"
initial-cluster-state: new
initial-root-password-file: {PASSWORD_FILE}

# A member that has lost its data joins the others. Founding needs the permission in the data
# directory of every member, so deploying all the generated directories again founds a new cluster.
found-once: true

{optional}client-transport-security:
  cert-file: server.crt
  key-file: server.key
  trusted-ca-file: ca.crt
  client-cert-auth: true

# Peers have their own CA, so that a client certificate cannot act as a member.
peer-transport-security:
  cert-file: peer.crt
  key-file: peer.key
  trusted-ca-file: peer-ca.crt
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

/// Returns the commands that start and use the cluster.
pub(super) fn next_steps(
    dir: &Path,
    context: &str,
    members: &[PlannedMember],
    expiry: Date,
) -> String {
    let inside = |name: &str| shell_word(&dir.join(name));
    let mut text = format!("Created {}\n\n", dir.display());
    if members.iter().all(|member| member.host.is_loopback()) {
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
        text.push_str(&format!(
            "\nOn each host, start the member in its directory:\n  \
             cd NAME && etcd --config-file {CONFIG_FILE}\n"
        ));
    }
    let contexts = dir.join(CLIENT_DIR).join(CONTEXT_FILE);
    let contexts = shell_word(&std::path::absolute(&contexts).unwrap_or(contexts));
    let (ca, all) = (inside(CA_DIR), shell_word(dir));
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

/// Quotes a path for a POSIX shell, if necessary.
fn shell_word(path: &Path) -> String {
    let text = path.display().to_string();
    if text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-:".contains(&byte)) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
