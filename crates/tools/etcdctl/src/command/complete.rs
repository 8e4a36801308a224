//! `__complete`: finds the keys, members, users, roles or contexts that continue a command line.
//!
//! The scripts of `quoin_cli::completion` call it, and that module defines the protocol.
//!
//! Invariants:
//! - It never prompts, writes nothing to the cluster, and stops waiting after [`TIME_MAX`].
//! - Names are untrusted. One with a control character or invalid UTF-8 is never offered, and one
//!   that starts with a dash is not offered where it would be a flag.

mod line;

use std::time::Duration;

use quoin_api::etcdserverpb::{AuthRoleListRequest, AuthUserListRequest};
use quoin_cli::exit::Exit;
use quoin_cli::flags::{self, Argument, ParsedArgs};
use quoin_cli::{completion, output, tree};
use quoin_gocompat::one_line;

use super::list::Listing;
use crate::action::{CtlAction, CtlCommand, CtlInvocation};
use crate::context::{self, ContextFile, NO_CONTEXT};
use crate::errors::rpc_error;
use crate::globals::Globals;
use line::TypedLine;

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "-- <line> [bash word]",
    short: "Prints completions for a shell script",
    exact_match_only: true,
    ..CtlCommand::new(completion::VALUES_COMMAND, CtlAction::Complete)
};

const TIME_MAX: Duration = Duration::from_secs(1);
/// No further page of keys is read once there are this many candidates.
const KEYS_MAX: usize = 500;

/// The kind of thing that a word names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NameKind {
    Key,
    Member,
    User,
    Role,
    Permission,
    Context,
    ContextOrNone,
}

/// The word at the cursor, and the command before it.
struct CompletionTarget {
    kind: NameKind,
    /// The `--flag=` at the start of the word, if any.
    flag: String,
    /// Whether a word that starts with a dash would be read as a flag.
    may_be_flag: bool,
    invocation: CtlInvocation,
}

/// The names found so far.
#[derive(Default)]
struct Candidates {
    /// Each name, and whether it is a whole word rather than a directory.
    names: Vec<(Argument, bool)>,
    /// Whether more names may exist.
    is_partial: bool,
}

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let argument = |index: usize| str::from_utf8(invocation.arguments.get(index)?).ok();
    let line = argument(0).and_then(|line| TypedLine::parse(line, context::variable));
    let line = line.ok_or_else(Exit::silent)?;
    let target = target(invocation.path[0], &line).ok_or_else(Exit::silent)?;

    let typed = &line.last[target.flag.len()..];
    let mut found = Candidates::default();
    // After an error or a timeout, offer what has been found.
    tokio::time::timeout(TIME_MAX, collect(&target, typed, &mut found)).await.ok();
    if found.is_partial {
        // The shell inserts the common prefix of all candidates, which unread keys may not share.
        found.names.insert(0, (typed.into(), false));
    }

    output::print(&render(found, &target, &line, argument(1)))
}

/// Formats the candidates that are safe to offer, one per line.
///
/// With `start`, each line is `start` followed by the rest of the candidate in the shell's quoting.
fn render(
    found: Candidates,
    target: &CompletionTarget,
    line: &TypedLine,
    start: Option<&str>,
) -> String {
    let typed = &line.last[target.flag.len()..];
    let mut text = String::new();
    for (name, is_final) in found.names {
        let shown = one_line(&name);
        let is_flag = target.may_be_flag && shown.starts_with('-');
        if shown.as_bytes() != name || !shown.starts_with(typed) || is_flag {
            continue;
        }

        let word = format!("{}{shown}", target.flag);
        let candidate = match start {
            Some(start) => line.continuation(&word, is_final).map(|rest| format!("{start}{rest}")),
            None => Some(word),
        };
        text.extend(candidate.map(|candidate| candidate + "\n"));
    }
    text
}

/// Returns what the last word of `line` names, or `None` if the shell should complete it.
fn target(root: &'static CtlCommand, line: &TypedLine) -> Option<CompletionTarget> {
    let words = line.words.iter().skip(1).map(|word| word.as_bytes().to_vec());
    let mut words: Vec<Argument> = words.collect();
    let is_after_dashes = words.iter().any(|word| word == b"--");

    let mut flag_name = None;
    let mut flag = String::new();
    if line.last.starts_with('-') && !is_after_dashes {
        let (name, _) = line.last.split_once('=')?;
        flag_name = Some(name.as_bytes().to_vec());
        flag = format!("{name}=");
    }

    let found = tree::find(root, words.clone()).ok()?;
    let known = tree::flags_of(&found.path);
    if flag_name.is_none() && !is_after_dashes {
        flag_name = words.pop_if(|word| flags::takes_next(&known, word));
    }

    let tree::CommandMatch { path, rest } = tree::find(root, words).ok()?;
    let ParsedArgs { flags, arguments, dash } = flags::parse(known, rest).ok()?;
    let has_prefix_value = flags::takes_next(&tree::flags_of(&path), b"--prefix");
    let invocation = CtlInvocation { path, flags, arguments, dash };

    let kind = match flag_name.as_deref() {
        Some(b"--context" | b"--dest-context") => NameKind::ContextOrNone,
        Some(b"--prefix") if has_prefix_value => NameKind::Key,
        Some(_) => return None,
        None => argument_kind(&invocation)?,
    };

    let may_be_flag = flag_name.is_none() && !is_after_dashes;
    Some(CompletionTarget { kind, flag, may_be_flag, invocation })
}

