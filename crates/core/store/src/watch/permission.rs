//! Cancels the watchers whose user may no longer read their keys.
//!
//! Invariant: that happens when a view is published, so before any of its events is queued.

use super::slots::WatcherSlot;
use super::stream::IdState;
use super::watcher::{CancelReason, WatchStreamId};
use super::{CheckedAuth, WatchHub};
use crate::{RequestUser, View};

/// The cancel reason, as grpc-go prints the status with which etcd rejects a new watcher.
const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

impl WatchHub {
    /// Sets the user whose permissions a stream's watchers need, or an empty name for an anonymous
    /// client. A stream without a user is not checked.
    pub fn set_user(&mut self, id: WatchStreamId, name: &str) {
        let user = &mut self.streams[id.0].user;
        if user.as_deref() != Some(name) {
            *user = Some(name.to_owned());
        }
    }

    /// Checks all watchers again, if `view` has other users or roles than the last one.
    pub(super) fn check_permissions(&mut self, view: &View) {
        let applied_index = view.applied().index;
        if applied_index < self.checked_auth.applied_index {
            return;
        }
        let revision = view.auth().is_enabled().then(|| view.auth().revision());
        let before =
            std::mem::replace(&mut self.checked_auth, CheckedAuth { applied_index, revision });
        if revision.is_none() || revision == before.revision {
            return;
        }

        let states = self.streams.iter().flat_map(|stream| stream.watchers.values());
        let slots = states.filter_map(|state| match state {
            IdState::Active(slot) => Some(*slot),
            IdState::Canceled => None,
        });
        let denied: Vec<WatcherSlot> = slots.filter(|slot| !self.may_read(*slot, view)).collect();
        denied.into_iter().for_each(|slot| self.deny(slot));
    }

    pub(super) fn may_read(&self, slot: WatcherSlot, view: &View) -> bool {
        let watcher = &self.watchers[slot as usize];
        let user = self.streams[watcher.stream.0].user.as_ref();
        let Some(name) = user.filter(|_| view.auth().is_enabled()) else { return true };

        // The watcher outlives its token, so only the permission counts.
        let user = RequestUser { name: name.clone(), auth_revision: view.auth().revision() };
        let (key, range_end) = watcher.keys.to_request();
        view.access(&user).check_read(&key, &range_end).is_ok()
    }

    pub(super) fn deny(&mut self, slot: WatcherSlot) {
        self.cancel_watcher(slot, CancelReason::Failed(DENIED));
    }
}
