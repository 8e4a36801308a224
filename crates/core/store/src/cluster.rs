//! The replicated state outside the v3 key space: the membership, the cluster version and the v2
//! store, which mirrors the membership under `/0`.
//!
//! Like etcd, quoin keeps both representations, and every membership change advances the v2 index.
//! That index is visible to v2 clients and must be equal on all members, so all membership changes
//! go through this module.
//!
//! Invariants:
//! - The `/0` subtree of the v2 store matches the membership.
//! - Once a client has used the v2 store, it is identical on all members that applied the same
//!   entries.

use std::sync::Arc;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::Request as V2Request;
use quoin_api::raftpb::ConfChange;

use crate::membership::{
    ClusterVersion, Downgrade, MalformedConfChange, Member, Membership, MembershipChange, Witness,
};
use crate::v2::{V2ApplyError, V2Notice, V2Outcome, V2Store};

mod paths;
#[cfg(test)]
mod tests;

pub(crate) use paths::{CLUSTER_VERSION_PATH, member_of_attributes_path};

/// The first cluster version at which no etcd member maintains a v2 store.
const WITHOUT_V2_SINCE: ClusterVersion = ClusterVersion { major: 3, minor: 6, patch: 0 };

/// The membership, the cluster version and the v2 store, kept consistent with each other.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterMetadata {
    membership: Arc<Membership>,
    v2: V2Store,
    /// A copy of the v2 store as of its reset, until `take_v2_changes` collects it.
    replaced: Option<Box<V2Store>>,
}

/// Changes to the v2 store: an optional reset, followed by events.
#[derive(Debug, Default)]
pub struct V2Changes {
    /// The new v2 store, if it was reset.
    pub replaced: Option<Box<V2Store>>,
    /// The events after any reset, oldest first.
    pub notices: Vec<V2Notice>,
}

impl ClusterMetadata {
    /// Creates the state from `membership`, with a v2 store that contains only the member entries.
    pub(crate) fn from_membership(membership: Membership) -> Self {
        let v2 = paths::tree_of(&membership);
        Self { membership: Arc::new(membership), v2, replaced: None }
    }

    /// Creates the state from a stored membership and v2 store.
    pub(crate) fn from_parts(membership: Membership, v2: V2Store) -> Self {
        Self { membership: Arc::new(membership), v2, replaced: None }
    }

    /// Replaces the membership, leaving the v2 store unchanged. An import uses this to add what
    /// only etcd's database has, such as the downgrade state.
    pub(crate) fn with_membership(self, membership: Membership) -> Self {
        Self { membership: Arc::new(membership), ..self }
    }

    /// Parses the v2 store JSON of an etcd `.snap` file or snapshot message, and derives the
    /// membership from it. The error describes the invalid part.
    pub(crate) fn from_v2_json(json: &[u8]) -> Result<Self, String> {
        let v2 = V2Store::from_json(json)?;
        let membership = paths::members_of(&v2.view())?;
        Ok(Self::from_parts(membership, v2))
    }

    /// Returns the membership.
    pub(crate) fn membership(&self) -> &Arc<Membership> {
        &self.membership
    }

    /// Returns the v2 store.
    pub(crate) fn v2(&self) -> &V2Store {
        &self.v2
    }

    /// Drains the v2 store's reset and events since the last call.
    pub(crate) fn take_v2_changes(&mut self) -> V2Changes {
        V2Changes { replaced: self.replaced.take(), notices: self.v2.take_notices() }
    }

    /// Applies a v2 API client request.
    pub(crate) fn apply_v2(&mut self, request: &V2Request) -> Result<V2Outcome, V2ApplyError> {
        // etcd 3.6 keeps no v2 index, so members imported from it may disagree on the index. Reset
        // the v2 store from the membership on the first write, which makes it identical everywhere.
        // Below 3.6 an etcd member may be maintaining the index, so keep counting.
        let writes = matches!(request.method.as_str(), "PUT" | "POST" | "DELETE");
        let version = self.membership.version();
        if writes && version >= Some(WITHOUT_V2_SINCE) && !self.v2.is_used() {
            self.reset_v2();
        }

        self.v2.run(request)
    }

    /// Rebuilds the v2 store from the membership alone, so that its index is equal on all members.
    /// Keeps a copy in `replaced`, from which v2 watches get their new event history.
    fn reset_v2(&mut self) {
        self.v2 = paths::tree_of(&self.membership);
        // Discard the events for the member entries, which clients cannot watch.
        drop(self.v2.take_notices());
        self.replaced = Some(Box::new(self.v2.clone()));
    }

    /// Sets the cluster version.
    pub(crate) fn set_version(&mut self, version: ClusterVersion) {
        Arc::make_mut(&mut self.membership).version = Some(version);
        paths::write_version(&mut self.v2, version);
    }

