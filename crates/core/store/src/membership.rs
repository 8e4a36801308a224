//! Cluster membership: current members, removed IDs, the cluster version and the downgrade state.
//!
//! Changes come from the log and are validated when applied, because other changes may have been
//! committed since they were proposed. An invalid change is a no-op on every member.
//!
//! Invariants:
//! - An ID is never both a member and removed, and a removed ID is never reused.
//! - No two members share a peer URL.

use std::collections::{BTreeMap, BTreeSet};

use quoin_api::encodings::CLUSTER_SETTING_MEMBER;
use quoin_api::error::Error;
use quoin_api::raftpb::{ConfChange, ConfChangeType};
use quoin_api::replica::is_replica_id;

mod change;
mod identity;
mod json;
mod learners;
#[cfg(test)]
mod tests;
mod version;
mod witness;

pub use change::MemberChange;
pub(crate) use identity::first_bytes;
pub use identity::{cluster_id, member_id};
pub(crate) use json::{read_attributes, read_member};
pub use learners::DEFAULT_MAX_LEARNERS;
pub use version::VersionStep;
pub use witness::{Witness, WitnessChange};

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The member ID, which never changes.
    pub id: u64,
    /// The URLs on which the member accepts peer connections.
    pub peer_urls: Vec<String>,
    /// Whether the member is a non-voting learner.
    pub is_learner: bool,
    /// The member's name, which is empty until the member has started.
    pub name: String,
    /// The URLs on which the member serves clients. Empty until the member has started.
    pub client_urls: Vec<String>,
}

/// The etcd version whose features the whole cluster supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterVersion {
    /// The major version.
    pub major: u64,
    /// The minor version, which determines the features that members may use.
    pub minor: u64,
    /// The patch version, which is 0 in practice.
    pub patch: u64,
}

/// The state of a cluster version downgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Downgrade {
    /// The version to downgrade to, or `None` if no downgrade is in progress.
    pub target_version: Option<String>,
}

/// The cluster's members, removed IDs, version and downgrade state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The members by ID.
    pub(crate) members: BTreeMap<u64, Member>,
    /// The IDs of removed members.
    pub(crate) removed: BTreeSet<u64>,
    /// The cluster version, once a leader has set it.
    pub(crate) version: Option<ClusterVersion>,
    /// The state of a downgrade.
    pub(crate) downgrade: Downgrade,
    /// Learners that apply rejected but that etcd members may have accepted. See `learners`.
    pub(crate) deferred: Vec<Member>,
    /// The witness, if the cluster has one.
    pub(crate) witness: Option<Witness>,
}

/// Raft's voters and learners as of a checkpoint's last applied entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredConfState {
    /// IDs of the voters.
    pub voters: Vec<u64>,
    /// IDs of the learners.
    pub learners: Vec<u64>,
}

/// A malformed membership change. It is fatal: every member stops at that entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MalformedConfChange {
    /// The change's context is not valid member JSON.
    #[error("failed to decode the member in the change: {0}")]
    Context(String),
    /// The change type is unknown.
    #[error("unknown change type {0}")]
    Kind(i32),
    /// The change's node ID differs from the member ID in its context.
    #[error("the change is for member {change:x} but describes {described:x}")]
    MemberIdMismatch {
        /// The node ID of the change.
        change: u64,
        /// The member ID in the change's context.
        described: u64,
    },
}

