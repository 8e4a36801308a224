//! `member add`, `remove`, `update`, `list` and `promote`: manage cluster membership.

pub(super) mod name;
mod replace;
pub(crate) mod variables;

use quoin_api::etcdserverpb::{Member, MemberAddRequest, MemberUpdateRequest};
use quoin_api::replica::is_replica_id;
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, Flag};
use quoin_cli::{output, progress};
use quoin_gocompat::{NumberError, Url};

use self::variables::{MemberSetting, config_keys, variables};
use super::get::is_serializable;
use super::user::single_argument;
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;
use crate::printer::CtlFormat;
use crate::printer::member::{MemberChangeOutput, MemberChangeResult};
use crate::target;

static FLAGS: &[Flag] =
    &[Flag::text("consistency", "read consistency: l (linearizable) or s (serializable)")
        .with_default("l")];

const NO_MEMBER: &str = "member ID is not provided";

const HELP: &str = "\
Lists the members of the cluster.

The simple format prints one line per member, with these comma-separated columns: ID, status
(started or unstarted), name, peer URLs, client URLs, is learner.
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    short: "Manages cluster members (see `etcdctl member --help`)",
    long: "Manages cluster members",
    group: group::CLUSTER,
    subcommands: &[
        CtlCommand {
            arguments: "<memberName> [options]",
            short: "Adds a member and prints the settings to start it with",
            flags: &[
                Flag::text("peer-urls", "comma-separated peer URLs of the new member"),
                Flag::bool("learner", "add the member as a non-voting learner"),
                Flag::bool("read-replica", "add a member that serves clients but never votes"),
            ],
            ..CtlCommand::new("add", CtlAction::MemberAdd)
        },
        CtlCommand {
            arguments: "<memberName|memberID>",
            short: "Removes a member from the cluster",
            ..CtlCommand::new("remove", CtlAction::MemberRemove)
        },
        CtlCommand {
            arguments: "<memberName|memberID> [options]",
            short: "Updates a member's peer URLs",
            flags: &[Flag::text("peer-urls", "comma-separated new peer URLs")],
            ..CtlCommand::new("update", CtlAction::MemberUpdate)
        },
        CtlCommand {
            short: "Lists the members of the cluster",
            long: HELP,
            flags: FLAGS,
            ..CtlCommand::new("list", CtlAction::MemberList)
        },
        CtlCommand {
            arguments: "<memberName|memberID>",
            short: "Promotes a learner to a voting member",
            ..CtlCommand::new("promote", CtlAction::MemberPromote)
        },
        replace::COMMAND,
    ],
    ..CtlCommand::new("member", CtlAction::Group)
};

pub(super) async fn list(invocation: &CtlInvocation) -> Result<(), Exit> {
    let linearizable = !is_serializable(&invocation.flags)?;
    let globals = Globals::read(invocation).await?;
    let client = globals.client().await?;
    let response = client.member_list(linearizable).await.map_err(rpc_error)?;
    output::with(|output| globals.printer.print(output, &response))?;

    let is_for_reading = matches!(globals.printer.format, CtlFormat::Simple | CtlFormat::Table);
    if is_for_reading
        && progress::is_interactive()
        && let Ok(status) = client.without_observer().any_status().await
    {
        let leader = response.members.iter().find(|member| member.id == status.leader);
        let name = leader.map_or("none", |leader| &leader.name);
        output::eprint(&format!("Leader: {}\n", quoin_gocompat::one_line(name.as_bytes())));
    }
    Ok(())
}

pub(super) async fn add(invocation: &CtlInvocation) -> Result<(), Exit> {
    let name = match invocation.arguments.as_slice() {
        [] => return Err(Exit::bad_arguments("member name not provided")),
        [name] => String::from_utf8_lossy(name).into_owned(),
        many => return Err(Exit::bad_arguments(too_many(many))),
    };
    let urls = peer_urls(invocation)?;
    let globals = Globals::read(invocation).await?;
    let client = globals.client().await?;
    let peer_ur_ls = checked(&urls)?;
    let (is_learner, is_replica) =
        (invocation.flags.bool("learner"), invocation.flags.bool("read-replica"));
    let response = match is_replica {
        true => client.member_add_replica(peer_ur_ls).await,
        false => client.member_add(MemberAddRequest { peer_ur_ls, is_learner }).await,
    };
    let response = response.map_err(rpc_error)?;
    let new = response.member.as_ref().map_or(0, |member| member.id);
    if is_replica && !is_replica_id(new) {
        return Err(Exit::failure(format!(
            "the endpoint does not support read replicas and added a learner; undo that with \
             '{}'",
            target::command(&format!("member remove {new:x}"))
        )));
    }
    let settings = settings(&name, &urls, new, &response.members);
    let added = MemberChangeResult { id: new, change: MemberChangeOutput::Added(response) };
    output::with(|output| globals.printer.print(output, &added))?;
    if globals.printer.format != CtlFormat::Simple {
        return Ok(());
    }

    output::print(&format!("\n{}", variables(&settings)))?;
    if progress::is_interactive() {
        output::eprint(&format!("\n{}\n", config_keys(&settings)));
    }
    Ok(())
}

