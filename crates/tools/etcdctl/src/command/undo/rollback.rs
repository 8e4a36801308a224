//! The procedure that `undo` and `restore` share: preview, confirm and apply.
//!
//! Invariant: nothing is written until the whole preview has been computed and confirmed.
//!
//! The steps are not kept in memory. They are computed twice from the same two states, once to show
//! and once to apply. Keys that already match have no step, so rerunning the command resumes it.

use std::io::IsTerminal;

use bytes::Bytes;
use quoin_api::keys::prefix_range;
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagValues};
use quoin_cli::output;
use quoin_cli::plural::counted;
use quoin_cli::progress::Measure;

use super::rewrite::{NewerChanges, Rewrite, StepCounts};
use super::step::StepSource;
use super::summary::PreviewSummary;
use crate::command::scan::{ClusterStore, Scan};
use crate::command::throttle::Throttled;
use crate::command::{confirm, limit};
use crate::printer::json::JsonObjectBuilder;
use crate::printer::rows::Rows;

/// The flags that [`Rollback`] reads.
pub(in crate::command) mod flag {
    use super::Flag;

    pub(in crate::command) const DRY_RUN: Flag =
        Flag::bool("dry-run", "show what would change without changing it");
    pub(in crate::command) const YES: Flag =
        Flag::bool("yes", "do not ask for confirmation").letter('y');
    pub(in crate::command) const RESTORE_EXPIRED: Flag =
        Flag::bool("restore-expired", "restore keys whose lease has expired, without a lease");
    pub(in crate::command) const KEEP_NEW: Flag =
        Flag::bool("keep-new", "do not delete keys that the restored state lacks");
    pub(in crate::command) const UNCHANGED_SINCE: Flag =
        Flag::int("unchanged-since", "skip keys that were written or deleted after this revision");
    pub(in crate::command) const MAX_TXN_OPS: Flag =
        Flag::int("max-txn-ops", "maximum number of keys per transaction").with_default("128");
}

/// The key or prefix to restore.
#[derive(Clone, Debug)]
pub(in crate::command) struct RestoredRange {
    pub(in crate::command) key: Bytes,
    pub(in crate::command) is_prefix: bool,
}

impl RestoredRange {
    /// Returns the `key` and `range_end` of a request.
    pub(in crate::command) fn bounds(&self) -> (Bytes, Bytes) {
        if self.is_prefix { prefix_range(&self.key) } else { (self.key.clone(), Bytes::new()) }
    }

    pub(super) fn scan<'a, S: ClusterStore>(&self, store: &'a S, revision: i64) -> Scan<'a, S> {
        let (key, end) = self.bounds();
        Scan::new(store, key, end, revision)
    }
}

/// One run of `undo` or `restore`.
pub(in crate::command) struct Rollback<'a> {
    pub(in crate::command) client: &'a Throttled,
    pub(in crate::command) flags: &'a FlagValues,
    pub(in crate::command) range: &'a RestoredRange,
    /// The cluster's revision that the steps are computed at.
    pub(in crate::command) seen: i64,
    /// Describes the restored state, such as `revision 5`.
    pub(in crate::command) target: String,
    /// The flags that select the same state again, phrased to follow "run the command again".
    pub(in crate::command) rerun: String,
    /// Whether to print how to resume before the first write, and with `--unchanged-since`.
    pub(in crate::command) announces_resume: bool,
}

