//! A sample of the recent writes, with the connection that sent each.
//!
//! Each second keeps a uniform sample of its requests (reservoir sampling), so a member under light
//! load keeps all of them, and a busy one decodes few.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use fastrand::Rng;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_store::Effect;

use super::ClientRecord;
use super::record::INTERVAL_MS;

const REQUESTS_PER_SECOND_MAX: usize = 1024;
/// The number of seconds that are kept, which covers the period of a rate.
const SECONDS: u64 = 2 * INTERVAL_MS / 1000;
/// The maximum number of keys that are kept of one transaction.
const KEYS_PER_REQUEST_MAX: usize = 4;
pub(super) const KEY_BYTES_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct RecentWrites {
    seconds: VecDeque<SampledSecond>,
    random: Rng,
}

#[derive(Debug)]
struct SampledSecond {
    second: u64,
    offered: usize,
    kept: Vec<SampledRequest>,
}

#[derive(Debug)]
struct SampledRequest {
    client: Arc<ClientRecord>,
    at_ms: u64,
    keys: Vec<SampledKey>,
}

/// A key that a request has written, which represents `writes` of its keys.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct SampledKey {
    pub(super) key: Bytes,
    pub(super) writes: f64,
    /// The size of the whole key and of the value.
    pub(super) bytes: usize,
}

impl Default for RecentWrites {
    fn default() -> Self {
        Self { seconds: VecDeque::new(), random: Rng::with_seed(0) }
    }
}

impl RecentWrites {
    /// Counts a request, and calls `keys` if it joins the sample.
    pub(super) fn offer(
        &mut self,
        client: &Arc<ClientRecord>,
        at_ms: u64,
        keys: impl FnOnce() -> Vec<SampledKey>,
    ) {
        let second = at_ms / 1000;
        if self.seconds.back().is_none_or(|last| last.second < second) {
            self.seconds.retain(|old| old.second + SECONDS > second);
            self.seconds.push_back(SampledSecond { second, offered: 0, kept: Vec::new() });
        }

        let current = self.seconds.back_mut().expect("the current second was added");
        current.offered += 1;
        let request = || SampledRequest { client: Arc::clone(client), at_ms, keys: keys() };
        if current.kept.len() < REQUESTS_PER_SECOND_MAX {
            current.kept.push(request());
        } else if let Some(replaced) = current.kept.get_mut(self.random.usize(..current.offered)) {
            *replaced = request();
        }
    }

    /// Returns the keys that were written since `start_ms`, each with its client and its time.
    /// Their `writes` include the requests that are not in the sample.
    pub(super) fn since(&self, start_ms: u64) -> Vec<(Arc<ClientRecord>, u64, SampledKey)> {
        let mut found = Vec::new();
        for second in &self.seconds {
            let scale = second.offered as f64 / second.kept.len() as f64;
            for request in second.kept.iter().filter(|request| request.at_ms >= start_ms) {
                for key in &request.keys {
                    let key = SampledKey { writes: key.writes * scale, ..key.clone() };
                    found.push((Arc::clone(&request.client), request.at_ms, key));
                }
            }
        }
        found
    }
}

/// Returns a sample of the keys that `request` has written. A deleted range counts as its start.
pub(super) fn keys_of(request: Option<Request>, effect: Effect) -> Vec<SampledKey> {
    let mut pending = match request {
        Some(Request::RequestTxn(txn)) => {
            let branch = if effect.succeeded == Some(false) { txn.failure } else { txn.success };
            branch.into_iter().filter_map(|operation| operation.request).collect()
        }
        other => Vec::from_iter(other),
    };

    let mut written = Vec::new();
    while let Some(request) = pending.pop() {
        match request {
            Request::RequestPut(put) => written.push((put.key, put.value.len())),
            Request::RequestDeleteRange(delete) if effect.deleted > 0 => {
                written.push((delete.key, 0))
            }
            // The reply does not say which branch of a nested transaction ran.
            Request::RequestTxn(txn) => {
                let operations = txn.success.into_iter().chain(txn.failure);
                pending.extend(operations.filter_map(|operation| operation.request));
            }
            Request::RequestDeleteRange(_) | Request::RequestRange(_) => {}
        }
    }

    let step = written.len().div_ceil(KEYS_PER_REQUEST_MAX).max(1);
    let kept = written.chunks(step).map(|chunk| {
        let (key, value_bytes) = &chunk[0];
        // A slice of the entry would keep its value in memory.
        let copy = Bytes::copy_from_slice(&key[..key.len().min(KEY_BYTES_MAX)]);
        SampledKey { key: copy, writes: chunk.len() as f64, bytes: key.len() + value_bytes }
    });
    kept.collect()
}

#[cfg(test)]
mod tests {
    use quoin_api::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

    use super::*;

    fn put(key: &str) -> Request {
        Request::RequestPut(PutRequest { key: key.to_owned().into(), ..PutRequest::default() })
    }

    #[test]
    fn sample_is_bounded_and_estimates_each_share() {
        let client = Arc::new(ClientRecord::new(None, None, 0));
        let mut writes = RecentWrites::default();
        for number in 0..300_000 {
            let key = if number % 10 == 0 { "rare" } else { "common" };
            writes.offer(&client, number / 10, || keys_of(Some(put(key)), Effect::default()));
        }

        let sample = writes.since(0);
        assert_eq!(sample.len(), SECONDS as usize * REQUESTS_PER_SECOND_MAX);
        let rare: f64 = sample.iter().filter(|it| it.2.key == "rare").map(|it| it.2.writes).sum();
        assert!((9000.0..11_000.0).contains(&rare), "{rare}");
        assert_eq!(writes.since(30_000).len(), 0);
    }

    #[test]
    fn delete_of_no_key_is_no_write() {
        let count = |deleted| {
            let delete = Request::RequestDeleteRange(DeleteRangeRequest::default());
            keys_of(Some(delete), Effect { deleted, ..Effect::default() }).len()
        };
        assert_eq!([count(0), count(3)], [0, 1]);
    }

    #[test]
    fn only_the_branch_that_ran_has_written() {
        let branch = |key, count| vec![RequestOp { request: Some(put(key)) }; count];
        let txn = TxnRequest { compare: vec![], success: branch("a", 10), failure: branch("b", 1) };
        let keys = |has_failed: bool| {
            let effect = Effect { succeeded: Some(!has_failed), ..Effect::default() };
            let keys = keys_of(Some(Request::RequestTxn(txn.clone())), effect);
            keys.into_iter().map(|it| (it.key[0], it.writes)).collect::<Vec<_>>()
        };
        assert_eq!(keys(false), [(b'a', 3.0), (b'a', 3.0), (b'a', 3.0), (b'a', 1.0)]);
        assert_eq!(keys(true), [(b'b', 1.0)]);
    }
}
