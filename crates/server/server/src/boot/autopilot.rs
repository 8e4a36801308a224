//! The steps of startup and shutdown that autopilot adds: a blank node (see `blank`) finds its
//! cluster, and a removed member restarts as a blank node.
//!
//! See `quoin-autopilot` for the policy.

use quoin_cluster::autopilot::NewcomerRounds;
use quoin_config::{Config, Url};
use quoin_datadir::autopilot::record_removal;
use quoin_datadir::{Bootstrap, DataDir, set_aside_if_removed};
use quoin_log as log;
use quoin_runtime::{Halted, restart_member};
use quoin_vfs::FileSystem;

use super::context::BootContext;
use super::data_dir::rebuild_blocker;
use super::error::{BootError, SettingError};
use super::waiting;
use crate::network::is_local;

/// Fails if other hosts reach a peer listener that does not authenticate them. Autopilot admits
/// every blank node that asks, so the peer CA is the only access control.
pub(crate) fn check_peer_port(config: &Config) -> Result<(), SettingError> {
    if config.autopilot_size == 0 || config.autopilot_insecure {
        return Ok(());
    }

    // Auto TLS, which applies if there is no certificate, ignores the CA.
    let verifies = !config.peer_trusted_ca_file.is_empty() && !config.peer_cert_file.is_empty();
    let is_protected = |url: &Url| is_local(url) || (url.is_tls() && verifies);
    match config.listen_peer_urls.iter().find(|url| !is_protected(url)) {
        None => Ok(()),
        Some(url) => Err(SettingError::OpenPeerPort(url.clone())),
    }
}

/// Waits until this blank node has bootstrapped a cluster or has been added to one.
pub(super) fn find_cluster(
    context: &BootContext<'_>,
    may_found: bool,
) -> Result<Bootstrap, BootError> {
    let BootContext { config, fs, dir, .. } = *context;
    if config.found_once && !may_found {
        log::info!("this node may only join a cluster; etcdutl cluster found allows a new one");
    }

    let rounds = NewcomerRounds::new(config, may_found, fs.as_ref(), dir)?;
    let reason =
        waiting::because("it has no data, and autopilot has yet to found or join a cluster");
    let handler = rounds.handler();
    let search = rounds.run(context.dialer());
    let outcome = waiting::wait(context, Some(handler), reason, search)?;
    Ok(outcome?)
}

/// Returns whether the member restarts after its removal.
pub(super) fn rejoins(config: &Config) -> bool {
    config.autopilot_size > 0 && !config.autopilot_retire
}

/// Restarts a member that has stopped because it was removed, so that it rejoins under a new ID.
/// Does nothing unless it [`rejoins`].
pub(super) fn rejoin(config: &Config, fs: &dyn FileSystem, dir: &DataDir) -> Result<(), BootError> {
    if !rejoins(config) {
        return Ok(());
    }
    if let Some(obstacle) = rebuild_blocker(dir) {
        return Err(BootError::Bootstrap(format!(
            "this member was removed and cannot rejoin, because {obstacle}; empty its directories"
        )));
    }

    record_removal(fs, dir)?;
    let Halted = restart_member("rejoin the cluster, which has removed it");
    Ok(())
}

/// Completes [`rejoin`] at startup, by moving the files of the removed member aside.
pub(super) fn set_aside(
    config: &Config,
    fs: &dyn FileSystem,
    dir: &DataDir,
) -> Result<(), BootError> {
    if set_aside_if_removed(fs, dir, config.autopilot_size > 0)? {
        log::warn!("moved the files of this removed member aside; rejoining as a new member");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listening_on(urls: &str) -> Config {
        let listen_peer_urls = Url::parse_list(urls).unwrap();
        Config { autopilot_size: 3, listen_peer_urls, ..Config::default() }
    }

    fn with_peer_ca(config: Config) -> Config {
        Config {
            peer_cert_file: "peer.crt".to_owned(),
            peer_trusted_ca_file: "peer-ca.crt".to_owned(),
            ..config
        }
    }

    #[test]
    fn peer_port_is_open_unless_it_is_local_or_verifies_certificates() {
        let is_open = |config: &Config| check_peer_port(config).is_err();
        let plain = listening_on("http://0.0.0.0:2380");
        let secure = with_peer_ca(listening_on("https://0.0.0.0:2380"));
        let mixed = with_peer_ca(listening_on("https://10.0.0.1:2380,http://10.0.0.1:2381"));

        assert!(is_open(&plain));
        assert!(is_open(&mixed));
        assert!(is_open(&Config { peer_trusted_ca_file: String::new(), ..secure.clone() }));
        let peer_cert_file = String::new();
        assert!(is_open(&Config { peer_auto_tls: true, peer_cert_file, ..secure.clone() }));

        assert!(!is_open(&secure));
        assert!(!is_open(&listening_on("http://127.0.0.1:2380,http://[::1]:2380,unix://a:1")));
        assert!(!is_open(&Config { autopilot_insecure: true, ..plain.clone() }));
        assert!(!is_open(&Config { autopilot_size: 0, ..plain }));
    }
}
