//! Decodes a log entry into the single request that it contains.
//!
//! An entry is normally an `InternalRaftRequest` with one request field set. A v2 API request is
//! either the whole entry or wrapped in an `InternalRaftRequest`. etcd 3.5 and earlier also use v2
//! requests to publish member attributes and the cluster version.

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

use crate::auth::{AuthOperation, RequestUser};
use crate::cluster::{CLUSTER_VERSION_PATH, member_of_attributes_path};
use crate::membership::{ClusterVersion, read_attributes};
use crate::store::Fatal;

mod fast_decode;

pub(crate) use fast_decode::may_read_values;

/// The decoded request of a log entry.
pub(crate) enum EntryRequest {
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
    Auth(AuthOperation),
    V2(V2Request),
}

/// The reason that an entry could not be decoded into a supported request.
pub(crate) enum EntryDecodeError {
    Undecodable(String),
    Unsupported(String),
}

/// A decoded request with its ID and the user who made it.
pub(crate) struct Envelope {
    pub(crate) id: u64,
    pub(crate) user: RequestUser,
    pub(crate) request: EntryRequest,
}

/// Decodes a non-empty entry, trying the fast path first.
pub(crate) fn read(entry: &Bytes) -> Result<Envelope, EntryDecodeError> {
    match fast_decode::read(entry) {
        Some(envelope) => Ok(envelope),
        None => read_any(entry),
    }
}

/// Decodes any entry with prost: an `InternalRaftRequest`, or else a bare v2 request.
fn read_any(entry: &Bytes) -> Result<Envelope, EntryDecodeError> {
    // Try `InternalRaftRequest` first, as etcd 3.5 does, so that an entry valid in both formats is
    // never treated as a v2 request.
    match InternalRaftRequest::decode(entry.clone()) {
        Ok(envelope) => read_envelope(envelope),
        Err(error) => match bare_v2_request(entry) {
            Some(request) => read_v2(request),
            None => match InternalRaftRequest::decode(&*fast_decode::with_valid_strings(entry)) {
                Ok(envelope) => read_envelope(envelope),
                Err(_) => Err(EntryDecodeError::Undecodable(error.to_string())),
            },
        },
    }
}

/// Decodes an entry that is not an `InternalRaftRequest`. Almost any message decodes as a v2
/// request, but only a real one has a method.
fn bare_v2_request(entry: &Bytes) -> Option<V2Request> {
    V2Request::decode(entry.clone()).ok().filter(|request| !request.method.is_empty())
}

/// Decodes a non-empty entry if it affects the membership or the v2 store. Returns `None` for all
/// other entries.
pub(crate) fn read_cluster_request(
    entry: &Bytes,
) -> Result<Option<EntryRequest>, EntryDecodeError> {
    let affects_cluster = match InternalRaftRequest::decode(entry.clone()) {
        Ok(envelope) => {
            envelope.v2.is_some()
                || envelope.cluster_version_set.is_some()
                || envelope.cluster_member_attr_set.is_some()
                || envelope.downgrade_info_set.is_some()
        }
        Err(_) => bare_v2_request(entry).is_some(),
    };
    if affects_cluster { Ok(Some(read(entry)?.request)) } else { Ok(None) }
}

/// Returns whether etcd of the given version can apply a non-empty entry and remain in the cluster
/// afterward.
pub(crate) fn is_supported_by(entry: &Bytes, version: ClusterVersion) -> bool {
    let since = |minor| version >= ClusterVersion { major: 3, minor, patch: 0 };
    if let Ok(envelope) = InternalRaftRequest::decode(entry.clone()) {
        let about_members = envelope.cluster_version_set.is_some()
            || envelope.cluster_member_attr_set.is_some()
            || envelope.downgrade_info_set.is_some();
        let is_version_test = envelope.downgrade_version_test.is_some();
        if (about_members && !since(5)) || (is_version_test && !since(6)) {
            // etcd crashes on an unknown request field, and again on every restart.
            return false;
        }
    } else if since(7) && bare_v2_request(entry).is_some() {
        // etcd 3.7 cannot decode bare v2 requests and crashes on such an entry.
        return false;
    }

    match read(entry).map(|envelope| envelope.request) {
        Ok(EntryRequest::ClusterVersion(request)) => {
            request.ver.parse().is_ok_and(|wanted: ClusterVersion| wanted <= version)
        }
        Ok(EntryRequest::V2(_)) => !since(6),
        Ok(EntryRequest::Auth(AuthOperation::Status)) => since(5),
        // etcd before 3.5 ignores the hashed password and would give the user an empty one.
        Ok(EntryRequest::Auth(request)) => since(5) || !request.has_hashed_password(),
        Ok(_) => true,
        Err(_) => false,
    }
}

