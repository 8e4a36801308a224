//! Warns when a command misses or hides a key of the other API.
//!
//! Without `ETCDCTL_API`, `set` writes a v2 key and `put` a v3 key, and `get` shows either. With
//! the variable, the user has chosen one key space, and no lookup is made.
//!
//! Invariant: a warning goes to stderr, and changes neither the output nor the exit code.

use std::time::Duration;

use bytes::Bytes;
use quoin_api::keys::prefix_range;
use quoin_cli::output;
use quoin_diagnose::shell_quote;
use quoin_gocompat::quote;
use tokio::time::{Instant, timeout_at};

use crate::action::{CtlAction, CtlInvocation};
use crate::command::get::fallback::is_api_unset;
use crate::command::key::KeySelection;
use crate::target;
use crate::v2::{Servers, cause};

/// The number of v2 directories that the search for a key in a range may list.
const LISTINGS_MAX: usize = 16;
/// The time that the search may take. A single lookup times out later, and reports nothing.
const CHECK_TIME_MAX: Duration = Duration::from_millis(1900);

/// The operation of a v3 command on its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyUse {
    Read,
    Watch,
    Write,
    Delete,
}

/// Returns the keys that a command line selects. `get`, `ls`, `txn`, `watch` and `make-mirror` call
/// [`warn_of_v2`] themselves, because they handle some v2 keys, read their keys or do not end.
pub(crate) fn selected_by(invocation: &CtlInvocation) -> Option<(KeySelection, KeyUse)> {
    let flags = &invocation.flags;
    let (first, more) = invocation.arguments.split_first().unzip();
    let first = first.cloned().unwrap_or_default();
    let single = KeySelection { key: first.clone().into(), range_end: Bytes::new() };

    Some(match invocation.action() {
        CtlAction::Put => (single, KeyUse::Write),
        CtlAction::Del => (KeySelection::read(&first, more?, flags).ok()?, KeyUse::Delete),
        CtlAction::History | CtlAction::Undo if flags.bool("prefix") => {
            (with_prefix(&first), KeyUse::Read)
        }
        CtlAction::History | CtlAction::Undo | CtlAction::Edit => (single, KeyUse::Read),
        CtlAction::Tree
        | CtlAction::Du
        | CtlAction::Top
        | CtlAction::Diff
        | CtlAction::Diagnose => (with_prefix(&first), KeyUse::Read),
        CtlAction::Find => {
            (with_prefix(first.split(|byte| b"*?".contains(byte)).next()?), KeyUse::Read)
        }
        CtlAction::Export | CtlAction::Import | CtlAction::Restore => {
            let prefix = flags.typed("dest-prefix").unwrap_or_else(|| flags.text("prefix"));
            (with_prefix(prefix.as_bytes()), KeyUse::Read)
        }
        _ => return None,
    })
}

pub(crate) fn with_prefix(prefix: &[u8]) -> KeySelection {
    let (key, range_end) = prefix_range(prefix);
    KeySelection { key, range_end }
}

/// Warns if the v2 key space has one of `keys`, which a v3 command uses.
pub(crate) async fn warn_of_v2(keys: KeySelection, usage: KeyUse) {
    warn_of_all_v2(std::iter::once((keys, usage))).await;
}

/// Like [`warn_of_v2`] for several selections, which share one time limit.
pub(crate) async fn warn_of_all_v2(selections: impl Iterator<Item = (KeySelection, KeyUse)>) {
    let deadline = Instant::now() + CHECK_TIME_MAX;
    for (keys, usage) in selections {
        if timeout_at(deadline, check_v2(keys, usage)).await.is_err() {
            output::eprint(
                "Warning: the check for v2 keys took too long. ETCDCTL_API=3 skips it.\n",
            );
            return;
        }
    }
}

