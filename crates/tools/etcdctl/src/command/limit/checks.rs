//! Finds limits that would restrict nothing, so that an operator does not rely on them.

use quoin_api::etcdserverpb::{AuthStatusRequest, AuthUserListRequest, RangeRequest};
use quoin_api::keys::prefix_range;
use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_client::{Client, Error};
use quoin_gocompat::quote;
use quoin_limits::{Rule, Subject};

use crate::errors::rpc_error;
use crate::target;

/// Fails if `subject` is probably mistyped. Warns if its limit would not apply yet.
pub(super) async fn check_new(client: &Client, subject: &Subject) -> Result<(), Exit> {
    match subject {
        Subject::User(name) => {
            if users(client).await?.is_some_and(|users| !users.contains(name)) {
                let (name, list) = (quote(name), target::command("user list"));
                return Err(Exit::failure(format!("there is no user {name}; see `{list}`")));
            }
            warn_without_authentication(client).await
        }
        Subject::Prefix(prefix) => check_prefix(client, prefix).await,
    }
}

/// Warns about the user limits among `rules` that do not apply.
pub(super) async fn warn_about(client: &Client, rules: &[Rule]) -> Result<(), Exit> {
    let names = rules.iter().filter_map(|rule| match &rule.subject {
        Subject::User(name) => Some(name),
        Subject::Prefix(_) => None,
    });
    let names: Vec<&String> = names.collect();
    if names.is_empty() {
        return Ok(());
    }

    if let Some(users) = users(client).await? {
        for name in names.into_iter().filter(|name| !users.contains(name)) {
            output::eprint(&format!("Warning: there is no user {}.\n", quote(name)));
        }
    }
    warn_without_authentication(client).await
}

async fn users(client: &Client) -> Result<Option<Vec<String>>, Exit> {
    let response = answered(client.auth(AuthUserListRequest {}).await)?;
    Ok(response.map(|response| response.users))
}

async fn warn_without_authentication(client: &Client) -> Result<(), Exit> {
    let status = answered(client.auth(AuthStatusRequest {}).await)?;
    if status.is_some_and(|status| !status.enabled) {
        output::eprint("Warning: user limits are not enforced while authentication is disabled.\n");
    }
    Ok(())
}

/// If no key has `prefix`, rejects one that looks mistyped, and warns about any other.
async fn check_prefix(client: &Client, prefix: &[u8]) -> Result<(), Exit> {
    let (key, range_end) = prefix_range(prefix);
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    if answered(client.range(request).await)?.is_none_or(|response| response.count > 0) {
        return Ok(());
    }

    let Some(flaw) = flaw(prefix) else {
        output::eprint(&format!("Warning: no key starts with {} yet.\n", quote(prefix)));
        return Ok(());
    };
    Err(Exit::bad_arguments(format!(
        "no key starts with {}, and {flaw}; correct the prefix, or put such a key first",
        quote(prefix)
    )))
}

fn flaw(prefix: &[u8]) -> Option<&'static str> {
    let text = String::from_utf8_lossy(prefix);
    if text.trim() != text {
        return Some("it starts or ends with a space");
    }
    text.ends_with('*').then_some("`*` is not a wildcard here")
}

/// Returns `None` if the server has rejected a check. A user who has exceeded a limit must still be
/// able to change it, and etcd 3.4 has no `AuthStatus`.
fn answered<T>(result: Result<T, Error>) -> Result<Option<T>, Exit> {
    match result {
        Ok(response) => Ok(Some(response)),
        Err(Error::Server(_) | Error::Status { .. }) => Ok(None),
        Err(error) => Err(rpc_error(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stray_spaces_and_wildcards_are_flaws() {
        for prefix in ["/team/ ", " /team/", "/team/\r", "/team/\u{a0}", "/team/*"] {
            assert!(flaw(prefix.as_bytes()).is_some(), "{prefix:?}");
        }
        for prefix in ["", "/team/", "/my team/", "/*/a"] {
            assert_eq!(flaw(prefix.as_bytes()), None, "{prefix:?}");
        }
    }
}
