//! Remembers the history behind each set of endpoints, and warns once when it changes.
//!
//! The record is advisory, so failing to read or write it never fails a command. It is not in the
//! context file, which may be shared or read-only.

use std::fs;
use std::path::PathBuf;

use quoin_api::history::HistoryId;
use quoin_cli::output;

use super::store::user_directory;

/// Records that context `name` has reached `history` at `endpoints`.
pub(crate) fn note_history(name: &str, endpoints: &[String], history: HistoryId) {
    let Some(path) = record_path(endpoints) else { return };
    let known = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
    let known: HistoryId = known.unwrap_or_default();
    if history.name.is_none() || history == known {
        return;
    }

    if known.conflicts_with(history) {
        output::eprint(&format!(
            "Warning: the cluster of context {name} has history {history}, but had {known}. It was \
             restored, forced or recreated.\n"
        ));
    }
    let created = path.parent().map_or(Ok(()), fs::create_dir_all);
    created.and_then(|()| fs::write(&path, format!("{history}\n"))).ok();
}

fn record_path(endpoints: &[String]) -> Option<PathBuf> {
    let name = crc32c::crc32c(endpoints.join(",").as_bytes());
    Some(user_directory("XDG_STATE_HOME", ".local/state")?.join(format!("etcd/history-{name:08x}")))
}
