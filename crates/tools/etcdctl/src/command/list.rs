//! `ls` and `tree`: show v3 keys as files and directories.
//!
//! A directory is a key prefix up to and including a separator. The scan skips the contents of
//! directories below the requested depth, so its cost depends on the size of the output, not of the
//! store.

mod branches;
mod path;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Argument, Flag, FlagValues};
use quoin_cli::output;

use super::scan::{ClusterStore, PAGE_KEYS_MAX, Scan, read_error, read_one};
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::globals::Globals;
use crate::printer::json::{JsonObjectBuilder, base64};
use crate::printer::rows::{Rows, StreamedRow, format_key};
use branches::{BranchOptions, BranchWalk};

pub(super) use path::{Entry, PathSplitter, directory, glob_matches};

pub(super) const SEPARATOR: Flag =
    Flag::text("separator", "separator between the path segments of a key").with_default("/");
pub(super) const NAME: Flag =
    Flag::text("name", "show only entries whose name matches this pattern (supports * and ?)");
pub(super) const LIMIT: Flag =
    Flag::int("limit", "maximum number of entries to show (0 means no limit)");
pub(super) const REV: Flag = Flag::int("rev", "revision to read at (0 means the latest)");

static LS_FLAGS: &[Flag] = &[
    SEPARATOR,
    Flag::int("depth", "number of levels to show (0 means 1)"),
    Flag::bool("recursive", "list all keys at any depth").letter('r'),
    NAME,
    LIMIT,
    REV,
];

static TREE_FLAGS: &[Flag] = &[
    SEPARATOR,
    Flag::int("depth", "number of levels to show (0 means the maximum, 64)"),
    Flag::bool("pretty", "draw branches and key counts, and fold (the default on a terminal)"),
    Flag::int("fold", "entries to show of each directory (0 means all); implies --pretty"),
    LIMIT,
    REV,
];

const LS_HELP: &str = "\
Lists the keys and subdirectories in a directory.

A directory is a key prefix up to and including a separator. The contents of subdirectories are not
read, so a short listing is fast regardless of the number of keys. All entries are read at the same
revision.

$ ls /registry
/registry/pods/
/registry/services/

$ ls -r --name='web-*' /registry
/registry/pods/default/web-1

If ETCDCTL_API is unset and the directory exists only in the v2 store, the v2 directory is listed.
";

const TREE_HELP: &str = "\
Shows keys as a tree of directories.

A directory is a key prefix up to and including a separator. Keys below --depth are not read.

On a terminal, it draws branches and counts the keys of each directory. It shows the first 100
entries of the top directory and the first 10 of the others, and folds the rest into one line.

$ tree --depth=2 /registry
/registry/
  pods/
    default/
  services/
    web
";

pub(crate) const LS: CtlCommand = CtlCommand {
    arguments: "[options] [directory]",
    short: "Lists the keys and subdirectories in a directory",
    long: LS_HELP,
    group: group::INSPECTION,
    flags: LS_FLAGS,
    exact_match_only: true,
    ..CtlCommand::new("ls", CtlAction::Ls)
};

pub(crate) const TREE: CtlCommand = CtlCommand {
    arguments: "[options] [directory]",
    short: "Shows keys as a tree of directories",
    long: TREE_HELP,
    group: group::INSPECTION,
    flags: TREE_FLAGS,
    exact_match_only: true,
    ..CtlCommand::new("tree", CtlAction::Tree)
};

/// The maximum depth of `tree`. It bounds the output for keys with many separators, since each
/// level adds an indented line.
const TREE_DEPTH_MAX: usize = 64;
/// The default number of entries that `tree --pretty` shows of the top directory.
const TOP_FOLD: usize = 100;
/// The default number of entries that `tree --pretty` shows of every other directory.
const FOLD: usize = 10;
/// The key limit of the first page. It is small because all keys but one may be in the same
/// directory, and would be read needlessly.
pub(super) const FIRST_PAGE_KEYS: i64 = 4;

/// The result of `ls`, with the settings needed to fall back to v2 if the listing was empty.
#[derive(Debug)]
pub(super) struct LsOutcome {
    pub(super) servers: crate::v2::Servers,
    pub(super) directory: Argument,
    pub(super) is_empty: bool,
}

