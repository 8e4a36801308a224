//! Restarts a running member for its rebuild, and cleans up after one.
//!
//! `quoin_node::life` decides when, and `quoin_datadir::rebuild` has the rebuild itself.

use quoin_datadir::rebuild::end_rebuild_alarm;
use quoin_log as log;
use quoin_node::life::{RebuildBlock, RebuildCause};
use quoin_runtime::{Halted, restart_for_rebuild};

use crate::Peers;
use crate::integrity::corruption::{clear_alarm, has_alarm};

/// Restarts the member to be rebuilt. Returns only in an embedded member, which halts instead.
pub(crate) fn restart(peers: &Peers, cause: RebuildCause) {
    let Halted = restart_for_rebuild(peers.fs.as_ref(), &peers.dir, &reason(peers, cause));
}

/// Logs why a member that needs a rebuild keeps running on its files.
pub(crate) fn log_block(peers: &Peers, cause: RebuildCause, block: RebuildBlock) {
    let reason = reason(peers, cause);
    match block {
        RebuildBlock::Immovable => {
            log::error!("found corruption; replace this member", "error" => reason);
        }
        RebuildBlock::NoRoom(missing_bytes) => {
            log::error!("found corruption; the affected data is not served, and the disk has no \
                room for a rebuild", "error" => reason, "missing-bytes" => missing_bytes,
                "kept-bytes" => peers.budget.kept_bytes());
        }
        RebuildBlock::TooManyKept => {
            log::error!(
                "this member is not rebuilt for its v2 store until its kept files are deleted"
            );
        }
        RebuildBlock::NoQuorum => {
            log::error!("found corruption; the affected data is not served, and the other members \
                have no quorum without this member", "error" => reason);
        }
    }
}

/// Clears the CORRUPT alarm raised for this member before its rebuild. All of its data now comes
/// from its peers, so it is consistent with them. Returns false if the caller should retry.
pub(crate) async fn clear_rebuild_alarm(peers: &Peers) -> bool {
    let Peers { member, fs, dir, .. } = peers;
    // Catch up first: the entry that raised the alarm may not be applied locally yet.
    if member.linearize().await.is_err() {
        return false;
    }
    if has_alarm(member, member.id) && !clear_alarm(member, member.id).await {
        return false;
    }

    if let Err(error) = end_rebuild_alarm(fs.as_ref(), dir) {
        log::warn!("failed to remove the rebuild marker", "error" => error.to_string());
    }
    true
}

fn reason(peers: &Peers, cause: RebuildCause) -> String {
    match cause {
        RebuildCause::Corrupt => peers.member.corruption.found().unwrap_or_default(),
        RebuildCause::Diverged(index) => {
            format!("the state after entry {index} differs from that of the majority of members")
        }
        RebuildCause::StaleV2 => "the v2 store is stale".to_owned(),
    }
}
