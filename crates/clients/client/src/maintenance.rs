//! RPCs of the Maintenance service: alarms, status, hashes, defragmentation, leadership transfer
//! and downgrades.
//!
//! See `snapshot` for the streaming `Snapshot` RPC.

use quoin_api::etcdserverpb as pb;
use quoin_api::etcdserverpb::alarm_request::AlarmAction;
use quoin_api::etcdserverpb::downgrade_request::DowngradeAction;
use quoin_api::rpc::Rpc;

use crate::call::{Method, RetryPolicy};
use crate::{Client, Error};

const ALARM: &str = Rpc::Alarm.path();

impl Client {
    /// Lists the alarms of all members.
    pub async fn alarm_list(&self) -> Result<pb::AlarmResponse, Error> {
        let method = Method::new(ALARM, RetryPolicy::IfUnavailable);
        let action = AlarmAction::Get.into();
        let request = pb::AlarmRequest { action, ..pb::AlarmRequest::default() };
        self.unary(&self.pool, method, request).await
    }

    /// Returns the status of the member at `endpoint`.
    pub async fn status(&self, endpoint: &str) -> Result<pb::StatusResponse, Error> {
        let method = Method::of(Rpc::Status);
        let pool = self.pool_of(endpoint)?;
        self.unary(&pool, method, pb::StatusRequest {}).await
    }

    /// Returns the status of any connected member.
    pub async fn any_status(&self) -> Result<pb::StatusResponse, Error> {
        let method = Method::of(Rpc::Status);
        self.unary(&self.pool, method, pb::StatusRequest {}).await
    }

    /// Returns the hash of the key history up to `revision` (0 for the latest) on the member at
    /// `endpoint`.
    pub async fn hash_kv(
        &self,
        endpoint: &str,
        revision: i64,
    ) -> Result<pb::HashKvResponse, Error> {
        let method = Method::of(Rpc::HashKv);
        let pool = self.pool_of(endpoint)?;
        self.unary(&pool, method, pb::HashKvRequest { revision }).await
    }

    /// Disarms one alarm of one member.
    pub async fn alarm_disarm(&self, alarm: pb::AlarmMember) -> Result<pb::AlarmResponse, Error> {
        let method = Method::new(ALARM, RetryPolicy::IfUnprocessed);
        let action = AlarmAction::Deactivate.into();
        let pb::AlarmMember { member_id, alarm } = alarm;
        self.unary(&self.pool, method, pb::AlarmRequest { action, member_id, alarm }).await
    }

    /// Transfers leadership to the member `target_id`. The client must be connected to the leader.
    pub async fn move_leader(&self, target_id: u64) -> Result<pb::MoveLeaderResponse, Error> {
        let method = Method::of(Rpc::MoveLeader);
        self.unary(&self.pool, method, pb::MoveLeaderRequest { target_id }).await
    }

    /// Validates, enables or cancels a cluster downgrade to `version`.
    pub async fn downgrade(
        &self,
        action: DowngradeAction,
        version: &str,
    ) -> Result<pb::DowngradeResponse, Error> {
        let method = Method::of(Rpc::Downgrade);
        let request = pb::DowngradeRequest { action: action.into(), version: version.to_owned() };
        self.unary(&self.pool, method, request).await
    }

    /// Defragments the member at `endpoint`, releasing its unused disk space.
    pub async fn defragment(&self, endpoint: &str) -> Result<pb::DefragmentResponse, Error> {
        let method = Method::of(Rpc::Defragment);
        let pool = self.pool_of(endpoint)?;
        self.unary(&pool, method, pb::DefragmentRequest {}).await
    }
}
