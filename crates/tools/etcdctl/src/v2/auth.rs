//! `auth enable` and `auth disable`.

use quoin_cli::exit::Exit;
use quoin_cli::output;

use super::command_line::V2Invocation;
use super::fail;
use super::user::client;

pub(super) async fn run(invocation: &V2Invocation, enable: bool) -> Result<(), Exit> {
    if !invocation.arguments.is_empty() {
        return Err(fail::plain("No arguments accepted"));
    }
    let (globals, mut client) = client(invocation).await?;
    client.enable_auth(enable, globals.deadline()).await.map_err(fail::request)?;
    let word = if enable { "Enabled" } else { "Disabled" };
    output::print(&format!("Authentication {word}\n"))
}
