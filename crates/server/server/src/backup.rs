//! Connects this member to the continuous backup configured by `--backup-to`.
//!
//! See `quoin-backup` for the backup itself.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use quoin_backup::{
    BackupSettings, BackupSource, Error, Observation, Repository, Scratch, Shipper, SnapshotFile,
};
use quoin_cluster::BackupProgress;
use quoin_config::Config;
use quoin_datadir::Budget;
use quoin_raft::{EntryId, Index, NodeId, Term};
use quoin_runtime::NodeHandle;
use quoin_store::{AppliedEntry, View};
use quoin_vfs::FileSystem;
use quoin_wal::WalMetadata;

/// How long to wait for a read index. Without a quorum, the local state is backed up anyway.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// A validated backup configuration, prepared before the member starts.
pub(crate) struct PreparedBackup {
    repository: Repository,
    settings: BackupSettings,
}

impl PreparedBackup {
    /// Validates the backup settings and opens the repository. Returns `None` if backups are
    /// disabled.
    pub(crate) fn new(config: &Config) -> Result<Option<Self>, Error> {
        if config.backup_to.is_empty() {
            return Ok(None);
        }

        let settings = BackupSettings {
            wal_dir: config.wal_path(),
            scratch_dir: match config.backup_scratch_dir.as_str() {
                "" => config.member_dir(),
                dir => dir.into(),
            },
            log_interval: config.backup_log_interval.std(),
            snapshot_interval: config.backup_snapshot_interval.std(),
            retention: config.backup_retention.std(),
            verifies: config.backup_verify,
        };

        let repository = Repository::open_for_shipping(
            &config.backup_to,
            &config.backup_key_file,
            config.data_dir.as_ref(),
        )?;
        Ok(Some(Self { repository, settings: settings.checked()? }))
    }

    /// Starts shipping the snapshots and the log of `member`.
    pub(crate) fn start(
        self,
        member: &Arc<NodeHandle>,
        budget: &Arc<Budget>,
        fs: &Arc<dyn FileSystem>,
    ) -> Result<Shipper, Error> {
        let source = LocalBackupSource { member: Arc::clone(member), budget: Arc::clone(budget) };
        // `fs` has anchored the WAL under this path, which has its symbolic links resolved.
        let settings = BackupSettings { wal_dir: budget.dir().wal(), ..self.settings };
        Shipper::start(self.repository, Box::new(source), settings, Arc::clone(fs))
    }
}

/// Returns a reader of the time up to which the backup is complete.
pub(crate) fn progress(shipper: &Shipper) -> BackupProgress {
    let metrics = shipper.metrics();
    Box::new(move || metrics.shipped_ms())
}

/// The running member, as the backup reads it.
struct LocalBackupSource {
    member: Arc<NodeHandle>,
    budget: Arc<Budget>,
}

impl LocalBackupSource {
    /// Returns whether the view includes every write acknowledged before this call.
    fn is_current(&self) -> bool {
        let member = &self.member;
        // Until a member has published its client URLs, its log can be identical to that of another
        // restored cluster.
        let has_published = member
            .view()
            .membership()
            .member(member.id)
            .is_some_and(|own| !own.client_urls.is_empty());
        // Without a leader, a read index request would only inflate the failed-reads metric.
        if !has_published || member.leader() == 0 {
            return false;
        }

        let (sender, receiver) = mpsc::sync_channel(1);
        member.linearize_then(false, move |confirmed| {
            sender.send(confirmed.is_ok()).ok();
        });
        receiver.recv_timeout(CONFIRM_TIMEOUT).unwrap_or(false)
    }

    /// Returns the current view once the WAL, which the backup ships, has all of its entries.
    fn logged_view(&self) -> Result<Arc<View>, Error> {
        let view = self.member.view();
        if !self.member.wait_for_log() {
            return Err(Error::local("the member's disk is too slow to sync its log"));
        }
        Ok(view)
    }
}

impl BackupSource for LocalBackupSource {
    fn reserved_bytes(&self, dir: &Path) -> u64 {
        self.budget.optional_floor(dir)
    }

    fn observe(&self) -> Result<Observation, Error> {
        let is_current = self.is_current();
        let view = self.logged_view()?;
        Ok(Observation {
            identity: WalMetadata { node: NodeId(self.member.id), cluster: self.member.cluster_id },
            committed: last_applied(&view),
            revision: view.revision(),
            state_hash: Some(view.state_point().state),
            is_current,
        })
    }

    fn snapshot(
        &self,
        scratch: &Scratch,
        begin: &mut dyn FnMut(EntryId),
    ) -> Result<SnapshotFile, Error> {
        let view = self.logged_view()?;
        begin(last_applied(&view));
        SnapshotFile::from_view(scratch, &view)
    }
}

fn last_applied(view: &View) -> EntryId {
    let AppliedEntry { index, term } = view.applied();
    EntryId { index: Index(index), term: Term(term) }
}
