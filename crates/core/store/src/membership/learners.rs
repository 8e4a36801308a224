//! The learner limit, as a function of the log alone.
//!
//! `--max-learners` is policy: the proposer checks it, and marks the entry if its limit is above
//! the default. Apply accepts every marked learner.
//!
//! etcd and older releases write no mark. They propose first and let each member apply its own
//! setting, so their entry does not say whether the cluster accepted a second learner. Apply
//! rejects such a learner, as the default limit does, and remembers it as *deferred*. Only a
//! successful addition reveals the new ID to the operator, so a later entry that names the ID
//! proves that the cluster accepted it. The learner is admitted at that entry.
//!
//! The same doubt covers a later member at a deferred learner's URL: etcd accepted exactly one of
//! the two. Apply accepts the later member unless the learner has started, and evicts it if the
//! learner is admitted after all.
//!
//! Invariant: a deferred learner is not a member, and is invisible to clients and to Raft.

use super::{Change, Member, Membership};

/// The limit for entries without a mark: etcd's default, and the fixed limit of etcd 3.4.
pub const DEFAULT_MAX_LEARNERS: usize = 1;

/// Deferred learners that are remembered. The oldest is dropped first.
const DEFERRED_MAX: usize = 64;

impl Membership {
    /// Learners that apply rejected but that etcd members may have accepted, oldest first.
    pub fn deferred_learners(&self) -> &[Member] {
        &self.deferred
    }

    /// The number of learners.
    pub fn learners(&self) -> usize {
        self.members().filter(|member| member.is_learner).count()
    }

    pub(super) fn defer(&mut self, learner: &Member) {
        if self.deferred.iter().any(|known| known.id == learner.id) {
            return;
        }
        if self.deferred.len() >= DEFERRED_MAX {
            self.deferred.remove(0);
        }
        self.deferred.push(learner.clone());
    }

    pub(super) fn deferred_mut(&mut self, id: u64) -> Option<&mut Member> {
        self.deferred.iter_mut().find(|learner| learner.id == id)
    }

    /// Returns true if a deferred learner other than `id` has started at one of `urls`.
    pub(super) fn is_url_deferred(&self, id: u64, urls: &[String]) -> bool {
        let mut started = self.deferred.iter().filter(|it| it.id != id && !it.name.is_empty());
        started.any(|learner| shares_url(learner, urls))
    }

    /// Admits the deferred learner that `change` promotes or removes. Returns it, and the IDs of
    /// the members that were evicted for it.
    pub(crate) fn admit_deferred(&mut self, change: &Change) -> Option<(Member, Vec<u64>)> {
        let id = match change {
            Change::Promote { id } | Change::Remove { id } => *id,
            // Raft ignores an update, so it would not learn of a learner admitted here.
            Change::Update { id, peer_urls } => {
                self.deferred_mut(*id)?.peer_urls.clone_from(peer_urls);
                return None;
            }
            Change::Add { .. } => return None,
        };
        let position = self.deferred.iter().position(|learner| learner.id == id)?;
        let learner = self.deferred.remove(position);
        let unstarted = self.members().filter(|member| member.name.is_empty());
        let rivals = unstarted.filter(|member| shares_url(member, &learner.peer_urls));
        let evicted: Vec<u64> = rivals.map(|member| member.id).collect();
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
