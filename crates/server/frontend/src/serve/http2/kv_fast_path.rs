//! The KV fast path: Range, Put, DeleteRange and Txn, driven by callbacks with no task per RPC.
//!
//! The first step runs in the connection's task. Later steps run in completion callbacks, which the
//! consensus thread queues back to this network thread. An RPC that has to wait for anything else
//! moves to the connection's task as a `RunningRpc` future.
//!
//! Invariants:
//! - The response is the same as on the slow path (`grpc::call`), which serves any request that is
//!   compressed or split across frames.
//! - No response is built for a client that does not read: such a step waits for output capacity.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use quoin_api::error::Error;
use quoin_api::rpc::Rpc;
use quoin_grpc::call::{self, KvDecoder};
use quoin_grpc::encoded::{KvResponse, KvResult, write_prefix};
use quoin_grpc::framing::{PREFIX_BYTES, message_bytes};
use quoin_grpc::kv::pipeline::{self, KvStep, Responder};
use quoin_grpc::preflight::Preflight;
use quoin_grpc::{Caller, Services};
use quoin_http_codec::Http2Head;
use quoin_metrics::{CallMetrics, ClientVersionCounters, UnaryCallMetrics};

use super::call::{DeferredStep, RpcSlot, SUCCESS};
use crate::serve::router::Router;
use crate::tls::ListenerTraffic;

/// The number of parsed header blocks cached per connection.
const CACHED_HEADERS_MAX: usize = 16;

/// The parsed headers of a fast-path request. They are cached, because a client repeats the same
/// few header blocks.
#[derive(Clone, Debug)]
pub(super) struct KvHeaders {
    rpc: Rpc,
    decode: KvDecoder,
    version: Arc<ClientVersionCounters>,
    preflight: Preflight,
    caller: Caller,
    /// The server-side timeout of the RPC.
    pub(super) deadline: Option<Duration>,
}

/// A per-connection cache of parsed header blocks, keyed by pointer identity.
#[derive(Debug, Default)]
pub(super) struct KvHeaderCache(Vec<(Arc<Http2Head>, Option<KvHeaders>)>);

impl KvHeaderCache {
    /// Returns the parsed headers, or `None` if the request does not qualify for the fast path.
    pub(super) fn read(
        &mut self,
        head: &Arc<Http2Head>,
        router: &Router,
        caller: &Caller,
    ) -> Option<KvHeaders> {
        if let Some((_, cached)) = self.0.iter().find(|(cached, _)| Arc::ptr_eq(cached, head)) {
            return cached.clone();
        }

        let read = KvHeaders::read(head, router, caller);
        // Cache only header blocks that the HPACK decoder also caches. Any other pointer never
        // recurs.
        if Arc::strong_count(head) > 1 {
            if self.0.len() == CACHED_HEADERS_MAX {
                self.0.remove(0);
            }
            self.0.push((Arc::clone(head), read.clone()));
        }
        read
    }
}

impl KvHeaders {
    /// Parses the headers of a `Range`, `Put`, `DeleteRange` or `Txn`. Returns `None` for any other
    /// RPC, and for a request that needs the slow path, such as a compressed one.
    fn read(head: &Http2Head, router: &Router, caller: &Caller) -> Option<Self> {
        let rpc = Rpc::from_path(head.path.as_str())?;
        let decode = call::kv_decoder(rpc)?;
        let preflight = Preflight::new(Some(rpc), &head.headers);
        // The slow path creates spans and reports invalid headers.
        if router.traffic == ListenerTraffic::Http
            || router.config.enable_distributed_tracing
            || !preflight.has_valid_version
        {
            return None;
        }

        Some(Self {
            rpc,
            decode,
            version: router.member.metrics.clients.version(&head.headers),
            preflight,
            caller: caller.with_token_of(&head.headers),
            deadline: call::fast_path_timeout(&head.method, &head.headers)?
                .map(|deadline| call::time_limit(deadline, rpc.must_not_repeat())),
        })
    }

    /// Returns whether the member can serve this RPC now. If not, the slow path delays or rejects
    /// it.
    pub(super) fn is_admitted(&self, router: &Router) -> bool {
        router.is_ready() && self.preflight.check(&router.member).is_ok()
    }

