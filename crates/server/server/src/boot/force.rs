//! Decides at startup whether `--force-new-cluster` takes effect.
//!
//! See `quoin_datadir::repeated_force` for the rule.

use quoin_cluster::repeated_force::ForcedMember;
use quoin_config::{Config, url_strings};
use quoin_datadir::choice::{force_again, spend_force};
use quoin_datadir::inventory::Overview;
use quoin_datadir::repeated_force::{ForceEffect, RepeatedForce};
use quoin_datadir::{DataDir, Marker};
use quoin_log as log;
use quoin_vfs::FileSystem;
use tokio::runtime::Runtime;

use super::error::BootError;
use super::listeners::PeerListeners;
use super::waiting;

/// Returns the effect of the flag on this start, and prepares the directory for it. If the last
/// start had the flag too, this may wait for the other voters.
pub(super) fn decide(
    config: &Config,
    fs: &dyn FileSystem,
    dir: &DataDir,
    peer_listeners: &PeerListeners,
    runtime: &Runtime,
) -> Result<ForceEffect, BootError> {
    if !config.force_new_cluster {
        return Ok(ForceEffect::Ignored);
    }
    let overview = Overview::read(fs, dir)?;
    if !overview.has_run() && !overview.has(Marker::Forced) {
        return Ok(ForceEffect::Forces);
    }

    let advertised = url_strings(&config.initial_advertise_peer_urls);
    let force = RepeatedForce::read(fs, &overview, &advertised, !config.witness.is_empty());
    let member = ForcedMember::new(force);
    let reason = waiting::because("it has --force-new-cluster, and asks the other voters first");
    let decision = member.wait(&peer_listeners.tls.dialer);
    let effect = waiting::wait(peer_listeners, runtime, Some(member.handler()), reason, decision)?;

    if effect == ForceEffect::Forces {
        force_again(fs, dir)?;
    } else {
        spend_force(fs, dir)?;
        log::warn!(
            "ignored --force-new-cluster because this member needs no new cluster, or another \
                    one has replaced it; remove the flag"
        );
    }
    Ok(effect)
}
