//! Formats the results of a trial for people.

use std::time::Duration;

use quoin_cli::plural::counted;
use quoin_gocompat::{GoDuration, escape_controls, size};

use crate::verdict::{Difference, Gap, Needs, Outcome, Verdict};

impl Verdict {
    /// Returns the report, whose last line is the outcome.
    pub fn text(&self) -> String {
        let mut differences: Vec<String> = self.differences.iter().flat_map(difference).collect();
        let mut gaps: Vec<String> = self.gaps.iter().map(gap).collect();
        let unlisted = self.gap_count - self.gaps.len() as u64;
        if unlisted > 0 {
            gaps.push(format!("and {unlisted} more"));
        }
        let has_started = self.compared.snapshots > 0;
        for list in [&mut differences, &mut gaps] {
            if list.is_empty() && has_started {
                list.push("none".to_owned());
            }
        }

        let sections = [
            ("Compared", if has_started { compared(self) } else { Vec::new() }),
            ("Differences", differences),
            ("Gaps", gaps),
            ("Preflight", self.preflight.lines()),
            ("In quoin, this data needs", self.needs.map(needs).unwrap_or_default()),
            ("Not proven", self.not_proven()),
        ];
        let mut text = String::new();
        for (title, lines) in sections.iter().filter(|(_, lines)| !lines.is_empty()) {
            text += &format!("{title}\n");
            for line in lines {
                text += &format!("  {}\n", escape_controls(line.as_bytes()));
            }
            text += "\n";
        }
        text + &escape_controls(outcome(self).as_bytes()) + "\n"
    }
}

/// Returns the counts for a line of progress.
pub(crate) fn progress(verdict: &Verdict) -> String {
    let revisions = counted(verdict.compared.revisions, "revision");
    let keys = counted(verdict.compared.keys, "key");
    let gaps = counted(verdict.gap_count, "gap");
    format!("at revision {}; compared {revisions} and {keys}; {gaps}", verdict.last_revision)
}

fn compared(verdict: &Verdict) -> Vec<String> {
    let Verdict { member, compared, last_revision, .. } = verdict;
    let duration = span(Duration::from_secs(verdict.seconds));
    let revisions = counted(compared.revisions, "revision");
    let events = counted(compared.events, "event");
    let tables = [
        counted(compared.leases, "lease"),
        counted(compared.users, "user"),
        counted(compared.roles, "role"),
        counted(compared.members, "member"),
    ];

    vec![
        format!("member {} ({}, etcd {}) for {duration}", member.name, member.id, member.version),
        format!("{revisions} with {events}, up to revision {last_revision}"),
        format!("{}; complete passes: {}", counted(compared.keys, "key"), compared.key_passes),
        format!("{}; rounds: {}", tables.join(", "), compared.rounds),
    ]
}

fn difference(difference: &Difference) -> [String; 3] {
    let Difference { kind, name, revision, etcd, quoin } = difference;
    [
        format!("{kind} {name} at revision {revision}"),
        format!("  etcd:  {etcd}"),
        format!("  quoin: {quoin}"),
    ]
}

fn gap(gap: &Gap) -> String {
    let Gap { after_revision, through_revision, reason } = gap;
    match through_revision {
        Some(through) if through < after_revision => {
            format!("after revision {after_revision}, etcd went back to {through}: {reason}")
        }
        Some(through) => format!("after revision {after_revision}, through {through}: {reason}"),
        None => format!("after revision {after_revision}: {reason}"),
    }
}

fn needs(needs: Needs) -> Vec<String> {
    let disk = size(needs.disk_bytes);
    let store = size(needs.store_bytes);
    let mut lines =
        vec![format!("{disk} of disk, including {store} for {}", counted(needs.keys, "key"))];
    if let Some(memory) = needs.memory_bytes.map(size) {
        lines.push(format!("about {memory} of memory, plus the buffers for its clients"));
    }
    lines
}

fn outcome(verdict: &Verdict) -> String {
    let error = verdict.error.as_deref().unwrap_or_default();
    match verdict.outcome() {
        Outcome::Passed => {
            let mut omitted = verdict.preflight.uncompared_members();
            omitted.extend((verdict.gap_count > 0).then_some("the gaps"));
            let passed = "PASSED: no difference was found";
            match omitted[..] {
                [] => passed.to_owned(),
                [member] if verdict.gap_count == 0 => {
                    format!("{passed}, but {member} was not compared")
                }
                _ => format!("{passed}, but {} were not compared", omitted.join(" and ")),
            }
        }
        Outcome::Failed if !verdict.differences.is_empty() => {
            "FAILED: quoin and etcd differ; do not migrate this cluster".to_owned()
        }
        Outcome::Failed if verdict.error.is_some() => {
            format!("FAILED: fix the preflight's errors; the comparison did not finish: {error}")
        }
        Outcome::Failed => "FAILED: fix the preflight's errors before you migrate".to_owned(),
        Outcome::Inconclusive => format!("INCONCLUSIVE: {error}"),
    }
}

/// Formats whole seconds, such as `1m30s`.
pub(crate) fn span(duration: Duration) -> GoDuration {
    GoDuration::from_secs(duration.as_secs().cast_signed())
}
