//! From the bytes of an entry to the one request in it.
//!
//! Entries of today are an `InternalRaftRequest` with one of its fields set. Requests of the v2 API
//! stand on their own, or inside the other. Members of etcd up to 3.5 publish themselves and the
//! cluster version as such a request.

use bytes::Bytes;
use prost::Message;
use quoin_api::etcdserverpb::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, InternalRaftRequest,
    LeaseCheckpointRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
    Request as V2Request, RequestHeader, TxnRequest,
};
use quoin_api::membershippb::{
    Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest,
};

use crate::auth::{AuthRequest, RequestUser};
use crate::cluster::{CLUSTER_VERSION_PATH, member_of_attributes_path};
use crate::membership::{ClusterVersion, read_attributes};
use crate::store::Fatal;

mod common;

pub(crate) use common::may_read_values;

/// What an entry asks for.
pub(crate) enum Request {
    ClusterVersion(ClusterVersionSetRequest),
    MemberAttributes(ClusterMemberAttrSetRequest),
    Downgrade(DowngradeInfoSetRequest),
    Nothing,
    Range(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compaction(CompactionRequest),
    LeaseGrant(LeaseGrantRequest),
    LeaseRevoke(LeaseRevokeRequest),
    LeaseCheckpoint(LeaseCheckpointRequest),
    Alarm(AlarmRequest),
    Auth(AuthRequest),
    V2(V2Request),
}

/// Why an entry has no request for us.
pub(crate) enum Problem {
    Undecodable(String),
    NotUnderstood(String),
}

/// A request, its ID, and who made it.
pub(crate) struct Envelope {
    pub(crate) id: u64,
    pub(crate) user: RequestUser,
    pub(crate) request: Request,
}

/// Reads an entry that is not empty.
pub(crate) fn read(entry: &Bytes) -> Result<Envelope, Problem> {
    common::read(entry).map_or_else(|| read_any(entry), Ok)
}

fn read_any(entry: &Bytes) -> Result<Envelope, Problem> {
    // In this order, as etcd 3.5 does: what can be read in the form of today is never taken for the
    // old one.
    match InternalRaftRequest::decode(entry.clone()) {
        Ok(envelope) => read_envelope(envelope),
        Err(error) => match V2Request::decode(entry.clone()) {
            Ok(request) => read_v2(request),
            Err(_) => Err(Problem::Undecodable(error.to_string())),
        },
    }
}

/// Reads the request of an entry that is not empty if it changes what the cluster has agreed on:
/// its members, or the store of the v2 API.
pub(crate) fn read_of_cluster(entry: &Bytes) -> Result<Option<Request>, Problem> {
    let is_of_cluster = InternalRaftRequest::decode(entry.clone()).map(|envelope| {
        envelope.v2.is_some()
            || envelope.cluster_version_set.is_some()
            || envelope.cluster_member_attr_set.is_some()
            || envelope.downgrade_info_set.is_some()
    });
    // What is no envelope is a request of the v2 API.
    if is_of_cluster.unwrap_or(true) { read(entry).map(|it| Some(it.request)) } else { Ok(None) }
}

/// Whether an etcd of this version can apply an entry that is not empty, and may run in the cluster
/// after it.
pub(crate) fn is_known_to(entry: &Bytes, version: ClusterVersion) -> bool {
    let since = |minor| version >= ClusterVersion { major: 3, minor, patch: 0 };
    if let Ok(envelope) = InternalRaftRequest::decode(entry.clone()) {
        let about_members = envelope.cluster_version_set.is_some()
            || envelope.cluster_member_attr_set.is_some()
            || envelope.downgrade_info_set.is_some();
        if about_members && !since(5) || envelope.downgrade_version_test.is_some() && !since(6) {
            // An etcd that meets a field which it does not know stops, and stops again at each
            // start.
            return false;
        }
    } else if since(7) {
        // etcd 3.7 reads no requests of the v2 API any more and stops at such an entry.
        return false;
    }
    match read(entry).map(|it| it.request) {
        Ok(Request::ClusterVersion(request)) => {
            request.ver.parse().is_ok_and(|wanted: ClusterVersion| wanted <= version)
        }
        Ok(Request::V2(_)) => !since(6),
        // The members of an older etcd would give the user an empty password.
        Ok(Request::Auth(request)) => since(5) || !request.has_hashed_password(),
        Ok(_) => true,
        Err(_) => false,
    }
}

impl Problem {
    /// The problem as one with the entry at `index`.
    pub(crate) fn at(self, index: u64) -> Fatal {
        match self {
            Self::Undecodable(reason) => Fatal::Undecodable { index, reason },
            Self::NotUnderstood(what) => Fatal::NotUnderstood { index, what },
        }
    }
}

/// If several fields are set, the first one in etcd's order counts.
fn read_envelope(envelope: InternalRaftRequest) -> Result<Envelope, Problem> {
    if let Some(request) = envelope.v2 {
        return read_v2(request);
    }
    // The ID has moved into the header over the years. Where both are set, etcd believes the old
    // place.
    let RequestHeader { id, username, auth_revision } = envelope.header.clone().unwrap_or_default();
    let id = if envelope.id != 0 { envelope.id } else { id };
    let user = RequestUser { name: username, auth_revision };
    let request = if let Some(request) = envelope.cluster_version_set {
        Request::ClusterVersion(request)
    } else if let Some(request) = envelope.cluster_member_attr_set {
        Request::MemberAttributes(request)
    } else if let Some(request) = envelope.downgrade_info_set {
        Request::Downgrade(request)
    } else if envelope.downgrade_version_test.is_some() {
        Request::Nothing
    } else if let Some(request) = envelope.range {
        Request::Range(request)
    } else if let Some(request) = envelope.put {
        Request::Put(request)
    } else if let Some(request) = envelope.delete_range {
        Request::DeleteRange(request)
    } else if let Some(request) = envelope.txn {
        Request::Txn(request)
    } else if let Some(request) = envelope.compaction {
        Request::Compaction(request)
    } else if let Some(request) = envelope.lease_grant {
        Request::LeaseGrant(request)
    } else if let Some(request) = envelope.lease_revoke {
        Request::LeaseRevoke(request)
    } else if let Some(request) = envelope.lease_checkpoint {
        Request::LeaseCheckpoint(request)
    } else if let Some(request) = envelope.alarm {
        Request::Alarm(request)
    } else if let Some(request) = AuthRequest::of(envelope) {
        Request::Auth(request)
    } else {
        // Passing over it is no way out. Members that know the request carry it out, and from then
        // on this one would differ from them.
        let what = "it is newer than this release";
        return Err(Problem::NotUnderstood(what.to_owned()));
    };
    Ok(Envelope { id, user, request })
}

/// As in etcd, a condition in the request makes it one of the tree, whatever its path is.
fn read_v2(request: V2Request) -> Result<Envelope, Problem> {
    let id = request.id;
    let of = |request| Envelope { id, user: RequestUser::default(), request };
    let is_condition =
        request.prev_exist.is_some() || request.prev_index > 0 || !request.prev_value.is_empty();
    if request.method != "PUT" || is_condition {
        return Ok(of(Request::V2(request)));
    }
    let path = String::from_utf8_lossy(&request.path);
    let refused = || Problem::NotUnderstood(format!("v2 {} {path}", request.method));
    if path == CLUSTER_VERSION_PATH {
        // All members must read the same version here or stop, because it decides what later
        // entries do.
        let ver = String::from_utf8(request.val.to_vec()).map_err(|_| refused())?;
        let version = ClusterVersionSetRequest { ver };
        return Ok(of(Request::ClusterVersion(version)));
    }
    let Some(member_id) = member_of_attributes_path(&path) else {
        return Ok(of(Request::V2(request)));
    };
    let (name, client_urls) = read_attributes(&request.val).ok_or_else(refused)?;
    let member_attributes = Some(Attributes { name, client_urls });
    let attributes = ClusterMemberAttrSetRequest { member_id, member_attributes };
    Ok(of(Request::MemberAttributes(attributes)))
}
