//! The KV service. `Range`, `Put`, `DeleteRange` and `Txn` run in the [`pipeline`].

mod large_reads;
pub mod pipeline;
mod range_stream;
mod read;
mod write;

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, TryStreamExt as _};
use prost::Message as _;
use quoin_api::etcdserverpb::{
    CompactionRequest, CompactionResponse, InternalRaftRequest, RangeRequest, RangeStreamResponse,
};
use tonic::Status;

use self::range_stream::RangeChunks;
use crate::encoded::StreamTerms;
use crate::{Caller, Reply, Services};

/// How often a physical compaction checks whether garbage collection and hashing have finished.
const COLLECT_POLL: Duration = Duration::from_millis(10);

pub(super) async fn range_stream(
    services: &Arc<Services>,
    request: RangeRequest,
    caller: Caller,
    _: StreamTerms,
) -> Reply<impl Stream<Item = Reply<RangeStreamResponse>> + Send + use<>> {
    let (view, allowance) = pipeline::open_view(services, &request, &caller).await?;
    let chunks = RangeChunks::new(Arc::clone(&services.member), &view, request);
    let chunks = chunks.stream(Arc::clone(&services.response_budget));
    Ok(chunks.inspect_ok(move |chunk| allowance.charge_response(|| chunk.encoded_len())))
}

/// Proposes a compaction. With `physical`, also waits until this member has dropped the compacted
/// records and computed the compaction's hash, if it gets one.
pub(super) async fn compact(
    services: &Arc<Services>,
    request: CompactionRequest,
    caller: Caller,
) -> Result<CompactionResponse, Status> {
    let physical = request.physical;
    let internal = InternalRaftRequest { compaction: Some(request), ..Default::default() };
    let response = services.propose(services.with_auth_header(&caller, internal)?).await?;

    let member = &services.member;
    let is_done = || !member.view().has_garbage() && member.hashes.is_idle();
    while physical && !is_done() {
        tokio::time::sleep(COLLECT_POLL).await;
    }
    Ok(response)
}