/// Returns what the command's next argument names.
fn argument_kind(invocation: &CtlInvocation) -> Option<NameKind> {
    let names: Vec<&str> = invocation.path.iter().skip(1).map(|command| command.name).collect();
    Some(match (names.as_slice(), invocation.arguments.as_slice()) {
        (["watch"], _) if invocation.dash.is_some() => return None,
        (["get" | "del" | "watch"], [] | [_])
        | (["put" | "edit" | "history" | "diff" | "undo" | "lock" | "elect"], [])
        | (["ls" | "tree" | "find" | "du" | "top"], [])
        | (["role", "grant-permission"], [_, _] | [_, _, _])
        | (["role", "revoke-permission"], [_] | [_, _]) => NameKind::Key,
        (["limit", "set" | "remove"], [kind]) if kind == b"prefix" => NameKind::Key,
        (["limit", "set" | "remove"], [kind]) if kind == b"user" => NameKind::User,
        (["member", "remove" | "update" | "promote" | "replace"] | ["move-leader"], []) => {
            NameKind::Member
        }
        (["user", "delete" | "get" | "passwd" | "grant-role" | "revoke-role"], []) => {
            NameKind::User
        }
        (["user", "grant-role" | "revoke-role"], [_])
        | (["role", "delete" | "get" | "grant-permission" | "revoke-permission"], []) => {
            NameKind::Role
        }
        (["role", "grant-permission"], [_]) => NameKind::Permission,
        (["context", "show" | "remove"], []) => NameKind::Context,
        (["context", "use"], []) => NameKind::ContextOrNone,
        _ => return None,
    })
}

async fn collect(
    target: &CompletionTarget,
    typed: &str,
    found: &mut Candidates,
) -> Result<(), Exit> {
    let globals = Globals::read_without_prompt(&target.invocation);
    let names: Vec<String> = match target.kind {
        NameKind::Key => return keys(&globals.await?, typed, found).await,
        NameKind::Member => {
            let client = globals.await?.any_status_client().await?;
            let members = client.member_list(false).await.map_err(rpc_error)?.members;
            // A member has no name until it has started.
            let names = members.into_iter().map(|member| match member.name.is_empty() {
                true => format!("{:x}", member.id),
                false => member.name,
            });
            names.collect()
        }
        NameKind::User => {
            let client = globals.await?.silent_client().await?;
            client.auth(AuthUserListRequest {}).await.map_err(rpc_error)?.users
        }
        NameKind::Role => {
            let client = globals.await?.silent_client().await?;
            client.auth(AuthRoleListRequest {}).await.map_err(rpc_error)?.roles
        }
        NameKind::Permission => ["read", "write", "readwrite"].map(str::to_owned).into(),
        NameKind::Context | NameKind::ContextOrNone => {
            let names = ContextFile::load()?.list.contexts.into_iter().map(|context| context.name);
            let none = (target.kind == NameKind::ContextOrNone).then(|| NO_CONTEXT.to_owned());
            names.chain(none).collect()
        }
    };

    found.names = names.into_iter().map(|name| (name.into_bytes(), true)).collect();
    Ok(())
}

/// Finds the keys and directories that start with `typed`, without entering the directories.
async fn keys(globals: &Globals, typed: &str, found: &mut Candidates) -> Result<(), Exit> {
    let given = globals.flags.is_set("separator").then(|| globals.flags.text("separator"));
    let separator = given.filter(|text| !text.is_empty()).unwrap_or_else(|| "/".to_owned());
    let client = globals.silent_client().await?;
    let mut listing = Listing::of_names_starting_with(&client, typed, &separator);
    while found.names.len() < KEYS_MAX {
        let page = listing.next().await?;
        found.is_partial = !page.is_empty();
        if page.is_empty() {
            break;
        }
        found.names.extend(page.into_iter().map(|entry| (entry.path.into(), !entry.is_directory)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(line: &str) -> Option<NameKind> {
        let line = TypedLine::parse(&format!("etcdctl {line}"), |_| None)?;
        target(&crate::command::ROOT, &line).map(|target| target.kind)
    }

    #[test]
    fn position_decides_what_is_completed() {
        for line in ["get ", "--hex ge --prefix /a", "get -- -", "role grant-permission r read "] {
            assert_eq!(kind(line), Some(NameKind::Key), "{line}");
        }
        for line in ["", "ge", "member ", "get --", "get --cacert ", "put k ", "watch k -- "] {
            assert_eq!(kind(line), None, "{line}");
        }
        for line in ["--context ", "get --context=p", "context use "] {
            assert_eq!(kind(line), Some(NameKind::ContextOrNone), "{line}");
        }
        assert_eq!(kind("--endpoints a:1 member remove "), Some(NameKind::Member));
        assert_eq!(kind("user grant-role "), Some(NameKind::User));
        assert_eq!(kind("user grant-role bob "), Some(NameKind::Role));
    }
}
