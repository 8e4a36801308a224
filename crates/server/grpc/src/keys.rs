//! Calls on keys, in steps that never wait.
//!
//! Each step says what the next one needs ([`Next`]). A connection can take it where the answer of
//! the consensus thread comes in (`serve::http2::keys`), so that such a call, of which there are
//! hundreds of thousands in a second, needs no task of its own. Whoever can wait uses [`answer`].
//!
//! Not here: what a request means (the store decides that), and how an answer leaves.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{RangeRequest, TxnRequest};
use quoin_metrics::Histogram;
use quoin_response_budget::{INLINE, Unanswered};
use quoin_runtime::{Member, Outcome, Proposal};
use quoin_store::{
    ChosenRange, EntryReply, PendingReply, RangeRead, RequestUser, View, check_delete, check_put,
    check_range, check_txn, is_txn_readonly, is_txn_serializable,
};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tonic::Status;

use super::encoded::{Answer, Answered};
use super::slow::Slow;
use super::stats::Stats;
use super::{Caller, Services};
use crate::quota::{StoreSize, put_cost, txn_cost};

mod large;

pub(super) use large::look;
use large::{LargeRange, LargeReply, LargeTxn, read_chosen};

/// What a call needs next.
pub enum Next {
    /// A view that shows every acknowledged write. Go on with [`Read::look`].
    Confirm(Read),
    /// That an entry is applied. Go on with [`Write::settle`].
    Propose(Write),
    /// Time, because it is more than the thread that serves connections may do at once.
    Wait(Pin<Box<dyn Future<Output = Answered> + Send>>),
    /// Nothing.
    Done(Answered),
}

/// A call that only reads.
#[derive(Debug)]
pub struct Read {
    stats: Stats,
    caller: Caller,
    request: ReadRequest,
}

#[derive(Debug)]
enum ReadRequest {
    Range(RangeRequest),
    Txn(TxnRequest),
}

/// A call that goes through the log.
#[derive(Debug)]
pub struct Write {
    stats: Stats,
    /// What is proposed.
    pub proposal: Proposal,
    /// What is charged to the quota while it is on its way.
    cost: i64,
}

/// A write whose outcome is known, and whose response is not made yet.
pub struct Settled {
    write: Write,
    reply: Result<PendingReply, Error>,
}

/// Checks a request as etcd does, and begins to answer it.
pub fn begin(services: &Arc<Services>, request: Request, caller: Caller) -> Next {
    let mut stats = Stats::begin_keys(&caller, &request);
    if let Err(error) = check(&services.member, &request) {
        stats.audit.identify(services, &caller);
        return Next::Done(stats.refuse(services, request, error));
    }
    if services.waits_for_token(&caller) {
        let services = Arc::clone(services);
        return Next::Wait(Box::pin(async move {
            services.await_token(&caller).await;
            finish(&services, begin_checked(&services, stats, request, caller)).await
        }));
    }
    begin_checked(services, stats, request, caller)
}

/// Begins to answer a request that is as it should be, unless it is over a limit.
fn begin_checked(
    services: &Arc<Services>,
    mut stats: Stats,
    request: Request,
    caller: Caller,
) -> Next {
    stats.allowance = match services.allow(&caller, &request) {
        Ok(allowance) => allowance,
        Err(status) => {
            stats.audit.identify(services, &caller);
            return Next::Done(stats.refuse(services, request, status));
        }
    };
    if stats.allowance.reserve() {
        return begin_allowed(services, stats, request, caller);
    }
    let services = Arc::clone(services);
    Next::Wait(Box::pin(async move {
        if stats.allowance.reserve_later(&services, &request).await {
            return finish(&services, begin_allowed(&services, stats, request, caller)).await;
        }
        stats.audit.identify(&services, &caller);
        stats.refuse(&services, request, Error::NoSpace)
    }))
}

