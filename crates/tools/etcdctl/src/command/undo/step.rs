//! The change that restores one key.

use bytes::Bytes;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp};
use quoin_api::mvccpb::KeyValue;
use quoin_cli::exit::Exit;

use super::leases::LeaseChooser;
use crate::command::diff::Difference;
use crate::command::key::mod_revision_equals;
use crate::command::scan::ClusterStore;

/// An async iterator over the changes that restore a key range, in key order.
pub(in crate::command) trait StepSource {
    async fn next(&mut self) -> Result<Option<Step>, Exit>;
}

/// The change needed to restore one key.
#[derive(Debug)]
pub(in crate::command) struct Step {
    pub(super) key: Bytes,
    /// The key's `mod_revision` when the diff was computed, or 0 if it did not exist.
    pub(super) mod_revision: i64,
    /// The pair to restore, or `None` if the key did not exist and must be deleted.
    pub(super) old: Option<KeyValue>,
    /// Whether the key must stay deleted because its lease has expired.
    pub(super) is_expired: bool,
}

impl Step {
    /// Returns the step that deletes the pair `now`.
    pub(in crate::command) fn delete(now: KeyValue) -> Self {
        Self { key: now.key, mod_revision: now.mod_revision, old: None, is_expired: false }
    }

    /// Returns the step that replaces the pair `now` with `old`, or `None` if they already match.
    pub(in crate::command) async fn put(
        store: &impl ClusterStore,
        leases: &LeaseChooser,
        mut old: KeyValue,
        now: Option<KeyValue>,
    ) -> Result<Option<Self>, Exit> {
        let lease = leases.choose(store, old.lease, now.as_ref().map(|pair| pair.lease)).await?;
        old.lease = lease.unwrap_or(0);
        // Skip keys that have the same value and lease, such as after an interrupted run.
        if now.as_ref().is_some_and(|now| now.lease == old.lease && now.value == old.value) {
            return Ok(None);
        }
        let (key, mod_revision) = (old.key.clone(), now.map_or(0, |pair| pair.mod_revision));
        Ok(Some(Self { key, mod_revision, old: Some(old), is_expired: lease.is_none() }))
    }

    pub(super) fn size(&self) -> usize {
        // The key appears in the comparison, the request and the read after a failed comparison.
        self.key.len() * 3 + self.old.as_ref().map_or(0, |pair| pair.value.len())
    }

    pub(super) fn guard(&self) -> Compare {
        mod_revision_equals(&self.key, self.mod_revision)
    }

    pub(super) fn request(&self) -> RequestOp {
        let key = self.key.clone();
        let request = match self.old.clone() {
            Some(KeyValue { value, lease, .. }) => {
                Request::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })
            }
            None => Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() }),
        };
        RequestOp { request: Some(request) }
    }

    /// Returns the diff line for this step, from the current state to the restored state.
    pub(super) fn difference(&self) -> Difference {
        // Copy the key, so that a kept line does not keep a whole response in memory.
        let pair = |mod_revision| KeyValue {
            key: Bytes::copy_from_slice(&self.key),
            mod_revision,
            ..KeyValue::default()
        };
        let old = (self.mod_revision > 0).then(|| pair(self.mod_revision));
        Difference { old, new: self.old.as_ref().map(|old| pair(old.mod_revision)) }
    }
}
