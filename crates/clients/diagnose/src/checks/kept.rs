//! The check of replaced files, such as those from before a rebuild, that a member keeps.

use quoin_gocompat::size;

use crate::{Finding, FindingKind, Observed, ObservedMember};

/// Reports the members that have kept replaced files.
pub(super) fn files(observed: &Observed) -> Vec<Finding> {
    let mut why: Vec<String> = observed.members.iter().filter_map(describe).collect();
    if why.is_empty() {
        return Vec::new();
    }
    why.push(
        "they may hold data that the cluster has lost, so quoin never deletes them".to_owned(),
    );
    why.push(
        "a member is not rebuilt again once they would take half of its free space".to_owned(),
    );

    let finding = Finding::new(FindingKind::KeptFiles, "replaced files use disk space", why)
        .fix("", "check that the cluster has all its data, above all after a restore or a rollback")
        .fix("rm -r DATA_DIR/member/*.kept-*", "then, on the member's host; it can keep running")
        .fix("rm -r WAL_DIR.kept-*", "likewise, if the member has a --wal-dir");
    vec![finding]
}

/// Describes the kept files of `member`, if it has any.
pub(super) fn describe(member: &ObservedMember) -> Option<String> {
    let bytes = member.metrics.value("quoin_disk_kept_bytes").filter(|bytes| *bytes > 0.0)?;
    Some(format!("{} keeps {} in member/*.kept-N", member.title(), size(bytes as u64)))
}
