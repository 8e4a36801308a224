//! `ls` and `tree`: keys as files and directories.
//!
//! A directory is what keys have in common up to a separator. Below the depth that is shown,
//! nothing is read: one request jumps from the first key of a directory behind its last. So the
//! work is that of what is shown, and not of what is stored.
//!
//! Not here: the v2 API, which has directories of its own.

mod path;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, Flag, Values};
use quoin_cli::output;

use super::scan::{PAGE_KEYS_MAX, Scan, Store, read_one, unreadable};
use crate::action::{Action, Command, Invocation, group};
use crate::globals::Globals;
use crate::printer::json::{Object, base64};
use crate::printer::rows::{Row, Rows, shown};

pub(super) use path::{Paths, directory, is_like};

pub(super) const SEPARATOR: Flag =
    Flag::text("separator", "what stands between the parts of a key").or("/");
pub(super) const NAME: Flag =
    Flag::text("name", "show only what has such a name; * and ? stand for other letters");
pub(super) const LIMIT: Flag = Flag::int("limit", "largest number of lines to show (0 means all)");
pub(super) const REV: Flag = Flag::int("rev", "revision to read at (0 means the newest)");

static LS_FLAGS: &[Flag] = &[
    SEPARATOR,
    Flag::int("depth", "levels to show (0 means one)"),
    Flag::bool("recursive", "show all keys, at any depth").letter('r'),
    NAME,
    LIMIT,
    REV,
];

static TREE_FLAGS: &[Flag] =
    &[SEPARATOR, Flag::int("depth", "levels to show (0 means 64, the most there are)"), LIMIT, REV];

const LS_HELP: &str = "\
Lists keys like the files and directories of one directory.

A directory is what keys have in common up to a separator; its name ends with one. What is in it is
not read, so a list of a few names is quick however many keys there are. All names are read at one
revision.

$ ls /registry
/registry/pods/
/registry/services/

$ ls -r --name='web-*' /registry
/registry/pods/default/web-1

Without ETCDCTL_API, a directory that only the v2 API has is listed from there.
";

const TREE_HELP: &str = "\
Shows keys as a tree of directories.

A directory is what keys have in common up to a separator. With --depth, what is below is not read.

$ tree --depth=2 /registry
/registry/
  pods/
    default/
  services/
    web
";

pub(crate) const LS: Command = Command {
    arguments: "[options] [directory]",
    short: "Lists keys like files and directories",
    long: LS_HELP,
    group: group::LOOKING,
    flags: LS_FLAGS,
    needs_whole_name: true,
    ..Command::new("ls", Action::Ls)
};

pub(crate) const TREE: Command = Command {
    arguments: "[options] [directory]",
    short: "Shows keys as a tree of directories",
    long: TREE_HELP,
    group: group::LOOKING,
    flags: TREE_FLAGS,
    needs_whole_name: true,
    ..Command::new("tree", Action::Tree)
};

/// Deepest level of a tree. A key may consist of separators, and each level is a longer line.
const TREE_DEPTH_MAX: usize = 64;
/// Keys of the first page: it may be that all but one are in one directory, and read for nothing.
pub(super) const FIRST_PAGE_KEYS: i64 = 4;

/// What `ls` has found; its call says where else to look if it is nothing.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) servers: crate::v2::Servers,
    pub(super) directory: Argument,
    pub(super) is_empty: bool,
}

pub(super) async fn ls(invocation: &Invocation) -> Result<Found, Exit> {
    let flags = &invocation.flags;
    let depth = match level(flags)? {
        _ if flags.bool("recursive") => usize::MAX,
        0 => 1,
        depth => depth,
    };
    run(invocation, depth, Form::Paths).await
}

pub(super) async fn tree(invocation: &Invocation) -> Result<(), Exit> {
    let depth = match level(&invocation.flags)? {
        0 => TREE_DEPTH_MAX,
        depth => depth.min(TREE_DEPTH_MAX),
    };
    run(invocation, depth, Form::Tree).await.map(drop)
}

/// Reads `--depth`.
pub(super) fn level(flags: &Values) -> Result<usize, Exit> {
    usize::try_from(flags.int("depth"))
        .map_err(|_| Exit::bad_arguments("`--depth` must not be negative"))
}

/// Reads the directory and `--separator`.
pub(super) fn place(invocation: &Invocation) -> Result<(Argument, Vec<u8>), Exit> {
    let separator = invocation.flags.text("separator").into_bytes();
    if separator.is_empty() {
        return Err(Exit::bad_arguments("`--separator` must not be empty"));
    }
    match invocation.arguments.as_slice() {
        [] => Ok((Argument::new(), separator)),
        [directory] => Ok((directory.clone(), separator)),
        [..] => Err(Exit::bad_arguments("too many arguments, only accept one directory")),
    }
}

