//! Presents the choice between the histories of a backup, when a restore's target is ambiguous.
//!
//! The target is restored from each history to count its keys. The count of the last snapshot would
//! mislead: it can be hours old, and a new cluster's first snapshot is empty.

use quoin_backup::{Error, Repository, RestorePlan, RestoreTarget, Scratch, Timeline};
use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_cli::plural::counted;
use quoin_gocompat::one_line;

use super::backup_listing::BackupListing;

/// Resolves `target`. If several histories hold it, describes them on standard error and fails.
/// `scratch` creates an empty directory for each of them.
pub(super) fn plan(
    backup: &BackupListing,
    target: RestoreTarget,
    scratch: impl Fn() -> Result<Scratch, String>,
) -> Result<RestorePlan<'_>, Exit> {
    let repository = &backup.repository;
    let error = match RestorePlan::new(repository, &backup.timelines, target) {
        Ok(plan) => return Ok(plan),
        Err(error @ Error::Ambiguous(_)) => error,
        Err(error) => return Err(backup.explain(&error)),
    };
    let histories = quoin_backup::group_by_history(repository, &backup.timelines);
    let histories = histories.map_err(Exit::failure)?;
    if histories.len() < 2 {
        return Err(backup.explain(&error));
    }

    // A large history takes minutes to read, so each one is printed as soon as it is known.
    for (number, timelines) in (1..).zip(&histories) {
        output::eprint(&format!("History {number} of {}\n", histories.len()));
        print_extent(timelines);
        match RestorePlan::new(repository, timelines, target) {
            Ok(plan) => {
                print_row("select", &format!("--timeline {}", plan.timeline.id));
                let printed = scratch().and_then(|it| print_contents(repository, &plan, &it));
                printed.unwrap_or_else(|reason| print_row("keys", &format!("unknown: {reason}")));
            }
            Err(Error::NotCovered(_)) => print_row("select", &format!("it does not hold {target}")),
            Err(error) => print_row("problem", &error.to_string()),
        }
        output::eprint("\n");
    }
    Err(Exit::failure(format!(
        "the timelines have different histories, and more than one holds {target}\n\
         Nothing was restored. Run the command again with the --timeline of one history."
    )))
}

/// Prints what the object names of one history show.
fn print_extent(timelines: &[Timeline]) {
    let Some(first) = timelines.first() else { return };
    let cluster = first.id.cluster();
    print_row("cluster", &format!("{cluster:x}, in {}", counted(timelines.len(), "timeline")));

    let spans = || timelines.iter().filter_map(Timeline::span);
    let from = spans().map(|span| span.from).min();
    let to = spans().map(|span| span.to).max_by_key(|point| (point.index, point.time));
    for (label, point) in [("from", from), ("to", to)] {
        if let Some(point) = point {
            print_row(label, &format!("{}, revision {}", point.time, point.revision));
        }
    }
}

/// Restores `plan`, and prints the members and the number of keys of the result.
fn print_contents(
    repository: &Repository,
    plan: &RestorePlan<'_>,
    scratch: &Scratch,
) -> Result<(), String> {
    let store = quoin_backup::restore(repository, plan, scratch).map_err(|it| it.to_string())?;
    let describe = |member: &quoin_store::Member| {
        let name = if member.name.is_empty() { "(unstarted)" } else { &member.name };
        format!("{name}={}", member.peer_urls.join(","))
    };
    let mut members: Vec<String> = store.membership().members().map(describe).collect();
    members.sort();
    // The range omits the empty key, which only marks the revision bump of a restore.
    let keys = store.view().live_keys(&[0], None);

    print_row("members", &members.join(", "));
    print_row("keys", &format!("{keys} at revision {}", store.revision()));
    Ok(())
}

fn print_row(label: &str, text: &str) {
    output::eprint(&format!("  {label:8} {}\n", one_line(text.as_bytes())));
}
