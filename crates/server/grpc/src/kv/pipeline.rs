//! The stages of `Range`, `Put`, `DeleteRange` and `Txn`, for every entry point.
//!
//! ```text
//! admit -> enforce_limits -> route -+-> Read:  [read index] -> execute ------------> KvResponse
//! (validate, await token)           +-> Write: charge_quota -> propose -> complete -> respond
//! ```
//!
//! No stage blocks. Each returns a [`KvStep`], and [`Submission::submit`] hands the request to the
//! consensus thread. The result returns through a callback, so the fast path needs no task per RPC.
//! Async callers use [`finish`], which is the same driver with a channel as its [`Responder`].
//! `RangeStream` shares only the read's checks, through [`open_view`].
//!
//! A write's result has three forms: the store's `PendingReply` points into the applied state,
//! `KvResponse` is the message built from it, and `EncodedResponse` is its wire format.

use std::pin::Pin;
use std::sync::Arc;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::RangeRequest;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_runtime::{NodeHandle, ProposalOutcome, Proposer};
use quoin_store::{
    RequestUser, View, check_delete, check_put, check_range, check_range_stream, check_txn,
    is_txn_readonly, is_txn_serializable,
};
use tokio::sync::oneshot;

use super::large_reads::InlineOutcome;
use super::read::{KvRead, ReadRequest};
use super::write::KvWrite;
use crate::encoded::KvResult;
use crate::limits::{Allowance, is_proposed};
use crate::quota::{StoreSize, put_cost, txn_cost};
use crate::stats::RpcStats;
use crate::{Caller, Reply, Services};

/// The event that a request must wait for before its next stage.
#[expect(clippy::large_enum_variant, reason = "a box would cost each request an allocation")]
pub enum KvStep {
    /// A read index or a committed entry.
    Submit(Submission),
    /// A task, because it must wait or is too large for the network thread.
    Wait(Pin<Box<dyn Future<Output = KvResult> + Send>>),
    /// Nothing: this is its result.
    Done(KvResult),
}

/// A request that is ready for the consensus thread.
pub struct Submission(Submitted);

enum Submitted {
    Read(KvRead),
    Write(KvWrite),
}

/// The receiver of a submitted request's result.
pub trait Responder: Send + 'static {
    /// Returns the services of the thread that received the request.
    fn services(&self) -> &Arc<Services>;

    /// Returns false if the client has canceled the request or disconnected.
    fn is_awaited(&self) -> bool;

    /// Runs the stage that builds the response. The responder may defer it for backpressure.
    fn resume(self, stage: impl FnOnce(&Arc<Services>) -> KvStep + Send + 'static);
}

impl Submission {
    /// Hands the request to the consensus thread, which resumes `responder` exactly once.
    pub fn submit(self, member: &NodeHandle, responder: impl Responder) {
        match self.0 {
            Submitted::Read(read) => {
                member.linearize_then(read.caller.hold.is_some(), move |confirmed| {
                    responder.resume(move |services| read.execute(services, confirmed).into());
                })
            }
            Submitted::Write(write) => {
                let proposal = write.proposal.clone();
                member.propose_then(&proposal, ProposedWrite { write, responder });
            }
        }
    }
}

/// A write that the consensus thread holds.
struct ProposedWrite<R> {
    write: KvWrite,
    responder: R,
}

impl<R: Responder> Proposer for ProposedWrite<R> {
    fn is_awaited(&self) -> bool {
        self.responder.is_awaited()
    }

    fn complete(self, outcome: ProposalOutcome) {
        let Self { write, responder } = self;
        // Quota and audit must not wait for a client that never reads its response.
        let write = write.complete(responder.services(), outcome, responder.is_awaited());
        responder.resume(move |services| write.respond(services).into());
    }
}

impl From<InlineOutcome> for KvStep {
    fn from(progress: InlineOutcome) -> Self {
        match progress {
            InlineOutcome::Done(result) => Self::Done(result),
            InlineOutcome::Deferred(work) => Self::Wait(work),
        }
    }
}