pub(super) async fn ls(invocation: &CtlInvocation) -> Result<LsOutcome, Exit> {
    let flags = &invocation.flags;
    let depth = match parse_depth(flags)? {
        _ if flags.bool("recursive") => usize::MAX,
        0 => 1,
        depth => depth,
    };
    let (given, separator) = directory_and_separator(invocation)?;
    run(&Globals::read(invocation).await?, given, separator, depth, ListLayout::Paths).await
}

pub(super) async fn tree(invocation: &CtlInvocation) -> Result<(), Exit> {
    let depth = match parse_depth(&invocation.flags)? {
        0 => TREE_DEPTH_MAX,
        depth => depth.min(TREE_DEPTH_MAX),
    };
    let (given, separator) = directory_and_separator(invocation)?;
    let flags = &invocation.flags;
    let (top_fold, fold) = match usize::try_from(flags.int("fold")) {
        Err(_) => return Err(Exit::bad_arguments("`--fold` must not be negative")),
        Ok(_) if !flags.is_set("fold") => (TOP_FOLD, FOLD),
        Ok(0) => (usize::MAX, usize::MAX),
        Ok(fold) => (fold, fold),
    };

    let globals = Globals::read(invocation).await?;
    let is_wanted = is_pretty(flags) || (flags.is_set("fold") && !flags.is_set("pretty"));
    if !is_wanted || Rows::new("entries", globals.printer)?.is_json {
        return run(&globals, given, separator, depth, ListLayout::Tree).await.map(drop);
    }

    let revision = flags.int("rev");
    let hex = globals.printer.style.hex;
    let options = BranchOptions { separator, depth, top_fold, fold, revision, hex };
    let client = globals.client().await?;
    let (mut walk, top) = BranchWalk::start(&client, &given, options).await?;

    output::print(&top)?;
    for _ in 0..parse_limit(flags) {
        let Some(line) = walk.next().await? else { break };
        output::print(&line)?;
    }
    Ok(())
}

/// Returns the value of `--pretty`, which defaults to whether stdout is a screen.
pub(super) fn is_pretty(flags: &FlagValues) -> bool {
    if flags.is_set("pretty") { flags.bool("pretty") } else { output::is_screen() }
}

fn parse_limit(flags: &FlagValues) -> usize {
    usize::try_from(flags.int("limit")).ok().filter(|&limit| limit > 0).unwrap_or(usize::MAX)
}

/// Parses `--depth`.
pub(super) fn parse_depth(flags: &FlagValues) -> Result<usize, Exit> {
    usize::try_from(flags.int("depth"))
        .map_err(|_| Exit::bad_arguments("`--depth` must not be negative"))
}

/// Returns the directory argument and the value of `--separator`.
pub(super) fn directory_and_separator(
    invocation: &CtlInvocation,
) -> Result<(Argument, Vec<u8>), Exit> {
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

async fn run(
    globals: &Globals,
    given: Argument,
    separator: Vec<u8>,
    depth: usize,
    form: ListLayout,
) -> Result<LsOutcome, Exit> {
    let flags = &globals.flags;
    let pattern = match form {
        ListLayout::Paths if flags.is_set("name") => Some(flags.text("name").into_bytes()),
        ListLayout::Paths | ListLayout::Tree => None,
    };

    let mut rows = Rows::new("entries", globals.printer)?;
    let client = globals.client().await?;
    let mut listing = Listing::new(&client, &given, separator, depth, flags.int("rev"));

    let mut page = listing.next().await?;
    let is_empty = page.is_empty();
    output::with(|output| rows.begin(output, listing.revision()))?;

    let mut left = parse_limit(flags);
    let mut more = false;
    let mut before = Bytes::new();
    while !page.is_empty() {
        page.retain(|entry| {
            pattern.as_ref().is_none_or(|name| glob_matches(listing.paths.name(entry), name))
        });
        more = page.len() > left;
        page.truncate(left);
        left -= page.len();

        output::with(|output| match form {
            ListLayout::Paths => rows.write(output, &page),
            ListLayout::Tree => page.drain(..).try_for_each(|entry| {
                let branch = Branch { paths: &listing.paths, before: &before, entry: &entry };
                rows.write(output, &[branch])?;
                before = entry.path;
                Ok(())
            }),
        })?;

        // Only JSON output reports `more`, so only JSON needs to read past the limit.
        if more || (left == 0 && !rows.is_json) {
            break;
        }
        page = listing.next().await?;
    }

    output::with(|output| rows.end(output, JsonObjectBuilder::new().bool("more", more)))?;
    Ok(LsOutcome { servers: globals.servers(), directory: given, is_empty })
}

#[derive(Clone, Copy, Debug)]
enum ListLayout {
    Paths,
    Tree,
}

impl StreamedRow for Entry {
    fn line(&self, hex: bool) -> Vec<u8> {
        [&format_key(&self.path, hex)[..], b"\n"].concat()
    }

    fn json(&self) -> String {
        JsonObjectBuilder::new()
            .with("key", &base64(&self.path))
            .bool("directory", self.is_directory)
            .end()
    }
}

/// An entry in tree output, printed with any parent directories that have not appeared yet.
struct Branch<'a> {
    paths: &'a PathSplitter,
    /// The path of the previous entry.
    before: &'a [u8],
    entry: &'a Entry,
}

