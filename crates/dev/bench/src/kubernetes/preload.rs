//! Writes the initial objects in batched transactions, as fast as the server accepts them.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{PutRequest, RequestOp, TxnRequest, TxnResponse};

use super::population::{ObjectIndex, Population};
use crate::Error;
use crate::channel::{ChannelSet, ClientTarget, IDLE_WAIT, response};
use crate::workload::RequestMode;

/// The default of `--max-txn-ops`.
const BATCH_OBJECTS: usize = 128;
/// A batch closes at this size, which is well below the default of `--max-request-bytes`.
const BATCH_BYTES: usize = 512 << 10;
const BATCHES_IN_FLIGHT: usize = 16;
/// The preload fails after this long without a response.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Number of failed batches that are sent again before the preload fails.
const MAX_RETRIES: usize = 1000;

/// Writes every object of `population` and returns the total size of the keys and values.
pub(super) fn run(target: &ClientTarget, population: &mut Population<'_>) -> Result<u64, Error> {
    let mut channels = ChannelSet::open(target, RequestMode::Txn.path(), 1, true)?;
    let mut objects = population.objects().peekable();
    let mut in_flight: HashMap<u32, (Vec<ObjectIndex>, TxnRequest)> = HashMap::new();
    let (mut bytes, mut retries, mut progress_at) = (0, 0, Instant::now());
    let mut completions = Vec::new();
    while objects.peek().is_some() || !in_flight.is_empty() {
        while in_flight.len() < BATCHES_IN_FLIGHT
            && channels.can_start(0)
            && objects.peek().is_some()
        {
            let (batch, request) = next_batch(population, &mut objects, &mut bytes);
            in_flight.insert(channels.start(0, &request), (batch, request));
        }
        channels.wait(IDLE_WAIT)?;
        channels.receive(0, &mut completions, &mut |_| {})?;
        for call in completions.drain(..) {
            let (batch, request) = in_flight.remove(&call.stream).expect("the call was started");
            progress_at = Instant::now();
            match response::<TxnResponse>(call) {
                Ok(response) => {
                    let revision = response.header.unwrap_or_default().revision;
                    batch.into_iter().for_each(|object| population.complete(object, revision));
                }
                Err(_) if retries < MAX_RETRIES && channels.can_start(0) => {
                    retries += 1;
                    in_flight.insert(channels.start(0, &request), (batch, request));
                }
                Err(status) => return Err(Error::Server(format!("preload failed: {status:?}"))),
            }
        }
        if progress_at.elapsed() > STALL_TIMEOUT {
            return Err(Error::Server("the preload timed out waiting for a response".to_owned()));
        }
    }
    Ok(bytes)
}

/// Takes one batch from `objects` and adds its size to `total_bytes`.
fn next_batch(
    population: &Population<'_>,
    objects: &mut impl Iterator<Item = ObjectIndex>,
    total_bytes: &mut u64,
) -> (Vec<ObjectIndex>, TxnRequest) {
    let (mut batch, mut request, mut bytes) = (Vec::new(), TxnRequest::default(), 0);
    for object in objects.take(BATCH_OBJECTS) {
        let write = population.initial(object);
        let (key, value) = (write.key, write.value.unwrap_or_default());
        bytes += key.len() + value.len();
        let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
        request.success.push(RequestOp { request: Some(Request::RequestPut(put)) });
        batch.push(object);
        if bytes >= BATCH_BYTES {
            break;
        }
    }
    *total_bytes += bytes as u64;
    (batch, request)
}
