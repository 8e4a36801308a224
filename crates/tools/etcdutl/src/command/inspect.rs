//! `inspect`: prints what a data directory holds, and what a start would do with it.
//!
//! Invariant: the directory is only read.

use quoin_bbolt::Origin;
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_datadir::inventory::{
    CheckpointFacts, FileFault, Inventory, LineageProof, LogFacts, Overview, Replayable, SyncedEnd,
};
use quoin_datadir::plan::{Outcome, Purpose, StartFlags, StartupPlan, plan};
use quoin_datadir::short_log::{ShortLog, VoterSurvey};
use quoin_datadir::{DataDir, scan};
use quoin_wal::Wal;

use crate::action::{UtlAction, UtlCommand, UtlInvocation, group};
use crate::files::{check_exists, path_of};

const HELP: &str = "\
Shows the files of a stopped member, and the steps that its next start would take.

The directory is only read. Use this to check a copy of a data directory before you need it. Stored
values are not read; `etcdutl salvage` without --output checks those.

The exit code is 0 if the start would continue, and 3 if it would refuse the files. A member whose
files are corrupt is then rebuilt from its peers, if it has any.
";

static FLAGS: &[Flag] = &[
    Flag::text("data-dir", "path to the data directory of a stopped member (required)"),
    Flag::text("wal-dir", "path to the member's WAL directory (default: inside --data-dir)"),
    Flag::bool("force-new-cluster", "plan a start with --force-new-cluster"),
];

pub(super) const COMMAND: UtlCommand = UtlCommand {
    short: "Shows a member's files and what its next start would do",
    long: HELP,
    flags: FLAGS,
    group: group::RECOVERY,
    ..UtlCommand::new("inspect", UtlAction::Inspect)
};

/// The exit code if a start would refuse the files.
const REFUSED: u8 = 3;

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    invocation.require(&["data-dir"])?;
    let fs = invocation.fs.as_ref();
    let root = path_of(invocation.flags.text("data-dir").as_bytes());
    check_exists(fs, &root).map_err(Exit::failure)?;
    let dir = invocation.data_dir();

    let _lock = Wal::lock(fs, &dir.wal()).map_err(Exit::failure)?;
    let scan = scan(fs, &dir).map_err(Exit::failure)?;
    let force_new_cluster = invocation.flags.bool("force-new-cluster");
    // Only a sole voter decides this without its peers.
    let must_start = |log: ShortLog| log.start_delay(&VoterSurvey::default()).is_some();
    let accepts_short_log = !force_new_cluster && ShortLog::of(fs, &scan).is_some_and(must_start);
    let flags = StartFlags { force_new_cluster, accepts_short_log, ..StartFlags::default() };
    let inventory = scan.inventory;
    let plan = plan(&inventory, &Purpose::Start(flags));

    let lines = [inventory_lines(&inventory), plan_lines(&plan, &dir)].concat();
    output::print(&(lines.join("\n") + "\n"))?;
    match plan.outcome {
        Outcome::Refuse(_) => Err(Exit::with_code(REFUSED, String::new())),
        Outcome::Rescan | Outcome::Use(_) => Ok(()),
    }
}

fn inventory_lines(inventory: &Inventory) -> Vec<String> {
    let overview = &inventory.overview;
    let markers: Vec<&str> = overview.markers.iter().map(|marker| marker.name()).collect();
    let or_none = |text: Option<String>| text.unwrap_or_else(|| "none".to_owned());
    let mut lines = vec![format!(
        "markers: {}",
        if markers.is_empty() { "none".to_owned() } else { markers.join(", ") }
    )];
    if overview.has_log && inventory.log.is_none() {
        lines.push("log: being moved".to_owned());
        return lines;
    }

    lines.push(format!("log: {}", or_none(inventory.log.as_ref().map(log_text))));
    lines.push(format!(
        "checkpoint: {}",
        or_none(inventory.checkpoint.as_ref().map(checkpoint_text))
    ));
    lines.push(format!("member/snap/db: {}", or_none(database_text(inventory))));
    lines.extend(inventory.unrecorded.iter().map(|id| format!("unrecorded snapshot: {id}")));
    lines
}

fn log_text(log: &LogFacts) -> String {
    let owner = log.owner.map_or("an unknown member".to_owned(), |owner| {
        format!("member {:x} of cluster {:x}", owner.node.0, owner.cluster)
    });
    let end = match &log.synced {
        SyncedEnd::Reached => "",
        SyncedEnd::Foreign => "; its end is not the one that quoin last synced",
        SyncedEnd::Short(_) => "; it lacks entries that were synced",
    };
    format!("written by {owner}{end}")
}

fn checkpoint_text(checkpoint: &CheckpointFacts) -> String {
    let state = match &checkpoint.state {
        Err(cause) => cause.to_string(),
        Ok(continuity) => match &continuity.lineage {
            LineageProof::Continued | LineageProof::Unneeded => replay_text(&continuity.replay),
            LineageProof::Lost => "its lineage file is missing or corrupt".to_owned(),
            LineageProof::Foreign => "the log belongs to another history".to_owned(),
            LineageProof::BeyondLog => "it is newer than the log".to_owned(),
            LineageProof::Unverifiable(cause) => cause.to_string(),
        },
    };
    format!("entry {}; {state}", checkpoint.index)
}

fn database_text(inventory: &Inventory) -> Option<String> {
    let Overview { origin, .. } = inventory.overview;
    let kind = match origin? {
        Origin::Placeholder => return Some("a placeholder without data".to_owned()),
        Origin::Copy(_) => "quoin's copy",
        Origin::Other => "etcd's database",
    };
    Some(match &inventory.database {
        None => format!("{kind} at entry {}", inventory.overview.copy_index()),
        Some(Err(cause)) => cause.to_string(),
        Some(Ok(database)) => match database.replay.clone().transpose() {
            Some(replay) => format!("{kind} at entry {}; {}", database.index, replay_text(&replay)),
            None => format!("{kind}, empty"),
        },
    })
}

fn replay_text(replay: &Result<Replayable, FileFault>) -> String {
    match replay {
        Ok(replay) => format!("the log continues it to entry {}", replay.last),
        Err(cause) => cause.to_string(),
    }
}

fn plan_lines(plan: &StartupPlan, dir: &DataDir) -> Vec<String> {
    let mut lines: Vec<String> = plan.steps.iter().map(|step| format!("step: {step}")).collect();
    lines.extend(plan.torn.map(|torn| format!("lacks: {torn}")));
    match &plan.outcome {
        Outcome::Rescan => lines.push("result: continues with a new plan".to_owned()),
        Outcome::Use(base) => lines.push(format!("result: starts from {base}")),
        Outcome::Refuse(refusal) => {
            lines.push(format!("result: refuses to start: {}", refusal.cause));
            lines.push(format!("remedy: {}", refusal.remedy.text(dir)));
        }
    }
    lines
}