impl Membership {
    /// Returns the members, sorted by ID.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// Returns the member with ID `id`.
    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.get(&id)
    }

    /// Returns whether `id` is a [read replica](quoin_api::replica). A replica that was forced to
    /// become a voter is not.
    pub fn is_replica(&self, id: u64) -> bool {
        self.member(id).is_some_and(Member::is_replica)
    }

    /// Returns whether `id` was removed. Removal is permanent.
    pub fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// Returns the IDs of all removed members.
    pub fn removed(&self) -> impl Iterator<Item = u64> + '_ {
        self.removed.iter().copied()
    }

    /// Returns the voter and learner IDs.
    pub(crate) fn conf(&self) -> StoredConfState {
        let ids = |learners: bool| {
            let members = self.members().filter(move |member| member.is_learner == learners);
            members.map(|member| member.id).collect()
        };
        StoredConfState { voters: ids(false), learners: ids(true) }
    }

    /// Returns the cluster version, or `None` if it has not been decided yet.
    pub fn version(&self) -> Option<ClusterVersion> {
        self.version
    }

    /// Returns the downgrade state.
    pub fn downgrade(&self) -> &Downgrade {
        &self.downgrade
    }

    /// Returns the [`Witness`], if any.
    pub fn witness(&self) -> Option<&Witness> {
        self.witness.as_ref()
    }

    /// Returns the name of the record in which the witness breaks ties between the current voters.
    /// Without one, Raft does not use the witness.
    pub fn witness_record(&self) -> Option<u64> {
        self.witness.as_ref()?.record
    }

    /// Returns whether the voters can split into two halves, so that a witness is of use.
    pub fn can_tie(&self) -> bool {
        self.members().filter(|member| !member.is_learner).count().is_multiple_of(2)
    }

    /// Sets or removes the witness, unless `if_url` is set and differs from the current URL, which
    /// is empty without a witness.
    fn change_witness(&mut self, change: &WitnessChange) {
        let url = self.witness.as_ref().map_or("", |witness| &witness.url);
        let applies = change.if_url.as_deref().is_none_or(|expected| expected == url);
        if applies {
            self.witness.clone_from(&change.to);
        }
        // A member that lost its witness in a snapshot from etcd evaluates `if_url` differently. A
        // mismatch drops the record, so that two members never use different ones.
        if !applies || !self.can_tie() {
            self.drop_witness_record();
        }
    }

    /// Forgets the witness's record, which is valid for only one set of voters. The witness stays
    /// configured, but is unused until an entry gives it a new record.
    pub(crate) fn drop_witness_record(&mut self) {
        if let Some(witness) = &mut self.witness {
            witness.record = None;
        }
    }

    /// Validates a new learner before it is proposed, using the proposer's `max_learners` limit.
    /// Read replicas do not count against it.
    pub fn validate_learner(&self, learner: &Member, max_learners: usize) -> Result<(), Error> {
        self.check(&MembershipChange::Add { member: learner.clone(), is_limited: false })?;

        // etcd 3.4 has no `--max-learners` and rejects every learner beyond the default limit.
        let has_setting =
            self.version.is_none_or(|version| (version.major, version.minor) >= (3, 5));
        let limit = if has_setting { max_learners } else { max_learners.min(DEFAULT_MAX_LEARNERS) };
        let replicas = self.members().filter(|member| member.is_replica()).count();
        if learner.is_replica() || self.learners() - replicas < limit {
            Ok(())
        } else {
            Err(Error::TooManyLearners)
        }
    }

    /// Applies a membership change, or returns the reason for rejecting it.
    pub(crate) fn apply(&mut self, change: &MembershipChange) -> Result<(), Error> {
        // Repeat the proposer's check: a change committed since then may have taken the ID or a
        // URL.
        self.check(change)?;

        match change {
            MembershipChange::Add { member, is_limited } => {
                // The proposer did not mark this learner as within its limit, so the default
                // applies. Remember the learner, because etcd members may have a higher limit.
                if *is_limited && self.learners() >= DEFAULT_MAX_LEARNERS {
                    self.defer(member);
                    return Err(Error::TooManyLearners);
                }
                self.deferred.retain(|learner| learner.id != member.id);
                debug_assert!(!self.is_removed(member.id), "a removed ID is never reused");
                let replaced = self.members.insert(member.id, member.clone());
                debug_assert!(replaced.is_none(), "a new member has a new ID");
            }
            MembershipChange::Promote { id } => {
                if let Some(member) = self.members.get_mut(id) {
                    member.is_learner = false;
                }
            }
            MembershipChange::Remove { id } => {
                self.members.remove(id);
                // Removal is permanent. A member that rejoined with its old ID but without its log
                // could vote twice in one term.
                self.removed.insert(*id);
            }
            MembershipChange::Update { id, peer_urls } => {
                if let Some(member) = self.members.get_mut(id) {
                    member.peer_urls.clone_from(peer_urls);
                }
            }
            MembershipChange::Witness(change) => self.change_witness(change),
        }
        Ok(())
    }

    /// Sets the published name and client URLs of a member or [deferred learner](learners). Ignores
    /// unknown IDs.
    pub(crate) fn set_attributes(&mut self, id: u64, name: String, client_urls: Vec<String>) {
        if let Some(member) = self.members.get_mut(&id) {
            member.name = name;
            member.client_urls = client_urls;
        } else if let Some(learner) = self.deferred_mut(id) {
            learner.name = name;
            learner.client_urls = client_urls;
        }
    }

    /// Validates a change against the current members, except for the learner limit.
    fn check(&self, change: &MembershipChange) -> Result<(), Error> {
        // As in etcd, check this first, so that a removed ID cannot be added again.
        if self.is_removed(change.id()) {
            return Err(Error::MemberNotFound);
        }

        let current = self.member(change.id());
        match change {
            MembershipChange::Add { .. } if current.is_some() => Err(Error::MemberExists),
            MembershipChange::Add { member, .. } => {
                self.check_peer_urls(member.id, &member.peer_urls)
            }
            MembershipChange::Promote { .. } => match current {
                Some(member) if member.is_learner => Ok(()),
                Some(_) => Err(Error::MemberNotLearner),
                None => Err(Error::MemberNotFound),
            },
            MembershipChange::Remove { .. } if current.is_none() => Err(Error::MemberNotFound),
            MembershipChange::Remove { id } => {
                // Two concurrent removals can both pass the proposer's check. etcd panics here.
                let voters = self.members().filter(|member| !member.is_learner);
                let is_last = voters.map(|voter| voter.id).eq([*id]);
                if is_last { Err(Error::MemberNotEnoughStarted) } else { Ok(()) }
            }
            MembershipChange::Update { .. } if current.is_none() => Err(Error::MemberNotFound),
            MembershipChange::Update { id, peer_urls } => self.check_peer_urls(*id, peer_urls),
            MembershipChange::Witness(_) => Ok(()),
        }
    }

    /// Fails if a member other than `id` already uses one of `urls`.
    fn check_peer_urls(&self, id: u64, urls: &[String]) -> Result<(), Error> {
        let mut others = self.members().filter(|member| member.id != id);
        let taken = others.any(|member| urls.iter().any(|url| member.peer_urls.contains(url)));
        if taken || self.is_url_deferred(id, urls) { Err(Error::PeerUrlExists) } else { Ok(()) }
    }
}