impl StreamedRow for Branch<'_> {
    fn line(&self, hex: bool) -> Vec<u8> {
        let path = &self.entry.path;
        let mut lines = Vec::new();
        let mut start = 0;
        for (parse_depth, end) in self.paths.ends(path).into_iter().enumerate() {
            if end == path.len() || !self.before.starts_with(&path[..end]) {
                lines.extend(b"  ".repeat(parse_depth));
                lines.extend(format_key(&path[start..end], hex));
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

/// A paginated listing of a directory.
pub(super) struct Listing<'a, S> {
    scan: Scan<'a, S>,
    paths: PathSplitter,
    /// The argument as a plain key, without the trailing separator. It is listed if the directory
    /// is empty.
    exact_key: Option<Bytes>,
}

impl<'a, S: ClusterStore> Listing<'a, S> {
    pub(super) fn new(
        store: &'a S,
        given: &[u8],
        separator: Vec<u8>,
        depth: usize,
        revision: i64,
    ) -> Self {
        let prefix = directory(given, &separator);
        let exact_key = (prefix != given).then(|| Bytes::copy_from_slice(given));
        let mut scan = Scan::of_prefix(store, &prefix, revision);
        scan.page_keys = FIRST_PAGE_KEYS;
        Self { scan, paths: PathSplitter { prefix_len: prefix.len(), separator, depth }, exact_key }
    }

    /// Lists the entries that start with `text`, in the directory that its last separator ends.
    pub(super) fn of_names_starting_with(store: &'a S, text: &str, separator: &str) -> Self {
        let prefix_len = text.rfind(separator).map_or(0, |start| start + separator.len());
        let mut scan = Scan::of_prefix(store, text.as_bytes(), 0);
        scan.page_keys = FIRST_PAGE_KEYS;
        let paths = PathSplitter { prefix_len, separator: separator.into(), depth: 1 };
        Self { scan, paths, exact_key: None }
    }

    pub(super) fn revision(&self) -> i64 {
        self.scan.revision()
    }

    /// Returns the next page of entries, which is empty once the listing is complete.
    pub(super) async fn next(&mut self) -> Result<Vec<Entry>, Exit> {
        let keys = self.scan.page(true).await?;
        let mut entries: Vec<Entry> = Vec::new();
        for pair in &keys {
            // Ignore further keys inside a directory that was just listed.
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

        // Size the next page by the useful entries in this one: pages stay small among large
        // directories and grow quickly among plain keys.
        let useful = i64::try_from(entries.len()).unwrap_or(PAGE_KEYS_MAX);
        self.scan.page_keys = useful.saturating_mul(4).clamp(FIRST_PAGE_KEYS, PAGE_KEYS_MAX);

        match self.exact_key.take() {
            Some(key) if entries.is_empty() => self.read_exact_key(key).await,
            Some(_) | None => Ok(entries),
        }
    }

    /// Looks up the directory argument as a plain key.
    async fn read_exact_key(&mut self, key: Bytes) -> Result<Vec<Entry>, Exit> {
        let revision = self.scan.revision();
        let found = read_one(self.scan.store, key, revision, true).await;
        let found = found.map_err(|error| read_error(error, revision))?;
        Ok(found.map(|pair| Entry { path: pair.key, is_directory: false }).into_iter().collect())
    }
}