    /// Lowers the cluster version without advancing the v2 index, for an export to an older etcd.
    /// Every member is exported separately, and their v2 indexes must stay equal.
    pub(crate) fn lower_version(&mut self, version: ClusterVersion) {
        if self.membership.version().is_some_and(|current| current > version) {
            Arc::make_mut(&mut self.membership).version = Some(version);
            self.v2.overwrite_file(CLUSTER_VERSION_PATH, &version.to_string());
            // During a downgrade, an etcd below its target does not start.
            self.set_downgrade(Downgrade { target_version: None });
        }
    }

    /// Removes and returns the witness, for an export to etcd.
    pub(crate) fn take_witness(&mut self) -> Option<Witness> {
        Arc::make_mut(&mut self.membership).witness.take()
    }

    /// Sets a member's published name and client URLs. Ignores unknown members.
    pub(crate) fn set_attributes(&mut self, id: u64, name: String, client_urls: Vec<String>) {
        let membership = Arc::make_mut(&mut self.membership);
        membership.set_attributes(id, name, client_urls);
        // The member may have been removed since it proposed this entry. Writing its attributes
        // would recreate its v2 directory.
        if let Some(member) = membership.member(id) {
            paths::write_attributes(&mut self.v2, member);
        }
    }

    /// Sets the downgrade state, which is not mirrored in the v2 store.
    pub(crate) fn set_downgrade(&mut self, downgrade: Downgrade) {
        Arc::make_mut(&mut self.membership).downgrade = downgrade;
    }

    /// Applies a membership change. The inner error means that the change was rejected, and the
    /// outer error that it is malformed.
    pub(crate) fn apply_conf_change(
        &mut self,
        change: &ConfChange,
    ) -> Result<Result<(), Error>, MalformedConfChange> {
        let read = MembershipChange::read(change)?;
        let membership = Arc::make_mut(&mut self.membership);
        let voters = membership.conf().voters;
        // A learner that apply rejected for the learner limit may have been accepted by etcd
        // members. A change that promotes or removes it proves that, so add it first.
        if let Some((learner, evicted)) = membership.admit_deferred(&read) {
            paths::write_new_member(&mut self.v2, &learner);
            for id in evicted {
                paths::write_removed(&mut self.v2, id);
            }
        }

        // Validate against the membership first. A rejected change must not touch the v2 store,
        // because every write there advances the client-visible index.
        let outcome = membership.apply(&read);
        // The witness's record is valid for only one set of voters.
        if membership.conf().voters != voters {
            membership.drop_witness_record();
        }
        if outcome.is_err() {
            return Ok(outcome);
        }

        match read {
            MembershipChange::Add { member, .. } => paths::write_new_member(&mut self.v2, &member),
            MembershipChange::Promote { id } | MembershipChange::Update { id, .. } => {
                if let Some(member) = membership.member(id) {
                    paths::write_changed_member(&mut self.v2, member);
                }
            }
            MembershipChange::Remove { id } => paths::write_removed(&mut self.v2, id),
            MembershipChange::Witness(_) => {}
        }
        Ok(Ok(()))
    }

    /// Reinitializes the state for a restored cluster with `members`. Keeps the cluster version and
    /// the downgrade state. Drops the removed IDs and the v2 keys, which an etcd backup does not
    /// contain.
    pub(crate) fn restore(&mut self, members: Vec<Member>) {
        let version = self.membership.version();
        let downgrade = self.membership.downgrade().clone();
        let members = members.into_iter().map(|member| (member.id, member)).collect();
        let membership = Membership { members, version, downgrade, ..Membership::default() };

        // Write exactly the v2 entries that etcd's restore tool writes, so that the v2 index
        // matches that of an etcd member in the same restored cluster.
        let mut v2 = V2Store::new();
        for member in membership.members() {
            paths::write_new_member(&mut v2, member);
        }
        *self = Self::from_parts(membership, v2);
    }

    /// Replaces the v2 store with `v2`, and rewrites its member entries to match the membership.
    pub(crate) fn replace_v2(&mut self, v2: V2Store) {
        self.v2 = v2;
        paths::mirror_members(&mut self.v2, &self.membership);
    }

    /// Reinitializes the state for a restored cluster with `members`, like [`Self::restore`], but
    /// keeps the v2 keys, users and roles if a client has written any.
    pub(crate) fn restore_with_v2(&mut self, members: Vec<Member>) {
        let mut v2 = self.v2.clone();
        self.restore(members);
        if v2.is_used() {
            paths::replace_members(&mut v2, &self.membership);
            self.v2 = v2;
        }
    }
}