/// A membership change decoded from a `ConfChange` entry.
pub(crate) enum MembershipChange {
    /// Adds a member.
    Add {
        /// The new member.
        member: Member,
        /// True for a learner whose entry lacks the `limitChecked` mark, so that apply enforces the
        /// default limit. See `learners`.
        is_limited: bool,
    },
    /// Makes a learner a voter.
    Promote {
        /// The learner's ID.
        id: u64,
    },
    /// Removes a member.
    Remove {
        /// The member's ID.
        id: u64,
    },
    /// Changes a member's peer URLs.
    Update {
        /// The member's ID.
        id: u64,
        /// The new URLs.
        peer_urls: Vec<String>,
    },
    /// Changes the witness.
    Witness(WitnessChange),
}

impl MembershipChange {
    /// Decodes the change in an entry.
    pub(crate) fn read(change: &ConfChange) -> Result<Self, MalformedConfChange> {
        let id = change.node_id;
        let kind = ConfChangeType::try_from(change.r#type);
        let kind = kind.map_err(|_| MalformedConfChange::Kind(change.r#type))?;

        let described = || {
            let (member, is_promote) = read_member(&change.context)?;
            // Raft uses the change's node ID and the store uses the member's ID, so they must
            // match.
            if member.id != id {
                return Err(MalformedConfChange::MemberIdMismatch {
                    change: id,
                    described: member.id,
                });
            }
            Ok((member, is_promote))
        };

        match kind {
            ConfChangeType::ConfChangeAddNode | ConfChangeType::ConfChangeAddLearnerNode => {
                let (member, is_promote) = described()?;
                // etcd encodes a promotion as an add with `isPromote` set. It carries no URLs, so
                // it must not replace the member.
                if is_promote {
                    return Ok(Self::Promote { id });
                }

                // etcd applies the learner limit only if both the change type and the member JSON
                // specify a learner.
                let as_learner = kind == ConfChangeType::ConfChangeAddLearnerNode;
                let is_learner = as_learner && member.is_learner;
                let is_limited = is_learner && !json::is_limit_checked(&change.context);
                Ok(Self::Add { member, is_limited })
            }
            ConfChangeType::ConfChangeRemoveNode => Ok(Self::Remove { id }),
            ConfChangeType::ConfChangeUpdateNode => {
                let (member, _) = described()?;
                // An update of the reserved ID 0 carries a setting of the whole cluster.
                if id == CLUSTER_SETTING_MEMBER
                    && let Some(change) = WitnessChange::from_json(&change.context)
                {
                    return Ok(Self::Witness(change));
                }
                Ok(Self::Update { id, peer_urls: member.peer_urls })
            }
        }
    }

    /// Returns the ID of the affected member. A witness change has a reserved ID that no member
    /// has.
    fn id(&self) -> u64 {
        match self {
            Self::Add { member, .. } => member.id,
            Self::Promote { id } | Self::Remove { id } | Self::Update { id, .. } => *id,
            Self::Witness(_) => CLUSTER_SETTING_MEMBER,
        }
    }
}

impl Member {
    /// Returns whether the member is a [read replica](quoin_api::replica).
    pub fn is_replica(&self) -> bool {
        self.is_learner && is_replica_id(self.id)
    }

    /// Encodes the member as the JSON context of an add or update change. For an add, `is_promote`
    /// specifies whether the change promotes an existing learner.
    pub fn to_json(&self, is_promote: Option<bool>) -> String {
        json::write_member(self, is_promote, false)
    }

    /// Encodes a new learner with the mark that the proposer has checked its learner limit. etcd
    /// ignores the extra field.
    pub fn to_json_limit_checked(&self) -> String {
        json::write_member(self, None, true)
    }
}

impl std::str::FromStr for ClusterVersion {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        // Accept exactly three numbers, as etcd writes them. All members must parse a version
        // identically, because it gates features.
        let mut numbers = text.split('.').map(|number| number.parse().map_err(|_| ()));
        let mut next = || numbers.next().ok_or(())?;
        let version = Self { major: next()?, minor: next()?, patch: next()? };
        if numbers.next().is_none() { Ok(version) } else { Err(()) }
    }
}

impl std::fmt::Display for ClusterVersion {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}
