//! Decides when a member starts on a log that has lost its end.
//!
//! A disk that ignores flushes, or a copy of a running member, leaves such a *short log*. The
//! member may have acknowledged the lost entries, so its vote could elect a leader that overwrites
//! them. It therefore waits until the other voters have a healthy majority, which has every
//! committed entry. It is then rebuilt, or starts on its files if it cannot be rebuilt.
//!
//! If no such majority appears, the cluster continues without the entries, as etcd does.
//!
//! Invariants:
//! - No short log votes before every silent voter has had time to start.
//! - Short logs start in turn, the most recent one first, until a quorum works. The election then
//!   needs all of their votes, so the most recent log wins.
//!
//! Without a healthy majority, a member starts on its short log after this delay:
//!
//! | the other voters | delay |
//! |---|---|
//! | too few respond for any quorum | it keeps waiting |
//! | a quorum needs this member, and all respond | none |
//! | a quorum needs it, and silent voters could complete a quorum of intact logs | 30 s |
//! | a quorum needs it, and the silent voters could not | 5 s |
//! | enough respond to form a quorum without it | 60 s, plus 30 s for each more recent short log |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quoin_raft::{Entry, EntryId, EntryKind, NodeId, SnapshotMeta, majority};
use quoin_vfs::FileSystem;
use quoin_wal::{LogReader, WalMetadata};

use crate::convert::meta_of;
use crate::force_new_cluster::{MemberRole, members};
use crate::plan::{Base, Outcome, Purpose, StartFlags, StartupPlan, Step, plan};
use crate::rebuild::{SurvivingState, read_members};
use crate::{DataDir, Scan, scan};

/// The wait for silent voters if entries may be lost even with them.
const SILENT_WAIT: Duration = Duration::from_secs(5);
/// The wait for voters that would complete a quorum of intact logs, and so prevent any loss.
const INTACT_QUORUM_WAIT: Duration = Duration::from_secs(30);

/// A member whose files are intact, except that the log has lost its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShortLog {
    /// The member and cluster IDs.
    pub metadata: WalMetadata,
    /// The last entry that the member would start with.
    pub last: EntryId,
    /// Whether the member is a voter in that log.
    pub is_voter: bool,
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
}

impl ShortLog {
    /// Returns `None` if the files in `dir` have no fault, or another one.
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
        let is_voter = *roles.get(&metadata.node)? == MemberRole::Voter;

        // The lost entries may have added voters, which the saved member list still has.
        let (_, listed) = read_members(fs, dir).unwrap_or((metadata, BTreeMap::new()));
        let known = past_members(scan, &start, &changes);
        for id in listed.into_keys().map(NodeId).filter(|id| !known.contains(id)) {
            roles.insert(id, MemberRole::Voter);
        }
        roles.retain(|id, role| *role == MemberRole::Voter && *id != metadata.node);

        let mut urls = SurvivingState::read(fs, dir).members;
        let with_urls = |id: NodeId| (id, urls.remove(&id.0).unwrap_or_default());
        let other_voters = roles.into_keys().map(with_urls).collect();
        Some(Self { metadata, last, is_voter, other_voters })
    }

    /// Returns how long the other voters may lack a healthy majority before the member starts on
    /// this log. Returns `None` while too few voters respond for any quorum.
    #[must_use]
    pub fn start_delay(&self, survey: &VoterSurvey) -> Option<Duration> {
        let voters = self.other_voters.len() + 1;
        let quorum = majority(voters);
        let others = || self.other_voters.keys();
        let not_short = || others().filter(|id| !survey.short.contains_key(id));
        let intact = not_short().filter(|id| survey.running.contains(id)).count();
        let silent = not_short().count() - intact;

        let rank = |id: NodeId, last: EntryId| (last.term, last.index, id);
        let own = rank(self.metadata.node, self.last);
        let ranks = others().filter_map(|id| Some(rank(*id, *survey.short.get(id)?)));
        let ahead = ranks.filter(|other| *other > own).count();

        let is_needed = self.is_voter && intact + ahead < quorum;
        if voters - silent < quorum {
            None
        } else if !is_needed {
            // A voter can respond although its disk hangs, or can have died since its report.
            let turns = u32::try_from(ahead + 2).unwrap_or(u32::MAX);
            Some(INTACT_QUORUM_WAIT.saturating_mul(turns))
        } else if silent == 0 {
            Some(Duration::ZERO)
        } else if intact + silent < quorum {
            Some(SILENT_WAIT)
        } else {
            Some(INTACT_QUORUM_WAIT)
        }
    }
}

/// Returns the members of `start`, those that `changes` add, and those that were removed earlier.
fn past_members(scan: &Scan, start: &SnapshotMeta, changes: &[Entry]) -> BTreeSet<NodeId> {
    let mut ids: BTreeSet<NodeId> = members(start, &[]).into_keys().collect();
    for change in changes.chunks(1) {
        ids.extend(members(&SnapshotMeta::default(), change).into_keys());
    }

    let checkpoint = scan.checkpoint.iter().map(|(store, _)| store);
    let database = scan.database.iter().map(|(_, loaded)| &loaded.store);
    for store in checkpoint.chain(database) {
        ids.extend(store.membership().removed().map(NodeId));
    }
    ids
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
