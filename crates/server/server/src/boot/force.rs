//! Decides at startup whether `--force-new-cluster` takes effect.
//!
//! See `quoin_datadir::repeated_force` for the rule.

use quoin_cluster::startup::WaitingMember;
use quoin_config::url_strings;
use quoin_datadir::Marker;
use quoin_datadir::choice::{force_again, spend_force};
use quoin_datadir::inventory::Overview;
use quoin_datadir::repeated_force::{ForceEffect, RepeatedForce};
use quoin_log as log;
use quoin_node::startup::{Opening, StartCase, StartStep};

use super::context::BootContext;
use super::error::BootError;
use super::waiting;

/// Returns the effect of the flag on this start, and prepares the directory for it. If the last
/// start had the flag too, this may wait for the other voters.
pub(super) fn decide(context: &BootContext<'_>) -> Result<ForceEffect, BootError> {
    let BootContext { config, dir, .. } = *context;
    let fs = context.fs.as_ref();
    if !config.force_new_cluster {
        return Ok(ForceEffect::Ignored);
    }

    let overview = Overview::read(fs, dir)?;
    if !overview.has(Marker::Forced) {
        return Ok(ForceEffect::Forces);
    }

    let advertised = url_strings(&config.initial_advertise_peer_urls);
    let has_witness = !config.witness.is_empty();
    let force = RepeatedForce::read(fs, &overview, &advertised, has_witness);
    let step = waiting::for_step(context, &WaitingMember::new(StartCase::Forced(force)))?;
    let StartStep::Open(Opening::Force(effect)) = step else {
        unreachable!("{step:?} for a forced start")
    };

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
