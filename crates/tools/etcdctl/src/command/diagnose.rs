//! `diagnose`: reports a cluster's problems with their evidence and fixes.
//!
//! The command takes the same survey as `status`. It then samples the members that responded
//! (`member`) and inspects the data (`data`), all at once. The `quoin-diagnose` crate turns the
//! observations into ranked findings.

mod data;
mod member;

use std::time::Duration;

use futures_util::future::join_all;
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_client::certificate_of_file;
use quoin_diagnose::{Diagnosis, Observed};
use tokio::time::{Instant, timeout_at};

use super::survey::{REQUEST_TIMEOUT, Survey, survey};
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::globals::Globals;
use crate::printer::rows::Rows;

static FLAGS: &[Flag] =
    &[Flag::text("bundle", "write the observations, without values, to a file for a bug report")];

const HELP: &str = "\
Finds problems in the cluster, shows the evidence, and suggests fixes.

The command checks all members within 11 seconds and lists the most urgent problem first. It covers
reachability, versions, clocks, disks, networks, space, alarms, slow and failing requests, large
values, hot keys, history, leases, watchers, certificates and backups. It changes nothing.

Without a quorum, it names the member that has the newest data.

The exit code is 0 if no action is needed, and 1 otherwise. Advice and notes do not change it. The
verdict on the cluster's health is that of `status`.

$ diagnose
3 of 3 members responding, 1240 keys, 2.4 MB of 2.1 GB
no problems found
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "[options]",
    short: "Finds problems in the cluster and suggests fixes",
    long: HELP,
    group: group::INSPECTION,
    flags: FLAGS,
    exact_match_only: true,
    ..CtlCommand::new("diagnose", CtlAction::Diagnose)
};

/// The time for the survey and the samples together.
const TIME_MAX: Duration = Duration::from_millis(10_500);
/// The maximum number of members to sample.
const SAMPLED_MAX: usize = 32;
/// The sampling window for metric counters and watched writes.
const SAMPLE_WINDOW: Duration = Duration::from_secs(2);

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    if !invocation.arguments.is_empty() {
        return Err(Exit::bad_arguments("diagnose command accepts no arguments"));
    }

    let globals = Globals::read(invocation).await?;
    let form = Rows::new("findings", globals.printer)?;
    if !form.is_json {
        globals.target.announce();
    }

    let diagnosis = Diagnosis::new(observe(&globals).await?);
    match form.is_json {
        true => output::print(&format!("{}\n", diagnosis.json()))?,
        false => output::print(&diagnosis.to_string())?,
    }

    let bundle = invocation.flags.text("bundle");
    if !bundle.is_empty() {
        let text = diagnosis.bundle(env!("CARGO_PKG_VERSION"));
        let written = std::fs::write(&bundle, text + "\n");
        written.map_err(|error| Exit::failure(format!("{bundle}: {error}")))?;
    }

    if diagnosis.is_healthy() { Ok(()) } else { Err(Exit::silent()) }
}

async fn observe(globals: &Globals) -> Result<Observed, Exit> {
    let deadline = Instant::now() + TIME_MAX;
    let Survey { mut observed, links, .. } = survey(globals, REQUEST_TIMEOUT).await?;

    let own = globals.flags.text("cert");
    let validity = certificate_of_file(&own).ok();
    observed.certificates.extend(validity.map(|validity| member::certificate(own, validity)));

    // On a timeout, the partial observations remain.
    let mut members = std::mem::take(&mut observed.members);
    let endpoints = members.iter().flat_map(|member| member.given_endpoints.clone()).collect();
    let samples = members.iter_mut().take(SAMPLED_MAX).map(|member| {
        let link = links.get(&member.id);
        timeout_at(deadline, member::sample(globals, member, link))
    });
    tokio::join!(join_all(samples), data::inspect(globals, endpoints, &mut observed, deadline));
    observed.members = members;
    Ok(observed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::survey::DIAL_TIMEOUT;
    use crate::target::without_user;

    #[test]
    fn passwords_in_urls_are_not_shown() {
        assert_eq!(without_user("http://bob:secret@h:1"), "http://h:1");
        assert_eq!(without_user("h:1"), "h:1");
    }

    #[test]
    fn timeouts_add_up_to_the_documented_limit() {
        assert!(2 * (DIAL_TIMEOUT + REQUEST_TIMEOUT) < TIME_MAX);
        assert!(TIME_MAX < Duration::from_secs(11));
    }
}
