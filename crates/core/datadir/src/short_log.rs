//! Decides whether a member starts on a log that has lost its end.
//!
//! A disk that ignores flushes, or a copy of a running member, leaves such a *short log*. The
//! member may have acknowledged the lost entries, so its vote could elect a leader that overwrites
//! them. It is therefore rebuilt from its peers, unless those cannot have a quorum of intact logs.
//! The cluster then continues without the entries, as etcd does.
//!
//! Invariants:
//! - No short log is used while the voters that may be intact are a quorum.
//! - Only as many short logs are used as a quorum needs, and they are the most recent ones. The
//!   election then needs all of their votes, so the most recent log wins. The others are rebuilt.

use std::collections::{BTreeMap, BTreeSet};

use quoin_raft::{EntryId, EntryKind, NodeId, SnapshotMeta};
use quoin_vfs::FileSystem;
use quoin_wal::{LogReader, WalMetadata};

use crate::convert::meta_of;
use crate::force_new_cluster::{MemberRole, members};
use crate::plan::{Base, Outcome, Purpose, StartFlags, StartupPlan, Step, plan};
use crate::rebuild::{SurvivingState, read_members};
use crate::{DataDir, Scan, scan};

/// A voter whose files are intact, except that the log has lost its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShortLog {
    /// The member and cluster IDs.
    pub metadata: WalMetadata,
    /// The last entry that the member would start with.
    pub last: EntryId,
    /// The peer URLs of the other voters.
    pub other_voters: BTreeMap<NodeId, Vec<String>>,
}

/// The responses of the other voters to a member with a short log.
#[derive(Clone, Debug, Default)]
pub struct VoterSurvey {
    /// The last entry of each voter that has reported a short log, even if it has started since.
    pub short: BTreeMap<NodeId, EntryId>,
    /// The voters that are running.
    pub running: BTreeSet<NodeId>,
    /// Whether the voters that do not respond have had time to start.
    pub has_waited: bool,
}

impl ShortLog {
    /// Returns `None` if the files in `dir` have no fault or another one, or are not a voter's.
    #[must_use]
    pub fn read(fs: &dyn FileSystem, dir: &DataDir) -> Option<Self> {
        Self::of(fs, &scan(fs, dir).ok()?)
    }

    /// Like [`Self::read`], for a directory that has been scanned.
    #[must_use]
    pub fn of(fs: &dyn FileSystem, scan: &Scan) -> Option<Self> {
        let dir = &scan.inventory.overview.dir;
        let metadata = scan.inventory.log.as_ref()?.owner?;
        let flags = StartFlags { accepts_short_log: true, ..StartFlags::default() };
        let plan = plan(&scan.inventory, &Purpose::Start(flags));
        let start = start_of(&plan, scan)?;

        let mut last = start.id();
        let mut changes = Vec::new();
        if matches!(plan.outcome, Outcome::Use(_)) {
            let wal = dir.wal();
            let entries = LogReader::new(fs, &wal).without_mark().read(Some(&start)).ok()?.entries;
            last = entries.last().unwrap_or(last);
            changes = entries.of_kind(EntryKind::ConfChange).load(fs).ok()?;
        }

        // A database of another cluster does not have this member.
        let mut roles = members(&start, &changes);
        if roles.get(&metadata.node) != Some(&MemberRole::Voter) {
            return None;
        }

        // The lost entries may have added voters, which the saved member list still has.
        let (_, listed) = read_members(fs, dir).unwrap_or((metadata, BTreeMap::new()));
        for id in listed.into_keys() {
            roles.entry(NodeId(id)).or_insert(MemberRole::Voter);
        }
        roles.retain(|id, role| *role == MemberRole::Voter && *id != metadata.node);

        let mut urls = SurvivingState::read(fs, dir).members;
        let with_urls = |id: NodeId| (id, urls.remove(&id.0).unwrap_or_default());
        Some(Self { metadata, last, other_voters: roles.into_keys().map(with_urls).collect() })
    }

    /// Returns whether the member starts on this log, instead of waiting to be rebuilt.
    ///
    /// If a quorum needs short logs, a member that cannot be rebuilt starts even if others have
    /// longer ones.
    #[must_use]
    pub fn must_start(&self, survey: &VoterSurvey, can_rebuild: bool) -> bool {
        let voters = self.other_voters.len() + 1;
        let quorum = voters / 2 + 1;
        let others = || self.other_voters.keys();
        let is_short = |id: &NodeId| survey.short.contains_key(id);

        let maybe_intact = others().filter(|id| !is_short(id)).count();
        if maybe_intact >= quorum {
            return false;
        }

        // A voter that does not respond may have the lost entries, so wait for it at first.
        let intact = others().filter(|id| !is_short(id) && survey.running.contains(id)).count();
        let present = voters - (maybe_intact - intact);
        if present < quorum || (present < voters && !survey.has_waited) {
            return false;
        }

        let rank = |id: NodeId, last: EntryId| (last.term, last.index, id);
        let own = rank(self.metadata.node, self.last);
        let ranks = others().filter_map(|id| Some(rank(*id, *survey.short.get(id)?)));
        let ahead = ranks.filter(|other| *other > own).count();
        intact + ahead < quorum || !can_rebuild
    }
}

/// Returns the state that `plan` continues, or `None` unless it accepts a short log.
fn start_of(plan: &StartupPlan, scan: &Scan) -> Option<SnapshotMeta> {
    plan.torn?;
    let base = plan.steps.iter().find_map(|step| {
        if let Step::OpenLog(base) | Step::Rebase { base, .. } = step { Some(*base) } else { None }
    })?;

    match base {
        Base::Empty => Some(SnapshotMeta::default()),
        Base::Checkpoint => scan.checkpoint.as_ref().map(|(_, meta)| meta.clone()),
        Base::Database => scan.database.as_ref().map(|(_, loaded)| meta_of(loaded)),
    }
}