async fn run(invocation: &Invocation, depth: usize, form: Form) -> Result<Found, Exit> {
    let (given, separator) = place(invocation)?;
    let flags = &invocation.flags;
    let limit = usize::try_from(flags.int("limit")).ok().filter(|&limit| limit > 0);
    let pattern = match form {
        Form::Paths if flags.is_set("name") => Some(flags.text("name").into_bytes()),
        Form::Paths | Form::Tree => None,
    };
    let globals = Globals::read(invocation).await?;
    let mut rows = Rows::new("entries", globals.printer)?;
    let client = globals.client().await?;
    let mut listing = Listing::new(&client, &given, separator, depth, flags.int("rev"));
    let (mut left, mut more) = (limit.unwrap_or(usize::MAX), false);
    let mut before = Bytes::new();
    let mut page = listing.next().await?;
    let is_empty = page.is_empty();
    output::with(|output| rows.begin(output, listing.revision()))?;
    while !page.is_empty() {
        page.retain(|entry| {
            pattern.as_ref().is_none_or(|name| is_like(listing.paths.name(entry), name))
        });
        more = page.len() > left;
        page.truncate(left);
        left -= page.len();
        output::with(|output| match form {
            Form::Paths => rows.write(output, &page),
            Form::Tree => page.drain(..).try_for_each(|entry| {
                let branch = Branch { paths: &listing.paths, before: &before, entry: &entry };
                rows.write(output, &[branch])?;
                before = entry.path;
                Ok(())
            }),
        })?;
        // Only JSON says whether a limited list is all, so only it needs to know the next entry.
        if more || (left == 0 && !rows.is_json) {
            break;
        }
        page = listing.next().await?;
    }
    output::with(|output| rows.end(output, Object::new().bool("more", more)))?;
    Ok(Found { servers: globals.servers(), directory: given, is_empty })
}

#[derive(Clone, Copy, Debug)]
enum Form {
    Paths,
    Tree,
}

/// A key, or a directory that is not opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    /// The key, or what all keys of the directory begin with.
    pub(super) path: Bytes,
    pub(super) is_directory: bool,
}

impl Row for Entry {
    fn line(&self, hex: bool) -> Vec<u8> {
        [&shown(&self.path, hex)[..], b"\n"].concat()
    }

    fn json(&self) -> String {
        Object::new().with("key", &base64(&self.path)).bool("directory", self.is_directory).end()
    }
}

/// An entry with the directories above it that were not shown yet.
struct Branch<'a> {
    paths: &'a Paths,
    /// The path that was shown before.
    before: &'a [u8],
    entry: &'a Entry,
}

impl Row for Branch<'_> {
    fn line(&self, hex: bool) -> Vec<u8> {
        let path = &self.entry.path;
        let mut lines = Vec::new();
        let mut start = 0;
        for (level, end) in self.paths.ends(path).into_iter().enumerate() {
            if end == path.len() || !self.before.starts_with(&path[..end]) {
                lines.extend(b"  ".repeat(level));
                lines.extend(shown(&path[start..end], hex));
                lines.push(b'\n');
            }
            start = end;
        }
        lines
    }

    fn json(&self) -> String {
        self.entry.json()
    }
}

/// The entries of a directory, page by page.
pub(super) struct Listing<'a, S> {
    scan: Scan<'a, S>,
    paths: Paths,
    /// The key that has the name of the directory, which is shown if nothing is in it.
    itself: Option<Bytes>,
}

impl<'a, S: Store> Listing<'a, S> {
    pub(super) fn new(
        store: &'a S,
        given: &[u8],
        separator: Vec<u8>,
        depth: usize,
        revision: i64,
    ) -> Self {
        let prefix = directory(given, &separator);
        let itself = (prefix != given).then(|| Bytes::copy_from_slice(given));
        let mut scan = Scan::of_prefix(store, &prefix, revision);
        scan.page_keys = FIRST_PAGE_KEYS;
        Self { scan, paths: Paths { prefix_len: prefix.len(), separator, depth }, itself }
    }

    pub(super) fn revision(&self) -> i64 {
        self.scan.revision()
    }

    /// Reads more entries; none when there is nothing left.
    pub(super) async fn next(&mut self) -> Result<Vec<Entry>, Exit> {
        let keys = self.scan.page(true).await?;
        let mut entries: Vec<Entry> = Vec::new();
        for pair in &keys {
            // What is in a directory that is not opened was read for nothing.
            if let Some(Entry { path, is_directory: true }) = entries.last()
                && pair.key.starts_with(path)
            {
                continue;
            }
            entries.push(self.paths.entry(&pair.key));
        }
        if let Some(Entry { path, is_directory: true }) = entries.last() {
            self.scan.skip(path);
        }
        // Most of a page should be shown: where directories are full it has few keys, and where
        // there are none it soon has many.
        let useful = i64::try_from(entries.len()).unwrap_or(PAGE_KEYS_MAX);
        self.scan.page_keys = useful.saturating_mul(4).clamp(FIRST_PAGE_KEYS, PAGE_KEYS_MAX);
        match self.itself.take() {
            Some(key) if entries.is_empty() => self.alone(key).await,
            Some(_) | None => Ok(entries),
        }
    }

    /// Reads the key that the user took for a directory.
    async fn alone(&mut self, key: Bytes) -> Result<Vec<Entry>, Exit> {
        let revision = self.scan.revision();
        let found = read_one(self.scan.store, key, revision, true).await;
        let found = found.map_err(|error| unreadable(error, revision))?;
        Ok(found.map(|pair| Entry { path: pair.key, is_directory: false }).into_iter().collect())
    }
}