/// Builds the "too many arguments" message. For each URL argument it suggests `--peer-urls`, which
/// the user probably forgot.
fn too_many(arguments: &[Argument]) -> String {
    let texts = arguments.iter().map(|argument| String::from_utf8_lossy(argument));
    let urls = texts.filter(|text| text.to_lowercase().starts_with("http"));
    let hints = urls.map(|url| format!(", did you mean --peer-urls={url}"));
    format!("too many arguments{}", hints.collect::<String>())
}

/// Returns the settings that the new member must start with.
fn settings(name: &str, urls: &str, new: u64, members: &[Member]) -> Vec<MemberSetting> {
    let pairs = members.iter().flat_map(|member| {
        let name = if member.id == new { name } else { &member.name };
        member.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
    });
    let mut settings = vec![
        ("name", name.to_owned()),
        ("initial-cluster", pairs.collect::<Vec<String>>().join(",")),
        ("initial-advertise-peer-urls", urls.to_owned()),
        ("initial-cluster-state", "existing".to_owned()),
    ];
    if is_replica_id(new) {
        settings.push(("read-replica", "true".to_owned()));
    }
    settings
}

pub(super) async fn remove(invocation: &CtlInvocation) -> Result<(), Exit> {
    let member = single_argument(&invocation.arguments, NO_MEMBER)?;
    let globals = Globals::read(invocation).await?;
    let client = globals.client().await?;
    let id = name::resolve(&client, &member, bad_id).await?;
    let response = client.member_remove(id).await.map_err(rpc_error)?;
    let changed = MemberChangeResult { id, change: MemberChangeOutput::Removed(response) };
    output::with(|output| globals.printer.print(output, &changed))
}

pub(super) async fn update(invocation: &CtlInvocation) -> Result<(), Exit> {
    let member = single_argument(&invocation.arguments, NO_MEMBER)?;
    let urls = peer_urls(invocation)?;
    let globals = Globals::read(invocation).await?;
    let client = globals.client().await?;
    let peer_ur_ls = checked(&urls)?;
    let id = name::resolve(&client, &member, bad_id).await?;
    let request = MemberUpdateRequest { id, peer_ur_ls };
    let response = client.member_update(request).await.map_err(rpc_error)?;
    let changed = MemberChangeResult { id, change: MemberChangeOutput::Updated(response) };
    output::with(|output| globals.printer.print(output, &changed))
}

pub(super) async fn promote(invocation: &CtlInvocation) -> Result<(), Exit> {
    let member = single_argument(&invocation.arguments, NO_MEMBER)?;
    let globals = Globals::read(invocation).await?;
    let client = globals.client().await?;
    let id = name::resolve(&client, &member, bad_id).await?;
    let response = client.member_promote(id).await.map_err(rpc_error)?;
    let changed = MemberChangeResult { id, change: MemberChangeOutput::Promoted(response) };
    output::with(|output| globals.printer.print(output, &changed))
}

fn bad_id(error: &NumberError) -> Exit {
    Exit::bad_arguments(format!("bad member ID arg ({error}), expecting ID in Hex"))
}

fn peer_urls(invocation: &CtlInvocation) -> Result<String, Exit> {
    let urls = invocation.flags.text("peer-urls");
    if urls.is_empty() {
        return Err(Exit::bad_arguments("member peer urls not provided"));
    }
    Ok(urls)
}

/// Validates and splits a comma-separated URL list. As in etcd's client, invalid URLs fail before
/// any request is sent.
fn checked(urls: &str) -> Result<Vec<String>, Exit> {
    Url::parse_list(urls).map_err(Exit::failure)?;
    Ok(urls.split(',').map(str::to_owned).collect())
}

pub(super) async fn replace(invocation: &CtlInvocation) -> Result<(), Exit> {
    replace::run(invocation).await
}
