//! `diagnose`: what is wrong with a cluster, why, and what mends it.
//!
//! Everything is looked at at the same time, and nothing for long, so that members which are down
//! or hang keep the others from nothing.
//!
//! Not here: what is a fault, and in which order faults are told (the crate `quoin-diagnose`).

mod cluster;
mod member;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_client::Validity;
use quoin_diagnose::{Certificate, Diagnosis};

use crate::action::{Action, Command, Invocation, group};
use crate::globals::Globals;
use crate::printer::rows::Rows;

static FLAGS: &[Flag] =
    &[Flag::text("bundle", "write what was seen into a file for a bug report, without values")];

const HELP: &str = "\
Says what is wrong with the cluster, why it thinks so, and what mends it.

The first thing to mend comes first. All members are looked at, within ten seconds: whether they
answer, their versions and clocks, disks and networks, space and alarms, slow and failing requests,
large values, hot keys, history, leases, watchers, certificates and backups. Nothing is changed.

The exit code is 0 if nobody has to do anything, and 1 otherwise.

$ diagnose
3 of 3 members answer, 1240 keys, 2.4 MB of 2.1 GB
nothing is wrong
";

pub(crate) const COMMAND: Command = Command {
    arguments: "[options]",
    short: "Says what is wrong with the cluster, and what mends it",
    long: HELP,
    group: group::LOOKING,
    flags: FLAGS,
    needs_whole_name: true,
    ..Command::new("diagnose", Action::Diagnose)
};

/// How long one call may take.
const CALL: Duration = Duration::from_secs(3);
/// How long it may take to look at one member, or at what the cluster holds.
const WHOLE: Duration = Duration::from_millis(6500);
/// For how long counters are compared, and writes watched.
const WINDOW: Duration = Duration::from_secs(2);

pub(super) async fn run(invocation: &Invocation) -> Result<(), Exit> {
    if !invocation.arguments.is_empty() {
        return Err(Exit::bad_arguments("diagnose command accepts no arguments"));
    }
    let globals = Globals::read(invocation).await?;
    let form = Rows::new("findings", globals.printer)?;
    let diagnosis = Diagnosis::new(cluster::observe(&globals).await);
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

/// The time as servers and certificates tell it.
fn seconds(time: SystemTime) -> f64 {
    time.duration_since(UNIX_EPOCH).map_or(0.0, |since| since.as_secs_f64())
}

fn certificate(holder: String, validity: Validity) -> Certificate {
    let (begins, ends) = (seconds(validity.begins) as u64, seconds(validity.ends) as u64);
    Certificate { holder, begins, ends }
}

/// An endpoint without the name and the password that a URL may have.
pub(super) fn without_user(endpoint: &str) -> String {
    let (scheme, rest) = endpoint.split_once("://").unwrap_or(("", endpoint));
    let host = rest.rsplit_once('@').map_or(rest, |(_, host)| host);
    if scheme.is_empty() { host.to_owned() } else { format!("{scheme}://{host}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_in_urls_are_not_shown() {
        assert_eq!(without_user("http://bob:secret@h:1"), "http://h:1");
        assert_eq!(without_user("h:1"), "h:1");
    }
}
