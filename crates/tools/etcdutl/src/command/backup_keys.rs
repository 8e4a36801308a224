//! `backup keys`: writes the keys with a prefix from a backup or a snapshot, for `etcdctl restore`.
//!
//! The output is the line `quoin-keys 1 <timeline>`, with an empty timeline for a snapshot file,
//! and with a space and the history ID after it for `--with-history`. Pages follow:
//!
//! | bytes | content |
//! |---|---|
//! | 4 | the length of the message, big-endian |
//! | 4 | the CRC-32C of the message, big-endian |
//! | length | a `RangeResponse` |
//!
//! Invariants:
//! - Keys are in ascending order. Each header has the revision and the cluster ID (0 if unknown).
//! - Only the last page has `more` unset, and its `count` is the number of keys on all pages. A
//!   reader can therefore tell truncated output from a prefix with fewer keys.

use std::fs::OpenOptions;
use std::io::{IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use prost::Message;
use quoin_api::etcdserverpb::{RangeRequest, ResponseHeader};
use quoin_api::keys::prefix_range;
use quoin_backup::{Point, RestoreTarget, Scratch, TimelineId, Timestamp};
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::moment::RESTORED_REVISION;
use quoin_cli::output;
use quoin_cli::plural::counted;
use quoin_store::{DbImport, ReadBudget, Store};

use super::backup_choice;
use super::backup_listing::{BackupListing, KEY_FILE, TIMELINE};
use super::restore_point_in_time::restore_target;
use crate::action::{UtlAction, UtlCommand, UtlInvocation};
use crate::files::{Checksum, check_exists, failed, verify_checksum};

pub(super) const COMMAND: UtlCommand = UtlCommand {
    short: "Writes the keys with a prefix in the binary format that `etcdctl restore` reads",
    flags: &[
        Flag::text("from", "backup URL, or the path of a snapshot file (required)"),
        Flag::text("prefix", "prefix of the keys to write"),
        super::restore_point_in_time::AT,
        RESTORED_REVISION,
        KEY_FILE,
        TIMELINE,
        Flag::text("scratch-dir", "directory for temporary files").with_default("/var/tmp"),
        Flag::bool("with-history", "add the ID of the backup's history to the first line"),
        Flag::text("output", "file to append to, instead of writing to stdout"),
    ],
    exact_match_only: true,
    ..UtlCommand::new("keys", UtlAction::BackupKeys)
};

/// A page exceeds this size only if it has a single key.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_KEYS: i64 = 1000;
const SCRATCH_PREFIX: &str = "etcdutl-backup-keys-";
/// The number of names to try. A concurrent run may be removing a directory with the same name.
const SCRATCH_ATTEMPTS: usize = 3;

/// The state that `--from` and `--at` select.
struct KeySource {
    store: Store,
    revision: i64,
    /// `None` for a snapshot file.
    timeline: Option<TimelineId>,
    /// The state includes every write acknowledged before this time.
    complete: Option<Timestamp>,
}

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    invocation.require(&["from"])?;
    if !invocation.arguments.is_empty() {
        return Err(Exit::bad_arguments("this command takes flags only"));
    }
    let flags = &invocation.flags;
    let target = restore_target(flags)?;
    let mut destination = open_output(&flags.text("output"))?;
    let scratch = create_scratch(Path::new(&flags.text("scratch-dir")))?;
    let from = flags.text("from");
    let source = if from.contains("://") || Path::new(&from).is_dir() {
        KeySource::of_backup(invocation, target, &scratch)?
    } else {
        KeySource::of_snapshot(invocation, target, Path::new(&from)).map_err(Exit::failure)?
    };

    let mut line = source.timeline.map(|id| id.to_string()).unwrap_or_default();
    if flags.bool("with-history") {
        line += &format!(" {}", source.store.history_id());
    }
    writeln!(destination, "quoin-keys 1 {line}")?;
    let count = source.write(flags.text("prefix").as_bytes(), &mut destination, &scratch)?;
    let keys = counted(count, "key");
    let origin = source.timeline.map_or(from, |id| format!("timeline {id}"));
    let complete = source.complete.map(|at| format!(", with every write acknowledged before {at}"));
    let (revision, complete) = (source.revision, complete.unwrap_or_default());
    output::eprint(&format!("Read {keys} at revision {revision} of {origin}{complete}\n"));
    Ok(())
}

fn open_output(path: &str) -> Result<Box<dyn Write>, Exit> {
    if !path.is_empty() {
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path);
        let file = file.map_err(|error| Exit::failure(failed("open", Path::new(path), &error)))?;
        return Ok(Box::new(file));
    }
    if std::io::stdout().is_terminal() {
        return Err(Exit::bad_arguments(
            "the output is binary; to see the keys, run `etcdctl restore --dry-run`",
        ));
    }
    Ok(Box::new(std::io::stdout()))
}

