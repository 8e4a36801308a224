//! Hooks that plant bugs in operator runs. See `sabotage` for what each bug is.

use std::sync::Arc;

use prost::Message as _;
use quoin_api::error::Error;
use quoin_api::raftpb::{ConfChange, ConfChangeType};
use quoin_datadir::{MismatchError, RecoverError};
use quoin_node::{Completion, Node, NodeOptions};
use quoin_raft::{Body, Config, EntryKind, Message, Raft, Restored, SnapshotMeta};
use quoin_store::{DEFAULT_MAX_LEARNERS, MemberChange, Store};
use quoin_vfs::FileSystem;
use quoin_wal::{Wal, WalMetadata};

use super::OperatorRun;
use super::files::DirectoryImage;
use super::machine::learner;
use crate::member::Requests;
use crate::sabotage::Sabotage;
use crate::simulation::data_dir;
use crate::store_files::has_prefix;

impl OperatorRun {
    pub(super) fn has_bug(&self, sabotage: Sabotage) -> bool {
        self.plan.sabotage == Some(sabotage)
    }

    /// With the `LocalLearnerLimit` bug, makes a member that has the default `--max-learners`
    /// enforce that limit on every replicated addition.
    pub(super) fn apply_local_limit(&self, message: &mut Message) {
        let process = self.machines.get(&message.to).and_then(|it| it.process.as_ref());
        let has_default = process.is_some_and(|it| it.max_learners == DEFAULT_MAX_LEARNERS);
        let Body::Append { entries, .. } = &mut message.body else { return };
        if !self.has_bug(Sabotage::LocalLearnerLimit) || !has_default {
            return;
        }
        for entry in entries.iter_mut().filter(|entry| entry.kind == EntryKind::ConfChange) {
            let Ok(change) = ConfChange::decode(entry.data.clone()) else { continue };
            if change.r#type() == ConfChangeType::ConfChangeAddLearnerNode {
                entry.data = MemberChange::Add(learner(change.node_id)).encode(change.id);
            }
        }
    }

    /// Returns the files that recovery can see. The `IndexIsIdentity` bug hides a checkpoint's
    /// lineage and the etcd database next to it.
    pub(super) fn visible_files(&self, files: &DirectoryImage) -> DirectoryImage {
        let has_checkpoint = files.contents().any(|(path, _)| has_prefix(path, "checkpoint-"));
        if !self.has_bug(Sabotage::IndexIsIdentity) || !has_checkpoint {
            return files.clone();
        }
        // Without `log-begun`, a checkpoint needs no lineage.
        let is_hidden = |path: &_| has_prefix(path, "lineage-") || has_prefix(path, "log-begun");
        files.filter(|path| !is_hidden(path) && path != data_dir().snap().join("db"))
    }

    /// With the `MissingMeansNew` bug, handles a missing checkpoint by replaying the log onto an
    /// empty store. Otherwise returns `error`.
    pub(super) fn recover_without_checkpoint(
        &self,
        fs: &Arc<dyn FileSystem>,
        options: NodeOptions,
        wal_options: &quoin_wal::WalOptions,
        error: RecoverError,
    ) -> Result<(Node<Requests>, Wal, WalMetadata), RecoverError> {
        let is_missing =
            matches!(error, RecoverError::Mismatch(MismatchError::MissingCheckpoint { .. }));
        if !self.has_bug(Sabotage::MissingMeansNew) || !is_missing {
            return Err(error);
        }

        let (wal, replay) = Wal::open(Arc::clone(fs), &data_dir().wal(), None, wal_options)?;
        let config = Config {
            id: options.id,
            election_ticks: options.election_ticks,
            heartbeat_ticks: options.heartbeat_ticks,
            max_size_per_message: 1 << 20,
            max_inflight_messages: 512,
            max_committed_bytes_per_ready: 1 << 20,
            max_uncommitted_bytes: 1 << 20,
            pre_vote: options.pre_vote,
            check_quorum: true,
            seed: options.seed,
        };

        let start = SnapshotMeta::default();
        let restored = Restored {
            hard_state: replay.hard_state,
            first: start.id(),
            applied: start.index,
            conf: start.conf,
            entries: replay.entries.load(fs.as_ref())?,
            lost_log: None,
        };

        let raft = Raft::new(config, restored)?;
        Ok((Node::new(options, raft, Store::new()), wal, replay.metadata))
    }

    /// Returns whether the `CorruptValueIsFatal` bug turns this failed write into a process exit.
    pub(super) fn is_fatal(&self, answer: &Completion<Requests>) -> bool {
        self.has_bug(Sabotage::CorruptValueIsFatal)
            && matches!(answer, Completion::Write(_, Ok(it)) if it.reply() == Err(Error::Corrupt))
    }
}
