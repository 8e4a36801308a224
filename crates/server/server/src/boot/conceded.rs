//! Removes `member/conceded`, with which an earlier release kept a forced member from serving.
//!
//! Such a member would stop its former cluster if it simply started. It has never served, so it
//! rejoins that cluster instead. See `quoin_node::startup` for the rule.

use quoin_api::history::HistoryId;
use quoin_cluster::join;
use quoin_cluster::startup::WaitingMember;
use quoin_config::url_strings;
use quoin_datadir::choice::{concession, discard_history, end_concession};
use quoin_datadir::inventory::Overview;
use quoin_datadir::plan::BlankRule;
use quoin_datadir::{Marker, set_aside_if_removed};
use quoin_log as log;
use quoin_node::founding::BlankNode;
use quoin_node::startup::{StartCase, StartStep};

use super::context::BootContext;
use super::error::BootError;
use super::{blank, waiting};

/// Sets the member's files aside if it has the marker, and returns whether it did. Fails if the
/// member cannot rejoin its former cluster.
pub(super) fn resolve(context: &BootContext<'_>) -> Result<bool, BootError> {
    let BootContext { config, dir, .. } = *context;
    let fs = context.fs.as_ref();
    let overview = Overview::read(fs, dir)?;
    if !overview.has(Marker::Conceded) {
        return Ok(false);
    }

    // A node without data has nothing to keep from serving.
    if !overview.has_run() {
        end_concession(fs, dir)?;
        return Ok(false);
    }

    let node = BlankNode {
        rule: BlankRule::Forbidden,
        needs_quorum: true,
        peer_urls: url_strings(&config.initial_advertise_peer_urls),
        planned: None,
        peers: join::seed_urls(config).into_iter().map(|url| vec![url]).collect(),
    };
    let rival = concession(fs, dir).ok().flatten().map_or(HistoryId::UNKNOWN, |[_, rival]| rival);
    let member = WaitingMember::new(StartCase::Conceded { node, rival });
    if let StartStep::Refuse(reason) = waiting::for_step(context, &member)? {
        return Err(BootError::Bootstrap(reason));
    }

    blank::check_discardable(dir)?;
    log::warn!("the cluster that this member was forced out of still works; rejoining");
    discard_history(fs, dir)?;
    set_aside_if_removed(fs, dir, false)?;
    end_concession(fs, dir)?;
    Ok(true)
}