/// Begins to answer a request that is within its limits.
fn begin_allowed(
    services: &Arc<Services>,
    mut stats: Stats,
    request: Request,
    caller: Caller,
) -> Next {
    let (cost, request) = match request {
        Request::RequestRange(range) => {
            let is_serializable = range.serializable;
            let read = Read { stats, caller, request: ReadRequest::Range(range) };
            return read.begin(services, is_serializable);
        }
        Request::RequestTxn(txn) if is_txn_readonly(&txn) => {
            let is_serializable = is_txn_serializable(&txn);
            let read = Read { stats, caller, request: ReadRequest::Txn(txn) };
            return read.begin(services, is_serializable);
        }
        Request::RequestPut(put) => (put_cost(&put), Request::RequestPut(put)),
        Request::RequestTxn(txn) => (txn_cost(&txn), Request::RequestTxn(txn)),
        // What takes space away is never refused for want of it.
        delete @ Request::RequestDeleteRange(_) => (0, delete),
    };
    let view = services.member.peek();
    let user = match services.user_of(&caller, view.auth()) {
        Ok(user) => user,
        Err(error) => return Next::Done(stats.refuse(services, request, error)),
    };
    stats.audit.set_user(&user.name);
    // The entry of nobody is refused when it is applied, so it takes no space. If it were charged,
    // a client without a user could stop the writes of all.
    let is_nobody = view.auth().is_enabled() && user == RequestUser::default();
    let cost = if is_nobody { 0 } else { cost };
    if services.quota.try_charge(cost, || StoreSize::of(&services.member)).is_ok() {
        return begin_charged(services, stats, request, user, &caller, cost);
    }
    let services = Arc::clone(services);
    Next::Wait(Box::pin(async move {
        if let Err(error) = services.await_space(cost, request.encoded_len()).await {
            return stats.refuse(&services, request, error);
        }
        finish(&services, begin_charged(&services, stats, request, user, &caller, cost)).await
    }))
}

/// Makes the proposal of a write that is charged to the quota.
fn begin_charged(
    services: &Arc<Services>,
    stats: Stats,
    request: Request,
    user: RequestUser,
    caller: &Caller,
    cost: i64,
) -> Next {
    let mut proposal = services.member.keys_proposal(request, user, caller.remote);
    proposal.is_audited = stats.audit.is_open();
    let write = Write { stats, proposal, cost };
    match services.member.check_size(&write.proposal) {
        Ok(()) => Next::Propose(write),
        Err(error) => write.settled(services, Err(error)).respond(services),
    }
}

/// Answers a call, waiting for what it needs.
pub(crate) async fn answer(services: &Arc<Services>, request: Request, caller: Caller) -> Answered {
    finish(services, begin(services, request, caller)).await
}

/// The same for a call that has begun.
pub(crate) async fn finish(services: &Arc<Services>, mut next: Next) -> Answered {
    loop {
        next = match next {
            Next::Confirm(read) => {
                let confirmed = services.member.linearize().await;
                read.look(services, confirmed)
            }
            Next::Propose(write) => {
                let (sender, receiver) = oneshot::channel();
                let goes_on = Arc::clone(services);
                let proposal = write.proposal.clone();
                services.member.propose_then(&proposal, move |outcome| {
                    let is_awaited = !sender.is_closed();
                    let settled = write.settle(&goes_on, outcome, is_awaited);
                    drop(sender.send(settled.respond(&goes_on)));
                });
                receiver.await.map_err(|_| Error::Stopped)?
            }
            Next::Wait(work) => return work.await,
            Next::Done(answered) => return answered,
        }
    }
}

fn check(member: &Member, request: &Request) -> Result<(), Error> {
    match request {
        Request::RequestRange(range) if !range.serializable && member.is_learner() => {
            Err(Error::NotSupportedForLearner)
        }
        Request::RequestRange(range) => check_range(range),
        Request::RequestPut(put) => check_put(put),
        Request::RequestDeleteRange(delete) => check_delete(delete),
        Request::RequestTxn(txn) => check_txn(txn, member.limits.txn_ops),
    }
}

impl Read {
    fn begin(mut self, services: &Arc<Services>, is_serializable: bool) -> Next {
        self.stats.audit.identify(services, &self.caller);
        if is_serializable { self.look(services, Ok(())) } else { Next::Confirm(self) }
    }