impl EntryDecodeError {
    /// Converts to a `Fatal` error for the entry at `index`.
    pub(crate) fn at(self, index: u64) -> Fatal {
        match self {
            Self::Undecodable(reason) => Fatal::Undecodable { index, reason },
            Self::Unsupported(what) => Fatal::Unsupported { index, what },
        }
    }
}

/// Extracts the request from an `InternalRaftRequest`. If several request fields are set, the first
/// in etcd's dispatch order wins.
fn read_envelope(envelope: InternalRaftRequest) -> Result<Envelope, EntryDecodeError> {
    if let Some(request) = envelope.v2 {
        return read_v2(request);
    }

    // The request ID is either in the legacy top-level field or in the header. As in etcd, the
    // top-level field takes precedence.
    let RequestHeader { id, username, auth_revision } = envelope.header.clone().unwrap_or_default();
    let id = if envelope.id != 0 { envelope.id } else { id };
    let user = RequestUser { name: username, auth_revision };

    let request = if let Some(request) = envelope.cluster_version_set {
        EntryRequest::ClusterVersion(request)
    } else if let Some(request) = envelope.cluster_member_attr_set {
        EntryRequest::MemberAttributes(request)
    } else if let Some(request) = envelope.downgrade_info_set {
        EntryRequest::Downgrade(request)
    } else if envelope.downgrade_version_test.is_some() {
        EntryRequest::Nothing
    } else if let Some(request) = envelope.range {
        EntryRequest::Range(request)
    } else if let Some(request) = envelope.put {
        EntryRequest::Put(request)
    } else if let Some(request) = envelope.delete_range {
        EntryRequest::DeleteRange(request)
    } else if let Some(request) = envelope.txn {
        EntryRequest::Txn(request)
    } else if let Some(request) = envelope.compaction {
        EntryRequest::Compaction(request)
    } else if let Some(request) = envelope.lease_grant {
        EntryRequest::LeaseGrant(request)
    } else if let Some(request) = envelope.lease_revoke {
        EntryRequest::LeaseRevoke(request)
    } else if let Some(request) = envelope.lease_checkpoint {
        EntryRequest::LeaseCheckpoint(request)
    } else if let Some(request) = envelope.alarm {
        EntryRequest::Alarm(request)
    } else if let Some(request) = AuthOperation::of(envelope) {
        EntryRequest::Auth(request)
    } else {
        // Skipping an unknown request is not safe: members that support it would apply it, and this
        // member would diverge.
        let what = "the request type is newer than this release";
        return Err(EntryDecodeError::Unsupported(what.to_owned()));
    };
    Ok(Envelope { id, user, request })
}

/// Decodes a v2 request, translating unconditional PUTs of the cluster version or member attributes
/// into their v3 equivalents. As in etcd, a conditional request is always a plain v2 store
/// operation.
fn read_v2(request: V2Request) -> Result<Envelope, EntryDecodeError> {
    let id = request.id;
    let envelope = |request| Envelope { id, user: RequestUser::default(), request };
    let is_condition =
        request.prev_exist.is_some() || request.prev_index > 0 || !request.prev_value.is_empty();
    if request.method != "PUT" || is_condition {
        return Ok(envelope(EntryRequest::V2(request)));
    }

    let path = String::from_utf8_lossy(&request.path);
    let refused = || EntryDecodeError::Unsupported(format!("v2 {} {path}", request.method));
    if path == CLUSTER_VERSION_PATH {
        // Fail on an invalid version: it affects how later entries are applied, so all members must
        // either agree on it or stop.
        let ver = String::from_utf8(request.val.to_vec()).map_err(|_| refused())?;
        let version = ClusterVersionSetRequest { ver };
        return Ok(envelope(EntryRequest::ClusterVersion(version)));
    }

    let Some(member_id) = member_of_attributes_path(&path) else {
        return Ok(envelope(EntryRequest::V2(request)));
    };
    let (name, client_urls) = read_attributes(&request.val).ok_or_else(refused)?;
    let member_attributes = Some(Attributes { name, client_urls });
    let attributes = ClusterMemberAttrSetRequest { member_id, member_attributes };
    Ok(envelope(EntryRequest::MemberAttributes(attributes)))
}