/// Resumes a request that a task awaits.
struct TaskResponder {
    services: Arc<Services>,
    sender: oneshot::Sender<KvStep>,
}

impl Responder for TaskResponder {
    fn services(&self) -> &Arc<Services> {
        &self.services
    }

    /// Returns whether the task still waits for the result, which it does not after a cancellation.
    fn is_awaited(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Runs the next stage at once, and sends its result to the task if that still waits.
    fn resume(self, stage: impl FnOnce(&Arc<Services>) -> KvStep + Send + 'static) {
        drop(self.sender.send(stage(&self.services)));
    }
}

/// Runs a request through all stages on behalf of another RPC, which may then watch or write.
///
/// Unlike `start`, it does not mark a read as one that accepts a token issued without a quorum.
pub(crate) async fn execute(
    services: &Arc<Services>,
    request: Request,
    caller: Caller,
) -> KvResult {
    // That RPC may have written already, so it must not be returned.
    finish(services, admit(services, request, Caller { hold: None, ..caller })).await
}

/// Runs a request through its remaining stages.
pub(crate) async fn finish(services: &Arc<Services>, mut next: KvStep) -> KvResult {
    loop {
        next = match next {
            KvStep::Submit(submission) => {
                let (sender, receiver) = oneshot::channel();
                let responder = TaskResponder { services: Arc::clone(services), sender };
                submission.submit(&services.member, responder);
                receiver.await.map_err(|_| Error::Stopped)?
            }
            KvStep::Wait(work) => return work.await,
            KvStep::Done(result) => return result,
        }
    }
}

/// Starts a request that is an RPC of its own. A read is then a single read, which accepts even a
/// token that was issued without a quorum.
pub fn start(services: &Arc<Services>, request: Request, mut caller: Caller) -> KvStep {
    caller.is_single_read = !is_proposed(&request);
    admit(services, request, caller)
}

/// Stage 1: validates the request as etcd does, and waits until this member is in touch and knows
/// its token.
fn admit(services: &Arc<Services>, request: Request, caller: Caller) -> KvStep {
    let mut stats = RpcStats::begin_kv(&caller, &request);
    if let Err(error) = validate(&services.member, &request) {
        stats.audit.identify(services, &caller);
        return KvStep::Done(stats.reject(services, request, error));
    }

    let is_held = services.must_hold(&caller) && needs_quorum(&request);
    if is_held || services.waits_for_token(&caller) {
        let services = Arc::clone(services);
        return KvStep::Wait(Box::pin(async move {
            if is_held && let Err(error) = services.await_contact(&caller).await {
                stats.audit.identify(&services, &caller);
                return stats.reject(&services, request, error);
            }
            services.await_token(&caller).await;
            finish(&services, enforce_limits(&services, stats, request, caller)).await
        }));
    }
    enforce_limits(services, stats, request, caller)
}

fn needs_quorum(request: &Request) -> bool {
    match request {
        Request::RequestRange(range) => !range.serializable,
        Request::RequestTxn(txn) => !is_txn_readonly(txn) || !is_txn_serializable(txn),
        Request::RequestPut(_) | Request::RequestDeleteRange(_) => true,
    }
}

/// Runs etcd's request checks. A restricted member is a learner that is not a read replica.
fn validate(member: &NodeHandle, request: &Request) -> Result<(), Error> {
    match request {
        Request::RequestRange(range) if !range.serializable && member.is_restricted() => {
            Err(Error::NotSupportedForLearner)
        }
        Request::RequestRange(range) => check_range(range),
        Request::RequestPut(put) => check_put(put),
        Request::RequestDeleteRange(delete) => check_delete(delete),
        Request::RequestTxn(txn) => check_txn(txn, member.limits.txn_ops),
    }
}

/// Stage 2: enforces the rate and size limits of the user and the prefix.
fn enforce_limits(
    services: &Arc<Services>,
    mut stats: RpcStats,
    request: Request,
    caller: Caller,
) -> KvStep {
    stats.allowance = match services.allow(&caller, &request) {
        Ok(allowance) => allowance,
        Err(status) => {
            stats.audit.identify(services, &caller);
            return KvStep::Done(stats.reject(services, request, status));
        }
    };

    if stats.allowance.reserve() {
        return route(services, stats, request, caller);
    }

    // The write exceeds a size limit, but may fit once the sizes are measured again.
    let services = Arc::clone(services);
    KvStep::Wait(Box::pin(async move {
        if stats.allowance.reserve_later(&services, &request).await {
            return finish(&services, route(&services, stats, request, caller)).await;
        }
        stats.audit.identify(&services, &caller);
        stats.reject(&services, request, Error::NoSpace)
    }))
}

/// Stage 3: separates reads from writes. A serializable read needs no read index, and neither does
/// a read on the only member of a cluster.
fn route(
    services: &Arc<Services>,
    mut stats: RpcStats,
    request: Request,
    caller: Caller,
) -> KvStep {
    let request = match request {
        Request::RequestRange(range) => ReadRequest::Range(range),
        Request::RequestTxn(txn) if is_txn_readonly(&txn) => ReadRequest::Txn(txn),
        write => return charge_quota(services, stats, write, caller),
    };

    stats.audit.identify(services, &caller);
    let read = KvRead { stats, caller, request };
    if read.request.is_serializable() || services.member.is_sole_and_current() {
        return read.execute(services, Ok(())).into();
    }
    KvStep::Submit(Submission(Submitted::Read(read)))
}

/// Stage 4 of a write: identifies the user and reserves space in the quota.
fn charge_quota(
    services: &Arc<Services>,
    mut stats: RpcStats,
    request: Request,
    caller: Caller,
) -> KvStep {
    let view = services.member.peek();
    let user = match services.user_of(&caller, view.auth()) {
        Ok(user) => user,
        Err(error) => return KvStep::Done(stats.reject(services, request, error)),
    };
    stats.audit.set_user(&user.name);

    let cost = match &request {
        // Apply rejects unauthenticated writes. Charging them would let an anonymous client block
        // all writers.
        _ if view.auth().is_enabled() && user == RequestUser::default() => 0,
        Request::RequestPut(put) => put_cost(put),
        Request::RequestTxn(txn) => txn_cost(txn),
        // Deletes are exempt from the quota.
        Request::RequestDeleteRange(_) | Request::RequestRange(_) => 0,
    };

    if services.quota.try_charge(cost, || StoreSize::of(&services.member)).is_ok() {
        return propose(services, stats, request, user, &caller, cost);
    }

    let services = Arc::clone(services);
    KvStep::Wait(Box::pin(async move {
        if let Err(error) = services.await_space(cost, request.encoded_len()).await {
            return stats.reject(&services, request, error);
        }
        finish(&services, propose(&services, stats, request, user, &caller, cost)).await
    }))
}

/// Stage 5 of a write: encodes the Raft entry, and rejects it if it is too large. `cost` is the
/// quota already charged, which completing the write releases.
fn propose(
    services: &Arc<Services>,
    stats: RpcStats,
    request: Request,
    user: RequestUser,
    caller: &Caller,
    cost: i64,
) -> KvStep {
    let mut proposal = services.member.kv_proposal(request, user, caller.remote);
    proposal.is_audited = stats.audit.is_open();
    proposal.is_retried = caller.hold.is_some();
    let write = KvWrite { stats, proposal, cost, client: caller.client.clone() };
    match services.member.check_size(&write.proposal) {
        Ok(()) => KvStep::Submit(Submission(Submitted::Write(write))),
        Err(error) => write.complete_with(services, Err(error)).respond(services).into(),
    }
}

/// Runs the stages of a read for `RangeStream`, and returns the view from which to stream.
pub(super) async fn open_view(
    services: &Services,
    range: &RangeRequest,
    caller: &Caller,
) -> Reply<(Arc<View>, Allowance)> {
    check_range_stream(range)?;
    let allowance = services.allow(caller, &Request::RequestRange(range.clone()))?;

    let request = ReadRequest::Range(range.clone());
    if !request.is_serializable() {
        services.member.linearize().await?;
    }

    let view = services.member.view();
    request.authorize(services, caller, &view)?;
    Ok((view, allowance))
}