    /// Looks at the newest view, if the read was confirmed.
    pub fn look(mut self, services: &Arc<Services>, confirmed: Result<(), Error>) -> Next {
        // A lagging member may have learned the token only while the read was being confirmed.
        self.stats.audit.identify(services, &self.caller);
        let member = &services.member;
        let (mut bound, mut chosen) = (INLINE, None);
        let read = confirmed.and_then(|()| {
            let view = member.peek();
            self.authorize(services, &view)?;
            match &self.request {
                ReadRequest::Range(range) => {
                    let response = look(member, || {
                        Ok(match view.range_or_chosen(range, &mut bound)? {
                            Some(RangeRead::Response(response)) => Some(response),
                            Some(RangeRead::Chosen(range)) => {
                                chosen = Some(range);
                                None
                            }
                            None => None,
                        })
                    })?;
                    Ok(response.map(Response::ResponseRange))
                }
                // All its reads share one bound.
                ReadRequest::Txn(txn) => {
                    let read = view.txn_within(txn, &mut bound)?;
                    Ok(read.map(|(response, ranges)| {
                        count_txn(member, ranges);
                        Response::ResponseTxn(response)
                    }))
                }
            }
        });
        match read {
            Ok(Some(response)) => Next::Done(self.end(services, Ok(response.into()))),
            Ok(None) => {
                if let Some(chosen) = chosen.take_if(|chosen| chosen.bytes() <= bound.bytes) {
                    let response = Response::ResponseRange(chosen.response().clone());
                    let read = read_chosen(member, &chosen).map_err(Status::from);
                    let answer = read.map(|pairs| Answer { response, pairs, room: None });
                    return Next::Done(self.end(services, answer));
                }
                let services = Arc::clone(services);
                // A choice is only kept together with its room, which bounds how many there are.
                let entered = chosen.and_then(|chosen| {
                    services.room.try_enter(chosen.bytes()).map(|permit| (chosen, permit))
                });
                Next::Wait(match entered {
                    Some((chosen, permit)) => {
                        Box::pin(self.look_at_chosen(services, chosen, permit))
                    }
                    None => Box::pin(self.look_at_more(services)),
                })
            }
            Err(error) => Next::Done(self.end(services, Err(error.into()))),
        }
    }

    /// Refuses what the caller may not read, on the view from which it is answered.
    fn authorize(&self, services: &Services, view: &View) -> Result<(), Error> {
        services.check_read(&self.caller, view, |access| match &self.request {
            ReadRequest::Range(range) => access.check_range(range),
            // Without a key in it, nothing else would look at the revision.
            ReadRequest::Txn(txn) => access.check_txn(txn).and_then(|()| access.check_revision()),
        })
    }

    /// Reads the pairs of a range for which there is room.
    async fn look_at_chosen(
        self,
        services: Arc<Services>,
        chosen: ChosenRange,
        permit: OwnedSemaphorePermit,
    ) -> Answered {
        let member = Arc::clone(&services.member);
        // The room goes with the work, which goes on if the client does not wait for it.
        let work = move || (read_chosen(&member, &chosen), chosen.response().clone(), permit);
        let read = services.room.off_thread(work).await.and_then(|(pairs, response, permit)| {
            let pairs = pairs?;
            let bytes = pairs.pieces.iter().map(Bytes::len).sum();
            let room = Some(services.room.settle(permit, bytes));
            Ok(Answer { response: Response::ResponseRange(response), pairs, room })
        });
        self.end(&services, read.map_err(Status::from))
    }

    /// Makes a large answer when there is room for it.
    async fn look_at_more(self, services: Arc<Services>) -> Answered {
        let (member, view) = (Arc::clone(&services.member), services.member.view());
        // Rights may have been taken away since the first look.
        if let Err(error) = self.authorize(&services, &view) {
            return self.end(&services, Err(error.into()));
        }
        let read = match &self.request {
            ReadRequest::Range(range) => {
                let read = LargeRange { member, view, request: range.clone() };
                let read = services.room.read(read).await;
                read.map(|(response, held)| Answer::large(Response::ResponseRange(response), held))
            }
            ReadRequest::Txn(txn) => {
                let read = services.room.read(LargeTxn { view, request: txn.clone() }).await;
                read.map(|((response, ranges), held)| {
                    count_txn(&member, ranges);
                    Answer::large(Response::ResponseTxn(response), held)
                })
            }
        };
        self.end(&services, read.map_err(Status::from))
    }

