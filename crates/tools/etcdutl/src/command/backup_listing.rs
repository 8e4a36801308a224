//! `backup list` and `backup verify`, and the flags that they share with `restore`.

use std::path::Path;

use quoin_backup::{Point, Repository, Timeline, TimelineRange};
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_gocompat::one_line;
use serde_json::{Value, json};

use crate::action::{UtlAction, UtlCommand, UtlInvocation};
use crate::config_file::{self, CONFIG_FILE};

pub(super) const FROM: Flag =
    Flag::text("from", "backup URL: file:///path or s3://bucket/prefix (or use --config-file)");
pub(super) const KEY_FILE: Flag = Flag::text("key-file", "file with the backup's encryption keys");
pub(super) const TIMELINE: Flag = Flag::text("timeline", "use only this timeline of the backup");

pub(super) const LIST: UtlCommand = UtlCommand {
    short: "Shows which revisions and times a continuous backup can restore",
    flags: &[FROM, CONFIG_FILE, KEY_FILE, TIMELINE],
    ..UtlCommand::new("list", UtlAction::BackupList)
};

pub(super) const VERIFY: UtlCommand = UtlCommand {
    short: "Test-restores an entire continuous backup and reports corrupt or missing objects",
    flags: &[
        FROM,
        CONFIG_FILE,
        KEY_FILE,
        TIMELINE,
        Flag::text("scratch-dir", "directory for temporary files").with_default("/var/tmp"),
    ],
    ..UtlCommand::new("verify", UtlAction::BackupVerify)
};

/// The opened and listed backup that `--from` specifies.
pub(super) struct BackupListing {
    pub(super) repository: Repository,
    /// All timelines, oldest first, or only the one selected with `--timeline`.
    pub(super) timelines: Vec<Timeline>,
    /// The timelines excluded by `--timeline`.
    pub(super) others: Vec<Timeline>,
    /// The highest revision in any timeline, including the excluded ones.
    pub(super) highest_revision: i64,
}

impl BackupListing {
    pub(super) fn open(invocation: &UtlInvocation) -> Result<Self, Exit> {
        invocation.require(&["from"])?;
        if !invocation.arguments.is_empty() {
            return Err(Exit::bad_arguments("this command takes flags only"));
        }
        let flags = &invocation.flags;
        let (url, chosen) = (flags.text("from"), flags.text("timeline"));
        let repository = Repository::open(&url, &flags.text("key-file"));
        let repository = repository.map_err(Exit::bad_arguments)?;
        let timelines = Timeline::list_all(&repository).map_err(Exit::failure)?;
        let Some(highest_revision) = timelines.iter().map(|it| it.end().revision).max() else {
            return Err(Exit::failure(format!("there is no backup at {url}")));
        };
        let is_chosen = |it: &Timeline| chosen.is_empty() || it.id.to_string() == chosen;
        let (timelines, others): (Vec<_>, _) = timelines.into_iter().partition(is_chosen);
        if timelines.is_empty() {
            let hint = "`etcdutl backup list` shows the timelines";
            return Err(Exit::failure(format!("{url} has no timeline {chosen}; {hint}")));
        }
        Ok(Self { repository, timelines, others, highest_revision })
    }

    /// Returns the failure of a restore, with the ranges that remain to choose from.
    pub(super) fn explain(&self, error: &quoin_backup::Error) -> Exit {
        let hint = "Nothing was restored. --timeline and --at select another source or point.";
        Exit::failure(format!("{error}\n{hint}\nThe backup has:\n{}", self.describe()))
    }

    /// Returns a human-readable description of the restorable ranges.
    pub(super) fn describe(&self) -> String {
        let mut lines = Vec::new();
        for timeline in &self.timelines {
            if let Some(TimelineRange { from, to }) = self.uncovered_before(timeline) {
                lines.push(format!("GAP: no timeline covers the range from {from} to {to}"));
            }

            let name = quoin_backup::member_name(&self.repository, timeline);
            let member = name.map(|name| format!(" of member {}", one_line(name.as_bytes())));
            lines.push(format!("timeline {}{}", timeline.id, member.unwrap_or_default()));
            let Some(TimelineRange { from, to }) = timeline.span() else {
                lines.push("  no snapshot: nothing can be restored from it".to_owned());
                continue;
            };
            lines.extend([format!("  from {from}"), format!("  to   {to}")]);

            let verified = timeline.verified.values().max();
            let verified = verified.map_or("never".to_owned(), ToString::to_string);
            let snapshots = timeline.snapshots.len();
            lines.push(format!("  snapshots: {snapshots}, last test restore: {verified}"));
            for TimelineRange { from, to } in timeline.gaps() {
                lines.push(format!("  GAP: the log is missing from {from} to {to}"));
            }
        }

        lines.join("\n")
    }

    /// Returns the gap between the end of all earlier timelines and the start of `timeline`, if
    /// any.
    fn uncovered_before(&self, timeline: &Timeline) -> Option<TimelineRange> {
        let to = timeline.span()?.from;
        let spans = self.timelines.iter().filter_map(Timeline::span);
        let from = spans.filter(|span| span.from < to).map(|span| span.to).max()?;
        (from.time < to.time && from.revision != to.revision).then_some(TimelineRange { from, to })
    }

    fn json(&self) -> Value {
        let point = |Point { time, index, revision }| {
            let time = time.to_string();
            json!({"revision": revision, "time": time, "entry": index})
        };
        let span = |span: TimelineRange| json!({"from": point(span.from), "to": point(span.to)});
        let timelines = self.timelines.iter().map(|timeline| {
            let gaps = self.uncovered_before(timeline).into_iter().chain(timeline.gaps());
            json!({
                "timeline": timeline.id.to_string(),
                "member": quoin_backup::member_name(&self.repository, timeline),
                "span": timeline.span().map(span),
                "snapshots": Value::from_iter(timeline.snapshots.iter().copied().map(point)),
                "verified": timeline.verified.values().max().map(ToString::to_string),
                "gaps": Value::from_iter(gaps.map(span)),
            })
        });
        timelines.collect()
    }
}

pub(super) fn list(invocation: &UtlInvocation) -> Result<(), Exit> {
    let backup = BackupListing::open(&config_file::complete(invocation)?)?;
    match invocation.flags.text("write-out").as_str() {
        "simple" => output::print(&format!("{}\n", backup.describe())),
        "json" => output::print(&format!("{}\n", backup.json())),
        _ => Err(Exit::bad_feature("--write-out must be simple or json for this command")),
    }
}

pub(super) fn verify(invocation: &UtlInvocation) -> Result<(), Exit> {
    let backup = BackupListing::open(&config_file::complete(invocation)?)?;
    output::print(&format!("{}\n", backup.describe()))?;
    let name = format!("backup-verify-{}.tmp", std::process::id());
    let scratch = Path::new(&invocation.flags.text("scratch-dir")).join(name);
    let (mut problems, mut snapshots) = (0, 0);
    for timeline in &backup.timelines {
        snapshots += timeline.snapshots.len();
        for problem in quoin_backup::verify(&backup.repository, timeline, &scratch) {
            problems += 1;
            output::print(&format!("PROBLEM: {problem}\n"))?;
        }
    }
    match (problems, snapshots) {
        (0, 0) => Err(Exit::failure("the backup has no snapshot")),
        (0, _) => output::print("Every snapshot and the log after it passed a test restore\n"),
        _ => Err(Exit::failure(format!("backup verification failed; problems: {problems}"))),
    }
}
