//! `defrag`: defragments the endpoints one at a time.
//!
//! A failure on one endpoint does not stop the others, but sets the exit code.

use std::time::Instant;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_cli::progress::{Measure, ProgressGuard};
use quoin_gocompat::GoDuration;

use super::endpoint::endpoints;
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::connect_error;
use crate::globals::Globals;

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    short: "Erases compacted values from the files of the given endpoints",
    group: group::CLUSTER,
    flags: &[Flag::text("data-dir", "run `etcdutl defrag` on this directory instead")],
    shared_flags: &[Flag::bool("cluster", "use the endpoints of all cluster members")],
    ..CtlCommand::new("defrag", CtlAction::Defrag)
};

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let globals = Globals::read(invocation).await?;

    let mut failed = false;
    for endpoint in endpoints(&globals).await? {
        let client = globals
            .client_of(vec![endpoint.clone()], "etcd-client")
            .await
            .map_err(connect_error)?;

        let _progress = ProgressGuard::start("defragmenting", Measure::Time);
        let start = Instant::now();
        let result = client.defragment(&endpoint).await;
        let took = GoDuration::from(start.elapsed());

        match result {
            Ok(_) => {
                let what = "Finished defragmenting etcd member";
                output::print(&format!("{what}[{endpoint}]. took {took}\n"))?;
            }
            Err(error) => {
                let what = "Failed to defragment etcd member";
                output::eprint(&format!("{what}[{endpoint}]. took {took}. ({error})\n"));
                failed = true;
            }
        }
    }

    if failed {
        crate::v2::cause::report().await;
        return Err(Exit::silent());
    }
    Ok(())
}