    /// Measures the read, and logs it if it was slow.
    fn end(self, services: &Services, read: Answered) -> Answered {
        let Self { stats, request, .. } = self;
        let took = stats.took();
        let requests = &services.member.metrics.requests;
        let histograms = match &request {
            ReadRequest::Range(_) => &requests.range,
            ReadRequest::Txn(_) => &requests.readonly_txn,
        };
        if let Some(slow) = note_read(services, histograms, took, read.is_ok()) {
            let answer = read.as_ref().map_err(Status::message);
            match &request {
                ReadRequest::Range(range) => slow.log_range(range, answer),
                ReadRequest::Txn(txn) => slow.log_txn(txn, answer.map(|answer| &answer.response)),
            }
        }
        let answered = read.map(|answer| filled(&services.member, answer));
        let request = || {
            Some(match request {
                ReadRequest::Range(range) => Request::RequestRange(range),
                ReadRequest::Txn(txn) => Request::RequestTxn(txn),
            })
        };
        stats.end_keys(services, took, request, answered)
    }
}

impl Write {
    /// Takes the outcome of the entry. `is_awaited` is false if the client has gone.
    ///
    /// This must not wait for the client, which may never read its response.
    pub fn settle(mut self, services: &Services, outcome: Outcome, is_awaited: bool) -> Settled {
        self.stats.audit.note_delivery(&self.proposal, &outcome, is_awaited);
        let applied = outcome.conclude(&services.member.metrics, is_awaited);
        self.settled(services, applied.and_then(|applied| applied.result))
    }

    fn settled(mut self, services: &Services, reply: Result<PendingReply, Error>) -> Settled {
        services.quota.release(self.cost);
        self.stats.allowance.settle(services);
        self.stats.audit.end_write(&self.proposal, &reply);
        Settled { write: self, reply }
    }

    fn end(self, services: &Services, made: Answered) -> Answered {
        let Self { stats, proposal, .. } = self;
        let answered = made.map(|answer| filled(&services.member, answer));
        let took = stats.took();
        stats.end_keys(services, took, || proposal.keys_request(), answered)
    }
}

impl Settled {
    /// Answers the call with what its entry did.
    pub fn respond(self, services: &Arc<Services>) -> Next {
        let Self { write, reply } = self;
        let pending = match reply {
            Ok(pending) => pending,
            Err(error) => return Next::Done(write.end(services, Err(error.into()))),
        };
        let mut bound = INLINE;
        match pending.make_within(&mut bound) {
            Ok(Some(reply)) => {
                let response = response_of(reply).map(Answer::from);
                Next::Done(write.end(services, response))
            }
            Ok(None) => {
                let services = Arc::clone(services);
                Next::Wait(Box::pin(async move {
                    let read = services.room.read(LargeReply(pending)).await;
                    let response = match read {
                        Ok((reply, held)) => response_of(reply).map(|it| Answer::large(it, held)),
                        // That would say that nothing was done. But the entry took effect.
                        Err(Unanswered::Failed(Error::TooManyRequests)) => {
                            Err(Error::Timeout.into())
                        }
                        Err(unanswered) => Err(unanswered.into()),
                    };
                    write.end(&services, response)
                }))
            }
            Err(error) => Next::Done(write.end(services, Err(error.into()))),
        }
    }
}

/// Fills the header of a response with what only the member knows.
fn filled(member: &Member, mut answer: Answer) -> Answer {
    member.fill(match &mut answer.response {
        Response::ResponseRange(response) => &mut response.header,
        Response::ResponsePut(response) => &mut response.header,
        Response::ResponseDeleteRange(response) => &mut response.header,
        Response::ResponseTxn(response) => &mut response.header,
    });
    answer
}

fn response_of(reply: EntryReply) -> Result<Response, Status> {
    match reply {
        EntryReply::Range(response) => Ok(Response::ResponseRange(response)),
        EntryReply::Put(response) => Ok(Response::ResponsePut(response)),
        EntryReply::DeleteRange(response) => Ok(Response::ResponseDeleteRange(response)),
        EntryReply::Txn(response) => Ok(Response::ResponseTxn(response)),
        other => Err(super::unexpected(&other)),
    }
}

fn count_txn(member: &Member, ranges: u64) {
    let metrics = &member.metrics.store;
    metrics.ranges.add(ranges);
    metrics.txns.add(u64::from(ranges > 1));
}

/// Measures a read that was answered, or failed. Returns what to log if it was slow.
fn note_read(
    services: &Services,
    histograms: &[Histogram; 2],
    took: Duration,
    success: bool,
) -> Option<Slow> {
    let expected = services.config.warning_apply_duration.std();
    histograms[usize::from(success)].observe(took);
    let is_slow = took > expected;
    services.member.metrics.consensus.slow_applies.add(u64::from(is_slow));
    is_slow.then_some(Slow { took, expected })
}