    /// Returns the error with which the RPC fails at its deadline. It differs for a write, which
    /// may still commit, so that the client does not repeat it.
    pub(super) fn deadline_error(&self) -> Error {
        call::deadline_error(self.rpc.must_not_repeat())
    }
}

/// Returns true if `body` is exactly one uncompressed message of at most `bytes_max` bytes.
pub(super) fn is_single_message(body: &[u8], bytes_max: usize) -> bool {
    body.first() == Some(&0)
        && message_bytes(body) == Some(body.len())
        && body.len() - PREFIX_BYTES <= bytes_max
}

/// An RPC in flight on the KV fast path.
#[derive(Debug)]
pub(super) struct FastPathRpc {
    slot: RpcSlot,
    counted: UnaryCallMetrics,
}

impl FastPathRpc {
    /// Decodes the single message in `body` and starts the KV pipeline.
    pub(super) fn start(slot: RpcSlot, head: &KvHeaders, body: &[u8]) {
        // Copy the prefix too. Otherwise a value would start a few bytes earlier in this buffer
        // than in its entry, which makes the next copy 20 times slower on AMD Zen 3.
        let mut message = Bytes::copy_from_slice(body);
        message.advance(PREFIX_BYTES);

        let router = Arc::clone(&slot.shared.router);
        // Count a unary request, not a stream, under the client's API version.
        head.version.count(false);
        let counted = router.member.metrics.rpcs.begin(head.rpc, message.len());

        let next = match (head.decode)(message) {
            Ok(request) => pipeline::start(&router.services, request, head.caller.clone()),
            Err(status) => KvStep::Done(Err(status)),
        };
        Self { slot, counted }.advance(next);
    }

    /// Performs the action that the pipeline requested, registering a callback if it must wait.
    fn advance(self, next: KvStep) {
        match next {
            KvStep::Submit(submission) => {
                // The connection's lock must not be held here: if the node rejects the request, the
                // callback runs synchronously and takes that lock.
                let shared = Arc::clone(&self.slot.shared);
                submission.submit(&shared.router.member, self);
            }
            next @ KvStep::Wait(_) => self.defer(Box::new(move |_| next)),
            KvStep::Done(result) => self.end(result),
        }
    }

    /// Leaves the fast path: hands the RPC and its next step to the connection's task.
    fn defer(self, step: DeferredStep) {
        let Self { slot, counted } = self;
        let counted = CallMetrics::from_unary(&slot.shared.router.member.metrics, counted);
        slot.defer(step, counted);
    }

    /// Sends the RPC's result. A large response moves to the connection's task, which streams it
    /// with backpressure.
    fn end(self, result: KvResult) {
        match result {
            Ok(response) if response.is_small() => self.send(&response),
            Ok(response) => self.defer(Box::new(move |_| KvStep::Done(Ok(response)))),
            Err(status) => {
                let code = self.slot.reject(status);
                self.slot.shared.router.member.metrics.rpcs.fail(self.counted, code as usize);
            }
        }
    }

    /// Encodes a small response directly into the connection's output buffer.
    fn send(self, response: &KvResponse) {
        let Self { slot, counted } = self;
        let rpcs = &slot.shared.router.member.metrics.rpcs;
        let length = response.encoded_len();

        let mut state = slot.shared.lock();
        // The stream may have been reset or expired while the RPC waited for consensus.
        if !state.connection.awaits_response(slot.stream) {
            drop(state);
            return rpcs.fail(counted, slot.abort_code() as usize);
        }

        state.connection.send_unary(slot.stream, &SUCCESS, PREFIX_BYTES + length, |out| {
            write_prefix(length, out).expect("a small response fits the length prefix");
            response.write(out);
        });
        state.wake_task();
        drop(state);

        rpcs.end(counted, length);
    }
}

impl Responder for FastPathRpc {
    fn services(&self) -> &Arc<Services> {
        &self.slot.shared.router.services
    }

    /// Returns whether the client still waits for the response.
    fn is_awaited(&self) -> bool {
        self.slot.is_awaited()
    }

    /// Runs the next pipeline stage after consensus has responded. If the output buffer is full,
    /// the stage is deferred, so that no response is built for a client that does not read.
    fn resume(self, stage: impl FnOnce(&Arc<Services>) -> KvStep + Send + 'static) {
        if self.slot.has_capacity() {
            let next = stage(self.services());
            self.advance(next);
        } else {
            self.defer(Box::new(stage));
        }
    }
}