/// Removes the scratch directories of killed runs from `parent`, and creates one for this run.
fn create_scratch(parent: &Path) -> Result<Scratch, Exit> {
    for entry in std::fs::read_dir(parent).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(SCRATCH_PREFIX) {
            // This fails for a directory that is in use or belongs to another user.
            drop(Scratch::create(&entry.path()));
        }
    }
    let create = |attempt| {
        let name = format!("{SCRATCH_PREFIX}{}-{attempt}.tmp", std::process::id());
        Scratch::create(&parent.join(name))
    };
    let created =
        (1..SCRATCH_ATTEMPTS).fold(create(0), |last, next| last.or_else(|_| create(next)));
    created.map_err(|error| Exit::failure(format!("{error}; choose another --scratch-dir")))
}

impl KeySource {
    fn of_backup(
        invocation: &UtlInvocation,
        target: RestoreTarget,
        scratch: &Scratch,
    ) -> Result<Self, Exit> {
        let backup = BackupListing::open(invocation)?;
        let repository = &backup.repository;
        let nested =
            || Scratch::create(&scratch.path().join("choice")).map_err(|it| it.to_string());
        let plan = backup_choice::plan(&backup, target, nested)?;
        let store = quoin_backup::restore(repository, &plan, scratch);
        let store = store.map_err(|error| backup.explain(&error))?;
        let (revision, timeline) = (store.revision(), Some(plan.timeline.id));
        // With `--timeline`, the latest state of that timeline need not be the backup's latest.
        if matches!(target, RestoreTarget::Latest) && invocation.flags.is_set("timeline") {
            let restored = Point { index: store.applied().index, revision, ..Point::default() };
            let all = [backup.timelines.as_slice(), &backup.others].concat();
            for omission in quoin_backup::omissions(repository, &all, plan.timeline, restored) {
                output::eprint(&format!("{omission}\n"));
            }
        }
        Ok(Self { store, revision, timeline, complete: plan.complete })
    }

    fn of_snapshot(
        invocation: &UtlInvocation,
        target: RestoreTarget,
        path: &Path,
    ) -> Result<Self, String> {
        let fs = invocation.fs.as_ref();
        let flags = &invocation.flags;
        let name = path.display();
        if flags.is_set("timeline") || flags.is_set("key-file") {
            return Err("--timeline and --key-file need a backup URL, not a snapshot file".into());
        }

        let revision = match target {
            RestoreTarget::Latest => None,
            RestoreTarget::Revision(revision) => Some(revision),
            RestoreTarget::Time(_) | RestoreTarget::Entry(_) => {
                return Err("for a snapshot file, --at must be a revision or `latest`".into());
            }
        };

        check_exists(fs, path)?;
        match verify_checksum(fs, path)? {
            Checksum::Valid => {}
            Checksum::Missing => {
                return Err(format!("{name} is truncated, or is not from `etcdctl snapshot save`"));
            }
        }

        let import = DbImport::read(fs, path).map_err(|error| error.to_string())?;
        let membership = import.membership().clone();
        let mut store = import.into_loaded_with_members(0, membership).store;
        // Each value is read once.
        store.set_memory_budget(0);

        let first = store.view().compact_revision().max(1);
        let last = store.revision();
        let revision = revision.unwrap_or(last);
        if !(first..=last).contains(&revision) {
            return Err(format!("{name} has revisions {first} to {last}, but not {revision}"));
        }
        Ok(Self { store, revision, timeline: None, complete: None })
    }

    /// Writes the keys with `prefix` and returns their number.
    fn write(&self, prefix: &[u8], output: &mut dyn Write, scratch: &Scratch) -> Result<i64, Exit> {
        let view = self.store.view();
        let revision = self.revision;
        let cluster_id = self.timeline.map_or(0, TimelineId::cluster);
        let (key, range_end) = prefix_range(prefix);
        let mut request =
            RangeRequest { key, range_end, revision, limit: PAGE_KEYS, ..RangeRequest::default() };

        let mut count = 0;
        // Each page starts after the last key of the previous one.
        loop {
            let mut budget = ReadBudget::UNLIMITED;
            let page = view.range_page_within(&request, PAGE_BYTES, &mut budget);
            let page = page.map_err(|error| Exit::failure(error.message()))?;
            let mut page = page.expect("an unlimited budget cannot be exceeded");
            count += page.kvs.len() as i64;
            page.count = count;
            page.header = Some(ResponseHeader { cluster_id, revision, ..Default::default() });

            let message = page.encode_to_vec();
            // `etcdctl` keeps the output in the same directory, which a member may depend on.
            scratch.check_space(message.len() as u64).map_err(Exit::failure)?;
            let length = u32::try_from(message.len()).map_err(Exit::failure)?;
            output.write_all(&length.to_be_bytes())?;
            output.write_all(&crc32c::crc32c(&message).to_be_bytes())?;
            output.write_all(&message)?;

            let Some(last) = page.kvs.last().filter(|_| page.more) else {
                output.flush()?;
                return Ok(count);
            };
            request.key = [&last.key[..], b"\0"].concat().into();
        }
    }
}