async fn check_v2(keys: KeySelection, usage: KeyUse) {
    let Some(servers) = cause::servers().filter(|_| is_api_unset()) else { return };
    let Some(key) = find_v2_key(servers, &keys).await else { return };

    let word = shell_quote(key.as_bytes());
    let in_v2 = |arguments: &str| format!("ETCDCTL_API=2 {}", target::command(arguments));
    let (effect, purpose, command) = match usage {
        KeyUse::Read if keys.range_end.is_empty() => {
            ("which this command ignores", "read it", in_v2(&format!("get {word}")))
        }
        KeyUse::Read => ("which this command ignores", "list its keys", in_v2("ls --recursive")),
        KeyUse::Watch => {
            ("which is not watched", "watch it", in_v2(&format!("watch --forever {word}")))
        }
        KeyUse::Write => {
            ("and the v3 key hides it from `get`", "delete it", in_v2(&format!("rm {word}")))
        }
        KeyUse::Delete => ("and was not deleted", "delete it", in_v2(&format!("rm {word}"))),
    };
    let key = quote(key);
    output::eprint(&format!(
        "Warning: {key} is in the v2 key space, {effect}. To {purpose}: {command}\n"
    ));
}

/// Warns if the v3 key space has `key`, which a v2 command writes or deletes.
pub(crate) async fn warn_of_v3(key: &[u8], is_delete: bool, is_recursive: bool) {
    let Some(servers) = cause::servers().filter(|_| is_api_unset()) else { return };

    // In v2, the leading slash is optional.
    let bare = key.strip_prefix(b"/").unwrap_or(key);
    for name in [[b"/", bare].concat(), bare.to_vec()] {
        let word = shell_quote(&name);
        let single = KeySelection { key: name.clone().into(), range_end: Bytes::new() };
        let directory = [name.strip_suffix(b"/").unwrap_or(&name), b"/"].concat();
        let arguments = if servers.has_v3_key(single).await {
            if is_delete { format!("del -- {word}") } else { format!("put -- {word} VALUE") }
        } else if is_recursive && servers.has_v3_key(with_prefix(&directory)).await {
            format!("del --prefix --dry-run -- {}", shell_quote(&directory))
        } else {
            continue;
        };
        output::eprint(&format!(
            "Warning: this command uses the v2 key space, but `get` shows v3 data at {}. Use: {}\n",
            quote(&name),
            target::command(&arguments)
        ));
        return;
    }
}

/// Returns a v2 key among `keys`. A recursive listing could be huge, so this lists only the
/// directories that can contain one.
async fn find_v2_key(servers: &Servers, keys: &KeySelection) -> Option<String> {
    if keys.range_end.is_empty() {
        return servers.find(&keys.key).await.filter(|node| !node.dir).map(|node| node.key);
    }

    let shared =
        keys.key.iter().zip(&keys.range_end).take_while(|(start, end)| start == end).count();
    let parent = keys.key[..shared].iter().rposition(|byte| *byte == b'/').unwrap_or(0);
    let mut directories = vec![keys.key[..parent].to_vec()];
    for _ in 0..LISTINGS_MAX {
        let listing = servers.find(&directories.pop()?).await?;
        for node in listing.nodes.unwrap_or_default() {
            // `get` finds a v2 key with and without its leading slash.
            let names = [node.key.as_str(), node.key.trim_start_matches('/')];
            if !names.iter().any(|name| overlaps(keys, name, node.dir)) {
                continue;
            }
            if !node.dir {
                return Some(node.key);
            }
            directories.push(node.key.into_bytes());
        }
    }
    None
}

/// Returns whether a range contains the key `name`, or can contain keys of the directory `name`.
fn overlaps(keys: &KeySelection, name: &str, is_directory: bool) -> bool {
    let (first, end) = match is_directory {
        true => (format!("{name}/"), format!("{name}0")),
        false => (name.to_owned(), format!("{name}\0")),
    };
    let is_unbounded = keys.range_end[..] == [0];
    keys.key < end.as_bytes() && (is_unbounded || keys.range_end > first.as_bytes())
}
