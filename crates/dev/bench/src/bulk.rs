//! Writes many keys in batched transactions, as fast as the server accepts them.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use fastrand::Rng;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{PutRequest, RequestOp, TxnRequest, TxnResponse};

use crate::Error;
use crate::channel::{ChannelSet, ClientTarget, IDLE_WAIT, response};
use crate::workload::RequestMode;

/// The default of `--max-txn-ops`.
const BATCH_OBJECTS: usize = 128;
/// A batch closes at this size, which is well below the default of `--max-request-bytes`.
const BATCH_BYTES: usize = 512 << 10;
const BATCHES_IN_FLIGHT: usize = 16;
/// The preload fails after this long without a response.
const STALL_TIMEOUT: Duration = Duration::from_mins(2);
/// Number of failed batches that are sent again before the preload fails.
const MAX_RETRIES: usize = 1000;

/// The size of the values of [`write_noise`].
const NOISE_BYTES: usize = 10_000;
pub(crate) const KEYS_PER_MB: u64 = 1_000_000 / NOISE_BYTES as u64;

/// One transaction of a bulk write.
#[derive(Debug, Default)]
pub(crate) struct WrittenBatch {
    pub(crate) keys: usize,
    /// The size of the keys and values.
    pub(crate) bytes: usize,
    pub(crate) revision: i64,
}

/// Writes incompressible values to the first `keys` keys of [`noise_key`].
pub(crate) fn write_noise(target: &ClientTarget, keys: u64, random: &mut Rng) -> Result<(), Error> {
    write(target, (0..keys).map(|index| (noise_key(index), noise(NOISE_BYTES, random)))).map(drop)
}

/// Returns a pod's key. The namespace rotates, so that key order differs from write order.
pub(crate) fn noise_key(index: u64) -> Vec<u8> {
    format!("/registry/pods/ns-{:04}/pod-{index:09}", index % 1000).into_bytes()
}

/// Returns an incompressible value.
pub(crate) fn noise(bytes: usize, random: &mut Rng) -> Vec<u8> {
    let mut value = vec![0; bytes];
    random.fill(&mut value);
    value
}

/// Writes the key-value pairs, and returns their batches in the same order.
pub(crate) fn write(
    target: &ClientTarget,
    pairs: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
) -> Result<Vec<WrittenBatch>, Error> {
    let mut channels = ChannelSet::open(target, RequestMode::Txn.path(), 1, true)?;
    let mut pairs = pairs.peekable();
    let mut batches = Vec::new();
    let mut in_flight: HashMap<u32, (usize, TxnRequest)> = HashMap::new();
    let mut retries = 0;
    let mut progress_at = Instant::now();
    let mut completions = Vec::new();

    while pairs.peek().is_some() || !in_flight.is_empty() {
        while in_flight.len() < BATCHES_IN_FLIGHT && channels.can_start(0) && pairs.peek().is_some()
        {
            let (batch, request) = next_batch(&mut pairs);
            in_flight.insert(channels.start(0, &request), (batches.len(), request));
            batches.push(batch);
        }

        channels.wait(IDLE_WAIT)?;
        channels.receive(0, &mut completions, &mut |_| {})?;
        for call in completions.drain(..) {
            let (index, request) = in_flight.remove(&call.stream).expect("the call was started");
            progress_at = Instant::now();
            match response::<TxnResponse>(call) {
                Ok(reply) => batches[index].revision = reply.header.unwrap_or_default().revision,
                Err(_) if retries < MAX_RETRIES && channels.can_start(0) => {
                    retries += 1;
                    in_flight.insert(channels.start(0, &request), (index, request));
                }
                Err(status) => return Err(Error::Server(format!("preload failed: {status:?}"))),
            }
        }

        if progress_at.elapsed() > STALL_TIMEOUT {
            return Err(Error::Server("the preload timed out waiting for a response".to_owned()));
        }
    }
    Ok(batches)
}

fn next_batch(pairs: &mut impl Iterator<Item = (Vec<u8>, Vec<u8>)>) -> (WrittenBatch, TxnRequest) {
    let mut batch = WrittenBatch::default();
    let mut request = TxnRequest::default();
    for (key, value) in pairs.take(BATCH_OBJECTS) {
        batch.keys += 1;
        batch.bytes += key.len() + value.len();
        let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
        request.success.push(RequestOp { request: Some(Request::RequestPut(put)) });
        if batch.bytes >= BATCH_BYTES {
            break;
        }
    }
    (batch, request)
}
