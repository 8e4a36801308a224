//! Resolves an argument that is a member's name or its hexadecimal ID.
//!
//! A name such as `db1` is also a valid ID, so every argument is looked up. An argument that fits
//! two members is an error.

use std::io::IsTerminal as _;

use quoin_api::etcdserverpb::Member;
use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_client::{Client, Error};
use quoin_gocompat::{Base, NumberError, one_line, parse_uint, quote};

use crate::errors::rpc_error;

/// Returns the ID that `argument` selects. An unknown ID is returned for the server to reject. An
/// unknown name fails with the error from `bad_id`, because scripts match etcdctl's message.
pub(crate) async fn resolve(
    client: &Client,
    argument: &str,
    bad_id: impl FnOnce(&NumberError) -> Exit,
) -> Result<u64, Exit> {
    let id = parse_uint(argument, Base::Sixteen);
    let client = client.without_observer();

    // An ID needs neither a quorum nor the permission to list the members.
    let mut members = match client.member_list(id.is_err()).await {
        Ok(list) => list.members,
        Err(error) if id.is_err() || matches!(error, Error::Deadline { .. }) => {
            return Err(rpc_error(error));
        }
        Err(_) => Vec::new(),
    };
    // A stale list could have the name under an old ID.
    if id.is_ok() && members.iter().any(|member| member.name == argument) {
        members = client.member_list(true).await.map_err(rpc_error)?.members;
    }

    if let Some(member) = find(&members, argument)? {
        return Ok(member.id);
    }
    if std::io::stderr().is_terminal() {
        output::eprint(&format!("Cause: {}.\n", unknown(&members, argument)));
    }
    id.map_err(|error| bad_id(&error))
}

/// Returns the member whose name or ID is `argument`. Fails if there are several.
pub(super) fn find<'a>(members: &'a [Member], argument: &str) -> Result<Option<&'a Member>, Exit> {
    let id = parse_uint(argument, Base::Sixteen).ok();
    let fits = |it: &&Member| Some(it.id) == id || (!argument.is_empty() && it.name == argument);
    let found: Vec<&Member> = members.iter().filter(fits).collect();
    if found.len() < 2 {
        return Ok(found.first().copied());
    }
    let choices = found.iter().map(|member| {
        // A leading zero makes an ID differ from the name that it collides with.
        let zero = if format!("{:x}", member.id) == argument { "0" } else { "" };
        let urls = one_line(member.peer_ur_ls.join(",").as_bytes());
        format!("\n  {zero}{:x} for {} at {urls}", member.id, title(member))
    });
    let (argument, choices) = (quote(argument), choices.collect::<String>());
    Err(Exit::bad_arguments(format!("{argument} fits several members; use an ID:{choices}")))
}

/// Describes an argument that fits no member, with the names that exist.
pub(super) fn unknown(members: &[Member], argument: &str) -> String {
    let mut names: Vec<String> = members.iter().map(title).collect();
    names.sort();
    let text = format!("no member has the name or ID {}", quote(argument));
    if names.is_empty() { text } else { format!("{text}; the members are {}", names.join(", ")) }
}

/// Returns the member's name for display, or its ID if it has never started.
pub(crate) fn title(member: &Member) -> String {
    match member.name.as_str() {
        "" => format!("{:x}", member.id),
        name => one_line(name.as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members() -> Vec<Member> {
        let named = [(1, "m1"), (2, "db1"), (0xab, "twin"), (4, "twin"), (5, "ab"), (6, "")];
        named.map(|(id, name)| Member { id, name: name.to_owned(), ..Member::default() }).into()
    }

    #[test]
    fn names_and_ids_select_one_member() {
        let members = members();
        let id = |argument| find(&members, argument).unwrap().map(|member| member.id);
        assert_eq!(["m1", "db1", "6", "0ab", "AB"].map(id), [1, 2, 6, 0xab, 0xab].map(Some));
        assert_eq!(["", "M1", "77"].map(id), [None; 3]);
        assert!(unknown(&members, "x").ends_with("the members are 6, ab, db1, m1, twin, twin"));
    }

    #[test]
    fn ambiguous_arguments_list_the_choices() {
        let error = |argument| find(&members(), argument).unwrap_err().text().to_owned();
        assert!(error("twin").contains("\n  ab for twin at \n  4 for twin"));
        assert!(error("ab").contains("\n  0ab for twin at \n  5 for ab"));
    }
}
