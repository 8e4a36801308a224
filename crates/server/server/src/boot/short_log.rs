//! Makes a member whose log has lost its end wait for the other voters at startup.
//!
//! See `quoin_datadir::short_log` for the rule.

use quoin_cluster::short_log::{ShortLogMember, ShortLogOutcome};
use quoin_datadir::short_log::ShortLog;
use quoin_log as log;

use super::context::BootContext;
use super::error::BootError;
use super::waiting;

/// Waits until a quorum needs the member or can spare it. Returns `None` if neither happens.
pub(super) fn wait(
    context: &BootContext<'_>,
    log: ShortLog,
) -> Result<Option<ShortLogOutcome>, BootError> {
    let member = ShortLogMember::new(log);
    let reason = waiting::because("its log has lost entries, which the other voters may have");
    let decision = member.wait(context.dialer());
    let outcome = waiting::wait(context, Some(member.handler()), reason, decision)?;

    if let Err(reason) = &outcome {
        log::error!("cannot rebuild this member from its peers", "error" => reason);
    }
    Ok(outcome.ok())
}