impl Rollback<'_> {
    /// Returns the value of `--max-txn-ops`.
    pub(super) fn ops_max(flags: &FlagValues) -> usize {
        usize::try_from(flags.int("max-txn-ops")).unwrap_or(0).max(1)
    }

    /// Fails for invalid values of the shared flags.
    pub(in crate::command) fn check_flags(flags: &FlagValues) -> Result<(), Exit> {
        if flags.is_set("unchanged-since") && flags.int("unchanged-since") <= 0 {
            return Err(Exit::bad_arguments("`--unchanged-since` must be a positive revision"));
        }
        Ok(())
    }

    /// Runs the procedure. Each call of `steps` must yield the same steps.
    pub(in crate::command) async fn run<T: StepSource>(
        &self,
        mut rows: Rows,
        steps: impl Fn() -> T,
    ) -> Result<(), Exit> {
        let comparing = rows.progress("comparing", Measure::Time);
        let rewrite = self.rewrite().await?;
        let mut counts = self.preview(&rewrite, steps(), &mut rows).await?;
        drop(comparing);
        let (total, shown_newer) = (counts.selected, counts.newer);
        if counts.expired > 0 {
            output::eprint(&format!(
                "Warning: skipped {} whose lease has expired or was revoked. Use \
                 `--restore-expired` to restore such keys without a lease.\n",
                counted(counts.expired, "key")
            ));
        }
        self.warn_of_newer(shown_newer, "");
        let dry_run = self.flags.bool("dry-run");
        if total > 0 && !dry_run {
            self.confirm(total).await?;
            if self.announces_resume {
                let rerun = &rewrite.rerun;
                output::eprint(&format!("If this is interrupted, run the command again{rerun}\n"));
            }
            let _progress = rows.progress("restoring", Measure::KeysOf(total));
            let applied = rewrite.apply(steps(), total).await;
            let (first, end) = self.range.bounds();
            if self.range.is_prefix && limit::may_contain_limits(&first, &end) {
                limit::warn_if_deleted(&self.client.0, self.seen, 0).await;
            }
            counts = applied?;
            self.warn_of_newer(counts.newer.saturating_sub(shown_newer), " of the preview");
        }
        output::with(|output| {
            if !rows.is_json && !dry_run {
                writeln!(output, "{} restored", counted(counts.restored, "key"))?;
            }
            let rest = JsonObjectBuilder::new().number("restored", counts.restored);
            rows.end(output, rest.number("skipped_newer", counts.newer))
        })
    }

    async fn rewrite(&self) -> Result<Rewrite<'_, Throttled>, Exit> {
        let Self { client, flags, seen, .. } = *self;
        let (key, end) = self.range.bounds();
        let newer = match flags.int("unchanged-since") {
            0 => None,
            since => Some(NewerChanges::read(&client.0, key, end, since, seen).await?),
        };
        let mut rerun = self.rerun.clone();
        if self.announces_resume {
            let since = newer.as_ref().map_or(seen, |newer| newer.since);
            rerun.push_str(&format!(" --unchanged-since={since}"));
        }
        let (ops_max, keeps_new) = (Self::ops_max(flags), flags.bool("keep-new"));
        Ok(Rewrite { store: client, seen, ops_max, keeps_new, newer, rerun })
    }

    async fn preview(
        &self,
        rewrite: &Rewrite<'_, Throttled>,
        mut steps: impl StepSource,
        rows: &mut Rows,
    ) -> Result<StepCounts, Exit> {
        let is_summarized =
            !rows.is_json && !self.flags.bool("dry-run") && std::io::stdout().is_terminal();
        let mut summary = PreviewSummary::new(&self.range.key);
        let mut counts = StepCounts::default();
        let mut next = rewrite.select(&mut steps, &mut counts).await?;
        output::with(|output| rows.begin(output, self.seen))?;
        while let Some(step) = next {
            if is_summarized {
                summary.add(step.difference());
            } else {
                output::with(|output| rows.write(output, &[step.difference()]))?;
            }
            next = rewrite.select(&mut steps, &mut counts).await?;
        }
        output::with(|output| Ok(output.write_all(&summary.render(self.flags.bool("hex")))?))?;
        Ok(counts)
    }

    async fn confirm(&self, total: u64) -> Result<(), Exit> {
        if self.flags.bool("yes") {
            return Ok(());
        }
        if !confirm::is_possible() {
            let message = "nothing was changed: pass `--yes` to confirm without a terminal";
            return Err(Exit::bad_arguments(message));
        }
        let question = format!("Restore {} to {}?", counted(total, "key"), self.target);
        if !confirm::confirm(&question).await? {
            return Err(Exit::failure("nothing was changed"));
        }
        Ok(())
    }

    fn warn_of_newer(&self, count: u64, origin: &str) {
        if count > 0 {
            let (keys, since) = (counted(count, "key"), self.flags.int("unchanged-since"));
            output::eprint(&format!(
                "Warning: skipped {keys}{origin} that changed after revision {since}.\n"
            ));
        }
    }
}
