//! Enforces the learner limit deterministically, from the log alone.
//!
//! `--max-learners` is local policy: the proposer checks it, and marks the entry if its limit is
//! above the default. Apply accepts every marked learner.
//!
//! etcd writes no mark, and stored logs may lack it. etcd proposes first. Each member applies its
//! own limit, so the entry does not show whether the cluster accepted a second learner. Apply
//! rejects such a learner, following the default limit, and remembers it as *deferred*. The
//! operator only learns the new ID if the addition succeeds, so a later entry with that ID proves
//! that the cluster accepted the learner. Apply then admits it.
//!
//! A later member with a deferred learner's peer URL is equally ambiguous: etcd accepted exactly
//! one of the two. Apply accepts the later member unless the learner has started, and evicts that
//! member if the learner is admitted afterward.
//!
//! Invariant: a deferred learner is not a member, and is invisible to clients and to Raft.

use super::{Member, Membership, MembershipChange};

/// The learner limit for unmarked entries: etcd's default, and the fixed limit of etcd 3.4.
pub const DEFAULT_MAX_LEARNERS: usize = 1;

/// Maximum number of deferred learners. The oldest is dropped first.
const DEFERRED_MAX: usize = 64;

impl Membership {
    /// Returns the learners that apply rejected but that etcd members may have accepted, oldest
    /// first.
    pub fn deferred_learners(&self) -> &[Member] {
        &self.deferred
    }

    /// Returns the number of learners.
    pub fn learners(&self) -> usize {
        self.members().filter(|member| member.is_learner).count()
    }

    /// Remembers a learner that apply rejected for the default learner limit. etcd members with a
    /// higher limit may have accepted it, so a later entry may promote or remove it.
    pub(super) fn defer(&mut self, learner: &Member) {
        debug_assert!(self.member(learner.id).is_none(), "a deferred learner is not a member");
        if self.deferred.iter().any(|known| known.id == learner.id) {
            return;
        }

        if self.deferred.len() >= DEFERRED_MAX {
            self.deferred.remove(0);
        }
        self.deferred.push(learner.clone());
    }

    /// Returns learner `id` if apply rejected it for the learner limit but etcd may have added it.
    pub(super) fn deferred_mut(&mut self, id: u64) -> Option<&mut Member> {
        self.deferred.iter_mut().find(|learner| learner.id == id)
    }

    /// Returns true if a deferred learner other than `id` has started at one of `urls`.
    ///
    /// A learner has a name once it has started.
    pub(super) fn is_url_deferred(&self, id: u64, urls: &[String]) -> bool {
        let mut started =
            self.deferred.iter().filter(|learner| learner.id != id && !learner.name.is_empty());
        started.any(|learner| shares_url(learner, urls))
    }

    /// Admits the deferred learner that `change` promotes or removes. Returns that learner and the
    /// IDs of the members evicted because they shared a peer URL with it.
    ///
    /// A later change with its ID proves that etcd members accepted it, and so rejected any other
    /// member with its URL.
    pub(crate) fn admit_deferred(
        &mut self,
        change: &MembershipChange,
    ) -> Option<(Member, Vec<u64>)> {
        let id = match change {
            MembershipChange::Promote { id } | MembershipChange::Remove { id } => *id,
            // Do not admit on an update: Raft ignores updates, so it would not add the learner.
            MembershipChange::Update { id, peer_urls } => {
                self.deferred_mut(*id)?.peer_urls.clone_from(peer_urls);
                return None;
            }
            MembershipChange::Add { .. } | MembershipChange::Witness(_) => return None,
        };
        let position = self.deferred.iter().position(|learner| learner.id == id)?;
        let learner = self.deferred.remove(position);

        let unstarted = self.members().filter(|member| member.name.is_empty());
        let conflicting = unstarted.filter(|member| shares_url(member, &learner.peer_urls));
        let evicted: Vec<u64> = conflicting.map(|member| member.id).collect();
        for id in &evicted {
            self.members.remove(id);
            self.removed.insert(*id);
        }

        self.members.insert(id, learner.clone());
        Some((learner, evicted))
    }
}

fn shares_url(member: &Member, urls: &[String]) -> bool {
    urls.iter().any(|url| member.peer_urls.contains(url))
}
