//! `witness set`, `witness remove` and `witness status`.

use std::time::Duration;

use quoin_api::etcdserverpb::Member;
use quoin_api::quoinpb::WitnessStatusResponse;
use quoin_api::quoinpb::witness_status_response::State;
use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_client::{Client, Code, Error};
use quoin_gocompat::{UrlParts, escape_controls, one_line};
use tokio::time::{sleep, timeout};

use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;
use crate::printer::json::JsonObjectBuilder;
use crate::printer::rows::Rows;
use crate::target;

const SET: CtlCommand = CtlCommand {
    arguments: "<url>",
    short: "Adds or replaces the witness",
    long: "Adds or replaces the witness. The URL is s3://bucket/path, or that of an\n\
           `etcd witness` server. The member tests the store first.\n\n\
           $ witness set https://10.0.0.3:2381\n",
    ..CtlCommand::new("set", CtlAction::WitnessSet)
};

const REMOVE: CtlCommand = CtlCommand {
    short: "Removes the witness",
    ..CtlCommand::new("remove", CtlAction::WitnessRemove)
};

const STATUS: CtlCommand = CtlCommand {
    short: "Shows the state of the witness, even without a quorum",
    ..CtlCommand::new("status", CtlAction::WitnessStatus)
};

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    short: "Manages the witness, which lets half of the voters continue (not in etcd)",
    group: group::CLUSTER,
    subcommands: &[REMOVE, SET, STATUS],
    exact_match_only: true,
    ..CtlCommand::new("witness", CtlAction::Group)
};

/// The default timeout of `set`. It exceeds the member's limit for testing a store, so that the
/// user sees why a store does not respond.
const SET_TIMEOUT: Duration = Duration::from_secs(70);
/// How long `set` waits for the witness to become ready.
const READY_WAIT: Duration = Duration::from_secs(10);
const READY_POLL: Duration = Duration::from_millis(100);

const REMOVED: &str = "Witness removed\n";
const FLAG_NOTE: &str = "Note: a member that restarts with --witness adds the witness again. \
    Remove that flag from all members.\n";
const NOT_READY: &str = "Warning: the witness is set but not ready yet. Run `etcdctl witness \
    status` before you rely on it.\n";
const NO_TLS: &str = "Warning: the witness has no TLS. Anyone who can reach it can make the \
    cluster lose writes.\n";
const UNSUPPORTED: &str = "this endpoint does not support a witness: it is an etcd, an older \
    quoin or a gRPC proxy. Set --endpoints to a quoin member";

pub(super) async fn set(invocation: &CtlInvocation) -> Result<(), Exit> {
    let [url] = &invocation.arguments[..] else {
        return Err(Exit::bad_arguments("witness set command needs one URL"));
    };
    let url = String::from_utf8(url.clone()).map_err(Exit::bad_arguments)?;
    let (globals, is_json) = read_globals(invocation).await?;
    let client = globals.silent_client_with_timeout(SET_TIMEOUT).await?;
    client.witness_set(url.clone()).await.map_err(failure)?;
    if UrlParts::split(&url).is_ok_and(|parts| parts.scheme == "http") {
        output::eprint(NO_TLS);
    }

    let status = wait_until_ready(&client, url).await;
    if !is_settled(&status) {
        output::eprint(&target::aim(NOT_READY));
    }
    print(&status, is_json)
}

pub(super) async fn remove(invocation: &CtlInvocation) -> Result<(), Exit> {
    if !invocation.arguments.is_empty() {
        return Err(Exit::bad_arguments("witness remove command accepts no arguments"));
    }
    let (globals, is_json) = read_globals(invocation).await?;
    globals.silent_client().await?.witness_remove().await.map_err(failure)?;
    output::print(&if is_json { json(&WitnessStatusResponse::default()) } else { REMOVED.into() })?;
    output::eprint(FLAG_NOTE);
    Ok(())
}

pub(super) async fn status(invocation: &CtlInvocation) -> Result<(), Exit> {
    if !invocation.arguments.is_empty() {
        return Err(Exit::bad_arguments("witness status command accepts no arguments"));
    }
    let (globals, is_json) = read_globals(invocation).await?;
    let status = globals.any_status_client().await?.witness_status().await.map_err(failure)?;
    print(&status, is_json)
}

/// Returns the global flags, and whether they select JSON. Fails for an unsupported format.
async fn read_globals(invocation: &CtlInvocation) -> Result<(Globals, bool), Exit> {
    let globals = Globals::read(invocation).await?;
    let is_json = Rows::new("witness", globals.printer)?.is_json;
    Ok((globals, is_json))
}

