//! The Maintenance service: status, alarms, hashes, leadership.

use std::sync::Arc;
use std::time::Duration;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::alarm_request::AlarmAction;
use quoin_api::etcdserverpb::downgrade_request::DowngradeAction;
use quoin_api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest,
    HashResponse, InternalRaftRequest, MoveLeaderRequest, MoveLeaderResponse, StatusRequest,
    StatusResponse,
};
use quoin_api::rpc::Privilege;
use quoin_cluster::downgrade::{self, HoldError};
use quoin_cluster::storage_version;
use quoin_config::version;
use quoin_raft::NodeId;
use quoin_runtime::{Input, store_bytes};
use quoin_store::View;
use tonic::Status;

use super::{Caller, Reply, Services};

/// How often `MoveLeader` checks whether the target has become the leader.
const TRANSFER_POLL: Duration = Duration::from_millis(10);
/// The timeout of `MoveLeader` for a client without a deadline. It is generous because an election
/// can take longer than one election timeout.
const TRANSFER_WAIT_MAX: Duration = Duration::from_secs(60);

pub(super) async fn alarm(
    services: &Arc<Services>,
    request: AlarmRequest,
    caller: Caller,
) -> Reply<AlarmResponse> {
    let is_get = request.action == i32::from(AlarmAction::Get);
    services.admit(&caller, if is_get { Privilege::User } else { Privilege::Root }).await?;
    if AlarmAction::try_from(request.action).is_err() {
        return Err(Status::invalid_argument("etcdserver: unknown alarm action"));
    }

    let lists_no_space = is_get && matches!(request.alarm(), AlarmType::None | AlarmType::Nospace);

    // Even a GET goes through the log, as in etcd, because a lagging member may not know of an
    // alarm yet.
    let alarm = Some(request);
    let request = InternalRaftRequest { alarm, ..Default::default() };
    let request = services.with_auth_header(&caller, request)?;
    let mut response: AlarmResponse = services.propose(request).await?;
    if is_get {
        // This is the last request of `etcdctl endpoint health`.
        services.changes.health().confirm_disk().await?;
    }
    if lists_no_space {
        services.member.add_disk_alarm(&mut response.alarms);
    }
    Ok(response)
}

pub(super) async fn status(
    services: &Arc<Services>,
    _: StatusRequest,
    _: Caller,
) -> Reply<StatusResponse> {
    let member = &services.member;
    let view = member.view();
    let (raft_index, raft_applied_index) = member.indexes();
    let leader = member.leader();

    let mut errors = Vec::new();
    if leader == 0 {
        errors.push(Error::NoLeader.message().to_owned());
    }
    if let Some(obstacle) = member.service().to_serving {
        errors.push(obstacle.message().to_owned());
    }
    errors.extend(member.alarms().iter().map(alarm_text));

    let bytes = i64::try_from(store_bytes(&view)).unwrap_or(i64::MAX);
    Ok(StatusResponse {
        header: Some(member.header(view.revision())),
        version: version::ETCD_VERSION.to_owned(),
        db_size: bytes,
        leader,
        raft_index,
        raft_term: member.term(),
        raft_applied_index,
        errors,
        db_size_in_use: bytes,
        is_learner: member.is_learner(),
        storage_version: storage_version(&view).unwrap_or_default(),
        db_size_quota: services.config.quota_bytes(),
        downgrade_info: Some(downgrade_info(&view)),
    })
}

pub(super) async fn hash_kv(
    services: &Arc<Services>,
    request: HashKvRequest,
    _: Caller,
) -> Reply<HashKvResponse> {
    let member = &services.member;
    let (hash, view) = member.hash_kv(request.revision).await?;
    Ok(HashKvResponse {
        header: Some(member.header(view.revision())),
        hash: hash.hash,
        compact_revision: hash.compact_revision,
        hash_revision: hash.hash_revision,
    })
}

pub(super) async fn move_leader(
    services: &Arc<Services>,
    request: MoveLeaderRequest,
    _: Caller,
) -> Reply<MoveLeaderResponse> {
    let member = &services.member;
    let target = request.target_id;
    if !member.is_leader() {
        return Err(Error::NotLeader.into());
    }
    let view = member.view();
    if view.membership().member(target).is_none_or(|member| member.is_learner) {
        return Err(Error::BadLeaderTransferee.into());
    }

    member.input(Input::TransferLeader(NodeId(target)))?;
    let moved = async {
        while member.leader() != target {
            tokio::time::sleep(TRANSFER_POLL).await;
        }
    };
    let outcome = tokio::time::timeout(TRANSFER_WAIT_MAX, moved).await;
    outcome.map_err(|_| Status::from(Error::TimeoutLeaderTransfer))?;
    Ok(MoveLeaderResponse { header: None })
}

/// Returns once the member's files hold no compacted value. No other request waits for that.
pub(super) async fn defragment(
    services: &Arc<Services>,
    _: DefragmentRequest,
    _: Caller,
) -> Reply<DefragmentResponse> {
    services.member.defragmentations.request().await.map_err(Status::unknown)?;
    Ok(DefragmentResponse { header: None })
}

/// Returns the hash of `HashKV` at the current revision. Unlike etcd's, it omits leases, users and
/// membership.
pub(super) async fn hash(
    services: &Arc<Services>,
    _: HashRequest,
    _: Caller,
) -> Reply<HashResponse> {
    let member = &services.member;
    let (hash, view) = member.hash().await?;
    let header = Some(member.header(view.revision()));
    let hash = hash.hash;
    Ok(HashResponse { header, hash })
}

pub(super) async fn downgrade(
    services: &Arc<Services>,
    request: DowngradeRequest,
    _: Caller,
) -> Reply<DowngradeResponse> {
    let member = &services.member;
    let version = match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Validate) => downgrade::validate(member, &request.version).await?,
        Ok(DowngradeAction::Enable) => downgrade::enable(member, &request.version).await?,
        Ok(DowngradeAction::Cancel) => {
            downgrade::cancel(&services.changes.health().peers).await.map_err(hold_status)?
        }
        Err(_) => return Err(Error::UnknownMethod.into()),
    };
    let header = Some(member.header(member.view().revision()));
    Ok(DowngradeResponse { header, version })
}

fn hold_status(error: HoldError) -> Status {
    match error {
        HoldError::UnknownVersion(id) => Status::failed_precondition(format!(
            "etcdserver: the cluster version stays held, because member {id:x} does not report \
             its version; start or remove that member"
        )),
        HoldError::Cluster(error) => error.into(),
    }
}

fn downgrade_info(view: &View) -> DowngradeInfo {
    let target = view.membership().downgrade().target_version.clone();
    DowngradeInfo { enabled: target.is_some(), target_version: target.unwrap_or_default() }
}

/// Formats an alarm as in etcd's status response, including the trailing space.
fn alarm_text(alarm: &AlarmMember) -> String {
    format!("memberID:{} alarm:{} ", alarm.member_id, alarm.alarm().as_str_name())
}
