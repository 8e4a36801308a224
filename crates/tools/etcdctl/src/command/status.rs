//! `status`: shows the members and the health of the cluster on one screen.
//!
//! The survey and the verdict are those of `diagnose`. `report` formats them.

mod report;
#[cfg(test)]
pub(super) mod tests;

use std::time::{SystemTime, UNIX_EPOCH};

use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_diagnose::Diagnosis;

use super::survey::survey_listed;
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::globals::Globals;
use crate::printer::CtlFormat;
use crate::printer::rows::Rows;

const HELP: &str = "\
Shows the members, the quorum, the witness and the alarms.

One endpoint is enough, and no quorum is needed. LAG is the number of committed entries that a
member has not applied. BACKUP is the age of the member's continuous backup.

The exit code is 0 if all members respond and follow a leader, every voter could take over, all
nodes have one history, no alarm is active, and every voter can write the witness, if one is in use.
It is 2 if no endpoint returns a status, and 1 otherwise.

$ status
NAME  ROLE      LAG    SIZE  VERSION      BACKUP
m1    leader      0  2.4 MB  quoin 1.0.0  4s ago
m2    follower    0  2.4 MB  quoin 1.0.0  -
m3    follower    2  2.5 MB  etcd 3.7.1   -

Quorum:   ok, 3 of 3 voters up, tolerates 1 failure
Alarms:   none
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    short: "Shows the members and the health of the cluster",
    long: HELP,
    group: group::INSPECTION,
    exact_match_only: true,
    ..CtlCommand::new("status", CtlAction::Status)
};

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    if !invocation.arguments.is_empty() {
        return Err(Exit::bad_arguments("status command accepts no arguments"));
    }
    let globals = Globals::read(invocation).await?;
    let is_table = globals.printer.format == CtlFormat::Table;
    let is_json = !is_table && Rows::new("members", globals.printer)?.is_json;
    if !is_json {
        globals.target.announce();
    }
    let diagnosis = Diagnosis::new(survey_listed(&globals).await?.observed);
    if let Some(Ok(history)) = diagnosis.observed().history.as_deref().map(str::parse) {
        globals.note_history(history);
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    let format = if is_json { report::json } else { report::text };
    output::print(&format(&diagnosis, now_ms))?;
    if diagnosis.is_cluster_healthy() { Ok(()) } else { Err(Exit::silent()) }
}
