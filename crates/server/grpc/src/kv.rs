//! The KV service. Calls on keys are in `keys`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, TryStreamExt as _};
use prost::Message as _;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, InternalRaftRequest, PutRequest,
    RangeRequest, RangeStreamResponse, TxnRequest,
};
use quoin_store::check_range_stream;
use tonic::Status;

use super::encoded::Answered;
use super::range_stream::Chunks;
use super::{Caller, Reply, Services, keys};

/// How often a physical compaction looks whether all it made unreachable is gone and hashed.
const COLLECT_POLL: Duration = Duration::from_millis(10);

pub(super) async fn range(
    services: &Arc<Services>,
    request: RangeRequest,
    caller: Caller,
) -> Answered {
    keys::answer(services, Request::RequestRange(request), caller).await
}

pub(super) async fn put(services: &Arc<Services>, request: PutRequest, caller: Caller) -> Answered {
    keys::answer(services, Request::RequestPut(request), caller).await
}

pub(super) async fn delete_range(
    services: &Arc<Services>,
    request: DeleteRangeRequest,
    caller: Caller,
) -> Answered {
    keys::answer(services, Request::RequestDeleteRange(request), caller).await
}

pub(super) async fn txn(services: &Arc<Services>, request: TxnRequest, caller: Caller) -> Answered {
    keys::answer(services, Request::RequestTxn(request), caller).await
}

pub(super) async fn range_stream(
    services: &Arc<Services>,
    request: RangeRequest,
    caller: Caller,
) -> Reply<impl Stream<Item = Reply<RangeStreamResponse>> + Send + use<>> {
    check_range_stream(&request)?;
    let allowance = services.allow(&caller, &Request::RequestRange(request.clone()))?;
    if !request.serializable {
        services.member.linearize().await?;
    }
    let view = services.member.view();
    services.check_read(&caller, &view, |access| access.check_range(&request))?;
    let chunks = Chunks::new(Arc::clone(&services.member), view, request);
    let chunks = chunks.stream(Arc::clone(&services.room));
    Ok(chunks.inspect_ok(move |chunk| allowance.charge_response(|| chunk.encoded_len())))
}

pub(super) async fn compact(
    services: &Arc<Services>,
    request: CompactionRequest,
    caller: Caller,
) -> Result<CompactionResponse, Status> {
    let physical = request.physical;
    let internal = InternalRaftRequest { compaction: Some(request), ..Default::default() };
    let response = services.propose(services.signed(&caller, internal)?).await?;
    let member = &services.member;
    let is_done = || !member.view().has_garbage() && member.hashes.is_idle();
    while physical && !is_done() {
        tokio::time::sleep(COLLECT_POLL).await;
    }
    Ok(response)
}
