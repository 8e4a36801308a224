//! Checks that equal logs produce equal states, by comparing members' views at each applied index.

use std::collections::BTreeMap;

use quoin_api::etcdserverpb::AlarmType;
use quoin_raft::NodeId;
use quoin_store::{CompactionHash, HashKv, StatePoint, View};

use super::{CheckResult, Violation, ensure};
use crate::model::KvModel;

/// Members' KV hashes are compared at revisions that are multiples of this.
const HASH_EVERY: i64 = 32;

/// The first observed summary or hash of each state, which later observations must match.
#[derive(Debug, Default)]
pub(crate) struct StateChecker {
    by_index: BTreeMap<u64, ViewSummary>,
    hashes: BTreeMap<(i64, i64), u32>,
    /// Hashes computed by compactions, keyed by revision.
    compactions: BTreeMap<i64, HashKv>,
}

/// A summary of a state that is cheap to compute.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ViewSummary {
    revision: i64,
    compacted: i64,
    keys: usize,
    leases: usize,
    members: Vec<u64>,
    /// The state hash that members use to detect divergence.
    hash: u64,
}

impl StateChecker {
    /// Checks a member's view against the model and other members. `before` is the previous view
    /// from the same process, if any.
    pub(crate) fn check_view(
        &mut self,
        member: NodeId,
        view: &View,
        before: Option<&View>,
        model: &KvModel,
    ) -> CheckResult {
        let index = view.applied().index;
        if let Some(before) = before {
            let old = (before.applied().index, before.revision());
            ensure(old.0 <= index && old.1 <= view.revision(), || {
                let new = (index, view.revision());
                format!("{member} regresses from (entry, revision) {old:?} to {new:?}")
            })?;
        }

        let summary = ViewSummary::of(view);
        let observed = before.map_or(1, View::revision);
        check_events(member, view, observed, model)?;

        let position = usize::try_from(index).expect("a log fits in memory");
        let moment = model.summary_at(position);
        let members = summary.members.len();
        let seen = (summary.revision, summary.compacted, summary.leases, summary.keys, members);
        let keys = model.live_keys(position);
        let expected = (moment.revision, moment.compacted, moment.leases, keys, moment.members);
        ensure(seen == expected, || {
            format!(
                "{member} has (revision, compacted, leases, keys, members) {seen:?} after entry \
                 {index}, expected {expected:?}"
            )
        })?;
        check_v2(member, view, position, model)?;

        let known = self.by_index.entry(index).or_insert_with(|| summary.clone());
        ensure(*known == summary, || {
            format!(
                "{member} has {summary:?} after entry {index}, but another process had {known:?}"
            )
        })?;

        let due = view.revision() / HASH_EVERY * HASH_EVERY;
        let passed = before.is_none_or(|before| before.revision() < due);
        if passed && due > 0 { self.hashed(member, view, due) } else { Ok(()) }
    }

    /// Checks a member's state hash against the hash first seen at the same index.
    pub(crate) fn hashed_at(&self, member: NodeId, point: StatePoint) -> CheckResult {
        let StatePoint { index, state, .. } = point;
        let known = self.by_index.get(&index).map_or(state, |summary| summary.hash);
        ensure(known == state, || {
            format!("{member} has a different state hash after entry {index}")
        })
    }

    /// Checks that a compaction produces the same hash on every member.
    pub(crate) fn compacted(&mut self, member: NodeId, hash: &CompactionHash) -> CheckResult {
        let hash = hash.compute().map_err(|error| error.message().to_owned())?;
        let known = *self.compactions.entry(hash.hash_revision).or_insert(hash);
        ensure(known == hash, || {
            format!("the compaction hash of {member} is {hash:?}, but another member has {known:?}")
        })
    }

    fn hashed(&mut self, member: NodeId, view: &View, revision: i64) -> CheckResult {
        if revision < view.compact_revision() {
            return Ok(());
        }
        let hash = view.hash_kv(revision).map_err(|error| error.message().to_owned())?;
        let key = (hash.hash_revision, hash.compact_revision);
        let known = *self.hashes.entry(key).or_insert(hash.hash);
        ensure(known == hash.hash, || {
            format!("the KV hash of {member} is {hash:?}, but another member has {known:x}")
        })
    }
}

impl ViewSummary {
    fn of(view: &View) -> Self {
        Self {
            revision: view.revision(),
            compacted: view.compact_revision(),
            keys: view.keys(),
            leases: view.lease_count(),
            members: view.membership().members().map(|member| member.id).collect(),
            hash: view.state_point().state,
        }
    }
}

/// Checks that the view's v2 tree matches the model after `entry`.
fn check_v2(member: NodeId, view: &View, entry: usize, model: &KvModel) -> CheckResult {
    let (index, tree) = model.v2().after(entry);
    let listing = view.v2().get(b"/1", true);
    let nodes = listing.map(|listing| listing.descendants).unwrap_or_default();
    let same = view.v2().index() == index && nodes.iter().eq(tree.values());
    ensure(same, || {
        let found = view.v2().index();
        format!(
            "after entry {entry}, {member} has v2 index {found} with {nodes:?}, expected \
             {index} with {tree:?}"
        )
    })
}

/// Checks that the view yields each event after revision `after` exactly once and in order.
fn check_events(member: NodeId, view: &View, after: i64, model: &KvModel) -> CheckResult {
    // Skip compacted revisions, whose events may or may not have been removed yet.
    let after = after.max(view.compact_revision());
    let events = view.events_from(after + 1).map_err(|error| error.message().to_owned())?;
    let mut expected = model.changes(after, view.revision());
    for event in events {
        let event = event.map_err(|error| error.message().to_owned())?;
        let observed = (event.pair.key.clone(), (!event.is_delete).then(|| event.pair.clone()));
        let due = expected.next();
        ensure(due == Some((event.revision.main, &observed)), || {
            format!("{member} yields {event:?}, expected {due:?}")
        })?;
    }
    let missed = expected.next();
    ensure(missed.is_none(), || format!("{member} is missing the event {missed:?}"))
}

/// Formats a whole state for comparison. The key space is represented by its hash.
pub(crate) fn describe(view: &View) -> Result<String, Violation> {
    let hash = view.hash_kv(0).map_err(|error| error.message().to_owned())?;
    let leases: Vec<_> = view
        .leases()
        .map(|lease| {
            // Snapshots omit the negative values, which are only hints for the next leader.
            (lease.id, lease.ttl_s, lease.remaining_ttl_s.max(0), lease.keys().collect::<Vec<_>>())
        })
        .collect();
    let (applied, alarms) = (view.applied(), view.alarms(AlarmType::None));
    let v2 = String::from_utf8(view.v2().to_json()).map_err(|error| error.to_string())?;
    Ok(format!("{applied:?} {hash:?} {leases:?} {alarms:?} {:?} {v2}", view.membership()))
}
