//! `console`: the web console for a remote cluster. The crate `quoin-console` serves it.

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_console::{ConsoleEndpoint, ConsoleSettings, RemoteConsole};
use quoin_socket::BoundSocket;

use super::metric;
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::globals::Globals;
use crate::target::without_user;

static FLAGS: &[Flag] = &[
    Flag::text("listen", "address to listen on (port 0 picks a free port)")
        .with_default("127.0.0.1:0"),
    Flag::bool("writable", "allow changing keys, leases, users, roles and limits"),
];

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "[options]",
    short: "Serves a web console for the cluster and prints its URL",
    group: group::INSPECTION,
    flags: FLAGS,
    exact_match_only: true,
    ..CtlCommand::new("console", CtlAction::Console)
};

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    if !invocation.arguments.is_empty() {
        return Err(Exit::bad_arguments("console command accepts no arguments"));
    }

    let globals = Globals::read(invocation).await?;
    // Connect first, so that a wrong password or certificate file fails as in any other command.
    // The console must also start without a quorum, which is when it is needed most.
    globals.any_status_client().await?;

    let endpoint = |address: &String| ConsoleEndpoint {
        address: address.clone(),
        label: without_user(address),
        metrics_url: metric::url(address, globals.tls().as_ref()),
    };
    let endpoints: Vec<ConsoleEndpoint> = globals.endpoints.iter().map(endpoint).collect();
    let settings = ConsoleSettings {
        writable: globals.flags.bool("writable"),
        cluster: globals.target.cluster.clone(),
        context: globals.context.clone().unwrap_or_default(),
        identity: globals.target.identity.clone(),
        target: Some(globals.target.ctl.clone()),
        command: globals.target.ctl.command(""),
        ..ConsoleSettings::default()
    };
    let remote = RemoteConsole::new(&endpoints, &globals.options, settings)?;

    let listen = globals.flags.text("listen");
    let listener = BoundSocket::tcp(&listen).and_then(BoundSocket::attach_tcp);
    let listener =
        listener.map_err(|error| Exit::failure(format!("--listen={listen}: {error}")))?;

    let address = listener.local_addr()?;
    if !address.ip().is_loopback() {
        output::eprint("Warning: the console has no TLS; prefer loopback and an SSH tunnel.\n");
    }
    output::eprint("Open this link. Anyone who has it can act with your credentials.\n");
    output::print(&format!("{}\n", remote.link(address)))?;
    match remote.serve(listener).await {}
}