/// Returns the latest status of the witness at `url`. Ignores errors, because the change has
/// already committed.
async fn wait_until_ready(client: &Client, url: String) -> WitnessStatusResponse {
    let state = State::Pending.into();
    let mut latest = WitnessStatusResponse { url, state, ..WitnessStatusResponse::default() };
    let poll = async {
        loop {
            // Another endpoint may not have applied the change yet.
            if let Some(status) =
                client.witness_status().await.ok().filter(|it| it.url == latest.url)
            {
                latest = status;
            }
            if is_settled(&latest) {
                return;
            }
            sleep(READY_POLL).await;
        }
    };
    timeout(READY_WAIT, poll).await.ok();
    latest
}

fn is_settled(status: &WitnessStatusResponse) -> bool {
    matches!(status.state(), State::Ready | State::Unused)
}

fn failure(error: Error) -> Exit {
    match error {
        Error::Status { code: Code::Unimplemented, .. } => Exit::failure(UNSUPPORTED),
        Error::Status { code: Code::FailedPrecondition, message } => Exit::failure(message),
        other => rpc_error(other),
    }
}

fn print(status: &WitnessStatusResponse, is_json: bool) -> Result<(), Exit> {
    output::print(&if is_json { json(status) } else { text(status) })
}

fn text(status: &WitnessStatusResponse) -> String {
    if status.state() == State::None {
        return "The cluster has no witness\n".to_owned();
    }
    let url = one_line(status.url.as_bytes());
    let mut text = format!("URL: {url}\nState: {}\n", state_name(status));
    if status.state() == State::Unused {
        text += "The number of voters is odd, so the witness is not used until it is even.\n";
    } else if !status.error.is_empty() {
        text += &format!("Error: {}\n", escape_controls(status.error.as_bytes()));
    }
    if !status.excluded.is_empty() {
        let names: Vec<String> = status.excluded.iter().map(member_name).collect();
        text += &format!("Excluded: {}\n", names.join(", "));
        text += "New writes are on only half of the voters until an excluded member catches up.\n";
    }
    text
}

fn json(status: &WitnessStatusResponse) -> String {
    let excluded = status.excluded.iter().map(|member| {
        JsonObjectBuilder::new().text("id", &format!("{:x}", member.id)).text("name", &member.name)
    });
    let object = JsonObjectBuilder::new()
        .text("url", &status.url)
        .text("state", &state_name(status))
        .text("error", &status.error)
        .list("excluded", excluded.map(JsonObjectBuilder::end).collect())
        .with("reduced_redundancy", &(!status.excluded.is_empty()).to_string());
    object.end() + "\n"
}

fn state_name(status: &WitnessStatusResponse) -> String {
    status.state().as_str_name().to_ascii_lowercase()
}

/// Returns the member's name, or its ID if it has never started.
fn member_name(member: &Member) -> String {
    if member.name.is_empty() {
        format!("{:x}", member.id)
    } else {
        one_line(member.name.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(state: State, error: &str) -> WitnessStatusResponse {
        let (url, error) = ("s3://b".to_owned(), error.to_owned());
        WitnessStatusResponse { url, state: state.into(), error, ..Default::default() }
    }

    #[test]
    fn each_state_is_described() {
        let none = WitnessStatusResponse::default();
        assert_eq!(text(&none), "The cluster has no witness\n");
        assert_eq!(json(&none), "{\"state\":\"none\",\"reduced_redundancy\":false}\n");
        assert_eq!(text(&response(State::Ready, "")), "URL: s3://b\nState: ready\n");
        assert_eq!(
            text(&response(State::Unreachable, "refused")),
            "URL: s3://b\nState: unreachable\nError: refused\n"
        );
        let unused = text(&response(State::Unused, "odd"));
        assert!(unused.contains("voters is odd") && !unused.contains("Error"), "{unused}");
    }

    #[test]
    fn excluded_members_are_named() {
        let member = |id, name: &str| Member { id, name: name.to_owned(), ..Member::default() };
        let excluded = vec![member(10, "m2"), member(11, "")];
        let status = WitnessStatusResponse { excluded, ..response(State::Ready, "") };
        assert!(text(&status).contains("\nExcluded: m2, b\nNew writes are on only half of"));
        let expected =
            r#""excluded":[{"id":"a","name":"m2"},{"id":"b"}],"reduced_redundancy":true"#;
        assert!(json(&status).contains(expected));
    }
}
