//! Completes a write after its entry was applied or its proposal failed.

use std::sync::Arc;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_response_budget::{INLINE, LargeReadError};
use quoin_runtime::{EncodedProposal, ProposalOutcome};
use quoin_store::{EntryReply, PendingReply};
use tonic::Status;

use super::large_reads::{InlineOutcome, ResponseSource};
use crate::Services;
use crate::clients::ClientRecord;
use crate::encoded::{KvResponse, KvResult};
use crate::preflight::proposal_status;
use crate::stats::RpcStats;

/// A write that holds a quota reservation.
pub(super) struct KvWrite {
    pub(super) stats: RpcStats,
    pub(super) proposal: EncodedProposal,
    /// The reserved bytes, which are released when the outcome is known.
    pub(super) cost: i64,
    pub(super) client: Option<Arc<ClientRecord>>,
}

/// A write whose outcome is known and audited, but whose response is not built yet.
pub(super) struct CompletedWrite {
    write: KvWrite,
    reply: Result<PendingReply, Error>,
}

impl KvWrite {
    /// Records the proposal's outcome and releases the write's quota charge. `is_awaited` is false
    /// if the client has canceled the RPC.
    ///
    /// Call this as soon as the outcome is known: the client may never read its response.
    pub(super) fn complete(
        mut self,
        services: &Services,
        outcome: ProposalOutcome,
        is_awaited: bool,
    ) -> CompletedWrite {
        self.stats.audit.note_delivery(&self.proposal, &outcome, is_awaited);
        let applied = outcome.finish(&services.member.metrics, is_awaited);
        self.complete_with(services, applied.and_then(|applied| applied.result))
    }

    /// Releases the write's quota charge, settles its size limits and audits `reply`. Also
    /// completes a write that was rejected before it was proposed.
    pub(super) fn complete_with(
        mut self,
        services: &Services,
        reply: Result<PendingReply, Error>,
    ) -> CompletedWrite {
        services.quota.release(self.cost);
        self.stats.allowance.settle(services);
        self.stats.audit.end_write(&self.proposal, &reply);
        if let (Some(client), Ok(reply)) = (&self.client, &reply) {
            services.record_write(client, &self.proposal, reply);
        }
        CompletedWrite { write: self, reply }
    }

    /// Audits and logs the write, charges its response to the limits, and returns `result`.
    fn end(self, services: &Services, result: KvResult) -> KvResult {
        let Self { stats, proposal, .. } = self;
        let took = stats.took();
        stats.end_kv(services, took, || proposal.kv_request(), result)
    }
}

impl CompletedWrite {
    /// Builds the response from the result of the applied entry.
    ///
    /// A response that is too large for the network thread is `Deferred` to a worker thread.
    pub(super) fn respond(self, services: &Arc<Services>) -> InlineOutcome {
        let Self { write, reply } = self;
        let pending = match reply {
            Ok(pending) => pending,
            Err(error) => {
                let status = proposal_status(&services.member, error);
                return InlineOutcome::Done(write.end(services, Err(status)));
            }
        };

        let mut bound = INLINE;
        match pending.build_within(&mut bound) {
            Ok(Some(reply)) => {
                let response = response_of(reply).map(|it| KvResponse::new(it, &services.member));
                InlineOutcome::Done(write.end(services, response))
            }
            Ok(None) => {
                let services = Arc::clone(services);
                InlineOutcome::Deferred(Box::pin(async move {
                    let response = match ResponseSource::AppliedEntry(pending).read(&services).await
                    {
                        Ok(response) => Ok(response),
                        // The write was applied, but `TooManyRequests` would imply that it was not.
                        Err(LargeReadError::Failed(Error::TooManyRequests)) => {
                            Err(Error::Timeout.into())
                        }
                        Err(read_error) => Err(read_error.into()),
                    };
                    write.end(&services, response)
                }))
            }
            Err(error) => InlineOutcome::Done(write.end(services, Err(error.into()))),
        }
    }
}

fn response_of(reply: EntryReply) -> Result<Response, Status> {
    match reply {
        EntryReply::Range(response) => Ok(Response::ResponseRange(response)),
        EntryReply::Put(response) => Ok(Response::ResponsePut(response)),
        EntryReply::DeleteRange(response) => Ok(Response::ResponseDeleteRange(response)),
        EntryReply::Txn(response) => Ok(Response::ResponseTxn(response)),
        other => Err(crate::unexpected(&other)),
    }
}
