//! Finds requests in etcd's log whose callers quoin would reject.
//!
//! Older etcd releases accept some RPCs from any caller. The privilege that quoin requires comes
//! from the server's own table, [`Rpc`].

use prost::Message as _;
use quoin_api::etcdserverpb::InternalRaftRequest;
use quoin_api::rpc::{Privilege, Rpc};
use quoin_raft::{Entry, EntryKind};
use quoin_store::{RequestUser, View};

/// A request that etcd has accepted, and that quoin would deny.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DeniedRequest {
    pub(crate) rpc: Rpc,
    /// Empty for an anonymous caller.
    pub(crate) user: String,
}

/// Checks the caller of `entry` against the users of `view`, the state before that entry.
pub(crate) fn denied_request(view: &View, entry: &Entry) -> Option<DeniedRequest> {
    if !view.auth().is_enabled() || entry.kind != EntryKind::Normal {
        return None;
    }
    let request = InternalRaftRequest::decode(entry.data.clone()).ok()?;
    let header = request.header.unwrap_or_default();
    let user = RequestUser { name: header.username, auth_revision: header.auth_revision };

    // Apply authorizes the other requests, so the comparisons cover them.
    let rpc = if request.compaction.is_some() {
        Rpc::Compact
    } else if request.lease_grant.is_some() {
        Rpc::LeaseGrant
    } else {
        return None;
    };

    let is_denied = match rpc.privilege() {
        Privilege::Anyone | Privilege::PerRequest => false,
        Privilege::User => user.name.is_empty(),
        Privilege::Root => view.access(&user).check_root().is_err(),
    };
    is_denied.then_some(DeniedRequest { rpc, user: user.name })
}
