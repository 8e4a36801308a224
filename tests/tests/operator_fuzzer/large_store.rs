//! Loads enough data for a member to write every kind of store file.
//!
//! The large and the compressible values are part of the history. The filler keys are not, but the
//! history's keys share the key files with them.

use prost::bytes::Bytes;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use quoin_tests::rng::Rng;

use crate::client::PREFIX;
use crate::files::{self, text};
use crate::history::Write;
use crate::workload::{self, VALUE_MARK};
use crate::world::World;
use crate::{Verdict, check};

/// Flags whose small values would reject the load, or checkpoint before a WAL segment is full.
pub(crate) const OMITTED_FLAGS: &[&str] =
    &["max-txn-ops", "max-request-bytes", "quota-backend-bytes", "snapshot-count"];

/// A checkpoint writes a key file for more than 65,536 records.
const FILLER_TXNS: usize = 1100;
const TXN_PUTS: usize = 128;
/// A dictionary is trained on 1 MiB of values.
const COMPRESSIBLE_VALUES: usize = 60;
/// The random values fill a WAL segment of 64 MB in one round, or in two if a checkpoint splits it.
const RANDOM_VALUES: usize = 70;
const RANDOM_BYTES: usize = 1_000_000;
const ROUNDS_MAX: usize = 4;

pub(crate) fn load(world: &mut World) -> Verdict {
    check::all_serve(world)?;
    for txn in 0..FILLER_TXNS / 100 {
        world.retry(0, "the filler keys", |client| {
            (0..100).try_for_each(|at| client.send("KV/Txn", &filler(txn * 100 + at)))
        })?;
    }
    let mut rng = world.rng.fork();
    let words: Vec<String> = (0..50).map(|_| format!("{:x} ", rng.any())).collect();
    for _ in 0..COMPRESSIBLE_VALUES {
        let value: String = (0..1500).map(|_| rng.pick(&words).as_str()).collect();
        put(world, format!("{VALUE_MARK}{value}").into())?;
    }
    let pool = random_bytes(&mut rng, RANDOM_BYTES + RANDOM_VALUES * ROUNDS_MAX);
    for round in 0..ROUNDS_MAX {
        for at in (0..RANDOM_VALUES).map(|at| round * RANDOM_VALUES + at) {
            put(world, pool.slice(at..at + RANDOM_BYTES))?;
        }
        check::all_serve(world)?;
        let paths = files::list(world.nodes[0].data_dir());
        let exists = |kind: &str| paths.iter().any(|path| text(path).contains(kind));
        if exists("/values-") && exists("/keys-") {
            world.note(format!("load {} rounds of large values", round + 1));
            return Ok(());
        }
    }
    Err("the load produced no value file or no key file".to_owned())
}

fn filler(number: usize) -> TxnRequest {
    let put = |at: usize| {
        let put = PutRequest { key: format!("/filler/{number}/{at}").into(), ..Default::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    TxnRequest { success: (0..TXN_PUTS).map(put).collect(), ..TxnRequest::default() }
}

fn random_bytes(rng: &mut Rng, length: usize) -> Bytes {
    (0..length.div_ceil(8)).flat_map(|_| rng.any().to_le_bytes()).collect()
}

/// Writes `value` to a new key. Each attempt uses another key, as the history requires.
fn put(world: &mut World, value: Bytes) -> Verdict {
    let (name, mut attempt) = (world.unique("large"), 0);
    world.retry(0, "a large write", |client| {
        attempt += 1;
        let key = format!("{PREFIX}{name}/{attempt}").into();
        let write = Write { key, value: Some(value.clone()), revision: None };
        workload::write(client, &world.history, write, 0).map(drop)
    })
}
